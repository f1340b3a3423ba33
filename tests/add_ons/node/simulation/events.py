"""The history that a seed gives a store: its requests, its faults and its operator's commands."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from functools import partial

from tests.add_ons.node.simulation.disks import KEYS, Disk, Row
from tests.add_ons.node.simulation.gateway import Gateway
from tests.add_ons.node.simulation.healing import heal
from tests.add_ons.node.simulation.listener import Listener
from tests.add_ons.node.simulation.process import Process
from tests.add_ons.node.simulation.voters import CLUSTER
from tests.add_ons.node.simulation.world import NAMES, STALL_MS, World, opened
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.node.core.asking import IDLE_MS_MIN
from trex_paxos.node.core.labels import Label
from trex_paxos.node.core.versions import version_after

SHAPES = ((3, 2), (2, 1), (3, 1), (2, 2))
"""The replication factor and ``min_current``. Seeds take them in turn."""
TURNS = 220
"""How many requests and events a history has."""
KINDS = ("version", "write", "read", "copy")
POINTS = (
    *(f"{kind} {way}" for kind in KINDS for way in ("request", "answer")),
    *(f"{when} {kind}" for kind in KINDS for when in ("before", "after")),
    *("holding", "fitness", "transfers", "reporting", "runner", "outcome", "barrier", "renewal"),
    *("lapsing", "label", "copy", "copy", "delete", "delete"),
)
"""The steps of a process that may hang."""


class History:
    """Each seed leaves out some kinds of events, so that the others meet more often."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.chance = chance = world.chance
        self.gateways = [world.gateway(), world.gateway()]
        self.backups: dict[str, Disk] = {}
        self._repairs: list[Callable[[], object]] = []
        self._keys = KEYS[: chance.choice((2, len(KEYS)))]
        self._events = {
            event: chance.choice((0, 0, weight, 3 * weight)) for event, weight in EVENTS.items()
        }
        self._events[start] = 2 + sum(self._events.values()) / 5

    def run(self) -> None:
        world, chance = self.world, self.chance
        world.tasks.mishaps = chance.choice((0, 0.003, 0.03))
        rate, gap_ms = chance.choice((0.15, 0.3, 0.5)), chance.choice((100, 400))
        for _ in range(TURNS):
            # The races are around the changes of the ring, so each of those brings the next turn.
            world.tasks.run(chance.randrange(gap_ms), partial(self._has_changed, world.view.slot))
            world.tasks.run(chance.randrange(10))
            if chance.random() < rate:
                (event,) = chance.choices(list(self._events), list(self._events.values()))
                self._happen(event, chance.choice(NAMES))
            else:
                self._request()
        while self._repairs:
            self._repair(self._repairs[0])

    def _has_changed(self, slot: int) -> bool:
        return self.world.view.slot > slot and self.world.voters.slots[-1].concerns_nodes

    def _happen(self, event: Callable[[History, str], None], name: str) -> None:
        if event not in NEED_A_PROCESS or name in self.world.running:
            self.world.tasks.note(event.__name__, name)
            event(self, name)

    def soon(self, repair: Callable[[], object]) -> None:
        """Have a fault end after a while, and with the history at the latest."""
        self._repairs.append(repair)
        after_ms = self.chance.randrange(self.chance.choice((300, 3000, 15_000)))
        self.world.tasks.later(after_ms, partial(self._repair, repair))

    def _repair(self, repair: Callable[[], object]) -> None:
        if repair in self._repairs:
            self._repairs.remove(repair)
            repair()

    def hang(self, what: object) -> None:
        self.world.tasks.paused.add(what)
        self.soon(partial(self.world.tasks.resume, what))

    def _request(self) -> None:
        world, chance = self.world, self.chance
        sender = chance.choice([*world.running.values(), *self.gateways, *self.gateways])
        if sender in world.tasks.paused:
            return
        key, deadline_ms = chance.choice(self._keys), chance.choice((20, 1500, 5000))
        requests = [partial(sender.write, key, deadline_ms)] * 2
        is_node = isinstance(sender, Process)
        if not is_node or world.confirming != "gateways":
            requests.append(partial(sender.read, key, deadline_ms))
        if is_node and world.confirming != "gateways":
            requests.append(partial(sender.program.read_here, key))
        world.tasks.start(chance.choice(requests)(), sender)


# --- processes ---------------------------------------------------------------------------------


def start(history: History, name: str) -> None:
    world = history.world
    if name in world.running and world.running[name].me.is_removed:
        world.running[name].kill()
    if world.refused.get(name) is world.disks[name] and name not in world.view.members:
        _mount(world, name, world.new_disk())
    world.start(name)


def kill(history: History, name: str) -> None:
    history.world.running[name].kill()
    history.soon(partial(history.world.start, name))


def stop(history: History, name: str) -> None:
    history.world.running[name].stop()
    history.soon(partial(history.world.start, name))


def crash_in_a_loop(history: History, name: str, times: int = 4) -> None:
    world = history.world
    if name in world.running:
        world.running[name].kill()
    world.start(name)
    if times:
        history.soon(partial(crash_in_a_loop, history, name, times - 1))


def pause(history: History, name: str) -> None:
    history.hang(history.world.running[name])
    if history.chance.random() < 0.5:
        lose_lease(history, name)


def stop_the_clock(history: History, name: str) -> None:
    """A paused virtual machine: its lease ends, and its own clock does not show that."""
    world, process = history.world, history.world.running[name]
    if not world.confirming or process in world.tasks.paused:
        return
    lose_stream(history, name)
    if process.lease is not None and not world.voters.are_away:
        world.tasks.note("clock stood still", name)
        world.voters.expire(process.lease.id)


def step_down(history: History, name: str) -> None:
    history.world.running[name].step_down()


def hang_at_a_step(history: History, name: str) -> None:
    point = history.chance.choice(POINTS)
    for each in history.chance.choice((name, name, NAMES)):
        history.hang((point, each))


# --- leases, voters and the network ------------------------------------------------------------


def lose_lease(history: History, name: str) -> None:
    world, lease = history.world, history.world.running[name].lease
    if lease is not None and not world.voters.are_away:
        world.running[name].lose_lease()


def lose_all_leases(history: History, _: str) -> None:
    for name in history.world.running:
        lose_lease(history, name)


def lose_stream(history: History, name: str) -> None:
    history.hang(("stream", name))


def cut_off(history: History, name: str) -> None:
    """It hears nothing of the voters, and still answers its peers. So may a gateway."""
    unreachable = history.world.voters.unreachable
    unreachable.add(name)
    history.soon(partial(unreachable.discard, name))
    lose_stream(history, name)
    if history.chance.random() < 0.5:
        lose_stream(history, history.chance.choice(history.gateways).name)
    if history.chance.random() < 0.5:
        lose_lease(history, name)


def idle_without_the_voters(history: History, name: str) -> None:
    """No user sends anything until the node has asked its peers. Only a stale view is called so."""
    world, process = history.world, history.world.running[name]
    world.voters.unreachable.add(name)
    world.tasks.paused.add(("stream", name))
    world.tasks.run(3 * IDLE_MS_MIN)
    slot = process.listener.view.slot
    if process.me.freshness.is_stale(slot):
        world.tasks.note("known to be stale", name)
        assert slot < world.view.slot, f"{name} takes the newest view for a stale one"
    cut_off(history, name)  # which ends soon


def cut_from_peers(history: History, name: str) -> None:
    chance, cuts = history.chance, history.world.network.cuts
    others = [each for each in (*NAMES, *(each.name for each in history.gateways)) if each != name]
    others = chance.sample(others, chance.choice((1, len(others))))
    inward, outward = {(each, name) for each in others}, {(name, each) for each in others}
    chosen = chance.choice((inward, outward, inward | outward))
    cuts.update(chosen)
    history.soon(partial(cuts.difference_update, chosen))


def lose_voters(history: History, _: str) -> None:
    history.world.voters.go_away()
    history.soon(history.world.voters.come_back)


def age_a_gateway(history: History, _: str) -> None:
    """A gateway whose view is of any age."""
    world, chance = history.world, history.chance
    age = chance.randrange(min(chance.choice((5, 20, 1000)), world.view.slot))
    gateway: Gateway = world.gateway(world.view.slot - age)
    history.gateways = [history.gateways[-1], gateway]
    lose_stream(history, gateway.name)


# --- disks -------------------------------------------------------------------------------------


def _mount(world: World, name: str, disk: Disk) -> None:
    """The next process may answer at once, while the old one still counts as current."""
    if name in world.running:
        world.running[name].kill()
    world.disks[name] = disk
    world.may_need_consent = True


def _mount_for_a_while(history: History, name: str, disk: Disk) -> None:
    world, own = history.world, history.world.disks[name]

    def put_back() -> None:
        if own not in world.disks.values():
            _mount(world, name, own)
            world.start(name)

    if history.chance.random() < 0.4:
        world.disks[name], world.may_need_consent = disk, True  # under the running process
    else:
        _mount(world, name, disk)
    world.start(name)
    history.soon(put_back)


def lose_disk(history: History, name: str) -> None:
    _mount(history.world, name, history.world.new_disk())
    if history.chance.random() < 0.7:
        history.world.start(name)


def forget_to_mount(history: History, name: str) -> None:
    _mount_for_a_while(history, name, history.world.new_disk())


def fill_disk(history: History, name: str) -> None:
    history.world.full.add(name)
    history.soon(partial(history.world.full.discard, name))


def stall_sources(history: History, _: str) -> None:
    """That is how the program works from now on, and no fault that ends."""
    history.world.stall_ms = STALL_MS


def lose_data(history: History, name: str) -> None:
    history.world.may_need_consent = True
    history.world.running[name].lose_data()


def wipe(history: History, name: str) -> None:
    history.world.may_need_consent = True
    history.world.disks[name].wipe()


def foreign_disk(world: World, name: str, cluster: bytes, ring: str) -> Disk:
    """The disk of a node with the same name, whose versions would win."""
    rows = {key: Row(version_after((), 10**6, "0" * 16), -1) for key in KEYS}
    label = Label(cluster.hex(), ring, name, "foreign", 10**6)
    return world.new_disk(rows=rows, label=label.text, node="a foreign node")


def mount_foreign_disk(history: History, name: str) -> None:
    cluster, ring = history.chance.choice(((b"staging", ""), (CLUSTER, "other")))
    _mount_for_a_while(history, name, foreign_disk(history.world, name, cluster, ring))


def swap_disks(history: History, name: str) -> None:
    world, other = history.world, history.chance.choice(NAMES)
    if other == name:
        return

    def swap() -> None:
        first, second = world.disks[name], world.disks[other]
        for each, disk in ((name, second), (other, first)):
            _mount(world, each, disk)
            world.start(each)

    swap()
    history.soon(swap)


def back_up_or_restore(history: History, name: str) -> None:
    world, disk = history.world, history.world.disks[name]
    if name in history.backups:
        _mount(world, name, history.backups.pop(name))
        world.start(name)
    else:
        owner = {"node": disk.node, "heir": disk.heir, "removed_slot": disk.removed_slot}
        copy = world.new_disk(rows=dict(disk.rows), label=disk.label, is_restored=True, **owner)
        history.backups[name] = copy


# --- the operator ------------------------------------------------------------------------------


def leave(history: History, name: str) -> None:
    history.world.ask(Plan("leave", "prepared", (), member=name))


def leave_together(history: History, name: str) -> None:
    other = history.chance.choice([each for each in NAMES if each != name])
    history.world.ask(Plan("leave", "prepared", (), member=name, others=(other,)))


def change_settings(history: History, _: str) -> None:
    chance = history.chance
    settings = {
        "replication_factor": chance.choice((1, 2, 3, 3, 4)),
        "spread": chance.choice(("none", "zone", "balanced")),
        "tokens_per_weight": chance.randint(1, 3),
    }
    chosen = chance.sample(sorted(settings.items()), chance.randint(1, 3))
    history.world.ask_for_settings(**dict(chosen))


def replace(history: History, name: str) -> str:
    """Returns the successor; "" if there is no free name."""
    world = history.world
    successor = history.chance.choice(
        [each for each in NAMES if each not in world.view.members] or [""]
    )
    if successor:
        world.ask(Plan("replace", "prepared", (), member=name, successor=successor))
    return successor


def rename(history: History, name: str) -> None:
    world, disk = history.world, history.world.disks[name]
    if disk.node == name and not disk.heir and (successor := replace(history, name)):
        world.running[name].stop()
        _mount(world, name, world.new_disk())
        _mount(world, successor, disk)
        disk.heir = successor
        history.soon(partial(world.start, successor))


def move(history: History, name: str) -> None:
    weight, zone = history.chance.randint(1, 3), history.chance.choice("xyz")
    history.world.ask(Plan("move", "prepared", (), weight, zone, member=name))


def cancel(history: History, _: str) -> None:
    if plans := history.world.view.plans:
        history.world.cancel(history.chance.choice(plans))


def run_elsewhere(history: History, _: str) -> None:
    """Any client may take a step, from a view of any age."""
    world = history.world
    slot = max(world.view.slot - history.chance.randrange(8), 0)
    world.take_step(Listener(world.tasks, world.voters, "operator", slot).view)


def accept_loss(history: History, _: str) -> None:
    history.world.accept_loss()


def hold_out(history: History, name: str) -> None:
    history.world.hold_out(name)
    history.soon(partial(history.world.let_in, name))


def set_min_current(history: History, _: str) -> None:
    if not history.world.voters.are_away:
        history.world.set("min_current", history.chance.choice((1, 2)))


def remove_the_dead(history: History, _: str) -> None:
    if not history.world.voters.are_away:
        history.world.set("remove_after_s", 1)


NEED_A_PROCESS = (
    kill,
    stop,
    pause,
    stop_the_clock,
    step_down,
    lose_lease,
    cut_off,
    idle_without_the_voters,
    lose_data,
    rename,
)
EVENTS = {
    kill: 1,
    stop: 2,
    crash_in_a_loop: 0.3,
    pause: 1,
    stop_the_clock: 2,
    step_down: 0.5,
    hang_at_a_step: 4,
    lose_lease: 3,
    lose_all_leases: 0.3,
    lose_stream: 2,
    cut_off: 2,
    idle_without_the_voters: 0.3,
    cut_from_peers: 1,
    lose_voters: 0.3,
    age_a_gateway: 3,
    lose_disk: 0.5,
    forget_to_mount: 0.3,
    fill_disk: 1,
    stall_sources: 0.3,
    lose_data: 0.3,
    leave: 2,
    leave_together: 1.5,
    change_settings: 2,
    replace: 2,
    move: 2,
    cancel: 1,
    run_elsewhere: 2,
    accept_loss: 1,
    hold_out: 0.5,
    set_min_current: 0.3,
    remove_the_dead: 0.5,
    wipe: 0.5,
    mount_foreign_disk: 0.4,
    swap_disks: 0.3,
    back_up_or_restore: 1,
    rename: 1,
}
"""How often each event happens, compared with the others."""


def simulate(seed: int) -> Counter[str]:
    """Run the history of ``seed``, and return how often each case has occurred."""
    with opened(seed, *SHAPES[seed % len(SHAPES)]) as world:
        world.confirming = world.chance.choice(("", "", "", "nodes", "gateways"))
        for name in NAMES[: world.chance.randint(1, 5)]:
            world.start(name)
        world.settle()
        world.write_all(world.running["a"], 100)
        History(world).run()
        heal(world)
        return world.seen
