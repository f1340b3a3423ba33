"""The transactions of workers and operators, on the real state machine."""

from __future__ import annotations

import pytest

from tests.core.metadata.partitions.group_log import TIME_MS, GroupLog
from trex_paxos.core.levels import PARTITIONS_LEVEL
from trex_paxos.core.metadata.commands import (
    NAME_BYTES_MAX,
    ConfigDelete,
    ConfigPut,
    Done,
    KeyPut,
    Lease,
    LeasedEntry,
    Reason,
    RejectedResult,
    Rejection,
    Txn,
    decode_result,
    encode_command,
    lease_keys_max,
)
from trex_paxos.core.metadata.partitions import layout
from trex_paxos.core.metadata.partitions.layout import Drain, Group, Mark, Owner, Planning, Presence
from trex_paxos.core.metadata.state import state_of
from trex_paxos.core.metadata.transitions import apply
from trex_paxos.partitions.core import steps
from trex_paxos.partitions.core.steps import Obstacle


def refusal(make):
    with pytest.raises(Rejection) as raised:
        make()
    return raised.value.result


def owners_of(log):
    stored = log.records(log.keys.owners, Owner)
    return {name: (each.record.worker, each.slot) for name, each in stored.items()}


def group_in(log):
    return layout.record_of(log.get(log.keys.group), Group)


# --- taking and releasing


def test_a_partition_with_an_owner_is_not_taken_and_nor_are_the_others_of_that_step():
    log = GroupLog()
    log.join("a", "b")
    token = log.take("a", "1").slot
    refused = log.take("b", "0", "1")
    assert not refused.held and owners_of(log) == {"1": ("a", token)}
    found = steps.obstacles(log.keys, ("0", "1"), refused.results)
    assert found == {"1": Obstacle(log.keys.owners + "1", token)}


def test_all_grants_of_a_worker_end_with_its_lease_and_the_next_have_higher_tokens():
    log = GroupLog()
    log.join("a", "b")
    first = log.take("a", "0", "1").slot
    log.die("a")
    assert owners_of(log) == {}
    second = log.take("b", "0").slot
    assert owners_of(log) == {"0": ("b", second)} and second > first


def test_a_name_that_was_removed_is_not_taken():
    log = GroupLog(0)
    log.join("a")
    log.do(log.naming(added=("x", "y")))
    log.do(log.naming(removed=("x",)))
    refused = log.take("a", "x", "y")
    assert not refused.held
    found = steps.obstacles(log.keys, ("x", "y"), refused.results)
    assert found == {"x": Obstacle(log.keys.names + "x", 0)}
    assert log.take("a", "y").held


def test_a_fence_holds_only_during_its_grant():
    log = GroupLog()
    log.join("a")
    token = log.take("a", "0").slot
    fenced = Txn((steps.fence(log.keys, "0", token),), (ConfigPut("checkpoint", "1"),))
    assert log.do(fenced).held
    assert log.do(steps.releasing(log.keys, {"0": token})).held
    assert not log.do(fenced).held
    assert log.take("a", "0").held
    assert not log.do(fenced).held


def test_a_late_release_ends_no_later_grant():
    log = GroupLog()
    log.join("a", "b")
    tokens = dict.fromkeys("012", log.take("a", *"012").slot)
    log.do(steps.releasing(log.keys, {name: tokens[name] for name in "12"}))
    log.take("b", "1")
    before = owners_of(log)
    assert not log.do(steps.releasing(log.keys, {"1": tokens["1"]})).held
    refused = log.do(steps.releasing(log.keys, tokens))
    assert not refused.held and owners_of(log) == before
    assert steps.lost(tokens, refused.results) == ["1", "2"]


def test_the_largest_steps_fit_into_commands_and_their_results_into_replies():
    log = GroupLog(0, "g" * layout.GROUP_CHARS_MAX)
    names = [f"{number:0{NAME_BYTES_MAX}}" for number in range(steps.BATCH)]
    longest = '"' * NAME_BYTES_MAX  # twice as long in JSON
    taking = steps.taking(log.keys, names, Owner(longest, longest, TIME_MS), log.grant(), True)
    assert log.do(log.naming(added=names)).held
    tokens = dict.fromkeys(names, log.do(taking).slot)
    assert list(steps.obstacles(log.keys, names, log.do(taking).results)) == names
    stale = dict.fromkeys(names, 1)
    assert steps.lost(stale, log.do(steps.releasing(log.keys, stale)).results) == names
    assert log.do(steps.releasing(log.keys, tokens)).held
    assert log.do(log.naming(removed=names)).held


# --- joining and leaving


def test_the_first_worker_creates_the_group_and_a_rival_must_read_again():
    log = GroupLog(4)
    first = log.joining("a")
    log.count = 5
    rival = log.joining("b")
    assert log.do(first).held and not log.do(rival).held
    assert group_in(log) == Group(4, TIME_MS)


@pytest.mark.parametrize(
    ("has", "wants", "words"),
    [
        (4, 5, "has 4 numbered partitions, not 5 numbered partitions"),
        (4, 0, "has 4 numbered partitions, not partitions with names"),
        (0, 4, "has partitions with names, not 4 numbered partitions"),
    ],
)
def test_a_worker_that_disagrees_on_the_count_is_refused(has, wants, words):
    log = GroupLog(has)
    log.join("a")
    log.count = wants
    refused = refusal(lambda: log.joining("b"))
    assert refused.reason == Reason.INVALID and words in refused.detail


def test_the_key_of_another_program_is_not_taken_for_a_group():
    log = GroupLog()
    log.do(ConfigPut(log.keys.group, "mine"))
    assert "something else than a group" in refusal(lambda: log.joining("a")).detail


def test_a_change_of_the_names_does_not_delay_a_join():
    log = GroupLog(0)
    log.do(log.naming(added=("x",)))
    joining = log.joining("a")
    log.do(log.naming(added=("y",)))
    assert log.do(joining).held and group_in(log).names == 2


@pytest.mark.parametrize("count", [0, 4])
def test_a_late_join_does_not_enter_a_deleted_group(count):
    log = GroupLog(count)
    log.join("a")
    late = log.joining("b")
    log.do(ConfigDelete(log.keys.group))
    assert not log.do(late).held


def test_of_two_processes_with_one_name_only_one_joins():
    log = GroupLog()
    log.join("other")
    first, second = log.joining("a"), log.joining("a")
    assert log.do(first).held and not log.do(second).held


def test_a_worker_joins_again_on_a_new_lease_without_its_old_troubles():
    log = GroupLog()
    log.join("a", "ab")
    old = log.presences["a"].lease
    for worker in ("a", "ab"):
        log.do(KeyPut(log.keys.troubles + worker, "{}", old))
    log.join("a")
    assert log.get(log.keys.workers + "a").lease == log.presences["a"].lease != old
    assert [entry.key for entry in log.below(log.keys.troubles)] == [log.keys.troubles + "ab"]


def test_a_full_group_takes_only_its_own_workers(monkeypatch):
    monkeypatch.setattr(layout, "WORKERS_MAX", 2)
    log = GroupLog()
    log.join("a", "b", "a")
    assert refusal(lambda: log.joining("c")).reason == Reason.QUOTA


@pytest.mark.parametrize("for_good", [False, True])
def test_only_a_worker_that_leaves_for_good_gives_up_its_share(for_good):
    log = GroupLog()
    log.join("a", grace_ms=1000)
    log.plan()
    assert log.leave("a", for_good=for_good).held
    assert log.records(log.keys.workers, Presence)["a"].record.is_leaving == for_good
    assert ("a" in log.assigned) != for_good


def test_a_late_leave_does_not_touch_the_next_worker_of_that_name():
    log = GroupLog()
    log.join("a")
    late = steps.leaving(log.keys, "a", log.presences["a"], True, TIME_MS)
    log.join("a")
    assert not log.do(late).held


def test_there_is_one_planner_and_it_goes_with_its_lease():
    log = GroupLog()
    assert not log.do(steps.becoming_planner(log.keys, Planning("b", log.grant()))).held
    assert log.get(log.keys.planner).lease == log.planner_lease


# --- names and drains


def test_the_group_counts_its_names_and_their_bytes():
    log = GroupLog(0)
    log.do(log.naming(added=("x", "ä", 'q"')))
    done = log.do(log.naming(added=("yy",), removed=("x",)))
    assert steps.group_after(done.results) == log.get(log.keys.group)
    assert list(log.records(log.keys.names, Mark)) == ['q"', "yy", "ä"]
    assert group_in(log) == Group(0, TIME_MS, 3, len('"q\\"","yy","ä",'.encode()))


def test_of_two_changes_of_the_names_the_later_must_read_again():
    log = GroupLog(0)
    first, second = log.naming(added=("x",)), log.naming(added=("x",))
    assert log.do(first).held and not log.do(second).held


@pytest.mark.parametrize(
    "nearly_full",
    [Group(0, 0, layout.PARTITIONS_MAX - 1, 0), Group(0, 0, 0, layout.NAMES_BYTES_MAX - 4)],
)
def test_names_are_added_up_to_the_limits(nearly_full):
    full = steps.resized(nearly_full, ("x",), ())
    assert refusal(lambda: steps.resized(full, ("y",), ())).reason == Reason.QUOTA
    assert steps.resized(full, (), ("x",)) == nearly_full


def test_a_drain_and_its_end_each_hold_once():
    log = GroupLog()
    for is_drained in (True, False):
        step = steps.draining(log.keys, "a", Drain(TIME_MS) if is_drained else None, TIME_MS)
        assert log.do(step).held and not log.do(step).held
        assert ("a" in log.records(log.keys.drained, Mark)) == is_drained


def test_each_step_that_outdates_the_assignment_wakes_the_planner():
    log = GroupLog(0)
    for make in (
        lambda: log.joining("a"),
        lambda: log.naming(added=("x",)),
        lambda: steps.draining(log.keys, "a", Drain(TIME_MS), TIME_MS),
        lambda: steps.draining(log.keys, "a", None, TIME_MS),
        lambda: steps.leaving(log.keys, "a", log.presences["a"], True, TIME_MS),
    ):
        assert log.do(make()).slot == log.get(log.keys.changed).slot


# --- the keys on a lease


@pytest.mark.parametrize(
    ("level", "most"), [(PARTITIONS_LEVEL - 1, 4096), (PARTITIONS_LEVEL, 20_000)]
)
def test_a_lease_holds_more_keys_from_the_level_of_partitions_on(level, most):
    keys = [LeasedEntry(f"k{number}", "", 2, 1) for number in range(most - 1)]
    state = state_of(2, [Lease(ttl_ms=1000, granted_slot=1), *keys], level)
    state, last, _ = apply(state, 3, encode_command(KeyPut("last", "", 1)))
    _, beyond, _ = apply(state, 4, encode_command(KeyPut("beyond", "", 1)))
    assert decode_result(last) == Done(3)
    assert decode_result(beyond) == RejectedResult(Reason.QUOTA, f"over {most} keys on one lease")


def test_one_lease_can_hold_all_keys_of_the_only_worker_of_the_largest_group():
    others = ("workers/", "troubles/", "planner")
    assert layout.PARTITIONS_MAX + len(others) <= lease_keys_max(PARTITIONS_LEVEL)
