"""The steps that read a voter's disk, without changing it."""

from __future__ import annotations

import fcntl
import json
import os
import shutil
import subprocess
import sys
import tempfile
import tomllib
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress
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
LIFE_SLOTS: Final = 1 << 32
"""Every cluster starts at a multiple of this slot number, as in ``trex_core/seed.py``."""
NEW_JOURNAL_BYTES: Final = 48 << 20
"""A voter that starts preallocates up to three journal segments of the default size."""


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
def _as_file(text: str) -> Iterator[str]:
    # It must be in /etc/trex, because directories are relative to the cluster file.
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


def is_installed() -> bool:
    """True if this server has a version of TRex that runs."""
    return exists(UNITS / "trex-voter@.service") and bool(output(VOTER, "--version"))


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
    state, slot = _journal_state(text, voter, directory, journal)
    return {"state": state, "slot": slot, "snapshots": list(map(str, snapshots))}


def examine_old(voter: int) -> dict[str, object] | None:
    """The journal that the server's own cluster file gives a voter, and its last slot, if any."""
    if not any(each.get("id") == voter for each in _own_cluster_file().get("voters", ())):
        return None
    text = (ETC / "cluster.toml").read_text(encoding="utf-8-sig")
    directory, journal = directories(text, voter)
    state, slot = _journal_state(text, voter, directory, journal)
    return None if state == "missing" else {"journal": str(journal), "slot": slot}


def _journal_state(text: str, voter: int, directory: Path, journal: Path) -> tuple[str, int]:
    try:
        if not matching(journal, "*.journal"):
            return "missing", 0
        if exists(directory / "FENCED"):
            return "unusable", 0
    except OSError:
        return "unusable", 0
    if is_running(voter, journal):
        return "running", 0
    if not is_installed():
        return "unchecked", 0
    # Salvaging reads what a start would read. `verify` also fails for a segment that is not needed.
    with (
        _as_file(text) as config,
        subprocess.Popen(_salvage_command(config, voter), stdout=PIPE, stderr=DEVNULL) as salvaging,
    ):
        verify = (TREX, "snapshot", "verify", "--json", "-")
        summary = subprocess.run(verify, stdin=salvaging.stdout, capture_output=True, check=False)
    if salvaging.returncode == CANNOT_READ_JOURNAL:
        return "unusable", 0
    if salvaging.returncode or summary.returncode:
        return "unchecked", 0
    (row,) = json.loads(summary.stdout)
    is_blank = row["slot"] % LIFE_SLOTS == 0 and not row["accepted"]
    return "blank" if is_blank else "intact", row["slot"]


def salvage(text: str, voter: int) -> Iterator[bytes]:
    """A stopped voter's data. If ``trex-voter`` fails, this exits with its code."""
    with (
        _as_file(_text_in_use(text, voter)) as config,
        subprocess.Popen(_salvage_command(config, voter), stdout=PIPE) as salvaging,
    ):
        yield from chunks_of(salvaging.stdout)
    if salvaging.returncode:
        sys.exit(salvaging.returncode)


def lack_of_space(text: str, voter: int, seed_bytes: int) -> list[tuple[str, int, int]]:
    """Each disk that is too full for a new voter: a path on it, and the free and needed bytes.
    With a ``seed_bytes`` of 0, the seed is taken to be as large as the voter's largest snapshot."""
    directory, journal = directories(text, voter)
    with suppress(OSError):  # a snapshot that is unreadable, or was just pruned, blocks nothing
        sizes = (path.stat().st_size for path in matching(directory / "snapshots", "*.snapshot"))
        seed_bytes = seed_bytes or max(sizes, default=0)
    needed: Counter[Path] = Counter()
    disks: dict[int, Path] = {}
    for path, size in ((directory, seed_bytes), (journal, NEW_JOURNAL_BYTES), (ETC, seed_bytes)):
        existing = next(each for each in (path, *path.parents) if exists(each))
        needed[disks.setdefault(existing.stat().st_dev, existing)] += size
    rows = ((str(path), shutil.disk_usage(path).free, size) for path, size in needed.items())
    return [(path, free, size) for path, free, size in rows if free < size]
