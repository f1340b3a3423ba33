"""Keeps voters whose disks were all replaced from starting an empty cluster under the old id.

Such a cluster would issue old slots and fencing tokens again. A voter cannot tell a rebuilt machine
from a first installation, so ``trex-voter format`` marks the disk unless it gets ``--new-cluster``.
A voter with that mark does not stand in the first election (E9). The mark means nothing once the
voter has the cluster's first slot.
"""

from __future__ import annotations

import logging
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from trex_paxos.core.paxos.state import CatchupFailed, Event, Learn, State
from trex_paxos.runtime.aio.disk_calls import DiskPoll
from trex_paxos.runtime.system.paths import exists
from trex_paxos.voters.logs import log
from trex_paxos.voters.storage.journal import JOINS_FILE


class Founding:
    """Watches the mark in the directory ``journal``, while ``voter`` lacks the first slot.
    ``voters`` are those of the cluster file."""

    def __init__(self, voter: int, voters: Collection[int], journal: Path) -> None:
        self._me = voter
        self._others = set(voters) - {voter}
        self._mark = journal / JOINS_FILE
        self._poll = DiskPoll[bool](self._mark)
        self._empty: set[int] = set()
        """The other voters whose last answer to a catch-up has shown an empty journal."""
        self._has_warned = False

    def hear(self, state: State, event: Event) -> None:
        """Note what the end of a catch-up shows about the other voter's disk."""
        # An empty journal ends at slot 0, or where the seed of a restored cluster ends.
        if isinstance(event, Learn) and event.tip_slot in (0, state.fixed):
            self._empty.add(event.voter)
        elif isinstance(event, Learn | CatchupFailed):
            self._empty.discard(event.voter)

    def is_unmarked(self) -> bool:
        """True if the mark has been removed. Otherwise, warn once if all disks are empty."""
        with suppress(OSError):  # a mark that cannot be examined still counts
            if not self._poll(lambda: exists(self._mark), True):
                log(logging.INFO, "voter.cluster.new", voter=self._me)
                return True
        if self._others <= self._empty and not self._has_warned:
            self._has_warned = True
            why = (
                "Every voter has a new disk with an empty journal, and this one may only join a "
                "cluster. If the cluster had data, recover it: see docs/recovery.md. If the "
                f"cluster is new, run `trex-voter format --id {self._me} --new-cluster` here. That "
                "needs no restart"
            )
            log(logging.WARNING, "voter.disks.empty", voter=self._me, why=why)
        return False
