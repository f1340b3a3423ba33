"""Queues linearizable requests on the leader until it is safe to answer them, and then serves
clients fairly.

A request is *unconfirmed* until two things have happened: a majority has acknowledged a round of
heartbeats that began after the request arrived, and the leader has applied the slots that the
request must see. Requests are confirmed in order of arrival, and are then *ready*.

Ready requests are served round-robin between certificates, and between the connections of each
certificate, so a client with many reads delays only itself. This module does no I/O: callers pass
in the time.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.paxos.reads import ReadIndex
from trex_paxos.core.paxos.state import Leader
from trex_paxos.core.wire.messages import (
    Await,
    AwaitEnd,
    KeysRequest,
    LeaseQuery,
    Query,
    Renew,
    SessionQuery,
)
from trex_paxos.voters.net.clients import bytes_of
from trex_paxos.voters.server.callers import Caller

READS_MAX: Final = 8192
"""Maximum number of requests in one queue. As many again are a reserve for small requests of
callers that have few requests ready, so that a flood does not keep other callers out.
"""
READS_BYTES_MAX: Final = 16 << 20
"""Maximum bytes of the requests in one queue, not counting the reserve."""
FEW_READS: Final = 256
"""A certificate with fewer ready requests may use the reserve, and so may a connection with
none."""
READY_S_MAX: Final = 1.0
"""A query is shed after being ready for this long behind other requests of the same connection. The
client then learns that the leader is busy, and the leader does not work for callers that have given
up.
"""

Read: TypeAlias = Query | SessionQuery | Renew | LeaseQuery | Await | AwaitEnd | KeysRequest
"""A request that is answered only after a later heartbeat round has been acknowledged."""


class QueuedRead(msgspec.Struct):
    """A request that waits until ``index`` is reached."""

    caller: Caller
    request: Read
    index: ReadIndex
    ready_s: float = 0.0


class ReadQueue:
    """Requests of one kind that a leader has taken and not yet answered.

    Invariants:

    - ``unconfirmed`` is in the order of arrival, in which rounds and slots never fall. So its first
      request is the next to become ready, and a round for its last one serves all.
    - ``_ready`` has no empty dictionary or queue, and ``_ready_counts`` has the same serials.
    - ``_count`` and ``bytes`` cover both the unconfirmed and the ready requests.
    """

    def __init__(self) -> None:
        self.unconfirmed: Final[deque[QueuedRead]] = deque()
        self.bytes = 0
        self._count = 0
        self._ready: dict[str, dict[Caller, deque[QueuedRead]]] = {}
        """By certificate serial and by connection, each in the order in which they are served."""
        self._ready_counts: Counter[str] = Counter()

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[QueuedRead]:
        for callers in self._ready.values():
            for reads in callers.values():
                yield from reads
        yield from self.unconfirmed

    def add(self, read: QueuedRead) -> bool:
        """Queue ``read``. Returns False, without queueing, if too many are waiting."""
        size = bytes_of(read.request)
        is_full = self._count >= READS_MAX or self.bytes + size > READS_BYTES_MAX
        if is_full and not self._fits_reserve(read.caller, size):
            return False
        self.unconfirmed.append(read)
        self._count += 1
        self.bytes += size
        return True

    def _fits_reserve(self, caller: Caller, size: int) -> bool:
        # Small means that READS_MAX such requests stay within READS_BYTES_MAX.
        if self._count >= 2 * READS_MAX or size * READS_MAX > READS_BYTES_MAX:
            return False
        serial = caller.holder.serial
        return self._ready_counts[serial] < FEW_READS or caller not in self._ready[serial]

    def needs_round(self, role: Leader) -> bool:
        """True if the leader should begin a heartbeat round for the newest request."""
        return bool(self.unconfirmed) and self.unconfirmed[-1].index.needs_round(role)

    def confirm(self, beat_acked: int, applied: int, now_s: float) -> None:
        """Mark as ready the requests that need no more than the heartbeat round ``beat_acked`` and
        slot ``applied``.
        """
        waiting = self.unconfirmed
        while waiting and waiting[0].index.is_reached(beat_acked, applied):
            read = waiting.popleft()
            read.ready_s = now_s
            serial = read.caller.holder.serial
            self._ready.setdefault(serial, {}).setdefault(read.caller, deque()).append(read)
            self._ready_counts[serial] += 1

    @property
    def has_ready(self) -> bool:
        """True if :meth:`take` may be called."""
        return bool(self._ready)

    def take(self, now_s: float) -> tuple[QueuedRead, list[QueuedRead]]:
        """Remove the next ready request. Returns that request, and the queries of the same
        connection that are shed: removed too, because they have been ready for more than
        READY_S_MAX seconds. The first request is never shed, so each connection makes progress.
        """
        # The round-robin: both keys are taken from the front, and put back at the end.
        serial = next(iter(self._ready))
        callers = self._ready.pop(serial)
        caller = next(iter(callers))
        reads = callers.pop(caller)
        first, shed = reads.popleft(), []
        # Only queries are shed. A refused renewal, for example, could cost its holder the lease.
        while reads and reads[0].ready_s < now_s - READY_S_MAX and type(reads[0].request) is Query:
            shed.append(reads.popleft())
        for read in (first, *shed):
            self.bytes -= bytes_of(read.request)
        self._count -= 1 + len(shed)
        self._ready_counts[serial] -= 1 + len(shed)
        if reads:
            callers[caller] = reads
        if callers:
            self._ready[serial] = callers
        else:
            del self._ready_counts[serial]
        return first, shed
