"""All voters have one first state and one history (P8)."""

import pytest

from tests.core.engine.group import Group, Tape, envelope, founded_from, serving
from trex_paxos.core.engine.messages import AskLog, Entries, SnapshotPart
from trex_paxos.core.engine.status import SILENT_TICKS
from trex_paxos.core.wire.messages import NO_BALLOT, Accept, Kind, Value, encode_value

FOREIGN = "are ignored, because they belong to another history"
NOOP = encode_value(Value(Kind.NOOP, NO_BALLOT))


def warned(group, voter):
    return " ".join(group[voter].status().warnings)


def imported(*data):
    """A group whose founders' machines held ``data`` at their first start."""
    group = Group()
    for voter, each in enumerate(data, 1):
        group.format(voter, machine=Tape(each))
    group.submit(1, b"a")
    return group


@pytest.mark.parametrize("own", [b"", b"other "])
@pytest.mark.parametrize("joining", [True, False])
def test_a_new_disk_gets_the_first_state_whatever_its_machine_holds(joining, own):
    group = imported(b"old ", b"old ", b"old ")
    group.format(3, joining=joining, machine=Tape(own))
    group.change(1, add=[3])
    assert group.read(3) == b"old a"
    group.start(3)
    assert group.read(3) == b"old a"
    group.tick(100)
    assert [warned(group, voter) for voter in group.founders] == ["", "", ""]


@pytest.mark.parametrize("joining", [True, False])
def test_a_new_disk_applies_nothing_before_the_first_state_also_after_a_restart(joining):
    group = imported(b"old ", b"old ", b"old ")
    group.hold(SnapshotPart)
    for start in (lambda: group.format(3, joining=joining), lambda: group.start(3)):
        start()
        group.submit(1, b"")
        group.tick(100)
        assert group[3].status().applied == 0
    group.hold()
    group.until(lambda: group.machines[3].data == b"old a")


def test_a_disk_that_is_replaced_during_the_founding_gets_the_first_state():
    group = Group(machine=lambda: Tape(b"old "))
    group.hold(Accept)
    group.until(lambda: group.held)
    new = group.held[0][0]
    group.format(new, machine=Tape())
    group.settle()
    group.hold()
    group.release()
    group.change(new % 3 + 1, add=[new])
    assert group.read(new) == b"old "


def test_a_joiner_does_not_copy_the_machine_of_another_joiner():
    group = imported(b"old ", b"old ", b"old ")
    group.paused = {1, 2, 3}
    group.format(4, [1, 5], joining=True)
    group.format(5, [1, 4], joining=True, machine=Tape(b"other "))
    group.settle()
    group[5].receive(envelope(4, 5, AskLog(0)))
    group.settle()
    assert group.sent[SnapshotPart]
    assert group.machines[4].data == b""
    group.paused.clear()
    group.until(lambda: group.machines[4].data == group.machines[5].data == b"old a")


def test_founders_with_different_machines_are_reported_and_serve():
    group = imported(b"old ", b"old ", b"new ")
    group.tick(100)
    assert "at its first start differed from that of voter 3." in warned(group, 1)
    assert "that of voters 1 and 2." in warned(group, 3)
    assert (group.read(1), group.read(3)) == (b"old a", b"new a")
    assert group[1].status().differs_from == (), "the bytes of equal machines may differ"


def test_a_founder_that_no_longer_has_its_first_state_reports_no_difference():
    group = imported(b"old ", b"old ", b"old ")
    group.snapshot()
    group.start(3)
    group.tick(100)
    assert (warned(group, 1), warned(group, 3)) == ("", "")


@pytest.mark.parametrize("odd", [b"other", None])
def test_founders_with_different_states_form_no_cluster(odd):
    group = founded_from(b"old ")
    group.format(3, state=odd)
    group.tick(300)
    assert "same state. This voter differs from voter 3." in group[1].status().why_no_leader
    assert "differs from voters 1 and 2." in group[3].status().why_no_leader
    assert [group[voter].leader for voter in group.founders] == [None] * 3
    group.format(3, state=b"old ")
    assert group.read(3) == b"old "


@pytest.mark.parametrize(
    "how", [{"joining": True}, {}, {"state": b"old "}, {"state": b"other"}], ids=str
)
def test_a_new_disk_in_a_cluster_from_a_state_never_answers_with_other_data(how):
    group = founded_from(b"old ")
    group.submit(1, b"a")
    group.format(3, **how)
    change = group[1].change_voters(add=[3])
    if how.get("state") == b"other":
        group.tick(300)
        assert change not in group.answers[1]
        assert "joining=True" in warned(group, 3) + group[3].status().why_no_leader
    else:
        group.result(1, change)
        assert group.read(3) == b"old a"


def test_a_new_disk_with_a_state_of_later_slots_is_not_added():
    group = serving()
    group.submit(1, b"a")
    group.format(3, state=b"other")
    change = group[1].change_voters(add=[3])
    group.tick(300)
    assert change not in group.answers[1]
    assert FOREIGN in warned(group, 3)


def test_a_new_disk_with_a_state_of_later_slots_is_told_so_without_a_leader_too():
    group = serving()
    group.paused = {1}
    group.format(3, state=b"other")
    group.until(lambda: f"voter 2 {FOREIGN}" in warned(group, 3))


def with_a_disk_of_an_earlier_cluster(*, has_snapshot):
    group = serving()
    for _ in range(30):
        group.submit(3, b"x")
    if has_snapshot:
        group.snapshot()
    earlier = group.disks[3]
    for voter in group.founders:
        group.format(voter)
    group.submit(1, b"new")
    group.disks[3] = earlier
    group.start(3)
    return group


@pytest.mark.parametrize("has_notices", [True, False])
@pytest.mark.parametrize("has_snapshot", [True, False])
def test_a_disk_of_an_earlier_cluster_changes_nothing_and_nobody_halts(has_snapshot, has_notices):
    group = with_a_disk_of_an_earlier_cluster(has_snapshot=has_snapshot)
    group.has_notices = has_notices
    for down, up in ((1, 2), (2, 1)):
        group.paused = {down}
        group.until(lambda up=up: f"Messages from voter 3 {FOREIGN}" in warned(group, up))
        group.tick(200)
        group.start(down)
    group.paused.clear()
    assert group.read(1) == group.read(2) == b"new"
    assert set(group.machines[3].data) == set(b"x")


def test_another_history_is_reported_beside_a_leader_until_it_is_replaced():
    group = with_a_disk_of_an_earlier_cluster(has_snapshot=False)
    group.tick(2 * SILENT_TICKS)
    assert f"voter 3 {FOREIGN}" in warned(group, 1)
    assert f"voters 1 and 2 {FOREIGN}" in warned(group, 3)
    assert not group.sent[Entries]
    group.format(3, joining=True)
    group.change(1, add=[3])
    assert group.read(3) == b"new"
    group.tick(SILENT_TICKS)
    assert warned(group, 1) == ""


def test_entries_that_continue_another_history_are_reported_and_not_applied():
    """An engine of 0.7.0 does not announce its history, so only the hash of its log shows it."""
    group = serving()
    group.tick(20)
    applied = group[2].status().applied
    group[2].receive(envelope(3, 2, Entries(applied + 1, bytes(32), (NOOP,), applied + 1)))
    group.settle()
    assert f"Messages from voter 3 {FOREIGN}" in warned(group, 2)
    assert group[2].status().applied == applied


def test_a_sole_founder_that_is_formatted_again_is_reported_on_both_sides():
    group = serving(1)
    for voter in (2, 3):
        group.format(voter, joining=True)
    group.change(1, add=[2, 3])
    group.submit(1, b"a")
    group.paused = {2, 3}
    group.format(1)
    group.submit(1, b"b")
    group.paused.clear()
    group.tick(2 * SILENT_TICKS)
    assert f"voters 2 and 3 {FOREIGN}" in warned(group, 1)
    assert f"voter 1 {FOREIGN}" in warned(group, 2)
    assert group.read(2) == group.read(3) == b"a"
