"""The voters, the processes and the judge of one simulation, and what a group at rest is."""

from __future__ import annotations

import statistics
from collections import Counter

from tests.add_ons.partitions.simulation.judge import GROUP, KEYS, OPERATOR, Judge
from tests.add_ons.partitions.simulation.network import Network, running
from tests.add_ons.partitions.simulation.process import Process
from tests.add_ons.partitions.simulation.program import Worker
from tests.add_ons.partitions.simulation.voters import Voters
from tests.core.metadata.partitions.oracle import even_shares
from trex_paxos.core.metadata.partitions.layout import numbered
from trex_paxos.partitions.core.failures import PAUSE_S_MAX, PROOF_S, REST_S_MAX
from trex_paxos.partitions.core.planning import DRAINED_MS

QUIET_S = PROOF_S + 2
"""Longer than every lease, grace time and delay of a message."""
SETTLE_S = PAUSE_S_MAX + REST_S_MAX + 10 * QUIET_S
SAMPLE_S = 0.23
"""No pause or round of work is a multiple of this time."""


class World(Network):
    """A group of ``count`` partitions (None: of names). ``tell`` gets the lines of a trace."""

    def __init__(self, seed, count, tell):
        super().__init__(seed, tell)
        self.count = count
        self.judge = Judge(self)
        self.voters = Voters(self.clock, self.judge.applied)
        self.poisoned = set()
        """The partitions whose function raises at every worker."""

    def operate(self, verb, *arguments):
        """Begin ``client.partitions.verb(GROUP, *arguments)`` in a process of its own."""
        self.note(f"operator: {verb}", *arguments)
        return Process(
            self, OPERATOR, lambda client: getattr(client.partitions, verb)(GROUP, *arguments)
        )

    def ask(self, verb, *arguments):
        """As :meth:`operate`, to its end. Returns the result."""
        process = self.operate(verb, *arguments)
        self.until(lambda: not process.is_alive, QUIET_S, verb)
        assert process.error is None, process.error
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

    @property
    def worked_on(self):
        """The worker of each partition whose function runs, and does its work."""
        calls = (call for call in self.judge.running if not call.partition.stopping.is_set())
        return {
            c.partition.name: c.process.name for c in calls if c.process.can_do(c.partition.name)
        }

    def share_worked_on(self, seconds):
        """Run for ``seconds``. Returns the mean share of the partitions that were worked on."""
        samples = []
        for _ in range(round(seconds / SAMPLE_S)):
            self.clock.run(SAMPLE_S)
            samples.append(len(self.worked_on) / len(self.names))
        return statistics.mean(samples)

    def calm_down(self):
        """Let the group forget its deaths, and the drained names that are gone."""
        for key in (KEYS.deaths, *(KEYS.drained + name for name in self.below(KEYS.drained))):
            self.voters.end_timer(key)

    def why_not_even(self):
        """Why it is not so that each partition is worked on, in even shares; "" if it is."""
        working = [call for call in self.judge.running if not call.partition.stopping.is_set()]
        names = self.names if self.weights else []
        if sorted(call.partition.name for call in working) != names:
            return f"W7: of {names}, these are worked on: {working}"
        if self.below(KEYS.owners) != names or len(working) != len(self.judge.running):
            return f"W7: of {names}, these have owners: {self.below(KEYS.owners)}"
        has = Counter(self.owners.values())
        shares = {name: has[name] for name in self.weights}
        if shares not in even_shares(len(names), self.weights):
            return f"W3: the shares are {has}, with the weights {self.weights}"
        return ""

    def settle(self):
        """Run until all is owned and even, and nothing has changed for QUIET_S."""
        began_s = self.clock.now_s
        while True:
            self.clock.run(2)
            is_quiet = self.clock.now_s > max(began_s, self.judge.last_change_s) + QUIET_S
            if is_quiet and not self.why_not_even() and not self._limited():
                break
            is_late = self.clock.now_s > began_s + SETTLE_S
            assert not is_late, self.why_not_even() or "the group does not come to rest"
        names = sorted(worker.name for worker in self.workers)
        assert self.below(KEYS.workers) == names, "a worker has not joined again"
        if self.workers:
            assert not self.below(KEYS.failures), "W10: a partition that works stays a suspect"
            assert set(self.below(KEYS.lives)) <= set(names), "W11: a death is not recorded"
        self.calm_down()
        # A timer outlives its key if an operator undoes a drain, or a grace time ends early.
        ttls_ms = [lease.ttl_ms for lease in self.voters.state.leases.values()]
        held = [ttl_ms for ttl_ms in ttls_ms if ttl_ms != DRAINED_MS]
        assert len(held) == len(names), f"W7: one lease for each worker, not {held}"

    def _limited(self):
        entries = map(self.voters.state.config.get, (KEYS.intakes + w.name for w in self.workers))
        return any(entry and '"limit":null' not in entry.value for entry in entries)


def opened(seed=0, count=None, tell=None):
    """A world for the block."""
    return running(World(seed, count, tell))
