"""The voters, the processes and the judge of one simulation, and what a group at rest is."""

from __future__ import annotations

import logging
from collections import Counter
from contextlib import contextmanager

from tests.core.metadata.partitions.oracle import even_shares
from tests.partitions.simulation.clock import Clock
from tests.partitions.simulation.judge import GROUP, KEYS, OPERATOR, Judge
from tests.partitions.simulation.process import Process
from tests.partitions.simulation.program import Worker
from tests.partitions.simulation.voters import Voters
from trex_paxos.core.metadata.partitions.layout import numbered
from trex_paxos.voters.client.partitions.runs import PAUSE_S_MAX, RECOVERED_S

DELAY_S_MIN = 0.001
QUIET_S = RECOVERED_S + 2
"""Longer than every lease, grace time and delay of a message."""
SETTLE_S = PAUSE_S_MAX + 4 * QUIET_S


class World:
    """A group of ``count`` partitions (None: of names). ``tell`` gets the lines of a trace."""

    def __init__(self, seed, count, tell):
        self.count = count
        self.clock = Clock(seed)
        self.chance = self.clock.chance
        self.judge = Judge(self)
        self.voters = Voters(self.clock, self.judge.applied)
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

    def operate(self, verb, *arguments):
        """Begin ``client.partitions.verb(GROUP, *arguments)`` in a process of its own."""
        self.note(f"operator: {verb}", *arguments)
        return Process(
            self, OPERATOR, lambda client: getattr(client.partitions, verb)(GROUP, *arguments)
        )

    def until(self, look, seconds, what):
        """Run until ``look`` is true. The answer to what made it so is then still on its way."""
        ends_s = self.clock.now_s + seconds
        while not look():
            assert self.clock.now_s < ends_s, f"{what}: not within {seconds} s"
            self.clock.run(DELAY_S_MIN / 2)

    def ask(self, verb, *arguments):
        """As :meth:`operate`, to its end. Returns the result."""
        process = self.operate(verb, *arguments)
        self.until(lambda: not process.is_alive, QUIET_S, verb)
        assert process.error is None
        return process.result

    # --- the group ----------------------------------------------------------------------------

    def below(self, prefix):
        keys = self.voters.state.config
        return sorted(key.removeprefix(prefix) for key in keys if key.startswith(prefix))

    @property
    def names(self):
        return sorted(numbered(self.count)) if self.count else self.below(KEYS.names)

    @property
    def workers(self):
        return [each for each in self.processes if isinstance(each, Worker) and each.is_alive]

    @property
    def weights(self):
        """The weight of each worker that should have a share."""
        drained = self.below(KEYS.drained)
        return {each.name: each.weight for each in self.workers if each.name not in drained}

    @property
    def owners(self):
        """The worker whose function runs, for each partition."""
        return {call.partition.name: call.process.name for call in self.judge.running}

    def why_not_even(self):
        """Why it is not so that each partition is worked on, in even shares; "" if it is."""
        working = [call for call in self.judge.running if not call.partition.stopping.is_set()]
        names = self.names if self.weights else []
        if sorted(call.partition.name for call in working) != names:
            return f"rule 7: of {names}, these are worked on: {working}"
        if self.below(KEYS.owners) != names or len(working) != len(self.judge.running):
            return f"rule 7: of {names}, these have owners: {self.below(KEYS.owners)}"
        has = Counter(self.owners.values())
        shares = {name: has[name] for name in self.weights}
        if shares not in even_shares(len(names), self.weights):
            return f"rule 3: the shares are {has}, with the weights {self.weights}"
        return ""

    def settle(self):
        """Run until all is owned and even, and nothing has changed for QUIET_S."""
        began_s = self.clock.now_s
        while True:
            self.clock.run(2)
            is_quiet = self.clock.now_s > max(began_s, self.judge.last_change_s) + QUIET_S
            if is_quiet and not self.why_not_even():
                break
            is_late = self.clock.now_s > began_s + SETTLE_S
            assert not is_late, self.why_not_even() or "the group does not come to rest"
        names = sorted(worker.name for worker in self.workers)
        assert self.below(KEYS.workers) == names, "a worker has not joined again"
        assert len(self.voters.state.leases) == len(names), "rule 7: one lease for each worker"


@contextmanager
def opened(seed=0, count=None, tell=None):
    """A world for the block."""
    world = World(seed, count, tell)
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
