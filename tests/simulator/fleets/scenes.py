"""What happens to a simulated fleet, and what it may cost. Each scene names the rules it needs."""

from tests.simulator.disk import FREE_BYTES_MIN
from tests.simulator.fleets.tcp import SECOND_US
from tests.simulator.fleets.world import (
    FEW_MACHINES,
    FLEET,
    HANDSHAKE_US,
    HOLDERS,
    LATE_HOLDERS,
    WRITERS,
    FleetWorld,
)
from trex_paxos.core.paxos.state import StartHandOver


def _links(ones, others):
    pairs = {(one.address, other.address) for one in ones for other in others if one is not other}
    return pairs | {pair[::-1] for pair in pairs}


def _cut(world, ones, others, seconds):
    links = _links(ones, others)
    world.network.cut |= links
    world.push(int(seconds * SECOND_US), None, world.on_links_well, links, None)


def _in(world, seconds):
    return world.now + int(seconds * SECOND_US)


def _lapsed(world):
    return sum(each.lapses or each.clock_s() >= each.lease.sure_until_s for each in world.tenants)


def _connections(holders, voters):
    return [each for holder in holders for each in holder.connections if each.voter in voters]


def _followers(world):
    return [each for each in world.voters.values() if each is not world.leader()]


def _forget(connections):
    for each in connections:
        each.is_forgotten = True


def _swallow(connections):
    for each in connections:
        each.is_swallowed = True


def _keeps_leases(world, seconds=14):
    world.wait(seconds)
    world.expect("lapsed", _lapsed(world), 0)
    world.expect("ended", world.counts["leases_expired"], 0)


def _loses_nothing(world):
    _keeps_leases(world)
    world.expect("failed calls", sum(each.failed_calls for each in world.tenants), 0)


def rest(world):
    """FL2, FL6."""
    leader = world.leader()
    before = leader.state.role.beat
    for writer in world.tenants[:WRITERS]:
        writer.number += HOLDERS  # no more reads, which begin rounds
    _loses_nothing(world)
    world.expect("connections", world.counts["connections"], 0)
    world.expect("rounds", leader.state.role.beat - before, 14 * 10 + 3)


def kill(world):
    """FL2."""
    world.leader().crash()
    _loses_nothing(world)
    world.expect("connections", world.counts["connections"], 0)


def hand_over(world):
    """FL2, FL5: all hear of it at once, but only those come at once that have a call."""
    world.leader().step(StartHandOver(0))
    world.wait(0.7)
    world.expect("early watches", world.counts["Await"], 2 * HOLDERS // 3)
    _loses_nothing(world)
    world.expect("connections", world.counts["connections"], 0)


def cable(world):
    """FL2, and the limits of FL3."""
    leader = world.leader()
    _cut(world, [leader], [*world.voters.values(), *world.tenants], 100)
    _loses_nothing(world)
    stuck = [link for each in world.tenants for link in each.connections if link.there.waiting]
    world.expect("stuck spares", sum(link.voter is leader for link in stuck), 0)


def cut(world):
    """The early end of FL3: who reaches only the followers asks for a relay within its patience."""
    _cut(world, [world.leader()], world.tenants, 100)
    world.expect("still patient", not world.wait(2.9, lambda: world.counts["relays_asked"]), 0)


def freeze(world):
    """FL4 must not trust the acknowledgements alone."""
    world.leader().paused_until = _in(world, (100, 5, 2)[world.seed // len(SCENES) % 3])
    _loses_nothing(world)


def deposed(world):
    """The clients still reach a leader that the voters do not. It must answer no renewal."""
    _cut(world, [world.leader()], world.voters.values(), 100)
    _loses_nothing(world)


def short_break(world):
    """FL2, FL3. A spare that is asked twice, in the break and just after it, is not dead."""
    _cut(world, world.tenants, world.voters.values(), 2.9)
    _loses_nothing(world)
    world.expect("connections", world.counts["connections"], 0)


def busy(world):
    """FL4: nobody leaves, or sends its watch again."""
    world.leader().busy_until = _in(world, 12)
    world.wait(20)
    for figure in ("connections", "relays_asked", "Await", "leases_expired"):
        world.expect(figure, world.counts[figure], 0)


def reset(world):
    """FL4, FL7: a firewall forgets all connections to a leader that has led for over a minute."""
    world.wait(42)
    for connection in list(world.leader().connections):
        connection.reset()
    world.wait(30)
    world.expect("ended", world.counts["leases_expired"], 0)
    world.expect("connections", world.counts["connections"], HOLDERS)


def proxy(world):
    """FL4: a proxy has lost the leader for one client of a large fleet, and no other waits."""
    world.handshake_us = HANDSHAKE_US
    _swallow(_connections(world.tenants[-1:], [world.leader()]))
    _keeps_leases(world)


def proxy_of_all(world):
    """FL4: the same for all clients of the smallest fleet."""
    _swallow(_connections(world.tenants, [world.leader()]))
    _keeps_leases(world)


def proxy_of_thousands(world):
    """The limit of FL4: the same for all of a large fleet, whose leases are the manual's."""
    _swallow(_connections(world.tenants, [world.leader()]))
    _keeps_leases(world, 70)


def proxied_spares(world):
    """FL2: a proxy has lost the spares, and then the leader changes."""
    _swallow(_connections(world.tenants, _followers(world)))
    world.leader().crash()
    _keeps_leases(world)


def forgotten_spares(world):
    """FL2: a firewall has forgotten the spares, and then the leader changes."""
    _forget(_connections(world.tenants, _followers(world)))
    world.leader().crash()
    _keeps_leases(world)


def firewall_restart(world):
    """FL2: the firewall of one client passes nothing for a second, and then knows no connection.
    Its lease may lapse, since the large fleet's patience comes on top."""
    holders = world.tenants[-1:]
    _forget(_connections(holders, world.voters.values()))
    _cut(world, holders, world.voters.values(), 1)
    world.wait(14)
    world.expect("ended", world.counts["leases_expired"], 0)


def stragglers(world):
    """FL7: after a cut, holders come back one after the other, most of them after their time.

    The rule needs witnesses, which are late but still have their leases. By chance there might be
    too few, so the first holders are cut just after a renewal, and before the others."""
    for holder in world.tenants[:LATE_HOLDERS]:
        before_s = holder.lease.sure_until_s
        world.wait(4, lambda holder=holder, before_s=before_s: holder.lease.sure_until_s > before_s)
        _cut(world, [holder], world.voters.values(), 6.7)
    world.wait(2.5)
    for number, holder in enumerate(world.tenants[LATE_HOLDERS:]):
        _cut(world, [holder], world.voters.values(), 4 + 0.6 * number)
    world.wait(30)
    world.expect("ended", world.counts["leases_expired"], 0)


def dead_rack(world):
    """FL7: holders that never come back delay nothing."""
    dead = world.tenants[-6:]
    for holder in dead:
        holder.kill()
    world.wait(10.5)
    world.expect("kept", len(dead) - world.counts["leases_expired"], 0)


def flood(world):
    """The limit of FL7."""
    world.leader().strangers = FLEET
    world.tenants[-1].kill()
    world.wait(58)
    world.expect("ended", world.counts["leases_expired"], 0)
    world.wait(4)
    world.expect("wrong ends", abs(world.counts["leases_expired"] - 1), 0)


def rolling_restart(world):
    """FL2: the spares come together after a restart, also if the machine was off meanwhile."""
    leader = world.leader()
    for voter in sorted(world.voters.values(), key=lambda each: each is leader):
        if voter is world.leader():
            voter.step(StartHandOver(voter.successors.best(voter.state)))
            world.wait(0.5)
        voter.crash()
        world.wait(0.1)
        down_s = world.rng.choice((1, 20))
        _cut(world, [voter], world.tenants, down_s)
        world.wait(down_s)
        voter.start()
        world.wait(4)
        world.wait(120, lambda: not any(each.is_crowded for each in world.voters.values()))
        world.expect("missing spares", HOLDERS - len(voter.connections) + len(voter.queue), 0)
    _loses_nothing(world)


def _restart_the_next_leader(world, choose):
    """Restart the follower that would lead next if the clients did not count. Returns it."""
    voter = choose(_followers(world))
    voter.crash()
    world.wait(0.3)
    voter.start()
    world.wait(0.5 + 2 * world.random())
    world.counts.clear()
    return voter


def _first_in_turn(world):
    """R11: after the leader's process has ended, the voter with the next id polls first."""
    leader = world.leader().address
    return lambda followers: min(followers, key=lambda each: (each.address < leader, each.address))


def _kill_noticed(world):
    leader = world.leader()
    leader.crash()
    for voter in world.voters.values():
        voter.on_ended(voter.life, leader.address)


def stop_after_restart(world):
    """FL10: the leader stops just after a follower has restarted."""
    restarted = _restart_the_next_leader(world, lambda followers: followers[0])
    leader = world.leader()
    leader.step(StartHandOver(leader.successors.best(leader.state)))
    world.wait(0.5)
    leader.crash()
    _loses_nothing(world)
    world.expect("restarted leads", world.leader() is restarted, 0)
    world.expect("elections", world.counts["elections"], 1)


def kill_after_restart(world):
    """FL11: the leader is killed just after a follower has restarted, and that follower wins."""
    restarted = _restart_the_next_leader(world, _first_in_turn(world))
    _kill_noticed(world)
    _keeps_leases(world)
    world.expect("restarted leads", world.leader() is restarted, 0)
    world.expect("elections", world.counts["elections"], 2)


def chosen_after_restart(world):
    """FL11: an operator's choice stays, although it lacks the fleet. Leases may lapse."""
    restarted = _restart_the_next_leader(world, lambda followers: followers[0])
    world.leader().step(StartHandOver(restarted.address))
    world.wait(30)
    world.expect("another leads", world.leader() is not restarted, 0)
    world.expect("elections", world.counts["elections"], 1)
    world.expect("ended", world.counts["leases_expired"], 0)


def only_restarted_can_lead(world):
    """FL11: the other followers have the fleet, but their disks are full, or they reach only the
    restarted voter. Leases may lapse, but the leader must not change again."""
    restarted = _restart_the_next_leader(world, _first_in_turn(world))
    others = [each for each in _followers(world) if each is not restarted]
    if len(others) > 1:
        _cut(world, others, others, 100)
    else:
        others[0].disk.free_bytes = FREE_BYTES_MIN - 1
    _kill_noticed(world)
    world.wait(30)
    world.expect("another leads", world.leader() is not restarted, 0)
    world.expect("passed on", world.counts["passed_on"], 0)


def small_cluster(world):
    """FL1, where the holders are no fleet: a silent connection is used again."""
    leader = world.leader()
    before = set(leader.connections)
    leader.busy_until = _in(world, 2.5)
    _loses_nothing(world)
    world.expect("closed", len(before - set(leader.connections)), 0)
    world.expect("kept", sum(len(each.connections) for each in world.tenants), HOLDERS)


def storm(world):
    """Faults that overlap. Leases may end, but never early."""
    voters, rng = list(world.voters.values()), world.rng
    world.handshake_us = rng.choice((1_000, world.handshake_us))
    for _ in range(12):
        voter, seconds = (
            rng.choice((world.leader() or voters[0], rng.choice(voters))),
            rng.uniform(0, 9),
        )
        match rng.randrange(5):
            case 0:
                voter.crash()
                world.push(int(seconds * SECOND_US), None, world.on_restart, voter, None)
            case 1:
                voter.paused_until = _in(world, seconds)
            case 2:
                voter.busy_until = _in(world, seconds)
            case 3:
                _cut(world, [voter], voters, seconds)
            case 4:
                _cut(world, rng.sample(world.tenants, 10), rng.choice(([voter], voters)), seconds)
        world.wait(rng.uniform(0, 6))


def small_storm(world):
    """The same, where the holders are no fleet."""
    storm(world)


SCENES = (
    rest, kill, hand_over, cable, freeze, deposed, short_break, busy, reset, proxy, flood,
    rolling_restart, small_cluster, storm, small_storm, cut, proxy_of_all, proxy_of_thousands,
    proxied_spares, forgotten_spares, firewall_restart, stragglers, dead_rack,
    stop_after_restart, kill_after_restart, chosen_after_restart, only_restarted_can_lead,
)  # fmt: skip
SETTINGS = {
    small_cluster: {"fleet": 1000},
    small_storm: {"fleet": 1000},
    storm: {"askers": 2},
    proxy: {"askers": 2},  # its holder is a single machine, as is the next one
    firewall_restart: {"askers": 2},
    proxy_of_all: {"machines": FEW_MACHINES},
    proxy_of_thousands: {"ttl_ms": 60_000},
    stragglers: {"machines": FEW_MACHINES},
    proxied_spares: {"machines": FEW_MACHINES},
    forgotten_spares: {"machines": FEW_MACHINES},
}


def play(seed):
    """The world of ``seed``, after its run."""
    scene = SCENES[seed % len(SCENES)]
    return FleetWorld(seed, scene, **SETTINGS.get(scene, {})).run()
