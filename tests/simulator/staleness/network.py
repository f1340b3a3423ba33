"""Processes that can hang, their clocks, and the connections that carry the stream."""

from __future__ import annotations

import math
from collections import deque
from functools import partial

from trex_paxos.core.wire.messages import StreamTip
from trex_paxos.runtime.net.fanout import IDLE_S

HOP_S_MAX = 0.005
"""The longest delay between two processes."""
DRIFT_MAX = 0.0002
"""The share by which a clock may be fast or slow."""
WAITING_MAX = 200
"""The datagrams that the kernel keeps for a process that hangs. Later ones are lost."""
READ_S = 0.0002
"""The time that a process needs for one event that has waited."""


class LocalClock:
    """The clock of one machine, with its own origin and rate."""

    def __init__(self, clock):
        self._clock = clock
        self._origin_s = clock.chance.uniform(0, 1e6)
        self._rate = 1 + clock.chance.uniform(-DRIFT_MAX, DRIFT_MAX)

    @property
    def now_s(self):
        return self._origin_s + self._rate * self._clock.now_s

    @property
    def now_ms(self):
        return int(1000 * self.now_s)

    def delay_until(self, local_s):
        """The true seconds until this clock has surely passed ``local_s``."""
        return max(0, local_s - self.now_s) / self._rate + 1e-6


class Process:
    """Runs events. While the process hangs, its events wait, and its clock goes on."""

    def __init__(self, world, local):
        self.world = world
        self.local = local
        self.hangs = False
        self._waiting = deque()
        self._arrives_s = 0.0

    def run(self, action):
        action()

    def after(self, delay_s, action):
        """Set a timer. An overdue timer runs before the input that has waited."""
        self.world.clock.after(delay_s, partial(self._fire, action))

    def deliver(self, action):
        """Bring a message to this process by TCP: in order, and without loss."""
        clock = self.world.clock
        self._arrives_s = max(self._arrives_s, clock.now_s + clock.chance.uniform(0, HOP_S_MAX))
        clock.at(self._arrives_s, partial(self._arrive, action))

    def deliver_datagram(self, action):
        clock = self.world.clock
        if clock.chance.random() >= self.world.loss and len(self._waiting) < WAITING_MAX:
            clock.after(clock.chance.uniform(0, HOP_S_MAX), partial(self._arrive, action))

    def resume(self):
        self.hangs = False
        self._read_waiting()

    def _fire(self, action):
        if self.hangs:
            self._waiting.appendleft(action)
        else:
            self.run(action)

    def _arrive(self, action):
        if self.hangs or self._waiting:
            self._waiting.append(action)
        else:
            self.run(action)

    def _read_waiting(self):
        if self._waiting and not self.hangs:
            self.run(self._waiting.popleft())
            self.world.clock.after(READ_S, self._read_waiting)


def is_detail(message):
    return isinstance(message, StreamTip) and message.digest.is_detail


class Followers:
    """The feeds that an archive or a relay serves."""

    def __init__(self, clock):
        self._clock = clock
        self._written_s = {}

    def add(self, feed):
        self._written_s[feed] = -math.inf

    def carry(self, sender, message):
        now_s = self._clock.now_s
        for feed, written_s in list(self._written_s.items()):
            if feed.is_closed:
                del self._written_s[feed]
            elif not is_detail(message) or now_s - written_s > IDLE_S:
                self._written_s[feed] = now_s
                feed.write([(sender, message)])

    def dismiss(self):
        for feed in self._written_s:
            feed.write(ConnectionError("dismissed"))
        self._written_s.clear()
