"""The steps that read a voter's disk, without changing it."""

from __future__ import annotations

import fcntl
import json
import os
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from subprocess import DEVNULL, PIPE
from typing import Any, Final

from repair.on_server.host import ETC, UNITS, output
from repair.on_server.paths import exists, matching
from repair.on_server.reply import chunks_of

TREX: Final = "/usr/local/bin/trex"
VOTER: Final = "/usr/local/bin/trex-voter"
CANNOT_READ_JOURNAL: Final = 3
"""The exit code of ``trex-voter`` for a fault of the journal or the disk."""


def _own_cluster_file() -> dict[str, Any]:
    try:
        return tomllib.loads((ETC / "cluster.toml").read_text(encoding="utf-8-sig"))
    except (OSError, ValueError):
        return {}


def directories(text: str, voter: int) -> tuple[Path, Path]:
    """A voter's data directory and journal directory, according to a cluster file."""
    entry = next(each for each in tomllib.loads(text)["voters"] if each["id"] == voter)
    directory, journal = ETC / entry["directory"], entry.get("journal_directory")
    return directory, ETC / journal if journal else directory / "journal"


def _text_in_use(text: str, voter: int) -> str:
    """The server's own cluster file, whose directories may differ from those in the operator's file
    ``text``. If the server's file is missing, corrupt or for another cluster, this is ``text``."""
    own = _own_cluster_file()
    is_listed = any(each.get("id") == voter for each in own.get("voters", ()))
    if is_listed and own.get("cluster_id") == tomllib.loads(text)["cluster_id"]:
        return (ETC / "cluster.toml").read_text(encoding="utf-8-sig")
    return text


@contextmanager
def as_file(text: str) -> Iterator[str]:
    """A temporary cluster file. It is in /etc/trex, because directories are relative to it."""
    ETC.mkdir(exist_ok=True)
    with tempfile.NamedTemporaryFile("w", encoding="utf-8", dir=ETC, prefix=".cluster.") as file:
        file.write(text)
        file.flush()
        yield file.name


def _salvage_command(config: str, voter: int) -> tuple[str, ...]:
    return VOTER, "salvage", "--config", config, "--id", str(voter), "--out", "-"


def is_running(voter: int, journal: Path) -> bool:
    """True if the voter's unit is active, or a process has locked its journal."""
    if output("systemctl", "is-active", f"trex-voter@{voter}") == "active":
        return True
    descriptor = os.open(journal, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:  # the voter is still starting, or was started by hand
        return True
    finally:
        os.close(descriptor)
    return False


def is_installed(command: str = "run") -> bool:
    """True if this server has a version of TRex that runs, and ``trex-voter`` has ``command``."""
    return exists(UNITS / "trex-voter@.service") and bool(output(VOTER, command, "--help"))


def journal_elsewhere(text: str, voter: int) -> str:
    """The voter's journal, if the cluster file ``text`` gives the voter other directories."""
    own, sent = directories(_text_in_use(text, voter), voter), directories(text, voter)
    is_same = [path.resolve() for path in own] == [path.resolve() for path in sent]
    return "" if is_same or not matching(own[1], "*.journal") else str(own[1])


def examine(text: str, voter: int) -> dict[str, object]:
    """What a voter has on its disk, as ``server.Journal`` describes it."""
    text = _text_in_use(text, voter)
    directory, journal = directories(text, voter)
    try:
        snapshots = matching(directory / "snapshots", "[0-9]" * 16 + ".snapshot")
    except OSError:  # a failed disk must not block the recovery
        snapshots = []
    state = _journal_state(text, voter, directory, journal)
    return {"state": state, "snapshots": [str(path) for path in reversed(snapshots)]}


def _journal_state(text: str, voter: int, directory: Path, journal: Path) -> str:
    try:
        if not matching(journal, "*.journal"):
            return "missing"
        if exists(directory / "FENCED"):
            return "unusable"
    except OSError:
        return "unusable"
    if is_running(voter, journal):
        return "running"
    if not is_installed():
        return "unchecked"
    verify = (TREX, "snapshot", "verify", "--json")
    # Salvaging reads what a start would read. `verify` also fails for a segment that is not needed.
    with (
        as_file(text) as config,
        subprocess.Popen(_salvage_command(config, voter), stdout=PIPE, stderr=DEVNULL) as salvaging,
    ):
        summary = subprocess.run(
            (*verify, "-"), stdin=salvaging.stdout, capture_output=True, check=False
        )
    if salvaging.returncode == CANNOT_READ_JOURNAL:
        return "unusable"
    if salvaging.returncode or summary.returncode:
        return "unchecked"
    (row,) = json.loads(summary.stdout)
    seed = (
        json.loads(output(*verify, ETC / "life.seed") or "[]") if exists(ETC / "life.seed") else []
    )
    is_blank = row["slot"] in (0, *(each["slot"] for each in seed)) and not row["accepted"]
    return "blank" if is_blank else "intact"


def salvage(text: str, voter: int) -> Iterator[bytes]:
    """A stopped voter's data. If ``trex-voter`` fails, this exits with its code."""
    with (
        as_file(_text_in_use(text, voter)) as config,
        subprocess.Popen(_salvage_command(config, voter), stdout=PIPE) as salvaging,
    ):
        yield from chunks_of(salvaging.stdout)
    if salvaging.returncode:
        sys.exit(salvaging.returncode)
