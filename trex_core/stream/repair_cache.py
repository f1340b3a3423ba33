"""Keeps the newest committed slots in memory, and resends them at a limited rate to listeners that
missed them.

Each voter and each relaying listener has such a cache of consecutive slots. It is limited in bytes
and in slots, and drops the oldest first. A repair request only queues the requested range, up to
REPAIR_RANGES_MAX ranges, and a token bucket limits the bytes per second that are resent. All
listeners receive each repair, so a slot is not resent again within REPAIR_LINGER_S. If a value was
split (see ``parts``), only the parts that the listener is missing are resent.

This module uses no sockets and no clock: callers pass in the time.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.chain import FixedRun
from trex_paxos.core.stream.parts import STREAM_VALUE_BYTES_MAX, SplitValue
from trex_paxos.core.stream.token_bucket import TokenBucket
from trex_paxos.core.wire.frames import DATAGRAM_BODY_BYTES_MAX
from trex_paxos.core.wire.messages import DATAGRAM_BYTES_MAX, SignedTip, StreamPart, StreamRun

REPAIR_LINGER_S: Final = 0.010
"""Seconds within which a slot is not resent."""
REPAIR_RANGES_MAX: Final = 64
"""Maximum number of queued ranges; further requests are dropped and counted."""
REPAIR_SLOTS_MAX: Final = 1024
"""Maximum number of slots repaired per request; the listener requests the rest again."""
REPAIR_PARTS_MAX: Final = 256
"""Maximum number of parts repaired per request, so that one request cannot hold up the others."""
REPAIR_DATAGRAMS_PER_TURN: Final = 8
"""Maximum number of repair datagrams sent per turn of the loop."""
_DROPPED_MAX: Final = 256
"""Number of dropped slots after which the lists are compacted."""
RUN_OVERHEAD_BYTES: Final = 192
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

    def message(self, tip: SignedTip, *, repair: bool) -> StreamRun:
        """The stream message of this piece, with the signed slot and hash ``tip``. ``repair`` marks
        a reply to a repair request.
        """
        return StreamRun(
            tip.ballot, self.first, self.chain_before, self.values,
            tip.slot, tip.chain, repair, tip.voter, tip.signature,
        )  # fmt: skip


class PartPiece(msgspec.Struct, frozen=True, gc=False):
    """Part ``index`` of the value in ``slot``, and the chain before that slot."""

    slot: int
    chain_before: bytes
    split: SplitValue
    index: int

    def message(self, tip: SignedTip, *, repair: bool) -> StreamPart:
        """The stream message of this part, with the signed slot and hash ``tip``. ``repair`` marks
        a reply to a repair request.
        """
        split, index = self.split, self.index
        return StreamPart(
            tip.ballot, self.slot, self.chain_before, index, split.count, split.path(index),
            split.data(index), tip.slot, tip.chain, repair, tip.voter, tip.signature,
        )  # fmt: skip


class _Requested(msgspec.Struct):
    """What is left of a request: slots ``first`` to ``last``, from part ``index`` of the first.
    ``held`` is as in :meth:`RepairCache.request`."""

    first: int
    last: int
    held: dict[int, int]
    index: int = 0
    parts_sent: int = 0


Resend: TypeAlias = Callable[[Piece | PartPiece], int]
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
        # By slot, from ``_base`` on: the value, the chain before the slot, the time of the last
        # repair.
        self._base = 1
        self._values: list[bytes] = []
        self._chains: list[bytes] = []
        self._repaired_s: list[float] = []
        self._bytes = 0
        self._splits: dict[int, tuple[SplitValue, dict[int, float]]] = {}
        """By slot, once a part was needed: the parts, and when each was repaired last."""
        self._ranges: deque[_Requested] = deque()
        self.first = 1
        """The oldest slot held; ``last + 1`` when none is."""
        self.last = 0
        """The newest committed slot."""
        self.chain = b""
        """The chain at ``last``."""

    def reset(self, last: int, chain: bytes) -> None:
        """Empty the cache, and start after slot ``last``, where the hash chain is ``chain``: at
        boot, or after a snapshot was installed.
        """
        self._base, self._values, self._chains, self._repaired_s = last + 1, [], [], []
        self._bytes = 0
        self._splits.clear()
        self._ranges.clear()
        self.first, self.last, self.chain = last + 1, last, chain

    def add(self, run: FixedRun) -> None:
        """Append a newly committed run, which must begin right after ``last``. The oldest slots are
        dropped to stay within the limits on slots and bytes.
        """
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
        if self._splits:
            for slot in range(self.first, self._base + at):
                self._splits.pop(slot, None)
        self.first = self._base + at
        if at >= _DROPPED_MAX:
            del values[:at], self._chains[:at], self._repaired_s[:at]
            self._base = self.first

    def cut(self, first: int, last: int) -> Piece | None:
        """As many slots from ``first`` to ``last`` as fit one datagram; None if ``first`` is not
        held. The piece has no values if the value of ``first`` alone is too large.
        """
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

    def part(self, slot: int, index: int) -> PartPiece | None:
        """Part ``index`` of a held value that :meth:`cut` found too large for a datagram.

        None if the value has fewer parts, or is too large for the stream.
        """
        if slot not in self._splits:
            value = self._values[slot - self._base]
            if len(value) > STREAM_VALUE_BYTES_MAX:
                return None
            self._splits[slot] = SplitValue(value), {}
        split, _ = self._splits[slot]
        if index >= split.count:
            return None
        return PartPiece(slot, self._chains[slot - self._base], split, index)

    def chain_at(self, slot: int) -> bytes:
        """The chain at ``slot``, which must be from ``first - 1`` to ``last``."""
        return self.chain if slot == self.last else self._chains[slot + 1 - self._base]

    def bytes_after(self, slot: int) -> int:
        """The size of all values after ``slot``, which must be held."""
        return sum(map(len, self._values[slot + 1 - self._base :]))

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
        """True if there are requests that :meth:`repair` has not served yet."""
        return bool(self._ranges)

    def request(self, first: int, last: int, held: dict[int, int] | None = None) -> None:
        """Queue a request for slots ``first`` to ``last``; :meth:`repair` serves it.

        The range is cut to the cached slots, and to REPAIR_SLOTS_MAX. The request is dropped if no
        slot is left, the queue is full, or the same request is queued. ``held`` says for each slot
        which parts of a large value the sender has (``parts.held_parts``).
        """
        held = held or {}
        first = max(first, self.first)
        last = min(last, first + REPAIR_SLOTS_MAX - 1, self.last)
        if first > last:
            self._count("repair.not_held")
        elif len(self._ranges) >= REPAIR_RANGES_MAX:
            self._count("repair.queue_full")
        elif _Requested(first, last, held) in self._ranges:
            self._count("repair.repeated")
        else:
            self._count("repair.taken")
            self._ranges.append(_Requested(first, last, held))

    def repair(self, now_s: float, send: Resend) -> None:
        """Resend the requested slots through ``send``, as far as the rate limit allows. The rest
        stays queued for the next call. ``send`` returns the number of bytes sent.
        """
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
            size = send(self._next_piece(self._ranges[0], now_s))
            if size:
                self._budget.spend(size)
                self._count("repair.sent")

    def _next_piece(self, wanted: _Requested, now_s: float) -> Piece | PartPiece:
        """Take the next piece off a request.

        The piece has no values if there is nothing (more) to send of a large value.
        """
        piece = self.cut(wanted.first, wanted.last)
        assert piece is not None, "what was skipped to is held"
        if piece.values:
            for slot in range(piece.first, piece.after):
                self._repaired_s[slot - self._base] = now_s
        elif (part := self._next_part(wanted, now_s)) is not None:
            return part
        wanted.first, wanted.index = piece.after, 0
        return piece

    def _next_part(self, wanted: _Requested, now_s: float) -> PartPiece | None:
        """The next part of the request's first slot that the listener lacks, and that was not
        repaired a moment ago. None if no such part is left, or the request may get no more parts.
        """
        if wanted.parts_sent >= REPAIR_PARTS_MAX:
            return None
        held = wanted.held.get(wanted.first, 0)
        while (part := self.part(wanted.first, wanted.index)) is not None:
            wanted.index += 1
            _, repaired_s = self._splits[part.slot]
            is_due = now_s - repaired_s.get(part.index, -math.inf) > REPAIR_LINGER_S
            if is_due and not held >> part.index & 1:
                repaired_s[part.index] = now_s
                wanted.parts_sent += 1
                return part
        return None

    def _skip_repaired(self, now_s: float) -> bool:
        """Move the oldest range past the slots that were repaired a moment ago.

        Returns False if no slot of the range is left.
        """
        wanted = self._ranges[0]
        slot = max(wanted.first, self.first)
        while slot <= wanted.last:
            if now_s - self._repaired_s[slot - self._base] > REPAIR_LINGER_S:
                if slot != wanted.first:
                    wanted.first, wanted.index = slot, 0
                return True
            slot += 1
        return False
