"""The simulated network, which decides whether and when bytes arrive.

It loses, duplicates, reorders and damages datagrams, breaks connections, and cuts links in one or
both directions. It carries real bytes, so the real frame check must reject what it damages. In
some worlds, the links between voters have a limited ``bandwidth``.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Protocol

from tests.simulator.bandwidth import Bandwidth

if TYPE_CHECKING:
    from tests.simulator.world import World

IPV6_AND_UDP_BYTES = 48
FAST_BYTES_PER_S = 50_000_000
"""The rate of a link without a limit, and of all links after the healing."""
HEALED_QUEUE_BYTES = 1 << 20
"""A queue that is smaller than the datagrams of one Accept would never let it pass."""
PEER_PORT = "peer"
ARCHIVE_PORT = "archive"


class Node(Protocol):
    """Anything that has an address and may be down or paused."""

    address: int
    up: bool
    paused_until: int


class Network:
    """Links between addresses. A link is cut by naming it in ``cut``."""

    def __init__(self, world: World) -> None:
        self.world = world
        options = world.options
        self.loss = options.loss
        self.stream_loss = options.stream_loss
        self.duplication = options.duplication
        self.corruption = options.corruption
        self.connection_failure = options.connection_failure
        self.slow = options.slow
        self.delay_min_us = options.delay_min_us
        self.delay_span_us = options.delay_span_us
        self.cut: set[tuple[int, int]] = set()
        self.small_only: set[tuple[int, int]] = set()
        """Links that carry datagrams and no connection, and so lose only large messages."""
        self.clogged: dict[tuple[int, int], int] = {}
        """Links that hold back all that is sent until this time, then let it through at once."""
        self.lossy: dict[tuple[int, int], float] = {}
        """Links that lose this share, whatever the others do."""
        self.bandwidth = Bandwidth(world) if options.link_bytes_per_s else None
        self._stream_end: dict[tuple[int, int, str], int] = {}
        """When the newest bytes of each connection arrive."""

    def heal(self) -> None:
        """From now on nothing is damaged or late, and no more lost than the options say."""
        self.duplication = self.corruption = self.slow = 0.0
        self.loss = self.stream_loss = self.world.options.loss_after
        self.connection_failure = 0.0
        self.delay_span_us = min(self.delay_span_us, 2_000)
        self.cut.clear()
        self.small_only.clear()
        self.clogged.clear()
        if self.bandwidth is not None:
            self.bandwidth.set_uplinks(FAST_BYTES_PER_S, HEALED_QUEUE_BYTES)

    def on_crash(self, voter: int) -> None:
        """The links of ``voter`` to its peers are closed."""
        if self.bandwidth is not None:
            self.bandwidth.reset(voter, PEER_PORT)

    def is_sending(self, source: int, target: int) -> bool:
        """Whether the link between two peers still carries bytes that were written earlier."""
        if self.bandwidth and self.bandwidth.connection(source, target, PEER_PORT).buffer:
            return True
        return self._stream_end.get((source, target, PEER_PORT), 0) > self.world.now

    def still_links(self, source: int) -> list[int]:
        """The voters to which nothing has passed on the connection from ``source`` since the last
        call, because it is broken or its bytes wait."""
        still = []
        for target in self.world.voters:
            waits = self.bandwidth and self.bandwidth.stands_still(source, target, PEER_PORT)
            if waits or self._has_no_connection(source, target):
                still.append(target)
        return still

    def _has_no_connection(self, source: int, target: int) -> bool:
        link = (source, target)
        return link in self.cut or (target, source) in self.cut or link in self.small_only

    def _is_limited(self, source: int, target: int) -> bool:
        voters = self.world.voters
        return self.bandwidth is not None and source in voters and target in voters

    def _held_back(self, link: tuple[int, int]) -> int:
        """How long ``link`` still holds back what is sent now."""
        until = self.clogged.get(link, 0)
        if until <= self.world.now:
            return 0
        self.world.counts["held_back_by_a_clogged_path"] += 1
        return until - self.world.now

    def _is_too_large(self, source: int, target: int, data: bytes) -> bool:
        options = self.world.options
        if self.world.now < options.mtu_from_us or (options.mtu_one_way and target < source):
            return False
        return len(data) + IPV6_AND_UDP_BYTES > options.mtu

    def _delay(self) -> int:
        return self.delay_min_us + int(self.world.random() * self.delay_span_us)

    def datagram(
        self,
        source: int,
        target: Node,
        data: bytes,
        handler: Callable[[bytes, object], None],
        loss: float | None = None,
    ) -> None:
        """Send one datagram: ``handler(data, None)`` is called if and when it arrives."""
        world = self.world
        random = world.random
        if self.cut and (source, target.address) in self.cut:
            return
        if world.options.mtu and self._is_too_large(source, target.address, data):
            world.counts["datagrams_too_large"] += 1
            return
        loss = self.loss if loss is None else loss
        if self.lossy:
            loss = max(loss, self.lossy.get((source, target.address), 0.0))
        if loss and random() < loss:
            world.counts["datagrams_lost"] += 1
            return
        delay = self.delay_min_us + int(random() * self.delay_span_us)
        if self._is_limited(source, target.address):
            size = len(data) + IPV6_AND_UDP_BYTES
            queued_us = self.bandwidth.datagram(source, target.address, size)
            if queued_us is None:
                return
            delay += queued_us
        if self.clogged:
            delay += self._held_back((source, target.address))
        if self.slow and random() < self.slow:
            delay += int(random() * world.options.slow_us)
            world.counts["datagrams_late"] += 1
        if self.corruption and random() < self.corruption:
            place = int(random() * len(data))
            flipped = data[place] ^ (1 << int(random() * 8))
            data = data[:place] + bytes((flipped,)) + data[place + 1 :]
            world.counts["datagrams_damaged"] += 1
        world.push(delay, target, handler, data, None)
        if self.duplication and random() < self.duplication:
            world.counts["datagrams_repeated"] += 1
            world.push(delay + self._delay(), target, handler, data, None)

    def connection(
        self,
        source: int,
        target: Node,
        data: bytes,
        handler: Callable[[bytes, object], None],
        port: str = PEER_PORT,
    ) -> bool:
        """Send bytes over a connection: in order and intact, or not at all. Returns whether they
        are in flight; the sender is not told."""
        world = self.world
        if self._has_no_connection(source, target.address):
            return False
        if self.connection_failure and world.random() < self.connection_failure:
            world.counts["connections_broken"] += 1
            return False
        link = (source, target.address)
        is_limited = self._is_limited(*link)
        # Without a limit, nothing waits for long, and all ports share one order.
        stream = (*link, port if is_limited else PEER_PORT)

        def on_passed(after_us: int) -> None:
            held = self._held_back(link) if self.clogged else 0
            arrival = world.now + held + self._delay() + after_us
            arrival = self._stream_end[stream] = max(arrival, self._stream_end.get(stream, 0))
            world.push(arrival - world.now, target, handler, data, None)

        if is_limited:
            self.bandwidth.connection(*stream).write(len(data), on_passed)
        else:
            on_passed(len(data) * 1_000_000 // FAST_BYTES_PER_S)
        return True
