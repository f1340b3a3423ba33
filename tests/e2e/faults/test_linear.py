"""Real processes under harm: what clients were answered is linearizable, and every listener is
told what the voters' log says. `python -m tests.linear --minutes N` is the long form, with five
voters too."""

from __future__ import annotations

import shutil

import pytest

from tests.e2e.harness import config_of, kill_all, put
from tests.linear import changes, clock, hosts, nemesis
from tests.linear.machines import Machines
from tests.linear.promises import Broken
from tests.linear.trial import all_applied, run_trial
from trex_paxos.client.change_voters import change_voters
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.listeners.sql.unix_socket import query_socket

SLOW_ELECTIONS = {"election_ticks_min": 150, "election_ticks_max": 250}
"""Where no election is allowed to happen, a busy machine must not cause one."""


@pytest.mark.long
async def test_killed_and_stopped_processes(tmp_path):
    """Logs are cut so soon that a killed leader, a killed listener and the subscribers of one whose
    cable was pulled go on from a snapshot."""
    with Machines(tmp_path, 3, cut=True) as machines:
        known = {nemesis.kill_listener}  # and it does so twice
        harms = [nemesis.outlive_leader, *(h for h in nemesis.PROCESSES if h not in known)]
        figures = await run_trial(machines, harms, operations=600)
    print(figures)
    assert set(figures.faults) == {
        "kill -9 of the leader, until its log was gone",
        "kill -9 of a listener after a reset",
        "kill -9 of the leader",
        "kill -9 of a follower",
        "kill -9 of all",
        "SIGSTOP of the leader",
        "SIGSTOP of a follower",
        "SIGSTOP of a listener",
    }
    assert figures.resets and figures.resets_stored and figures.installed == 1
    assert sum(figures.old_leaders.values()) == 1
    _checked_enough(figures)


async def test_voters_that_come_and_go_while_leaders_are_killed(tmp_path):
    with Machines(tmp_path, 3) as machines:
        figures = await run_trial(machines, changes.CHANGES, operations=500)
        assert machines.voter_ids == (3, 6, 7)
    print(figures)
    assert set(figures.faults) == {
        "kill -9 of the leader, 3 to 5 voters",
        "kill -9 of the leader, 5 to 7 voters",
        "kill -9 of the leader, 7 to 3 voters",
    }
    _checked_enough(figures)


async def test_a_killed_voter_catches_up_though_all_voters_that_it_knew_are_gone(tmp_path):
    """The worst order of events in the trial above, which chance brings about only rarely."""
    with Machines(tmp_path, 3, listeners=()) as machines:
        machines.start_voters()
        places = [machines.client_address(machines.add_voter()) for _ in range(2)]
        machines.voter_ids = (1, 2, 3)  # the others do not vote yet
        config = config_of(machines)
        async with open_driver(config, machines.credentials(), deadline_s=60) as driver:
            await all_applied(machines, config, await put(driver, "before", "yes"))
            machines.voter(3).kill()
            era = (await change_voters(driver, places, (1, 2), deadline_s=60)).now
        changes.finish_change(machines, era, killed=3)
        statuses = await all_applied(machines, config.with_seats(era.seats), era.first)
    assert [status.voter for status in statuses] == [3, 4, 5]


async def test_a_network_that_falls_apart(tmp_path):
    if why := hosts.why_not():
        pytest.skip(why)
    with Machines(tmp_path, 3, apart=True) as machines:
        figures = await run_trial(machines, nemesis.NETWORKS, operations=600)
        await _one_listener_helps_another(machines)
    print(figures)
    assert set(figures.faults) == {
        "isolated leader",
        "deaf leader",
        "mute leader",
        "leader in the minority",
        "minority without the leader",
        "multicast lost",
    }
    assert figures.old_leaders["answered"] >= 4, "while they led"
    assert figures.old_leaders["refused"] + figures.old_leaders["hung up"] >= 8, "and then"
    _checked_enough(figures)


async def test_relays_that_begin_end_and_are_killed(tmp_path):
    if why := hosts.why_not():
        pytest.skip(why)
    with Machines(tmp_path, 3, apart=True) as machines:
        figures = await run_trial(machines, [nemesis.clients_cut_from_leader], operations=600)
    print(figures)
    assert len(figures.faults) == 2
    _checked_enough(figures)


async def test_a_leader_that_asks_no_quorum_is_found(tmp_path):
    """The trial is tried: planted in real voters, a stale read is found in what clients noted."""
    if why := hosts.why_not():
        pytest.skip(why)
    defect, harms = "a leader for ever", [nemesis.isolate_a_leader_for_ever]
    with (
        Machines(tmp_path, 3, listeners=(), apart=True, planted=defect) as machines,
        pytest.raises(Broken, match="a linearizable read of the past"),
    ):
        await run_trial(machines, harms, operations=0)


async def test_wall_clocks_that_jump_decide_nothing(tmp_path):
    if why := clock.why_not():
        pytest.skip(why)
    with Machines(tmp_path, 3, listeners=("one",), clocks=True, timing=SLOW_ELECTIONS) as machines:
        figures = await run_trial(machines, nemesis.CLOCKS, operations=500)
    print(figures)
    assert figures.faults["wall clock stepped"] == 4
    assert figures.lost_leases == 0
    _checked_enough(figures)


async def _one_listener_helps_another(machines):
    """Every voter is gone: what the one listener holds, the other, whose store is lost, can only
    have from its host."""
    machines.children["two"].kill()
    shutil.rmtree(machines.directory / "two")
    async with open_driver(config_of(machines), machines.credentials(), deadline_s=60) as driver:
        slot = await put(driver, "the very last", "yes")
    one, two = (machines.directory / name / "sql.sock" for name in machines.listeners)
    held = "SELECT key, value, slot FROM config ORDER BY slot, key"
    rows = query_socket(one, held, deadline_ms=60_000, at_least_slot=slot).rows
    kill_all([machines.voter(voter) for voter in machines.voter_ids])
    machines.start_listener("two").wait_for_line("listener.started", 60)  # no voter: never ready
    assert query_socket(two, held, deadline_ms=60_000, at_least_slot=slot).rows == rows
    told = query_socket(two, "SELECT history_from_slot FROM listener", deadline_ms=60_000)
    assert told.rows == ((1,),), "slot by slot"


def _checked_enough(figures):
    """A trial that looked at little has proven little."""
    assert figures.operations["get done"] > 100
    assert figures.operations["put done"] > 50 and figures.operations["cas done"] > 20
    assert figures.together > 100
    assert figures.operations["cas refused"] and figures.operations["delete done"]
    read = figures.levels
    assert read["linearizable"] and read["local at a voter"] and read["embedded"]
    assert read["at_least"] > 5
    assert read["linearizable at a listener"] > 10
    assert figures.bookmarks > 10 and figures.resumed > 2 and figures.changed_together > 1
    assert figures.holds > 2
