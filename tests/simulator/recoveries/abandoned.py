"""A scene in which an operator prepares a recovery that goes back, and then forgets it."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import closing

from tests.simulator.observer import Violation
from tests.simulator.recoveries.nodes import DormantVoter
from tests.simulator.recoveries.operators import Operator
from tests.simulator.recoveries.world import REINSTALL_S, RecoveryWorld


class AbandonedWorld(RecoveryWorld):
    """After the usual faults, the old majority continues beside such a recovery. When it has an
    outage, a colleague adds the voters that still run. That must discard nothing."""

    def on_story(self, _: object, __: object) -> None:
        """No other operator is at work."""

    def run_liveness(self) -> None:
        """Play the scene. A cluster of one has no old majority, and so has none."""
        if len(self.well) > 1:
            self._abandon()
        super().run_liveness()

    def _abandon(self) -> None:
        self._write()
        self._back_up()
        self._write()
        recovered, *others = self.rng.sample(self.well, len(self.well))
        for voter in self.well:
            self._stop(voter)
        self._waited_s += REINSTALL_S
        if not (owner := Operator(self)).recover(recovered, self._backups, go_back=True):
            raise Violation("a stopped cluster cannot go back")
        for voter in self.well:
            self._start(voter)
        self._write()
        staying, leaving = others[: len(others) // 2], others[len(others) // 2 :]
        self._add(owner, staying)  # even consent does not stop a working cluster

        for voter in leaving:
            self._stop(voter)
        self._require("nobody has a leader", lambda: not any(v.status().leader for v in staying))
        self._add(Operator(self), staying)
        for voter in leaving:
            self._start(voter)
        self._write()
        if self.observer.highest.slot:
            raise Violation("an abandoned recovery has replaced the cluster's data")

    def _write(self) -> None:
        before = len(self.observer.acknowledged)
        self._require(
            "a leader acknowledges writes",
            lambda: (
                len(self.observer.acknowledged) > before + len(self.clients)
                and any(each.up and each.leadership for each in self.well)
            ),
        )

    def _add(self, operator: Operator, voters: Sequence[DormantVoter]) -> None:
        with closing(operator.add([each.address for each in voters], self.voter_ids)) as steps:
            for ticks in steps:
                self._wait(lambda: False, ticks)
