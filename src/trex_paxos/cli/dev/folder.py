"""The folder of a development cluster, which is either temporary or kept between runs."""

from __future__ import annotations

import fcntl
import os
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from trex_paxos.admin.authority import AUTHORITY_FOLDER
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.credentials import FOLDER
from trex_paxos.dashboard.local import LOGS_FOLDER, TERMINATE_S
from trex_paxos.runtime.system.durable import move_whole
from trex_paxos.runtime.system.paths import matching

CLUSTER_FILE: Final = "cluster.toml"
DRAFT_FILE: Final = ".trex-dev-starting.toml"
"""The name of the cluster file until the new cluster works."""
MARK_FILE: Final = ".trex-dev"
"""An empty file that marks the folder as made by ``trex dev``."""
LISTENER: Final = "listener"
"""The name of the listener, and of the listener's folder."""
AGENT: Final = "dev-agent"
"""The name of the agent, of its certificate, and of its run directory. It is not "agent", because
the manual has users issue a certificate with that name."""
SOCKET: Final = "http.sock"
"""The agent's socket for programs."""
PATH_BYTES_MAX: Final = 80
"""The maximum length of the folder's path. The sockets of the listener and the agent are below
the folder, and a socket's path may have at most 103 bytes.
"""

_JANITOR: Final = """
import shutil, signal, sys
for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
    signal.signal(number, signal.SIG_IGN)
print(flush=True)
sys.stdin.read()
shutil.rmtree(sys.argv[1], ignore_errors=True)
"""
"""A program that waits for the end of standard input, and then removes a folder."""


@contextmanager
def temporary_folder() -> Iterator[tuple[Path, int]]:
    """Yield a new folder and a file descriptor. The folder is removed once the block or this
    process has ended (even by SIGKILL), and all processes that inherited the descriptor have ended.
    """
    name = f"trex-dev-{secrets.token_hex(6)}"
    folder = Path(tempfile.gettempdir(), name).absolute()
    if len(bytes(folder)) > PATH_BYTES_MAX:
        folder = Path("/tmp", name)  # noqa: S108 - made below, for this user only
    janitor = subprocess.Popen(
        [sys.executable, "-I", "-S", "-c", _JANITOR, folder],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,  # the janitor must outlive a SIGKILL to the whole process group
    )
    assert janitor.stdin is not None
    assert janitor.stdout is not None
    try:
        with janitor.stdout:
            janitor.stdout.readline()
        folder.mkdir(mode=0o700)
        yield folder, janitor.stdin.fileno()
    finally:
        janitor.stdin.close()
        with suppress(subprocess.TimeoutExpired):  # the janitor then finishes after this process
            janitor.wait(TERMINATE_S)


@contextmanager
def kept_folder(folder: Path) -> Iterator[Path]:
    """Reserve ``folder`` during the block. On entry the folder is ready for a new cluster, or has
    the cluster of an earlier run. Raises :class:`ConfigError` if the folder is in use or has other
    files.
    """
    folder = folder.absolute()
    if len(bytes(folder)) > PATH_BYTES_MAX:
        raise ConfigError(
            f"the path {folder} has more than {PATH_BYTES_MAX} bytes, which is too long for the "
            "listener's socket. Choose a shorter one with --dir"
        )
    try:
        folder.mkdir(parents=True, exist_ok=True)
        lock = os.open(folder, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise ConfigError(
            f"{folder} cannot be used as a folder: {error.strerror}. Choose another with --dir"
        ) from error
    try:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            raise ConfigError(
                f"another `trex dev` runs in {folder}. Use that cluster, stop it, or choose "
                "another directory with --dir"
            ) from None
        _prepare(folder)
        yield folder
    finally:
        os.close(lock)


def publish(file: Path) -> Path:
    """Give the cluster file its final name, and return the new path. The rename is durable, because
    the next start erases the cluster in a folder whose cluster file still has its temporary name.
    """
    final = file.with_name(CLUSTER_FILE)
    move_whole(file, final)
    return final


def _prepare(folder: Path) -> None:
    names = {path.name for path in folder.iterdir()}
    if {MARK_FILE, CLUSTER_FILE} <= names:
        return
    # The cluster never worked, so there is no data to lose.
    if DRAFT_FILE in names and CLUSTER_FILE not in names:
        own = (AUTHORITY_FOLDER, FOLDER, LOGS_FOLDER, LISTENER)
        for path in (*(folder / name for name in own), *matching(folder, "voter-[1-7]")):
            shutil.rmtree(path, ignore_errors=True)
    elif names:
        raise ConfigError(
            f"{folder} is not empty, and has no cluster that `trex dev` made. Nothing was "
            "changed. Choose a new or empty directory with --dir"
        )
    (folder / DRAFT_FILE).touch()
    (folder / MARK_FILE).touch()
