"""Swarm testing: hundreds of simulated worlds, each with its own faults.

No rule may be violated, and the intended situations must really occur. ``just soak`` runs ten
thousand worlds.
"""

from __future__ import annotations

import pytest

from tests.simulate.runner import run_seeds, summary
from tests.simulator.options import FAULTS, SWITCHES
from tests.simulator.world import BROKEN

pytestmark = pytest.mark.computes

SEEDS = 300
EVENTS = 2_000
SLICES = 3
"""Tests the seeds are cut into, so that all workers have a share of them."""
MORE_SEEDS = 10
"""How many seeds a slice adds at a time, until it has met each situation often enough."""
FAULT_AT_LEAST = 60
"""How often each fault strikes."""
ON_AT_LEAST = 45
"""In how many worlds each fault and option is on ..."""
OFF_AT_LEAST = 45
"""... and in how many it is off."""
AT_LEAST = {
    "events": SEEDS * EVENTS,
    # what voters went through
    "elections": 600,
    "leaders_stepped_down": 187,
    "leaders_cut_off": 52,
    "leaders_deafened": 45,
    "crashes": 1_650,
    "boundary_crashes": 337,
    "crashes_amid_snapshot": 9,
    "crashes_amid_delete": 6,
    "storm_crashes": 525,
    "restarts": 1_650,
    "unsynced_writes_lost": 240,
    "sync_failures": 90,
    "journals_refused": 15,
    "segments_deleted": 1_125,
    "snapshots": 1_200,
    "snapshots_installed": 37,
    "catch_ups": 750,
    "catch_ups_failed": 150,
    "over_tcp": 187,
    "wiped": 12,
    # who votes
    "eras_begun": 45,
    "learners_level": 60,
    "voters_move": 6,
    "voters_remove": 6,
    "voters_replace": 3,
    "voters_take_back": 6,
    "taken_away": 3,
    "rolled_back": 12,
    "stopped_because_rolled_back": 12,
    "starts_without_room": 6,
    "writes_without_room": 3,
    "upgrades": 150,
    "stopped_too_old": 18,  # in few worlds, many at a time
    # what the network did
    "datagrams_lost": 11_250,
    "datagrams_repeated": 11_250,
    "datagrams_late": 1_800,
    "datagrams_damaged": 187,
    "dropped_by_a_full_queue": 200,
    "dropped_checksum": 150,
    "connections_broken": 2_250,
    "held_back_by_a_clogged_path": 1_800,
    # what came of it
    "slots_fixed": 10_500,
    "spans_agreed": 2_000,
    "states_agreed": 1_700,
    "commands_answered": 6_000,
    "commands_of_etcd": 2_000,
    "commands_of_the_newer_level": 150,
    "client_retries": 5_250,
    "refused_for_full_disks": 300,
    "reads_answered": 1_950,
    "leases_expired": 54,
    "claims_held": 210,
    "pairs_counted": 135,
    "tenants_killed": 39,
    "tenants_paused": 30,
    "learner_gap_closed_by_repair": 375,
    "learner_gap_closed_by_catchup": 90,
    "listener_restarts": 135,
    "listener_snapshots_installed": 27,
    "repairs_by_listeners": 57,
    "catch_ups_by_listeners": 6,
    # and how it was healed
    "healed_all": 75,
    "healed_core_only": 48,
}
"""About half of what the seeds from 0 go through."""


def too_rare(totals, at_least, runs):
    return [name for name, number in at_least.items() if totals[name] < number * runs // SEEDS]


def test_a_short_swarm():
    """The gate's share of the swarm. It has too few worlds to meet the rare situations."""
    totals, failures = run_seeds("paxos", 0, 30)
    assert not failures, failures[0]
    assert all(totals[name] for name in ("elections", "crashes", "snapshots", "slots_fixed"))


@pytest.mark.parametrize("part", range(SLICES))
def test_swarm(request, capsys, part):
    runs = (request.config.getoption("--runs") or SEEDS) // SLICES
    first = request.config.getoption("--seed") + part * runs
    totals, failures = run_seeds("paxos", first, runs)
    seeds = runs
    # Any change of a message makes other worlds, and in those a rare situation may come later.
    while not failures and seeds < 2 * runs and too_rare(totals, AT_LEAST, runs):
        more, failures = run_seeds("paxos", first + SLICES * runs + seeds - runs, MORE_SEEDS)
        totals.update(more)
        seeds += MORE_SEEDS
    with capsys.disabled():
        print(f"\n{summary(totals)}")
    assert not failures, f"{len(failures)} of {seeds} seeds; the first:\n{failures[0]}"
    at_least = dict(AT_LEAST)
    at_least.update((f"fault_{fault}", FAULT_AT_LEAST) for fault in FAULTS)
    at_least.update((f"on_fault_{fault}", ON_AT_LEAST) for fault in FAULTS)
    at_least.update((f"on_{option}", ON_AT_LEAST) for option in SWITCHES)
    at_least["broken"] = 45
    totals["broken"] = sum(totals[f"broken_{way}"] for way in BROKEN)
    assert not too_rare(totals, at_least, runs), "the worlds were too calm"
    for switch in (*(f"on_fault_{fault}" for fault in FAULTS), *(f"on_{o}" for o in SWITCHES)):
        off = seeds - totals[switch]
        assert off >= OFF_AT_LEAST * runs // SEEDS, f"one fault masks others: {switch}"


def test_swarm_with_accepts_held_for_spare_followers():
    totals, failures = run_seeds("spares", 0, 30)
    assert not failures, failures[0]
    assert totals["accepts_after_their_commit"] >= 10


def test_swarm_with_values_in_parts():
    totals, failures = run_seeds("parts", 0, 60)
    assert not failures, failures[0]
    at_least = {
        "values_joined": 390,
        "repairs_of_some_parts": 65,
        "parts_repaired_by_listeners": 10,
        "parts_forged": 30,
        "parts_duplicate": 900,
        "left_out_of_the_stream": 40,
    }
    for name, number in at_least.items():
        assert totals[name] >= number, f"the worlds were too calm: {name}"
