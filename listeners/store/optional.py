"""Lets a listener keep running when its store cannot be used.

The agent needs this, because its DNS server and rendered files depend only on the state in memory.

Where other listeners would refuse to start, or would stop, this listener continues:

- A store from the same cluster is used even if another listener created it. Its ``listener`` table
  keeps the original name.
- A store from another cluster is never read. At first, the listener leaves that store in place and
  follows the log only in memory, as it would with a full disk. It renames the store once it has
  reached its voters, because only they can show that the cluster file is right and the store is
  wrong. The store is never deleted, because its history may be an audit trail.
- If the store fails permanently, the listener follows the log only in memory from then on.
"""

from __future__ import annotations

import itertools
import logging
from collections.abc import Callable
from pathlib import Path
from typing import Final

from trex_paxos.runtime.output.logs import log_event
from trex_paxos.runtime.system.durable import move_whole
from trex_paxos.runtime.system.paths import exists, matching

OLD_SUFFIX: Final = ".old"
"""Added to the name of another cluster's store. From the second such store on, a number follows."""

_log = logging.getLogger("trex.listener")


class OptionalStore:
    """``side_files`` are the names of other files in the store's folder that belong to its cluster.
    The store's thread calls ``has_reached_voters`` and the methods."""

    def __init__(self, side_files: tuple[str, ...], has_reached_voters: Callable[[], bool]) -> None:
        self._side_files: Final = side_files
        self.has_reached_voters: Final = has_reached_voters
        self.old: list[Path] = []
        """The renamed stores in the folder. Any thread may read this."""

    def find_old(self, path: Path) -> None:
        """Update :attr:`old` for the store at ``path``."""
        first = path.name + OLD_SUFFIX
        self.old = [
            *matching(path.parent, first),
            *sorted(matching(path.parent, f"{first}-*[0-9]")),
        ]

    def set_aside(self, path: Path) -> None:
        """Rename the closed store at ``path``, with its write-ahead log and its side files."""
        files = {".wal": path.with_name(f"{path.name}.wal")}
        files |= {f".{name}": path.with_name(name) for name in self._side_files}
        # The store goes last. After a crash in between, it is then found again, and joins the
        # files that have gone before it. A log that stayed behind alone would be deleted.
        files = {suffix: file for suffix, file in files.items() if exists(file)} | {"": path}
        numbers = itertools.chain([""], (f"-{number}" for number in itertools.count(2)))
        names = (f"{path}{OLD_SUFFIX}{number}" for number in numbers)
        old = next(name for name in names if not any(exists(Path(name + end)) for end in files))
        for suffix, file in files.items():
            move_whole(file, Path(old + suffix))
        self.find_old(path)
        why = "it belongs to another cluster. A new store will be created"
        log_event(_log, logging.WARNING, "listener.store.set_aside", {"why": why, "moved_to": old})
