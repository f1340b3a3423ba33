"""Nodes that are cut off from the voters (ST16), and reads beside a silent owner (ST17)."""

from __future__ import annotations

import pytest

from tests.add_ons.node.simulation.disks import KEYS
from tests.add_ons.node.simulation.scenes import cut_off, hang, reach, release, status, store
from tests.add_ons.node.simulation.voters import TTL_MS
from trex_paxos.node.core.asking import IDLE_MS_MIN
from trex_paxos.node.core.fitness import STUCK_MS_MIN
from trex_paxos.node.core.freshness import CATCH_UP_MS
from trex_paxos.node.core.read_pace import PATIENCE_MS_MIN

IDLE_MS = max(TTL_MS, IDLE_MS_MIN)


def shown(process):
    return process.me.status_in(process.listener.view)


@pytest.mark.parametrize("is_idle", [True, False])
def test_a_node_that_is_cut_off_learns_so_from_a_peer(is_idle):
    with store() as world:
        process = cut_off(world, "a")
        if not is_idle:
            assert world.write_all(process, 100) == 0
        within_ms = (IDLE_MS if is_idle else 0) + CATCH_UP_MS + 2000
        world.run_until(lambda: shown(process) == "down", within_ms)
        world.tasks.run(3 * IDLE_MS)
        assert world.seen["asked a peer"] == is_idle
        assert [shown(world.running[name]) for name in "abc"] == ["down", "current", "current"]


def test_a_node_without_the_stream_says_at_once_that_it_has_stepped_down():
    """It asks a peer in the same moment, which knows nothing of the step yet."""
    with store() as world:
        process = world.running["a"]
        hang(world, "stream", "a")
        world.run_until(lambda: status(world, "a") == "down", STUCK_MS_MIN + 2000)
        world.tasks.run(20)
        assert shown(process) == "down"
        release(world, "stream")
        reach(world, "a", "current")
        assert shown(process) == "current"


def test_the_nodes_that_are_needed_stay_current_if_none_has_the_stream():
    with store() as world:
        hang(world, "stream")
        world.tasks.run(3 * STUCK_MS_MIN)
        assert sorted(map(shown, world.running.values())) == ["current", "current", "down"]


def test_all_nodes_stay_current_while_the_voters_are_away():
    with store() as world:
        world.voters.go_away()
        nodes = list(world.running.values())
        assert not world.tasks.run(10 * IDLE_MS, lambda: "down" in map(shown, nodes))
        assert len(nodes) <= world.seen["asked a peer"] <= 10 * len(nodes)


@pytest.mark.parametrize("silent", "abc")
def test_only_the_first_reads_wait_for_a_silent_owner(silent):
    with store() as world:
        gateway = world.gateway()
        world.network.cuts.add((gateway.name, silent))
        assert world.read_all(gateway, 6 * PATIENCE_MS_MIN) == len(KEYS)
        began_ms = world.tasks.now_ms
        assert world.read_all(gateway) == len(KEYS)
        assert world.tasks.now_ms - began_ms < PATIENCE_MS_MIN
