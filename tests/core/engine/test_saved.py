"""Saved states: import, backup, and salvage after a lost majority."""

from uuid import UUID

import pytest

from tests.core.engine.group import CLUSTER, NEW_CLUSTER, Group, Tape, founded_from, serving
from trex_paxos.core.engine.messages import Entries
from trex_paxos.core.engine.records import count_readable
from trex_paxos.core.wire.messages import Accept
from trex_paxos.engine import EngineStorageError, Failed, first_records, salvage

MINORITY = "not a majority of the voters"


def backup_of(group, voter=1):
    return group.result(voter, group[voter].save_state())


def content(state):
    return founded_from(state, UUID(int=9)).read(1)


def test_slots_rise_through_an_import_and_each_restore():
    group, slots = founded_from(b"old ", CLUSTER), []
    for number in (10, 11, 12):
        group.submit(1, b"a")
        slots.append(group[1].status().applied >> 32)
        group = founded_from(backup_of(group), UUID(int=number))
    assert slots == [1, 2, 3]
    group.start(2)
    assert group.read(2) == b"old aaa"


def test_a_backup_waits_for_all_answered_commands():
    group = serving()
    group.hold(Accept, Entries, to=3)
    group.submit(1, b"a")
    request = group[3].save_state()
    group.tick(20)
    assert request not in group.answers[3]
    group.hold()
    assert content(group.result(3, request)) == b"a"


def test_a_snapshot_that_raises_fails_only_the_backup():
    group = serving()
    group.machines[1].snapshot = lambda: 1 / 0
    error = group.answer(1, group[1].save_state()).error
    assert isinstance(error, Failed)
    assert isinstance(error.__cause__, ZeroDivisionError)
    assert group.submit(1, b"a") == b"1"


def test_a_state_that_cannot_found_a_cluster_is_refused():
    state = backup_of(serving())

    def records(cluster=NEW_CLUSTER, **options):
        return first_records(cluster, voter=1, voters=(1, 2), **options)

    with pytest.raises(ValueError, match="Create a new cluster_id"):
        records(CLUSTER, state=state)
    with pytest.raises(ValueError, match="Leave out `state`"):
        records(state=state, joining=True)
    with pytest.raises(TypeError, match="must be bytes, not str"):
        records(state="backup.bin")
    for damaged in (state[:-1], state[:-1] + bytes([state[-1] ^ 1])):
        with pytest.raises(ValueError, match="saved state is damaged"):
            records(state=damaged)


def test_one_survivor_gives_what_it_had_only_accepted(caplog):
    group = serving()
    group.submit(2, b"a")
    group.snapshot()
    group.answer(2, group[2].submit(b"!"))
    group.submit(1, b"b")
    state = salvage(Tape(), group.disks[3])
    assert MINORITY in caplog.text
    new = founded_from(state)
    assert new.read(1) == b"ab"
    assert new[1].status().applied > 1 << 32
    with pytest.raises(ValueError, match="Create a new cluster_id"):
        founded_from(state, CLUSTER)
    group.start(3)
    assert group.machines[3].data == b"a", "a start alone lacks the last command"


@pytest.mark.parametrize("survivors", [(2, 3), (3, 2)])
def test_a_majority_gives_all_answered_commands_without_a_warning(survivors, caplog):
    group = serving()
    group.paused = {3}
    group.submit(1, b"a")
    group.submit(1, b"b")
    assert content(salvage(Tape(), *(group.disks[voter] for voter in survivors))) == b"ab"
    assert not caplog.text


def test_one_storage_given_twice_is_no_majority(caplog):
    disk = serving().disks[1]
    salvage(Tape(), disk, disk)
    assert MINORITY in caplog.text


def test_a_command_that_was_never_answered_may_be_salvaged():
    group = serving()
    group.hold(Accept)
    group[2].submit(b"a")
    group.tick(45)
    assert content(salvage(Tape(), group.disks[1])) == b"a"


def test_the_first_state_is_salvaged_too():
    group = Group(machine=lambda: Tape(b"old "))
    group.submit(1, b"a")
    assert content(salvage(Tape(b"other "), group.disks[2])) == b"old a"
    group = founded_from(b"old ")
    assert content(salvage(Tape(), group.disks[2])) == b"old "
    group.submit(1, b"a")
    assert content(salvage(Tape(), group.disks[2])) == b"old a"


def test_a_halted_storage_is_read_but_makes_no_majority(caplog):
    group = serving()
    group.submit(3, b"a")
    backup = group.disks[3]
    group.submit(3, b"b")
    group.disks[3] = backup
    group.start(3)
    group.halt_of(3)
    assert content(salvage(Tape(), group.disks[3])) == b"a"
    assert "voter 3 has halted" in caplog.text
    caplog.clear()
    assert content(salvage(Tape(), group.disks[3], group.disks[1])) == b"ab"
    assert MINORITY in caplog.text


@pytest.mark.parametrize("fault", ["damaged", "missing", "foreign"])
def test_a_storage_is_read_up_to_its_first_bad_record(fault, caplog):
    group = serving()
    group.submit(3, b"a")
    count = len(group.disks[3])
    group.submit(3, b"b")
    group.submit(3, b"c")
    disk = list(group.disks[3])
    assert count_readable(disk) == len(disk)
    bad = {"damaged": [disk[count][:-1]], "missing": [], "foreign": [group.disks[2][count]]}
    disk[count : count + 1] = bad[fault]
    assert content(salvage(Tape(), disk)) == b"a"
    assert f"voter 3 is damaged from record {count} on" in caplog.text


@pytest.mark.parametrize("position", [0, 1])
def test_a_storage_without_its_snapshot_is_refused_by_its_place(position):
    group = serving()
    group.disks[3][position] = b"damaged"
    with pytest.raises(EngineStorageError, match=r"Storage 2 of 2 .* Leave it out"):
        salvage(Tape(), group.disks[1], group.disks[3])


@pytest.mark.parametrize("cluster", [CLUSTER, NEW_CLUSTER], ids=["the same id", "another id"])
@pytest.mark.parametrize("has_snapshot", [False, True])
def test_storages_of_two_histories_are_refused(cluster, has_snapshot):
    group, other = serving(), Group(cluster=cluster)
    for voter in other.founders:
        other.format(voter)
    other.submit(1, b"a")
    if has_snapshot:
        other.snapshot()
    with pytest.raises(EngineStorageError, match="voter 1 and voter 2 are from different clusters"):
        salvage(Tape(), group.disks[1], other.disks[2])


@pytest.mark.parametrize(
    "how", [{"joining": True}, {}, {"state": b"other"}], ids=["joiner", "founder", "import"]
)
@pytest.mark.parametrize("has_started", [False, True])
def test_a_new_disk_beside_a_survivor_adds_nothing(how, has_started):
    group = Group(machine=lambda: Tape(b"old "))
    group.submit(1, b"a")
    group.paused = {1, 2}
    group.format(3, machine=Tape(b"other"), **how)
    if has_started:
        group.settle()
    assert content(salvage(Tape(), group.disks[3], group.disks[1])) == b"old a"


def test_records_may_be_views_as_a_database_driver_gives_them():
    group = serving()
    group.submit(1, b"a")
    assert content(salvage(Tape(), map(memoryview, group.disks[2]))) == b"a"


def test_an_empty_storage_is_named():
    with pytest.raises(EngineStorageError, match=r"Storage 2 of 2 .* its path may be wrong"):
        salvage(Tape(), serving().disks[1], [])


def test_a_state_that_the_machine_cannot_restore_is_named():
    class Strict(Tape):
        def restore(self, data):
            self.data = b"%d" % int(data)

    group = Group(1, lambda: Strict(b"0"))
    with pytest.raises(ValueError, match="cannot restore the `state`"):
        group.format(1, state=b"no number")


def test_salvage_needs_a_storage_that_has_run():
    for storages in ([], [Group().disks[1]]):
        with pytest.raises(EngineStorageError, match="Nothing can be salvaged"):
            salvage(Tape(), *storages)


@pytest.mark.parametrize("storage", ["voter-1.db", b"a record", [object()]])
def test_salvage_takes_no_path_and_no_list_of_storages(storage):
    with pytest.raises(TypeError, match=r"not their paths|a list of its records"):
        salvage(Tape(), storage)


def test_after_slot_lifts_a_second_restore_above_the_first():
    state = backup_of(serving())
    first = founded_from(state)
    first.submit(1, b"a")
    second = Group(cluster=UUID(int=9))
    for voter in second.founders:
        second.disks[voter] = first_records(
            second.cluster, voter=voter, voters=(1, 2, 3), state=state, after_slot=first[1].applied
        )
        second.start(voter)
    second.submit(1, b"a")
    assert second[1].applied > first[1].applied + (1 << 31)


@pytest.mark.parametrize(
    ("options", "words"),
    [
        ({"after_slot": 5}, "Pass `state`"),
        ({"after_slot": -1, "state": b"a"}, "0 or more"),
        ({"after_slot": 1 << 53, "state": b"a"}, "at most"),
        ({"after_slot": 5.0, "state": b"a"}, "must be an int"),
    ],
)
def test_an_unusable_after_slot_is_rejected(options, words):
    with pytest.raises((ValueError, TypeError), match=words):
        first_records(CLUSTER, voter=1, voters=[1], **options)
