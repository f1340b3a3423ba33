"""Fixed stories in which voters of two generations meet, without any other faults."""

from __future__ import annotations

from contextlib import closing

from tests.simulator.observer import Violation
from tests.simulator.recoveries.nodes import LOOK_TICKS, DormantVoter
from tests.simulator.recoveries.operators import Operator
from tests.simulator.recoveries.world import RecoveryWorld
from trex_paxos.core.generations import NAMED_S


class OldDisksReturn(RecoveryWorld):
    """All disks but the first were only unmounted. After a recovery and a power cut, they return at
    addresses that have seats, and elect a leader before the recovered voter starts."""

    def __init__(self, seed: int, voters: int = 3) -> None:
        calm = {"faults": (), "loss": 0.0, "boundary_crash": 0.0, "connection_failure": 0.0}
        super().__init__(seed, voters=voters, **calm)

    def on_story(self, _: object, __: object) -> None:
        """No other operator interferes."""

    def _all_write(self) -> None:
        for client in self.clients:
            client.answered = 0
        self._require("a client writes", lambda: any(each.answered for each in self.clients))

    def _power_cut(self) -> None:
        for voter in self.voters.values():
            self._stop(voter)
        self._wait(lambda: False, ticks=2 * LOOK_TICKS)  # no message outlasts a change of disks

    def _recover(self, first: DormantVoter, others: list[DormantVoter]) -> int:
        """Returns the slot of the recovery, once all voters have it in use."""
        operator = Operator(self)
        for voter in others:
            voter._format()
        if not operator.recover(first, []):
            raise Violation("the survivor cannot be recovered")
        for voter in (first, *others):
            self._start(voter)
        with closing(operator.add(self.voter_ids, self.voter_ids)) as steps:
            for ticks in steps:
                self._wait(lambda: False, ticks)
        self._require("the recovery is in use", lambda: self.observer.highest.slot)
        self._all_write()
        return self.observer.highest.slot

    def run_safety(self) -> None:
        """The story. The usual end then checks that only the recovery goes on."""
        first, *others = self.voters.values()
        self._all_write()
        self._require("all have the voters", lambda: all(v.state.eras for v in (first, *others)))
        self._power_cut()
        unmounted = [(each, each.disk, each.incarnation) for each in others]
        slot = self._recover(first, others)
        self._wait(lambda: False, ticks=LOOK_TICKS)  # until the change is on the first disk
        self._power_cut()
        for voter, disk, incarnation in unmounted:
            voter.disk, voter.incarnation = disk, incarnation
            self.observer.on_disk(voter.address, incarnation)
            self._start(voter)
        self._all_write()
        self._start(first)

        def have_followed() -> bool:
            self.counts["rivals reported"] |= bool(first.status().rivals)
            return all(each.state.fixed >= slot for each in others)

        if not self._wait(have_followed, ticks=int(NAMED_S + 5) * LOOK_TICKS):
            raise Violation(f"the old majority ignores the recovery: {self.describe()}")
