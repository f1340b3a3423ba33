"""What every simulation of clients has: a clock, processes, delays of messages, and a trace."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager

from tests.add_ons.partitions.simulation.clock import Clock

DELAY_S_MIN = 0.001


class Network:
    """A subclass adds ``voters`` and a ``judge``. ``tell`` gets the lines of a trace."""

    def __init__(self, seed, tell):
        self.clock = Clock(seed)
        self.chance = self.clock.chance
        self.processes = []
        self.is_stormy = False
        self.slow_share = 0.0
        """The share of messages that take seconds in a storm."""
        self.seen = Counter()
        self._tell = tell

    def trace(self, *words):
        if self._tell:
            self._tell(f"{self.clock.now_s:.4f} {' '.join(map(str, words))}")

    def note(self, case, *details):
        self.seen[case] += 1
        self.trace("#", case, *details)

    def by_chance(self, share, case):
        happens = self.is_stormy and self.chance.random() < share
        if happens:
            self.note(case)
        return happens

    def delay_s(self):
        if self.is_stormy and self.chance.random() < self.slow_share:
            return self.chance.uniform(0, self.chance.choice((0.3, 2, 8)))
        return self.chance.uniform(DELAY_S_MIN, 10 * DELAY_S_MIN)

    def lose_leader(self, seconds):
        def elect():
            self.voters.elect()
            for process in self.processes:
                process.driver.reconnect()

        if self.voters.has_leader:
            self.voters.has_leader = False
            self.clock.after(seconds, elect)

    def until(self, look, seconds, what):
        """Run until ``look`` is true. The answer to what made it so is then still on its way."""
        ends_s = self.clock.now_s + seconds
        while not look():
            assert self.clock.now_s < ends_s, f"{what}: not within {seconds} s"
            self.clock.run(DELAY_S_MIN / 2)


@contextmanager
def running(world):
    """A block in which the product runs on the clock of ``world``."""
    logging.disable()  # formatting the tracebacks of functions would take most of the time
    try:
        with world.clock.installed():
            try:
                yield world
            finally:
                for process in world.processes:
                    process.kill()
    finally:
        logging.disable(logging.NOTSET)
