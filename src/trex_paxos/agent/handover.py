"""Reloads the agent: the installed version of TRex checks the configuration, and then replaces the
running code with ``exec``.

The *handover* passes the members' leases and the listening sockets to the new code, which may be an
older or a newer version. The types here, and the command line of ``trex agent check``, must
therefore stay compatible. Any new field needs a default.
"""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Final, NoReturn

import msgspec

from trex_paxos.client.holding.agent_holder import HolderState
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.system.open_files import restore_file_limit

VARIABLE: Final = "_TREX_AGENT_HANDOVER"
HELD_VARIABLE: Final = "_TREX_AGENT_HELD"
"""Tells ``trex agent check`` the sockets of DNS and writes. Older versions would refuse a flag."""
STORE_VARIABLE: Final = "_TREX_AGENT_STORE"
"""Tells it the folder of the agent's store, in the same way."""
VARIABLE_BYTES_MAX: Final = 120_000
"""Linux refuses an ``exec`` with a variable of 128 KiB."""
CHECK_S: Final = 60.0


class HandoverMember(msgspec.Struct, frozen=True):
    """A member's lease and health, with the settings under which it was held."""

    held: HolderState
    digest: str
    ttl_ms: int
    linger_s: float
    name: str = ""
    """The name of its table."""


class Handover(msgspec.Struct, frozen=True):
    """The members by their ids, and the descriptors of listening sockets by their addresses."""

    members: dict[str, HandoverMember] = {}
    sockets: dict[str, int] = {}
    lost_lines: int = 0
    """The number of log lines that the previous program could not write in time."""
    whole: int | None = None
    """The descriptor of a file with the whole handover, if that is too large for the variable."""
    on_trial: dict[str, bool] = {}
    """The files changed by a reload with a dry run, whose ``then`` has not passed since. True
    means that ``then`` is new, and must run even if the file stays the same."""


def take_handover() -> Handover:
    """What the previous program has handed over; empty after an ordinary start."""
    handover = msgspec.json.decode(os.environ.pop(VARIABLE, "{}"), type=Handover)
    if handover.whole is None:
        return handover
    with os.fdopen(handover.whole, "rb") as file:
        return msgspec.json.decode(file.read(), type=Handover)


def _program() -> list[str]:
    if sys.argv[0].endswith(("__main__.py", "cli.py")):
        return [sys.executable, "-m", "trex_paxos.dashboard.cli"]
    # Not this interpreter: a symbolic link in the path may lead to another environment by now.
    return [str(Path(sys.argv[0]).absolute())]


def check_installed(file: Path, http: str, sockets: list[str], store: Path | None) -> None:
    """Raise :class:`ConfigError` unless the installed version can run ``file`` in place of an agent
    that listens at ``http`` and ``sockets``, and has ``store``. This blocks."""
    command = [*_program(), "agent", "check", f"--held-port={http}", str(file.absolute())]
    held = {HELD_VARIABLE: " ".join(sockets), STORE_VARIABLE: str(store or "")}
    try:
        ran = subprocess.run(
            command,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=CHECK_S,
            check=False,
            env={**os.environ, **held},
        )
    except (OSError, subprocess.TimeoutExpired) as error:
        raise ConfigError(f"the installed TRex cannot be run: {error}. Reinstall it") from error
    if ran.returncode:
        message = ran.stderr.decode(errors="replace").strip().rpartition("\n")[2]
        if message.startswith("trex: "):
            raise ConfigError(message.removeprefix("trex: "))
        raise ConfigError(
            "the installed TRex is broken, or does not include the agent. `trex agent check` "
            f"exited with code {ran.returncode}: {message}"
        )


def _inheritable_file(content: bytes) -> int:
    with tempfile.TemporaryFile() as file:
        file.write(content)
        file.flush()
        descriptor = os.dup(file.fileno())
    os.lseek(descriptor, 0, os.SEEK_SET)
    os.set_inheritable(descriptor, True)
    return descriptor


def run_installed(handover: Handover) -> NoReturn:
    """Replace this program with the installed version."""
    for descriptor in handover.sockets.values():
        os.set_inheritable(descriptor, True)
    command = [*_program(), *sys.argv[1:]]
    encoded = msgspec.json.encode(handover)
    if len(encoded) > VARIABLE_BYTES_MAX:
        encoded = msgspec.json.encode(
            Handover(sockets=handover.sockets, whole=_inheritable_file(encoded))
        )
    environment = {**os.environ, VARIABLE: encoded.decode()}
    restore_file_limit()
    os.execve(command[0], command, environment)  # noqa: S606 - our own program
