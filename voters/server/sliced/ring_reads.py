"""Makes queries for the owner of a key wait while the voter brings the hash ring up to date.

Building a ring with a million tokens takes seconds, so it is done in short time slices, and the
members may change again in the meantime. A query therefore does not wait for the very latest ring.
It notes the state's slot at the moment when it could otherwise have been answered, and is answered
from the first ring that is at least that new. This keeps the query linearizable, and guarantees a
response however often the members change.
"""

from __future__ import annotations

import gc
from collections import deque
from collections.abc import Callable
from typing import Final

import msgspec

from trex_paxos.core.access.reading import may_read_ring
from trex_paxos.core.metadata.commands import Placement, encode_reply
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.queries import placement, ring_key
from trex_paxos.core.wire.messages import Answer, Query, RefusalReason
from trex_paxos.voters.server.callers import Caller, Refuse
from trex_paxos.voters.server.replica import Replica

RING_READS_MAX: Final = 8192
"""Maximum number of queries that wait for the ring. More are refused as busy."""
RING_READS_BYTES_MAX: Final = 16 << 20
"""Maximum total length, in characters, of the keys of the waiting queries."""


class _RingRead(msgspec.Struct):
    """A query that became ready at slot ``applied``, when the newest command was in ``slot``."""

    caller: Caller
    id: int
    ring: str
    key: str
    applied: int
    slot: int


class RingReads:
    """The queries that wait for a ring of ``replica``."""

    def __init__(self, replica: Replica, refuse: Refuse) -> None:
        self.waiting: Final[deque[_RingRead]] = deque()
        self._replica = replica
        self._refuse = refuse
        self._bytes = 0

    def take(self, caller: Caller, request: Query) -> bool:
        """Queue a query that must wait for a hash ring to be built, or refuse the query as busy if
        too many wait. Returns True in both cases, and False for any other query, which the caller
        must answer.
        """
        machine = self._replica.machine
        asked = ring_key(request.query) if isinstance(machine, MetadataMachine) else None
        if asked is None:
            return False
        assert isinstance(machine, MetadataMachine)
        name, key = asked
        kept = machine.kept_rings.named(machine.state, name)
        if kept is None or kept.is_current:
            return False
        if len(self.waiting) >= RING_READS_MAX or self._bytes + len(key) > RING_READS_BYTES_MAX:
            self._refuse(caller, request.id, RefusalReason.BUSY, "the ring is being built")
        else:
            applied, slot = self._replica.applied, machine.state.slot
            self.waiting.append(_RingRead(caller, request.id, name, key, applied, slot))
            self._bytes += len(key)
        return True

    def answer(self, enough: Callable[[], bool]) -> bool:
        """Work on the ring and answer queries, until ``enough`` returns True. Returns True if
        another turn is needed.
        """
        machine = self._replica.machine
        assert isinstance(machine, MetadataMachine), "only its queries wait"
        while self.waiting:
            read = self.waiting[0]
            kept = machine.kept_rings.named(machine.state, read.ring)
            # Meanwhile, the ring may have been deleted, and then created with another prefix.
            grant = read.caller.holder.grant
            if kept is None or not may_read_ring(grant, machine.state, read.ring):
                self._reply(self._replica.applied, None)
            elif kept.ring is None or kept.slot < read.slot:
                kept.step(machine.state)
                # Sorting makes few but large tuples. Python would search all of them at once, for
                # longer than a heartbeat. Python never searches a tuple of tokens a second time.
                if gc.isenabled():
                    gc.collect(0)
            else:
                self._reply(max(read.applied, kept.slot), placement(kept.ring, read.key))
            if enough():
                break
        return bool(self.waiting)

    def _reply(self, slot: int, reply: Placement | None) -> None:
        """Remove the oldest query, and answer with ``reply`` as of ``slot``. None means that the
        ring does not exist or may not be read.
        """
        read = self.waiting.popleft()
        self._bytes -= len(read.key)
        read.caller.reply(Answer(read.id, slot, encode_reply(reply)))
