"""Detects divergence by checking that all voters' state machines give the same results for the same
commands. The comparison itself is in ``monitoring.comparison``.

Once results have differed, later equal results do not prove that the voters agree again. Only equal
states prove that. So for as long as a divergence lasts, the engine also hashes snapshots of its
state. Equal hashes show that the states are equal. Unequal hashes prove nothing, because machines
with equal states may write different snapshots.

The comparison is kept only in memory. The module ``marks`` records its findings, so that they
survive a restart.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from enum import Enum, auto
from itertools import combinations
from typing import Final

import msgspec

from trex_paxos.core.engine.marks import Mark, Marks, judge
from trex_paxos.core.engine.messages import Hashes, InstanceId
from trex_paxos.core.engine.store import Store
from trex_paxos.core.machine import Machine
from trex_paxos.core.monitoring.comparison import Disk, VoterComparison
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS, Compared, Era

STATE_BYTES_PER_SLOT: Final = 128
"""Under load, hashing a state costs about this many bytes for each slot."""
QUIET_PERIODS_MAX: Final = 64
STATE_REPLACED: Final = (
    "This voter fell behind, and has replaced its state with a copy from a voter that it had "
    "diverged from. If its own state was the correct one, repair the cluster from another voter or "
    "from a backup"
)
ONLY_SNAPSHOTS_EQUAL: Final = (
    "This voter had diverged from another, and the divergence was cleared only because their "
    "snapshots are equal. If `snapshot` omits a field, they still differ, and a restart erases the "
    "field. Before you restart, run check_machine, and read 'Repair voters that differ' in "
    "docs/engine.md"
)


class Standing(Enum):
    """Whether a voter may answer from its own state (P13)."""

    SERVING = auto()
    UNDECIDED = auto()
    """The voter differed from a majority before this start, and has not heard from them yet."""
    OUTVOTED = auto()


class Comparing:
    """The comparison of the instance ``me`` with the other voters."""

    def __init__(self, me: InstanceId, replica: MachineReplica[Machine], store: Store) -> None:
        self.hash_slots = 0
        """The state is hashed after each multiple of this power of two; 0: never."""
        self.warnings: Final[set[str]] = set()
        """The ways in which ``differs_from`` was cleared that may hide a wrong state."""
        self._disk, self._incarnation = me[:2], me[1]
        self._replica = replica
        self._store = store
        self._disks: tuple[Disk, ...] = ()
        self._heard: dict[Disk, tuple[int, Marks]] = {}
        """The boot and the marks of each of ``_disks`` that this instance has heard from."""
        self._established = set(store.marks.differing)
        """The differing voters that have had time to compare with each other: those from before
        this start, and those that have reported their agreement. A restart of one of them erases
        that report, but not the marks, so they agree unless their marks say otherwise."""
        self._comparison = VoterComparison(
            me[:2], replica.hashes, states_count=False, hides_state=True
        )
        self._applied = self._periods = 0
        self._pause_periods = Doubling(1, QUIET_PERIODS_MAX)

    @property
    def differs_from(self) -> tuple[int, ...]:
        """The voters whose results have differed, and whose states have not been equal since."""
        return tuple(voter for voter, _ in self._store.marks.differing)

    def standing(self, era: Era) -> Standing:
        """P13: whether a majority of the voters of ``era`` agrees, and differs from this voter."""
        differing = [disk for disk in self._store.marks.differing if disk in era.disks]
        standing = Standing.SERVING
        for group in combinations(differing, len(era.seats) // 2 + 1):
            if self._is_united(group):
                self._established.update(group)
                return Standing.OUTVOTED
            if self._established.issuperset(group) and self._heard.keys().isdisjoint(group):
                standing = Standing.UNDECIDED
        return standing

    def _is_united(self, group: tuple[Disk, ...]) -> bool:
        heard = [self._heard[disk][1].differing for disk in group if disk in self._heard]
        # P4: a report that does not name this voter may be a late one, from before the divergence.
        reports = [each for each in heard if self._disk in each]
        if not reports or any(disk in report for report in reports for disk in group):
            return False
        # If all voters differ, this one may notice that first. So silence is not agreement.
        return self._established.issuperset(group) or (
            len(reports) == len(group) and self._comparison.all_agree(group)
        )

    def on_hashes(self, sender: InstanceId, hashes: Hashes) -> None:
        """Take another voter's hashes."""
        disk, boot, marks = sender[:2], sender[2], hashes.marks
        if disk not in self._disks:
            return
        # P4: a late message may have the marks of a state that the sender has replaced since.
        known_boot, known = self._heard.get(disk, (boot, marks))
        if (boot, marks.copied) >= (known_boot, known.copied):
            self._heard[disk] = boot, marks
        self._comparison.hear(disk, boot, hashes.fingerprints, hashes.compared)
        self._compare()

    def before_copy(self, source: Disk, slot: int, held: tuple[Mark, ...]) -> None:
        """Call this before installing the snapshot of ``source``, which came with ``held``."""
        # While this voter was away, a new storage may have copied a state that it differs from.
        mine, theirs = self._store.marks, Marks(held, copied=slot)
        _, is_marked = judge(self._incarnation, mine, theirs, Compared(*source), slot)
        if is_marked or source in mine.differing:
            self.warnings.add(STATE_REPLACED)

    def _compare(self) -> None:
        """Compare, and have the findings stored (P12)."""
        self._comparison.compare()
        marks, differing = self._store.marks, []
        for found in self._comparison.compared():
            disk = found.voter, found.incarnation
            differs = disk in marks.differing
            if disk in self._heard:
                (_, theirs), before = self._heard[disk], marks.held
                marks, differs = judge(
                    self._incarnation, marks, theirs, found, self._replica.applied
                )
                # Equal snapshots end a difference with a new mark. A copy ends it without one.
                if not differs and any(
                    not mark.differs and (mark.own, mark.other) == (self._incarnation, disk[1])
                    for mark in set(marks.held).difference(before)
                ):
                    self.warnings.add(ONLY_SNAPSHOTS_EQUAL)
            if differs:
                differing.append(disk)
        self._established.intersection_update(differing)
        self._store.use_marks(msgspec.structs.replace(marks, differing=tuple(differing)))

    def each_period(self, era: Era, state_bytes: int) -> Hashes:
        """Compare, and return the message for the other voters."""
        comparison, applied = self._comparison, self._replica.applied
        self._disks = tuple(era.disks)
        self._heard = {disk: each for disk, each in self._heard.items() if disk in self._disks}
        comparison.use_voters(self._disks)
        self._compare()
        is_quiet, self._applied = applied == self._applied, applied
        self._periods += 1
        # A voter that has missed the finding hashes too, to learn which side it is on.
        if not (self.differs_from or any(marks.differing for _, marks in self._heard.values())):
            self.hash_slots = 0
            self._pause_periods.reset()
        else:
            slots = max(CHAIN_CHECK_SLOTS - 1, state_bytes // STATE_BYTES_PER_SLOT)
            self.hash_slots = 1 << slots.bit_length()
            is_hashed = applied in self._replica.hashes.states
            if is_quiet and not is_hashed and self._periods >= self._pause_periods.current:
                self._periods = 0
                self._pause_periods.double()
                self.hash_state()
        return Hashes(comparison.fingerprints(), comparison.compared(), self._store.marks)

    def hash_state(self) -> None:
        """Hash the machine's state now."""
        digest = hashlib.blake2b(digest_size=7)
        with suppress(Exception):  # the store reports a snapshot that fails
            for chunk in self._replica.capture().machine:
                digest.update(chunk)
            self._replica.hashes.add_state(self._replica.applied, int.from_bytes(digest.digest()))
