"""What the histories that are given step by step have in common."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.gateway import Gateway
from tests.add_ons.node.simulation.healing import heal
from tests.add_ons.node.simulation.process import Process
from tests.add_ons.node.simulation.world import NAMES, World, opened
from trex_paxos.core.metadata.commands import ConfigDelete, Txn
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import holder_key
from trex_paxos.core.metadata.plans import Plan

KEY = KEYS[0]
A_LEAVES = Plan("leave", "prepared", (), member="a")
BRIEFLY_MS = 200
"""Long enough for any request, and too short for a report."""


@contextmanager
def store(
    replicas: int = 3,
    min_current: int = 2,
    nodes: int = 3,
    confirming: str = "",
) -> Iterator[World]:
    """A calm store in which each key has a write. After the block, it must heal."""
    with opened(0, replicas, min_current) as world:
        world.confirming = confirming
        world.set("tokens_per_weight", 8)
        world.set("spread", "none")
        for name in NAMES[:nodes]:
            world.start(name)
        world.settle()
        assert world.write_all(world.running["a"]) == len(KEYS)
        world.seen.clear()
        yield world
        heal(world)


def hang(world: World, point: str, names: Iterable[str] = NAMES) -> None:
    """Let the step ``point`` of the processes ``names`` hang."""
    world.tasks.paused.update((point, name) for name in names)


def release(world: World, point: str, names: Iterable[str] = NAMES) -> None:
    world.tasks.resume(*((point, name) for name in names))


def status(world: World, name: str) -> str:
    return status_of(world.view.members[name])


def reach(world: World, name: str, wanted: str) -> None:
    """Run until the log has the node ``name`` in that status, and the listeners have seen it."""
    world.run_until(lambda: name in world.view.members and status(world, name) == wanted)
    world.tasks.run(20)


def stop(world: World, name: str) -> None:
    world.running[name].stop()
    reach(world, name, "down")


def deaf_gateway(world: World) -> Gateway:
    """A gateway that keeps the present view."""
    gateway = world.gateway()
    hang(world, "stream", [gateway.name])
    world.voters.unreachable.add(gateway.name)
    return gateway


def cut_off(world: World, name: str) -> Process:
    """The node ``name`` loses its lease and keeps its view, but still answers its peers."""
    process = world.running[name]
    hang(world, "stream", name)
    world.voters.unreachable.add(name)
    process.lose_lease()
    world.tasks.run(20)
    return process


def read_here(world: World, process: Process) -> int:
    """How many keys ``process`` reads for a request without a stamp."""
    return world.end(world.begin(process, map(process.program.read_here, KEYS)))


def without_stamps(world: World, names: Iterable[str]) -> None:
    """Until their next start, these nodes count as older ones, and get requests without stamps."""
    world.voters.commit(Txn((), tuple(ConfigDelete(holder_key(name)) for name in names)))
    world.tasks.run(20)


def rename(world, name, heir):
    """Ask for that plan, and move the disk. Returns the disk."""
    if name in world.running:
        stop(world, name)
    disk = world.disks[heir] = world.disks.pop(name)
    disk.heir = heir
    world.ask(Plan("replace", "prepared", (), member=name, successor=heir))
    world.settle()
    return disk
