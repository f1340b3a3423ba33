"""Virtual time: a queue of events, and asyncio loops that run only when they are told to."""

from __future__ import annotations

import asyncio
import heapq
import math
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import count
from random import Random, SystemRandom
from unittest.mock import patch

from trex_paxos.partitions.client import pool_threads

TURNS_MAX = 2000
"""A loop that takes more turns at one moment would never sleep."""


class Clock:
    """The time of one simulation, and its chance."""

    def __init__(self, seed):
        self.now_s = 1000.0
        self.chance = Random(seed)
        self._seed = seed
        self._events = []
        self._order = count()

    def after(self, delay_s, action):
        self.at(self.now_s + delay_s, action)

    def at(self, time_s, action):
        heapq.heappush(self._events, (time_s, next(self._order), action))

    def run(self, seconds):
        ends_s = self.now_s + seconds
        while self._events and self._events[0][0] <= ends_s:
            self.now_s, _, action = heapq.heappop(self._events)
            action()
        self.now_s = ends_s

    def chance_for(self, *what):
        """Chance for a task. Tasks that wake at one moment run in an order that depends on their
        addresses in memory, so they must not draw from one sequence."""
        return Random(repr((self._seed, self.now_s, what)))

    @contextmanager
    def installed(self):
        """A block in which the product reads this clock, and pauses by this chance."""
        with (
            patch("time.clock_gettime", lambda _: self.now_s),
            patch("time.time_ns", lambda: int(self.now_s * 1e9)),
            patch("time.time", lambda: self.now_s),
            patch.object(pool_threads, "are_probed", ContextVar("no threads", default=False)),
            patch.object(
                SystemRandom, "uniform", lambda _, *ends: self.chance_for().uniform(*ends)
            ),
        ):
            yield


class Loop(asyncio.BaseEventLoop):
    """An event loop without sockets, on ``clock``."""

    def __init__(self, clock):
        super().__init__()
        self._clock = clock
        self._selector = self
        self._turns = 0
        self._sleep_s = math.inf

    def time(self):
        return self._clock.now_s

    def run_until_idle(self):
        """Run all that is due now. Returns the time of the next timer."""
        self._turns = 0
        self.run_forever()
        return self.time() + self._sleep_s

    def select(self, timeout):
        self._turns += 1
        assert self._turns < TURNS_MAX, "a process spins without waiting for anything"
        if timeout != 0:
            self._sleep_s = math.inf if timeout is None else timeout
            self.stop()
        return []

    def _process_events(self, _):
        pass

    def _write_to_self(self):
        pass
