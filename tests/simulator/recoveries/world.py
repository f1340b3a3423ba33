"""A cluster that loses disks and is recovered in place, while the usual faults go on.

Operators recover voters with or without need, forget their recoveries, compete, and are
interrupted. :class:`History` checks throughout that no slot has two values, and that a dormant
generation reaches no client or listener. In the end, only the highest established one may commit.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from itertools import product
from random import Random

from msgspec.structs import replace

from tests.simulator.observer import Violation
from tests.simulator.options import TICK_US, draw
from tests.simulator.recoveries.history import History
from tests.simulator.recoveries.nodes import DormantVoter, Writer, salvage_of
from tests.simulator.recoveries.operators import Operator, Steps
from tests.simulator.world import NoProgress, World
from trex_paxos.core.seed import Seed, SeedTail

FAULTS = ("crash", "crash_all", "pause", "split", "one_way", "isolate_leader", "restart_listener")
START_S = 1_800_000_000
SKEW_S = 3
"""How far the operators' clocks differ."""
REINSTALL_S = 120
"""Nobody loses a disk and prepares a new one more quickly."""
OPERATORS_MAX = 2
STORY_TICKS = 60
"""The mean time between two operators."""
PATIENCE_TICKS = 1_500


class RecoveryWorld(World):
    """The world of one seed."""

    observer_type = History
    client_type = Writer
    observer: History
    voters: dict[int, DormantVoter]

    def __init__(
        self, seed: int, events: int = 12_000, *, trace: bool = False, **changes: object
    ) -> None:
        rng, usual = Random(f"recoveries {seed}"), draw(seed, events)
        options = replace(
            usual,
            voters=rng.choice((1, 3, 3, 3, 3, 5, 5)),
            listeners=rng.choice((1, 2)),
            clients=rng.choice((1, 2)),
            tenants=0,
            faults=tuple(each for each in FAULTS if rng.random() < 0.5),
            fault_every_us=rng.choice((200_000, 800_000)),
            loss=usual.loss / 3,
            boundary_crash=usual.boundary_crash / 5,
            link_bytes_per_s=0,
            small_limits=True,
            change_every_us=0,
            levels=0.0,
            loss_after=0.0,
        )
        self.stopped: set[int] = set()
        """The voters that nobody restarts, until an operator does."""
        super().__init__(seed, replace(options, **changes), voter_type=DormantVoter, trace=trace)
        self.observer.listed = self.voter_ids
        self._waited_s = 0.0
        self._backups: list[Seed] = []
        self._stories: list[Steps] = []
        self.push(0, None, self.on_story, None, None)

    def wall_clock_s(self) -> float:
        """What an operator's machine shows. People are slow, so it jumps between their steps."""
        return START_S + self._waited_s + self.now / 1e6 + SKEW_S * self.random()

    def _restarts(self, voter: DormantVoter) -> bool:
        return voter.address not in self.stopped

    def _stop(self, voter: DormantVoter) -> None:
        self.stopped.add(voter.address)
        voter.crash()

    def _start(self, voter: DormantVoter) -> None:
        self.stopped.discard(voter.address)
        if not voter.up:
            voter.start()

    def _some[T](self, items: list[T], share: float) -> list[T]:
        return [each for each in items if self.random() < share]

    # --- the operators' stories -------------------------------------------------------------

    def on_story(self, _: object, __: object) -> None:
        """Begin another story, and schedule the next."""
        if self.healed:
            return
        self.push(int(2 * self.random() * STORY_TICKS * TICK_US), None, self.on_story, None, None)
        if len(self._stories) >= OPERATORS_MAX or not self.observer.acknowledged:
            return
        story = self.rng.choice((self._disaster, self._disaster, self._recovery, self._late_add))
        self._back_up()
        for _ in range(self.rng.choice((1, 1, OPERATORS_MAX))):
            self._stories.append(steps := story())
            self.on_step(steps, None)
            story = self._recovery

    def on_step(self, steps: Steps, _: object) -> None:
        """The next step of a story, unless its operator gives up."""
        ticks = None if self.healed or self.random() < 0.03 else next(steps, None)
        if ticks is None:
            steps.close()
            self._stories.remove(steps)
        else:
            self.push(ticks * TICK_US, None, self.on_step, steps, None)

    def _operator(self) -> Operator:
        return Operator(self, self._some(list(self.voter_ids), self.rng.choice((0, 0, 0.4))))

    def _back_up(self) -> None:
        if working := [each for each in self.voters.values() if each.up and each.leadership]:
            seed = salvage_of(self.rng.choice(working).disk)
            self._backups.append(Seed("a backup", seed.snapshot, SeedTail(self.cluster_id)))

    def _disaster(self) -> Steps:
        """Most voters stop, and some of them lose their disks."""
        hit = self.rng.sample(list(self.voters.values()), len(self.voters) // 2 + 1)
        for voter in (*hit, *self._some(list(self.voters.values()), 0.3)):
            self._stop(voter)
        self._waited_s += REINSTALL_S
        for voter in self._some([self.voters[each] for each in sorted(self.stopped)], 0.6):
            self._wipe(voter)
        yield 1
        yield from self._recovery()

    def _wipe(self, voter: DormantVoter) -> None:
        """Voters that are all blank would form a new cluster, so the last disk is recovered."""
        others = (each for each in self.voters.values() if each is not voter)
        is_last = not any(salvage_of(each.disk).slot for each in others)
        backups = [each for each in self._backups if each.slot]
        if is_last and not backups:
            return
        self.counts["all disks lost" if is_last else "disks lost"] += 1
        voter._format()
        if is_last and not Operator(self, self.voter_ids).recover(
            voter, [self.rng.choice(backups)]
        ):
            raise Violation("a backup cannot be recovered")

    def _recovery(self) -> Steps:
        """The manual's steps, with any voter, any sources, and any of the others."""
        voter, operator = self._somebody(), self._operator()
        self._stop(voter)
        self._waited_s += self.rng.choice((0, 0, 5, 3_600))
        stopped = [self.voters[each] for each in sorted(self.stopped - {voter.address})]
        seeds = [salvage_of(each.disk) for each in self._some(stopped, self.random())]
        seeds += self._some(self._backups[-3:], 0.2)
        operator.recover(voter, seeds, go_back=self.random() < 0.1)
        yield self.rng.randrange(20)
        self._start(voter)
        for other in self._some(list(self.voters.values()), 0.7):
            self._start(other)
        yield self.rng.randrange(20)
        yield from self._late_add(operator)

    def _late_add(self, operator: Operator | None = None) -> Steps:
        """Some running voters are added. Now and then, the admin's file lists only those."""
        for voter in self._some(list(self.voters.values()), 0 if operator else 0.7):
            self._start(voter)
        ids = self._some([each.address for each in self.voters.values() if each.up], 0.8)
        if ids:
            listed = ids if self.random() < 0.2 else self.voter_ids
            yield from (operator or self._operator()).add(ids, listed)

    # --- the end ----------------------------------------------------------------------------

    def heal(self) -> None:
        """End the faults and the stories, and start everything."""
        self.healed, self.chaos = True, False
        self.network.heal()
        for steps in self._stories:
            steps.close()
        for node in (*self.voters.values(), *self.listeners):
            node.paused_until = 0
        for voter in self.voters.values():
            self._start(voter)
        self.well = list(self.voters.values())

    def _wait(self, holds: Callable[[], object], ticks: int = PATIENCE_TICKS) -> bool:
        until_us = self.now + ticks * TICK_US
        while not holds() and self.now < until_us:
            for _ in range(25):
                self.turn()
        return bool(holds())

    def _require(self, what: str, holds: Callable[[], object]) -> None:
        if not self._wait(holds):
            raise NoProgress(f"it is still not so that {what}: {self.describe()}")

    def _winner(self) -> int:
        """The slot of the highest established generation that some voter has."""
        held = (
            self.observer.of_slot(each.state.fixed) for each in self.well if not each.is_dormant
        )
        return max((each.slot for each in held), default=0)

    def run_liveness(self) -> None:
        """Without any operator, all voters join the winner, unless they hold a later recovery. If
        it cannot work, one careful operator is enough."""
        history = self.observer
        self._wait(lambda: False, ticks=100)  # a change that was committed takes effect
        self._require(
            "all voters have left the lower generations",
            lambda: all(each.state.fixed >= self._winner() for each in self.well),
        )
        history.floor = self._winner()
        if self._winner() == history.highest.slot and self._can_work():
            self.counts["ends without an operator"] += 1
        else:
            self._recover_carefully()
        for client in self.clients:
            client.answered = 0
        self._require("all clients write", lambda: all(each.answered for each in self.clients))
        for client in self.clients:
            client.stopping = True
        self._require("all have the last slot of the highest generation", self._converged)

    def _can_work(self) -> bool:
        awake = [each for each in self.well if not each.is_dormant and each.state.eras]
        disks = {(each.address, each.incarnation) for each in awake}
        reigns = self.observer.highest.reigns
        first = min((each.state.eras.now.number for each in awake), default=None)
        needed = [] if first is None else [reigns[n].disks for n in range(first, len(reigns))]
        return bool(needed) and all(2 * len(each & disks) > len(each) for each in needed)

    def _recover_carefully(self) -> None:
        """Stop all voters, and recover with their salvages. Add only a bare majority, which then
        cannot elect a leader by itself."""
        self._waited_s += REINSTALL_S
        for voter in self.well:
            self._stop(voter)
        operator, salvages = Operator(self), [salvage_of(each.disk) for each in self.well]
        # If a majority has only data that the listeners have left behind, it takes --go-back.
        attempts = product((False, True), self.well)
        voter = next(
            (v for back, v in attempts if operator.recover(v, salvages, go_back=back)), None
        )
        if voter is None:
            raise NoProgress(f"no voter can be recovered: {self.describe()}")
        others = [each for each in self.well if each is not voter][: len(self.well) // 2]
        for each in (voter, *others):
            self._start(each)
        with closing(
            operator.add([each.address for each in (voter, *others)], self.voter_ids)
        ) as steps:
            for ticks in steps:
                self._wait(lambda: False, ticks)
        for each in self.well:
            self._start(each)

    def result(self) -> str:
        """A digest of the whole history."""
        return f"{self.digest:016x}"

    def _converged(self) -> bool:
        slot = len(self.observer.highest.log)
        awake = [each for each in self.well if each.state.fixed <= slot]
        return all(node.replica.slot == slot for node in (*awake, *self.listeners))

    def check_end(self) -> None:
        """Each replica holds the state that its generation's log gives."""
        for node in (*self.well, *self.listeners):
            slot = node.replica.slot
            if slot and node.replica.snapshot(self.observer.chains[slot]) != self.observer.replay(
                slot
            ):
                raise Violation(f"{node}: its state at slot {slot} is not what a replay gives")
        generations = self.observer.generations[1:]
        self.counts["established"] = sum(each.is_established for each in generations)
        self.counts["left dormant"] = len(generations) - self.counts["established"]
        self.counts["events"] = self.events
