"""Builds the three clusters that are compared. Each has one voter."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

from benchmarks.aged.fleet import SLOTS_A_DAY, play
from benchmarks.aged.journals import Log
from trex_paxos.core.cluster import JournalConfig

TREX = Path(sys.executable).with_name("trex")
SLOT_MS = 86_400_000 // SLOTS_A_DAY


class Size(NamedTuple):
    """The size of a history. ``since`` is the number of slots after the newest snapshot."""

    days: float
    since: int
    machines: int = 300
    snapshot_slots: int = JournalConfig().snapshot_slots
    segment_bytes: int = JournalConfig().segment_bytes

    @property
    def newest_snapshot(self) -> int:
        """The slot of the newest snapshot."""
        return max(1, int(self.days * SLOTS_A_DAY) // self.snapshot_slots) * self.snapshot_slots


def build(folder: Path, size: Size) -> dict[str, Path]:
    """The folders of the clusters ``short``, ``tenth`` and ``full``. They are built in ``folder``
    unless it has clusters of this size already.

    ``short`` is a copy of ``full`` whose journal begins at the second newest snapshot. ``tenth``
    has a history of its own, since a journal that begins at slot 1 costs more than one that does
    not."""
    home = folder / "-".join(f"{number:.10g}" for number in size)
    if not home.exists():
        draft = home.with_name(f"{home.name}.draft")
        shutil.rmtree(draft, ignore_errors=True)
        draft.mkdir(parents=True)
        _write(draft / "tenth", size._replace(days=size.days / 10))
        _write(draft / "full", size, draft / "short")
        draft.rename(home)
    return {name: home / name for name in ("short", "tenth", "full")}


def _write(folder: Path, size: Size, short: Path | None = None) -> None:
    config = folder / "cluster.toml"
    for arguments in (
        ("init", folder, "--voters", "1", "--stream", "unicast"),
        ("cert", "issue", "web", "--role", "writer", "--follow", "--prefix", "web/"),
    ):
        environment = {**os.environ, "TREX_CONFIG": str(config)}
        ran = subprocess.run([TREX, *arguments], env=environment, capture_output=True, check=False)
        assert ran.returncode == 0, ran.stderr.decode()
    text = config.read_text()
    for name in ("snapshot_slots", "segment_bytes"):
        assert f"# {name} = " in text
        text = text.replace(f"# {name} = ", f"{name} = {getattr(size, name)}  # ")
    config.write_text(text)
    folders = {0: folder}
    if short is not None:
        assert size.newest_snapshot > size.snapshot_slots, "a history needs two snapshots"
        folders[size.newest_snapshot - size.snapshot_slots] = shutil.copytree(folder, short)
    slots = size.newest_snapshot + size.since
    log = Log(folders, int(time.time() * 1000) - (slots + 100) * SLOT_MS, SLOT_MS)
    play(log, size.machines, slots)
    log.close()


def working_copy(cluster: Path, target: Path) -> Path:
    """Copy a cluster, so that running it leaves the original unchanged. A voter never writes into
    an older segment, so those are hard links."""
    older = set(sorted(cluster.glob("*/journal/*.journal"))[:-1])

    def copy(source: str, copied: str) -> None:
        (os.link if Path(source) in older else shutil.copy2)(source, copied)

    return shutil.copytree(cluster, target, copy_function=copy)
