"""What must happen once the faults end: all become current, plans end, and the store serves."""

from __future__ import annotations

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.voters import TTL_MS
from tests.add_ons.node.simulation.world import NAMES, World
from trex_paxos.core.metadata.nodes import faults, steps
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.node.client import node_plans

HEALING_S_MAX = 150
"""A node stays down for up to a minute after its last fault."""


def heal(world: World) -> None:
    """End all faults, and do only what no node can do in an operator's place."""
    _end_faults(world)
    calm_ms = 0
    for _ in range(HEALING_S_MAX):
        slot = world.view.slot
        _start_all(world)
        if world.stall_ms and world.running:  # only writes can turn a stall into the next return
            world.write_on(list(world.running.values()), 1000)
        else:
            world.tasks.run(1000)
        calm_ms = calm_ms + 1000 if world.view.slot == slot else 0
        if calm_ms >= TTL_MS and not _why_not_whole(world):
            break
        if calm_ms > TTL_MS:
            _help(world)
    assert not (why := _why_not_whole(world)), why
    assert calm_ms >= TTL_MS or not world.stall_ms, "the copies do not end"
    if len(world.view.nodes) >= world.view.min_current:
        sender = world.running[world.chance.choice(world.view.nodes).id]
        assert world.read_all(sender) == len(KEYS), "a read has failed"
        assert world.write_all(sender) == len(KEYS), "a write has failed"


def _end_faults(world: World) -> None:
    world.tasks.note("healed")
    world.tasks.mishaps = world.network.slowness_ms = 0
    world.voters.come_back()
    world.tasks.resume(*world.tasks.paused)
    world.voters.unreachable.clear()
    world.network.cuts.clear()
    world.full.clear()


def _why_not_whole(world: World) -> str:
    statuses = {each.id: status_of(each) for each in world.view.nodes}
    if set(statuses.values()) - {"current"} or statuses.keys() - world.running.keys():
        return f"not all are current: {statuses}"
    return f"plans do not end: {world.view.plans}" if world.view.plans else ""


def _start_all(world: World) -> None:
    for name in NAMES:
        fault = faults.fault_of(world.view, name)
        if fault is not None and fault.is_held:
            world.let_in(name)
    for member in world.view.nodes:
        name = member.id
        process = world.running.get(name)
        if process is not None and (process.me.is_removed or name in world.refused):
            process.kill()
        if world.refused.get(name) is world.disks[name]:
            assert not _has_own_disk(world, name), f"{name} is refused with its own disk"
            world.disks[name], world.may_need_consent = world.new_disk(), True
        world.start(name)


def _has_own_disk(world: World, name: str) -> bool:
    disk = world.disks[name]
    is_known = world.judge.known[name] == (disk, disk.wipes)
    return is_known and disk.node == name and not disk.heir


def _help(world: World) -> None:
    """Do one thing that only an operator can, if one is needed."""
    view = world.view
    for plan in steps.waiting(view):
        obstacle = steps.obstacle_of(view, plan)
        if obstacle is not None and obstacle.why.endswith(("Start it", "Start another first")):
            world.cancel(plan)
            return
    for member in view.nodes:
        if member.state == "joining" and not view.plans and world.disks[member.id].heir:
            world.running[member.id].stop()  # its renaming was cancelled
            world.disks[member.id] = world.new_disk()
            return
    if any(faults.fault_of(view, member.id) for member in view.down):
        return  # that node returns by itself after its pause, and a plan may wait for it
    if consent := node_plans.consent(view, ()):
        assert world.may_need_consent, f"{consent[0]} cannot go on, although no data was lost"
        world.tasks.note("needed consent")
        world.accept_loss()
