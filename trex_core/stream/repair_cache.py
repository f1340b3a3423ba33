"""The repair cache: the newest fixed slots, kept in memory to answer repair requests at a limited
rate.

Voters and relaying listeners each have one. Its slots are consecutive. Bytes and slots are limited,
and the oldest are dropped first. A repair request only queues its range; at most REPAIR_RANGES_MAX
ranges are queued. A token bucket limits the bytes per second of repairs. All listeners receive a
repair, so a slot is not resent within REPAIR_LINGER_S.

No sockets and no clock: callers pass the time.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX
from trex_paxos.core.wire.messages import DATAGRAM_BYTES_MAX

REPAIR_LINGER_S: Final = 0.010
"""Seconds within which a slot is not resent."""
REPAIR_RANGES_MAX: Final = 64
"""Maximum number of queued ranges; further requests are dropped and counted."""
REPAIR_SLOTS_MAX: Final = 1024
"""Maximum number of slots repaired per request; the listener requests the rest again."""
REPAIR_DATAGRAMS_PER_TURN: Final = 8
"""Maximum number of repair datagrams sent per turn of the loop."""
_DROPPED_MAX: Final = 256
"""Number of dropped slots after which the lists are compacted."""
RUN_OVERHEAD_BYTES: Final = 232
"""An upper bound on the size of an encoded StreamRun without its values."""
VALUE_OVERHEAD_BYTES: Final = 5
RUN_VALUES_BYTES_MAX: Final = DATAGRAM_BODY_BYTES_MAX - RUN_OVERHEAD_BYTES
"""Maximum bytes of values in one datagram, including their length prefixes."""


class Piece(msgspec.Struct, frozen=True, gc=False):
    """Consecutive slots from ``first``, and the chain before them. ``values`` is empty if the value
    of ``first`` is too large for a datagram."""

    first: int
    chain_before: bytes
    values: tuple[bytes, ...]

    @property
    def after(self) -> int:
        """The slot after this piece, or after the slot that is too large."""
        return self.first + max(1, len(self.values))


Resend: TypeAlias = Callable[[Piece], int]
"""A callback that resends a piece and returns the number of bytes sent."""


class RepairCache:
    """A cache of at most ``slots_max`` slots and ``bytes_max`` bytes of values.
    ``repair_bytes_per_s`` limits repairs; ``count`` counts the outcomes of requests by name."""

    def __init__(
        self,
        count: Callable[[str], None],
        repair_bytes_per_s: int,
        *,
        slots_max: int,
        bytes_max: int,
    ) -> None:
        self._count = count
        self._slots_max = slots_max
        self._bytes_max = bytes_max
        burst_bytes = max(repair_bytes_per_s // 10, 2 * DATAGRAM_BYTES_MAX)
        self._budget = TokenBucket(repair_bytes_per_s, burst_bytes)
        # By slot, from ``_base`` on: the value, the chain before it, when it was repaired last.
        self._base = 1
        self._values: list[bytes] = []
        self._chains: list[bytes] = []
        self._repaired_s: list[float] = []
        self._bytes = 0
        self._ranges: deque[tuple[int, int]] = deque()
        self.first = 1
        """The oldest slot held; ``last + 1`` when none is."""
        self.last = 0
        """The newest fixed slot."""
        self.chain = b""
        """The chain at ``last``."""

    def reset(self, last: int, chain: bytes) -> None:
        """Start after slot ``last``: at boot, or after a snapshot was installed."""
        self._base, self._values, self._chains, self._repaired_s = last + 1, [], [], []
        self._bytes = 0
        self._ranges.clear()
        self.first, self.last, self.chain = last + 1, last, chain

    def add(self, run: FixedRun) -> None:
        """Append a newly fixed run. It must follow ``last``."""
        values = self._values
        values += run.values
        self._chains += (run.chain_before, *run.chains[:-1])
        self._repaired_s += [-math.inf] * len(run.values)
        self._bytes += sum(map(len, run.values))
        self.last, self.chain = run.last, run.chains[-1]
        start = self.first - self._base
        at = max(start, len(values) - self._slots_max)
        self._bytes -= sum(map(len, values[start:at]))
        values[start:at] = [b""] * (at - start)
        while self._bytes > self._bytes_max:
            self._bytes -= len(values[at])
            values[at] = b""
            at += 1
        self.first = self._base + at
        if at >= _DROPPED_MAX:
            del values[:at], self._chains[:at], self._repaired_s[:at]
            self._base = self.first

    def cut(self, first: int, last: int) -> Piece | None:
        """As many slots from ``first`` to ``last`` as fit one datagram; None if ``first`` is not
        held."""
        if not self.first <= first <= self.last:
            return None
        values, size = self._values, 0
        start = at = first - self._base
        end = min(last, self.last) - self._base
        while at <= end:
            size += len(values[at]) + VALUE_OVERHEAD_BYTES
            if size > RUN_VALUES_BYTES_MAX:
                break
            at += 1
        return Piece(first, self._chains[start], tuple(values[start:at]))

    def run(self, first: int, last: int) -> Piece | None:
        """Slots ``first`` to ``last``, whatever their size; None if not all are held."""
        if not self.first <= first <= last <= self.last:
            return None
        start, end = first - self._base, last + 1 - self._base
        return Piece(first, self._chains[start], tuple(self._values[start:end]))

    def last_within(self, first: int, slots_max: int, bytes_max: int) -> int:
        """The last slot of the longest run from ``first`` with at most ``slots_max`` slots and
        ``bytes_max`` bytes; the first slot is included whatever its size. ``first`` must be
        held."""
        size = len(self._values[first - self._base])
        slot = first
        while slot < self.last and slot - first + 1 < slots_max:
            size += len(self._values[slot + 1 - self._base])
            if size > bytes_max:
                break
            slot += 1
        return slot

    # --- repairs ----------------------------------------------------------------------------

    @property
    def waiting(self) -> bool:
        """Whether there are requests that :meth:`repair` has not served yet."""
        return bool(self._ranges)

    def request(self, first: int, last: int) -> None:
        """Queue a request for slots ``first`` to ``last``; :meth:`repair` serves it."""
        first = max(first, self.first)
        last = min(last, first + REPAIR_SLOTS_MAX - 1, self.last)
        if first > last:
            self._count("repair.not_held")
        elif len(self._ranges) >= REPAIR_RANGES_MAX:
            self._count("repair.queue_full")
        elif (first, last) in self._ranges:
            self._count("repair.repeated")
        else:
            self._count("repair.taken")
            self._ranges.append((first, last))

    def repair(self, now_s: float, send: Resend) -> None:
        """Resend the requested slots through ``send``, as far as the rate limit allows."""
        if not self._ranges:
            return
        self._budget.refill(now_s)
        for _ in range(REPAIR_DATAGRAMS_PER_TURN):
            while self._ranges and not self._skip_repaired(now_s):
                self._ranges.popleft()
            if not self._ranges:
                return
            if self._budget.tokens < DATAGRAM_BYTES_MAX:
                self._count("repair.capped")
                return
            first, last = self._ranges[0]
            piece = self.cut(first, last)
            assert piece is not None, "what was skipped to is held"
            for slot in range(first, piece.after):
                self._repaired_s[slot - self._base] = now_s
            self._ranges[0] = (piece.after, last)
            size = send(piece)
            if size:
                self._budget.spend(size)
                self._count("repair.sent")

    def _skip_repaired(self, now_s: float) -> bool:
        """Move the oldest range past what was repaired a moment ago; False when it is done."""
        first, last = self._ranges[0]
        slot = max(first, self.first)
        while slot <= last:
            if now_s - self._repaired_s[slot - self._base] > REPAIR_LINGER_S:
                self._ranges[0] = (slot, last)
                return True
            slot += 1
        return False
