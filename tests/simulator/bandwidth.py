"""Links between voters that have a limited bandwidth.

A voter's uplink is shared by all that it sends to other voters. A slow voter's downlink is limited
too. Each has a bounded queue, which drops the datagrams that do not fit. A connection keeps its
bytes in a buffer, and fills only half of that queue. So datagrams overtake what is in the buffer.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from tests.simulator.options import SLOW_FACTOR
from trex_paxos.voters.net.links import LINK_QUEUE_BYTES_MAX

if TYPE_CHECKING:
    from tests.simulator.world import World

SLOW_QUEUE_BYTES_MAX = 24_000
"""The queue of a fast link would hold up a slow one's heartbeats for an election timeout."""
SEGMENTS_PER_QUEUE = 16
"""A connection passes its bytes to a queue in segments of this part of the queue's size."""


class Bottleneck:
    """A queue of ``queue_bytes`` that is emptied at a constant rate."""

    def __init__(self, bytes_per_s: int, queue_bytes: int) -> None:
        self.queue_bytes = queue_bytes
        self._bytes_per_s = bytes_per_s
        self._empty_at_us = 0

    def time_us(self, size: int) -> int:
        """How long ``size`` bytes take."""
        return size * 1_000_000 // self._bytes_per_s

    def fits(self, now_us: int, size: int) -> bool:
        """Whether the queue can take ``size`` more bytes."""
        return self._empty_at_us - now_us <= self.time_us(self.queue_bytes - size)

    def add(self, now_us: int, size: int) -> int:
        """Queue ``size`` bytes. Returns the time until they have passed."""
        self._empty_at_us = max(self._empty_at_us, now_us) + self.time_us(size)
        return self._empty_at_us - now_us


@dataclass
class _Message:
    unsent_bytes: int
    on_passed: Callable[[int], None]


class Connection:
    """One direction of a TCP connection through the bottlenecks that ``path`` returns."""

    def __init__(self, world: World, path: Callable[[], list[Bottleneck]]) -> None:
        self.buffer: deque[_Message] = deque()
        self.has_moved = False
        """Whether bytes have left the buffer since :meth:`Bandwidth.stands_still` last asked."""
        self._world = world
        self._path = path
        self._is_waiting = False

    def write(self, size: int, on_passed: Callable[[int], None]) -> None:
        """Send a message. When its last byte is queued, ``on_passed`` gets the time until that
        byte has passed. A full buffer drops the oldest messages that have not begun."""
        buffer = self.buffer
        buffer.append(_Message(size, on_passed))
        while sum(message.unsent_bytes for message in buffer) > LINK_QUEUE_BYTES_MAX:
            del buffer[1]
            self._world.counts["dropped_by_a_full_connection"] += 1
        if not self._is_waiting:
            self.on_writable(None, None)

    def on_writable(self, _: object, __: object) -> None:
        """Queue segments until half of a queue is full, and then wait for it to drain."""
        self._is_waiting = False
        while self.buffer and not self._is_waiting:
            path, message = self._path(), self.buffer[0]
            segment = min(each.queue_bytes for each in path) // SEGMENTS_PER_QUEUE
            size = min(segment, message.unsent_bytes)
            passed_us = wait_us = 0
            for each in path:
                queued_us = each.add(self._world.now, size)
                passed_us = max(passed_us, queued_us)
                wait_us = max(wait_us, queued_us - each.time_us(each.queue_bytes // 2))
            message.unsent_bytes -= size
            self.has_moved = True
            if not message.unsent_bytes:
                self.buffer.popleft().on_passed(passed_us)
            if wait_us:
                self._is_waiting = True
                self._world.push(wait_us, None, self.on_writable, None, None)


class Bandwidth:
    """The bottlenecks of all voters, and the connections through them."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._bytes_per_s = world.options.link_bytes_per_s
        self._queue_bytes = world.options.link_queue_bytes
        self._uplinks: dict[int, Bottleneck] = {}
        self._downlinks: dict[int, Bottleneck] = {}
        self._connections: dict[tuple[int, int, str], Connection] = {}
        if slow_voter := world.options.slow_voter:
            self.slow_down(slow_voter)

    def set_uplinks(self, bytes_per_s: int, queue_bytes: int) -> None:
        """Give every voter a new, empty uplink. No voter is slow any more."""
        self._bytes_per_s, self._queue_bytes = bytes_per_s, queue_bytes
        self._uplinks.clear()
        self._downlinks.clear()

    def slow_down(self, voter: int) -> None:
        """Put ``voter`` behind a link that is ``SLOW_FACTOR`` times slower, in each direction."""
        queue_bytes = min(self._queue_bytes, SLOW_QUEUE_BYTES_MAX)
        for links in (self._uplinks, self._downlinks):
            links[voter] = Bottleneck(self._bytes_per_s // SLOW_FACTOR, queue_bytes)

    def _path(self, source: int, target: int) -> list[Bottleneck]:
        if source not in self._uplinks:
            self._uplinks[source] = Bottleneck(self._bytes_per_s, self._queue_bytes)
        if target in self._downlinks:
            return [self._uplinks[source], self._downlinks[target]]
        return [self._uplinks[source]]

    def datagram(self, source: int, target: int, size: int) -> int | None:
        """Queue a datagram. Returns the time until it has passed, or None if it is dropped."""
        now_us, passed_us = self._world.now, 0
        for each in self._path(source, target):
            if not each.fits(now_us, size):
                self._world.counts["dropped_by_a_full_queue"] += 1
                return None
            passed_us = max(passed_us, each.add(now_us, size))
        return passed_us

    def connection(self, source: int, target: int, port: str) -> Connection:
        """The connection from ``source`` to that port of ``target``."""
        key = (source, target, port)
        if key not in self._connections:
            self._connections[key] = Connection(self._world, lambda: self._path(source, target))
        return self._connections[key]

    def stands_still(self, source: int, target: int, port: str) -> bool:
        """Whether bytes wait in that connection, and none has left since the last call."""
        connection = self._connections.get((source, target, port))
        if connection is None:
            return False
        has_moved, connection.has_moved = connection.has_moved, False
        return bool(connection.buffer) and not has_moved

    def reset(self, voter: int, port: str) -> None:
        """Drop what waits in the connections of ``voter`` at ``port``, in both directions."""
        for (source, target, its_port), connection in self._connections.items():
            if voter in (source, target) and its_port == port:
                connection.buffer.clear()
