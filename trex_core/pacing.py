"""Pauses between attempts, and the retransmission timeouts and send windows of voters and engines.

A fixed timer would retransmit into a link that is still busy with the original message. The copies
would delay the response further, and so make the congestion worse. Instead, both the timeout and
the window adapt to the measured responses. Their times are in ticks.

Sources: RFC 6298 (TCP's retransmission timer), RFC 8985 (inferring loss from later responses).
"""

from __future__ import annotations

from collections import deque
from typing import Final, Generic, TypeVar

from trex_paxos.core.wire.frames import PEER_UDP_BODY_BYTES_MAX

SMALL_BYTES: Final = PEER_UDP_BODY_BYTES_MAX
"""A needless copy of this size costs less than waiting for a sign that the original was lost."""
STEADY_REPEATS: Final = 3
"""The wait doubles only after this many repeats. Most losses are by chance, and an earlier back-off
would slow commits on a network that loses packets."""
ANSWERS_KEPT: Final = 8
WINDOW_BYTES_MIN: Final = 64 << 10
"""This much may always be on its way to one receiver."""
HORIZON_TICKS: Final = 10
"""A window holds what the link has delivered in this time, plus one round trip."""

_Time = TypeVar("_Time", int, float)


class Doubling(Generic[_Time]):
    """A pause or timeout that starts at ``first`` and doubles up to ``longest``, in any unit.

    The caller adds any jitter, because the core has no randomness.
    """

    def __init__(self, first: _Time, longest: _Time) -> None:
        self._first: _Time = first
        self._longest: _Time = longest
        self.current: _Time = first

    def double(self) -> None:
        """Double the current length, up to the limit."""
        self.current = min(2 * self.current, self._longest)

    def take(self) -> _Time:
        """Return the current length, and double it for the next time."""
        taken = self.current
        self.double()
        return taken

    def reset(self) -> None:
        """Return to the first length."""
        self.current = self._first


class Backoff:
    """The wait before a repeat: twice the time of an answer, doubled with further repeats, and
    between ``floor`` and ``ceiling``.

    The quickest of the recent answers counts. An answer that needed a repeat is late because of the
    loss, and says nothing about the link. So one quick answer ends the memory of an overload.
    """

    def __init__(self, floor: int, ceiling: int) -> None:
        self._floor = floor
        self._ceiling = ceiling
        self._answers: deque[int] = deque(maxlen=ANSWERS_KEPT)

    def measure(self, ticks: int) -> None:
        """Record that an answer came ``ticks`` after the first copy was sent."""
        self._answers.append(ticks)

    def wait(self, repeats: int) -> int:
        """The ticks without progress after which the next copy is due."""
        doublings = max(0, repeats - STEADY_REPEATS)
        first = max(self._floor, 2 * min(self._answers, default=0))
        # `repeats` has no limit, so the shift needs one, or it would build huge integers.
        return min(first << min(doublings, self._ceiling.bit_length()), self._ceiling)


class Window:
    """The bytes that may be on their way to one receiver: as many as have arrived lately.

    On a fast link the window doubles with each round trip. On a slow one, whatever is sent next,
    such as a heartbeat, waits for about HORIZON_TICKS or behind one value.

    The caller adds to ``flying`` what it sends, and takes off what it gives up. Only :meth:`arrive`
    widens the window. ``_arrived`` is the sum of ``_arrivals``, which has at most one pair for each
    tick, oldest first.
    """

    def __init__(self, bytes_min: int = WINDOW_BYTES_MIN) -> None:
        self._bytes_min = bytes_min
        self.flying = 0
        """The bytes that were sent, and have neither arrived nor been given up."""
        self._arrivals: deque[list[int]] = deque()
        """Pairs of a recent tick and the bytes whose arrival became known in it."""
        self._arrived = 0
        self._round_trip: int | None = None
        """The quickest answer ever. A recent one would include the queue that the window causes,
        and the window would grow without end."""

    def measure(self, ticks: int) -> None:
        """Record that an answer has taken ``ticks``."""
        if self._round_trip is None or ticks < self._round_trip:
            self._round_trip = ticks

    def arrive(self, tick: int, size: int) -> None:
        """Record that ``size`` of the flying bytes have arrived."""
        self.flying -= size
        self._arrived += size
        if self._arrivals and self._arrivals[-1][0] == tick:
            self._arrivals[-1][1] += size
        else:
            # Also here, since a light load may never ask for the room, and the pairs would pile up.
            self._forget(tick)
            self._arrivals.append([tick, size])

    def room(self, tick: int) -> int:
        """The bytes that may be sent now. A small rest counts as 0, so that batches stay large."""
        self._forget(tick)
        left = max(self._bytes_min, self._arrived) - self.flying
        return left if 2 * left >= WINDOW_BYTES_MIN else 0

    def batch(self, tick: int) -> int:
        """The bytes for one new batch: half of the room, so that the link has more to carry while
        the answer comes back."""
        room = self.room(tick)
        return max(room // 2, min(room, WINDOW_BYTES_MIN // 2))

    def fits(self, tick: int, size: int) -> bool:
        """True if a message of ``size`` bytes may be sent now. An idle link takes any size."""
        # Otherwise a value that is larger than the window could never be sent.
        return 2 * self.flying <= WINDOW_BYTES_MIN or size <= self.room(tick)

    def _forget(self, tick: int) -> None:
        # A long path needs more bytes on their way. The addition is limited, because even the
        # quickest answer so far may have waited in a queue.
        oldest = tick - HORIZON_TICKS - min(self._round_trip or 0, HORIZON_TICKS)
        while self._arrivals and self._arrivals[0][0] < oldest:
            self._arrived -= self._arrivals.popleft()[1]
