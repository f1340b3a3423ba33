"""A cluster whose voters are all formatted again, as when every machine is rebuilt.

One disk may start the cluster, amid the usual faults. Later all disks are replaced by ones that may
only join. However often those voters restart, they must start no second log, and a recovery from a
backup must then bring back the clients and the listeners.
"""

from __future__ import annotations

from tests.simulator.observer import Violation
from tests.simulator.options import TICK_US
from tests.simulator.recoveries.nodes import salvage_of
from tests.simulator.recoveries.operators import Operator
from tests.simulator.recoveries.world import REINSTALL_S, RecoveryWorld
from tests.simulator.voter import Voter
from trex_paxos.core.seed import Seed, SeedTail

RESTARTS = 4
WAIT_TIMEOUTS = 3
"""How many of the longest election timeouts pass between two restarts."""


class RebuiltWorld(RecoveryWorld):
    """The world of one seed."""

    is_rebuilt = False

    def may_found(self, voter: Voter) -> bool:
        """Only one of the first disks was formatted with ``--new-cluster``."""
        founder = self.voter_ids[self.seed % len(self.voter_ids)]
        return voter.address == founder and not self.is_rebuilt

    def on_story(self, _: object, __: object) -> None:
        """No operator acts before the disks are lost."""

    def run_liveness(self) -> None:
        """Lose all disks, let the rebuilt voters run, and recover from a backup."""
        self._require(
            "one disk has started the cluster",
            lambda: self.observer.acknowledged and salvage_of(self.well[0].disk).slot,
        )
        backup = Seed("a backup", salvage_of(self.well[0].disk).snapshot, SeedTail(self.cluster_id))
        self.is_rebuilt = True
        for voter in self.well:
            self._stop(voter)
            voter._format()
        # No datagram of the old voters outlasts a reinstallation.
        self._wait(lambda: False, 2 * self.options.slow_us // TICK_US + 10)
        for _ in range(RESTARTS):
            for voter in self.well:
                self._start(voter)
            ticks = WAIT_TIMEOUTS * self.options.election_ticks_max
            if self._wait(lambda: any(each.state.genesis for each in self.well), ticks):
                raise Violation("the rebuilt voters have started an empty cluster")
            self._stop(stopped := self._somebody())
        self._waited_s += REINSTALL_S
        if not Operator(self).recover(stopped, [backup]):
            raise Violation("the rebuilt voters cannot be recovered from a backup")
        self._start(stopped)
        super().run_liveness()
