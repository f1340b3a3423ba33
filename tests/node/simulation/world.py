"""A store with its users, its operator and its faults, and the history that a seed gives it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from itertools import count
from unittest.mock import patch

from tests.node.simulation.cluster import KEYS, Cluster, Disk
from tests.node.simulation.process import Process, take_step
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.node import work
from trex_paxos.voters.client import node_plans
from trex_paxos.voters.driver.errors import Rejected

NAMES = "abcdef"
SHAPES = ((3, 2), (2, 1), (3, 1), (2, 2))
"""The replication factor and ``min_current``. Seeds take them in turn."""
STEPS = 2500
CALM_STEPS_MAX = 20_000
STORY_LINES = 80


class World(Cluster):
    """A ring of ``replicas`` copies, whose writes need ``min_current`` current owners."""

    def __init__(self, seed: int, replicas: int, min_current: int) -> None:
        super().__init__(seed)
        self._numbers = count(1)
        self.commit(c.LevelRaise(c.NODES_LEVEL))
        self.set("replication_factor", replicas)
        self.set("min_current", min_current)
        self.set("tokens_per_weight", self.chance.choice((1, 2)))
        self.set("spread", self.chance.choice(("none", "zone", "balanced")))

    def set(self, setting: str, value: object) -> None:
        self.commit(c.ConfigPut(f"ring/{setting}", str(value)))

    def start(self, name: str) -> None:
        if name not in self.running:
            Process(self, name, self.chance.choice("xyz"))

    def write(self, process: Process, key: str) -> None:
        self.tasks.start(process.write(key, next(self._numbers)), process)

    def ask(self, plan: Plan) -> None:
        """Ask for ``plan``, as an operator's command does."""
        with suppress(Rejected):
            step = node_plans.requested(self.view, plan)
            if isinstance(step, c.Txn):
                self.send(step)

    def send(self, txn: c.Txn) -> None:
        async def send() -> None:
            self.commit(txn)

        self.tasks.start(send())

    def run_until(self, is_done: Callable[[], object] = lambda: False) -> None:
        """Take steps without faults, until ``is_done`` or no task has anything to do."""
        for _ in range(CALM_STEPS_MAX):
            if is_done() or not self.tasks.step():
                return
            self.check()
        raise AssertionError("the nodes never come to rest")

    def write_all(self) -> None:
        """Write each key once, and run until nothing is left to do."""
        for key in KEYS:
            self.write(self.chance.choice(list(self.running.values())), key)
        self.run_until()

    # --- faults -----------------------------------------------------------------------------

    def run_with_faults(self) -> None:
        """Each seed leaves out some kinds of events, so that the others meet more often."""
        chance = self.chance
        events = {event: chance.choice((0, weight, 3 * weight)) for event, weight in EVENTS.items()}
        events[_start] = 6 + sum(events[each] for each in (_kill, _stop, _lose_disk)) * 3
        events[_resume] = 1 + events[_pause] + events[_cut_off]
        rate = chance.choice((0.02, 0.05, 0.1))
        for _ in range(STEPS):
            draw = chance.random()
            if draw < rate:
                (event,) = chance.choices(list(events), list(events.values()))
                self._happen(event, chance.choice(NAMES))
            elif draw < rate + 0.02:
                self.tasks.change_a_speed()
            elif draw < rate + 0.12:
                self._request()
            else:
                self.tasks.step(may_idle=True)
            self.check()

    def _happen(self, event: Callable[[World, str], None], name: str) -> None:
        if event not in NEED_A_PROCESS or name in self.running:
            self.note(event.__name__.strip("_"), name)
            event(self, name)

    def _request(self) -> None:
        process = self.running.get(self.chance.choice(NAMES))
        if process is None or process in self.tasks.paused:
            return
        key = self.chance.choice(KEYS)
        if self.chance.random() < 0.5:
            self.write(process, key)
        else:
            self.tasks.start(process.read(key), process)

    # --- after the faults -------------------------------------------------------------------

    def heal(self) -> None:
        """End all faults. Then all nodes must become current, and all plans must end."""
        self.note("healed")
        self.tasks.level_speeds()
        for name in NAMES:
            _resume(self, name)
        for _ in range(4 * len(NAMES)):
            for member in self.view.nodes:
                _start(self, member.id)
            self.run_until(lambda: not self._are_all_running())
            if self._are_all_running() and not self._help():
                break
        statuses = {each.id: status_of(each) for each in self.view.nodes}
        assert set(statuses.values()) <= {"current"}, f"not all are current: {statuses}"
        assert not self.view.plans, f"plans do not end: {self.view.plans}"
        if len(statuses) >= self.view.min_current:
            for name in self.running.keys() - statuses.keys():
                self.running[name].kill()
            before = self.seen["acknowledged"]
            self.write_all()
            assert self.seen["acknowledged"] == before + len(KEYS), "a write has failed"

    def _are_all_running(self) -> bool:
        processes = (self.running.get(each.id) for each in self.view.nodes)
        return all(each is not None and not each.is_removed for each in processes)

    def _help(self) -> bool:
        """Do one thing that only an operator can. Returns False if none is needed."""
        view = self.view
        for plan in steps.waiting(view):
            obstacle = steps.obstacle_of(view, plan)
            if obstacle is not None and obstacle.why.endswith(("Start it", "Start another first")):
                self.commit(steps.cancellation(plan))
                return True
        consent = node_plans.consent(view, ())
        if consent is None:
            return False
        is_lost = self.seen["lose_disk"] or self.seen["accept_loss"]
        assert is_lost, f"{consent[0]} cannot go on, although no data was lost"
        self.note("needed consent")
        self.commit(consent[1])
        return True


def _start(world: World, name: str) -> None:
    if name in world.running and world.running[name].is_removed:
        world.running[name].kill()
    world.start(name)


def _kill(world: World, name: str) -> None:
    world.running[name].kill()


def _stop(world: World, name: str) -> None:
    world.running[name].stop()


def _lose_disk(world: World, name: str) -> None:
    """The next process may answer at once, while the old one still counts as current."""
    world.running[name].kill()
    world.disks[name] = Disk()
    if world.chance.random() < 0.7:
        world.start(name)


def _lose_lease(world: World, name: str) -> None:
    world.running[name].lease.held = False


def _lose_all_leases(world: World, _: str) -> None:
    for process in world.running.values():
        process.lease.held = False


def _pause(world: World, name: str) -> None:
    world.tasks.paused.add(world.running[name])
    if world.chance.random() < 0.5:
        _lose_lease(world, name)


def _cut_off(world: World, name: str) -> None:
    world.running[name].is_cut_off = True
    if world.chance.random() < 0.5:
        _lose_lease(world, name)


def _resume(world: World, name: str) -> None:
    """Those that hold up the others go on sooner than those whose view only grows old."""
    for process in world.running.values():
        row = world.view.members.get(process.name)
        if process.name == name or (row is not None and row.lease):
            world.tasks.paused.discard(process)
            process.is_cut_off = False


def _leave(world: World, name: str) -> None:
    world.ask(Plan("leave", "prepared", (), member=name))


def _replace(world: World, name: str) -> None:
    if free := [each for each in NAMES if each not in world.view.members]:
        successor = world.chance.choice(free)
        world.ask(Plan("replace", "prepared", (), member=name, successor=successor))


def _move(world: World, name: str) -> None:
    weight, zone = world.chance.randint(1, 3), world.chance.choice("xyz")
    world.ask(Plan("move", "prepared", (), weight, zone, member=name))


def _cancel(world: World, _: str) -> None:
    if world.view.plans:
        world.send(steps.cancellation(world.chance.choice(world.view.plans)))


def _run_elsewhere(world: World, _: str) -> None:
    """Any client may take a step, from a view of any age."""
    world.tasks.start(take_step(world, world.chance.choice(world.views[-8:])))


def _accept_loss(world: World, _: str) -> None:
    if consent := node_plans.consent(world.view, ()):
        world.send(consent[1])


def _set_min_current(world: World, _: str) -> None:
    world.set("min_current", world.chance.choice((1, 2)))


def _remove_the_dead(world: World, _: str) -> None:
    world.set("remove_after_s", 1)


NEED_A_PROCESS = (_kill, _stop, _lose_disk, _lose_lease, _pause, _cut_off)
EVENTS = {
    _kill: 2,
    _stop: 2,
    _lose_disk: 1,
    _lose_lease: 3,
    _lose_all_leases: 0.3,
    _pause: 1,
    _cut_off: 2,
    _leave: 2,
    _replace: 2,
    _move: 2,
    _cancel: 1,
    _run_elsewhere: 2,
    _accept_loss: 0.5,
    _set_min_current: 0.3,
    _remove_the_dead: 0.5,
}
"""How often each event happens, compared with the others."""


@contextmanager
def opened(seed: int, replicas: int, min_current: int) -> Iterator[World]:
    """A world without nodes. An error in the block gets the seed and the last events as a note."""
    world = World(seed, replicas, min_current)
    with (
        patch.object(work, "wait_applied", World.wait_applied),
        patch.object(work.LOG, "disabled", new=True),
    ):
        try:
            yield world
        except Exception as error:
            error.add_note("\n".join((f"seed {seed}", *world.story[-STORY_LINES:])))
            raise
        finally:
            world.tasks.cancel_all()


def simulate(seed: int) -> Counter[str]:
    """Run the history of ``seed``, and return how often each case has occurred."""
    with opened(seed, *SHAPES[seed % len(SHAPES)]) as world:
        for name in NAMES[: world.chance.randint(1, 5)]:
            world.start(name)
        world.run_until()
        world.write_all()
        world.run_with_faults()
        world.heal()
        return world.seen
