"""Divergence detection: whether all machines give the same results (``monitoring.comparison``).

Only equal states prove that a divergence has ended, so states are hashed while it lasts. Unequal
hashes of states prove nothing, since the snapshots of equal machines may differ.
"""

from __future__ import annotations

import hashlib
from contextlib import suppress
from typing import Final

from trex_paxos.core.engine.messages import Hashes, InstanceId
from trex_paxos.core.machine import Machine
from trex_paxos.core.monitoring.comparison import VoterComparison
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.wire.messages import CHAIN_CHECK_SLOTS, Era

STATE_BYTES_PER_SLOT: Final = 128
"""Under load, hashing a state costs about this many bytes for each slot."""
QUIET_PERIODS_MAX: Final = 64


class Comparing:
    """The comparison of the instance ``me`` with the other voters."""

    def __init__(self, me: InstanceId, replica: MachineReplica[Machine]) -> None:
        self.hash_slots = 0
        """The state is hashed after each multiple of this power of two; 0: never."""
        self._replica = replica
        self._comparison = VoterComparison(
            me[:2], replica.hashes, states_count=False, hides_state=True
        )
        self._applied = self._periods = 0
        self._pause_periods = 1

    @property
    def differs_from(self) -> tuple[int, ...]:
        """The voters whose results have differed, and whose states have not been equal since."""
        divergence = self._comparison.divergence()
        return () if divergence is None or divergence.only_bytes else divergence.voters

    def on_hashes(self, sender: InstanceId, hashes: Hashes) -> None:
        """Take another voter's hashes."""
        self._comparison.hear(sender[:2], sender[2], hashes.fingerprints, hashes.compared)
        self._comparison.compare()

    def each_period(self, era: Era, state_bytes: int) -> Hashes:
        """Compare, and return the message for the other voters."""
        comparison, applied = self._comparison, self._replica.applied
        comparison.use_voters(era.disks)
        comparison.compare()
        is_quiet, self._applied = applied == self._applied, applied
        self._periods += 1
        if not self.differs_from:
            self.hash_slots, self._pause_periods = 0, 1
        else:
            slots = max(CHAIN_CHECK_SLOTS - 1, state_bytes // STATE_BYTES_PER_SLOT)
            self.hash_slots = 1 << slots.bit_length()
            is_hashed = applied in self._replica.hashes.states
            if is_quiet and not is_hashed and self._periods >= self._pause_periods:
                self._periods = 0
                self._pause_periods = min(2 * self._pause_periods, QUIET_PERIODS_MAX)
                self.hash_state()
        return Hashes(comparison.fingerprints(), comparison.compared())

    def hash_state(self) -> None:
        """Hash the machine's state now."""
        digest = hashlib.blake2b(digest_size=7)
        with suppress(Exception):  # the store reports a snapshot that fails
            for chunk in self._replica.capture().machine:
                digest.update(chunk)
            self._replica.hashes.add_state(self._replica.applied, int.from_bytes(digest.digest()))
