"""The clock of a simulated crowd, its meters, and TCP ports that limit their handshakes."""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Callable
from itertools import count

from trex_paxos.core.stream.token_bucket import TokenBucket

HOP_MS = 0.5
"""From one process to another: the wire, and the turn of the receiver's loop."""
HANDSHAKE_MS = 1.5 + 4 * HOP_MS
HANDSHAKE_BYTES = 1500
"""What a TLS handshake with certificates carries in each direction."""
SYN_BYTES = 74
SYN_AGAIN_MS = 1000
"""Linux repeats a SYN that was dropped after this time."""
RESEND_MS = 200
"""And a TCP segment that was lost, if few others follow it."""


class Clock:
    """Events in the order of their times, in milliseconds."""

    def __init__(self) -> None:
        self.now = 0.0
        self._events: list[tuple[float, int, Callable[..., None], tuple]] = []
        self._numbers = count()

    def at(self, when: float, call: Callable[..., None], *arguments: object) -> None:
        heapq.heappush(self._events, (max(when, self.now), next(self._numbers), call, arguments))

    def after(self, wait: float, call: Callable[..., None], *arguments: object) -> None:
        self.at(self.now + wait, call, *arguments)

    def run(self, until: float) -> None:
        events = self._events
        while events and events[0][0] <= until:
            self.now, _, call, arguments = heapq.heappop(events)
            call(*arguments)
        self.now = until


class Meter:
    """What reaches one node, by name and by tenth of a second."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self.tenths: dict[str, Counter[int]] = {}

    def add(self, name: str, amount: int = 1) -> None:
        if name not in self.tenths:
            self.tenths[name] = Counter()
        self.tenths[name][int(self._clock.now // 100)] += amount

    def total(self, name: str) -> int:
        return sum(self.tenths.get(name, {}).values())

    def worst_second(self, name: str) -> int:
        tenths = self.tenths.get(name, Counter())
        return max((sum(tenths[at + more] for more in range(10)) for at in tenths), default=0)


class Dial:
    """One attempt to connect. ``ended`` is called once: with whether the handshake is done."""

    __slots__ = ("client", "ended", "over")

    def __init__(self, client, ended: Callable[[bool], None]) -> None:
        self.client = client
        self.ended = ended
        self.over = False

    def end(self, connected: bool) -> None:
        if not self.over:
            self.over = True
            self.ended(connected)


class Port:
    """A listening socket and its ``TlsAcceptor``. The kernel queues ``backlog`` connections and
    drops further SYNs. A connection whose client has given up still takes its turn in the queue."""

    def __init__(self, clock: Clock, owner, per_s: int, burst: int, backlog: int) -> None:
        self._clock = clock
        self._owner = owner
        self._handshakes = TokenBucket(per_s, burst, clock.now / 1000)
        self._backlog = backlog
        self._queue: deque[Dial] = deque()
        self._busy = False

    def dial(self, client, timeout_s: float, ended: Callable[[bool], None]) -> Dial:
        dial = Dial(client, ended)
        self._clock.after(timeout_s * 1000, dial.end, False)
        self._syn(dial)
        return dial

    def _syn(self, dial: Dial) -> None:
        if dial.over:
            return
        if self._owner.accepts and dial.client.up:
            self._owner.count("connects")
            self._owner.count("bytes_in", SYN_BYTES)
            if len(self._queue) <= self._backlog:
                self._queue.append(dial)
                if not self._busy:
                    self._accept()
                return
        self._clock.after(SYN_AGAIN_MS, self._syn, dial)

    def _accept(self) -> None:
        self._busy = bool(self._queue)
        if self._busy:
            self._owner.count("handshakes")
            self._owner.count("bytes_in", HANDSHAKE_BYTES)
            self._owner.count("bytes_out", HANDSHAKE_BYTES)
            self._clock.after(HANDSHAKE_MS, self._shaken, self._queue.popleft())
            self._handshakes.refill(self._clock.now / 1000)
            self._handshakes.spend(1)
            self._clock.after(self._handshakes.debt_s * 1000, self._accept)

    def _shaken(self, dial: Dial) -> None:
        if dial.over:
            self._owner.count("handshakes_in_vain")
        elif self._owner.up and dial.client.up:
            dial.end(True)
