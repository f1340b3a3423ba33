"""A divergence stays with the states that it was found in (P12)."""

from itertools import chain, count

import msgspec
import pytest

from tests.core.engine.group import Tape, founded_from, opened, serving
from trex_paxos.core.engine.comparing import ONLY_SNAPSHOTS_EQUAL, STATE_REPLACED
from trex_paxos.core.engine.marks import MARKS_MAX, NO_MARKS, Mark, Marks, judge
from trex_paxos.core.engine.messages import Hashes, SnapshotPart
from trex_paxos.core.engine.node import Node
from trex_paxos.core.engine.records import read_records
from trex_paxos.core.wire.frames import Channel, unframe
from trex_paxos.core.wire.messages import Compared

THIRD_DIFFERS = [(3,), (3,), (1, 2)]
NONE = [(), (), ()]
_numbers = count()


class Quiet(Tape):
    """Only the result of "x" shows what the state holds. Wrong code stores "y" for it."""

    is_wrong = False

    def apply(self, slot, command):
        if command != b"x":
            return super().apply(slot, command)
        super().apply(slot, b"y" if self.is_wrong else b"x")
        return self.data


class Noisy(Quiet):
    """No two snapshots have equal bytes."""

    def snapshot(self):
        return [b"%9d" % next(_numbers), self.data]

    def restore(self, data):
        self.data = data[9:]


machines = pytest.mark.parametrize("machine", [Quiet, Noisy])


def differences(group):
    return [group[voter].status().differs_from for voter in group.founders]


def warnings(group):
    return [group[voter].status().warnings for voter in group.founders]


def marks_of(group, voter):
    return read_records(group.disks[voter]).marks


def plant(group, *wrong):
    for voter in wrong:
        group.machines[voter].is_wrong = True
    group.submit(1, b"x")


def diverged(machine, wrong=(3,), classes=()):
    """Voter 3 differs from the other two. ``wrong`` says who has run the wrong code."""
    group = serving(machine=machine, classes=classes)
    plant(group, *wrong)
    group.until(lambda: differences(group) == THIRD_DIFFERS)
    group.tick(50)
    return group


def forget_results(group):
    """Commit so much that the hashes of the newest results are equal, also after a start."""
    for _ in range(3):
        for _ in range(400):
            group[1].submit(b"")
        group.submit(1, b"")
    group.snapshot()


def restart_all(group):
    for voter in group.founders:
        group.start(voter, strict_replay=False)  # a wrong voter may replay with the right code


def local(group, voter):
    return group.result(voter, group[voter].query(b"", read="local"))


def stays(group, expected):
    for _ in range(30):
        group.tick(5)
        assert differences(group) == expected


def replace(group, voter, source):
    """Give ``voter`` a new storage, which copies the state of ``source``."""
    group.paused = set(group.founders) - {voter, source}
    group.format(voter, joining=True)
    group.until(lambda: group[voter].applied)
    group.paused.clear()
    group.change(source, add=[voter])
    group.tick(110)


@machines
@pytest.mark.parametrize("closes", [True, False])
def test_a_restart_of_all_voters_keeps_the_report(machine, closes):
    group = diverged(machine)
    forget_results(group)
    if closes:
        group.close(1, 2, 3)
    restart_all(group)
    assert differences(group) == THIRD_DIFFERS
    stays(group, THIRD_DIFFERS)


def test_a_voter_that_is_down_stays_in_the_report():
    group = diverged(Quiet)
    group.paused = {3}
    restart_all(group)
    stays(group, THIRD_DIFFERS)


def test_one_voter_that_has_stored_the_finding_tells_the_other():
    group = serving(machine=Noisy)
    group.hold(Hashes, to=3)
    plant(group, 3)
    group.until(lambda: differences(group) == [(3,), (3,), ()])
    forget_results(group)
    restart_all(group)
    group.hold()
    group.until(lambda: differences(group) == THIRD_DIFFERS)


@machines
def test_copies_of_a_wrong_state_are_reported(machine):
    group = diverged(machine, wrong=(1, 2))
    replace(group, 1, source=2)
    replace(group, 2, source=1)
    assert [local(group, voter) for voter in group.founders] == [b"y", b"y", b"x"]
    stays(group, THIRD_DIFFERS)
    forget_results(group)
    restart_all(group)
    stays(group, THIRD_DIFFERS)


@machines
@pytest.mark.parametrize("source", [1, 2])
def test_a_copy_of_either_right_voter_ends_the_report(machine, source):
    group = diverged(machine)
    replace(group, 3, source)
    stays(group, NONE)
    assert not {STATE_REPLACED, ONLY_SNAPSHOTS_EQUAL}.intersection(chain(*warnings(group)))
    restart_all(group)
    stays(group, NONE)


def test_a_copy_changes_sides():
    group = diverged(Noisy, wrong=(1, 2))
    replace(group, 1, source=3)
    stays(group, [(2,), (1, 3), (2,)])


def test_a_wrong_voter_that_catches_up_by_a_right_snapshot_is_cleared():
    group = diverged(Noisy)
    late = [data for to, data in group.wire if to == 1]
    group.paused = {3}
    group.snapshot()
    group.snapshot()
    group.paused.clear()
    group.until(lambda: differences(group) == NONE)
    assert group.read(3) == b"x"
    for data in late:
        group[1].receive(data)
    assert differences(group) == NONE
    restart_all(group)
    stays(group, NONE)


def test_equal_states_end_the_report_for_good():
    group = diverged(Quiet)
    restart_all(group)  # without a snapshot, so the right code applies the command again
    group.until(lambda: differences(group) == NONE)
    restart_all(group)
    group.machines[1].snapshot = None  # no hash of a state is needed again
    stays(group, NONE)


def test_states_that_were_equal_before_a_copy_do_not_end_the_report():
    group = diverged(Quiet)  # the two right voters have compared their states
    group.result(3, group[3].hand_over(3))
    group.paused = {2}
    group.snapshot()
    group.snapshot()
    group.paused = {1}
    assert group.read(2) == b"y"
    group.paused.clear()
    group.tick(110)
    stays(group, [(2, 3), (1,), (1,)])


def catch_up(group, voter, source):
    """Let ``voter`` fall behind, and then install the snapshot of ``source``."""
    group.paused = {voter}
    group.result(source, group[source].hand_over(source))
    group.snapshot(source)
    group.snapshot(source)
    group.paused = set(group.founders) - {voter, source}
    group.result(voter, group[voter].save_state())  # it waits for the log, even if outvoted
    group.paused.clear()
    group.tick(110)


@pytest.mark.parametrize(("voter", "expected"), [(3, [(), (), (STATE_REPLACED,)]), (2, NONE)])
def test_only_a_voter_that_copies_a_state_from_which_it_differed_warns(voter, expected):
    group = diverged(Quiet, wrong=(1, 2))
    catch_up(group, voter, source=1)
    assert warnings(group) == expected


def test_a_voter_warns_if_it_copies_a_new_storage_that_has_copied_the_other_side():
    group = diverged(Noisy, wrong=(1, 2))
    group.hold(Hashes)
    replace(group, 1, source=2)
    assert group[3].status().differs_from == (2,)
    catch_up(group, 3, source=1)
    assert warnings(group)[2] == (STATE_REPLACED,)


def test_a_voter_warns_if_it_copies_a_differing_voter_that_sends_no_marks(monkeypatch):
    group = diverged(Quiet, wrong=(1, 2))
    install = Node._install  # 0.10.0 sends its snapshots without marks
    monkeypatch.setattr(Node, "_install", lambda *args: install(*args[:-1], ()))
    catch_up(group, 3, source=1)
    assert STATE_REPLACED in warnings(group)[2]


class Forgetful(Tape):
    """The snapshot omits whether "x" was applied."""

    has_x = False

    def apply(self, slot, command):
        if command != b"x":
            return super().apply(slot, command)
        had_x, self.has_x = self.has_x, True
        return b"%d" % had_x


def test_a_warning_stays_until_a_restart_if_only_equal_snapshots_end_the_report():
    group = serving(machine=Forgetful)
    for _ in range(2):  # the marks of an earlier divergence must not hide the next one
        group.submit(3, b"x")
        group.close(3)
        group.start(3)
        group.submit(1, b"x")
        group.until(lambda: differences(group) == THIRD_DIFFERS)
        assert warnings(group) == NONE
        forget_results(group)
        group.until(lambda: differences(group) == NONE)
        stays(group, NONE)
        assert warnings(group) == 3 * [(ONLY_SNAPSHOTS_EQUAL,)]
        group.close(1, 2, 3)
        restart_all(group)
        stays(group, NONE)
        assert warnings(group) == NONE


def test_a_voter_that_has_missed_the_finding_takes_the_side_of_its_equal():
    group = serving(machine=Quiet)
    group.hold(Hashes)
    plant(group, 3)
    group.tick(50)
    for to, data in group.held:
        if {to, opened(to, data)[0].sender} == {1, 3}:
            group[to].receive(data)
    assert differences(group) == [(3,), (), (1,)]
    forget_results(group)
    restart_all(group)
    group.hold()
    group.until(lambda: differences(group) == THIRD_DIFFERS)


def test_a_voter_whose_snapshots_fail_serves_its_old_one_without_marks():
    group = diverged(Quiet)
    for machine in group.machines.values():
        machine.snapshot = lambda: 1 / 0
    replace(group, 2, source=3)
    assert group.read(2) == b"x"
    assert {part.marks for *_, part in group.sent[SnapshotPart]} == {()}


def test_a_backup_has_no_marks():
    group = diverged(Quiet)
    restored = founded_from(group.result(1, group[1].save_state()))
    assert restored.read(1) == b"x"
    assert marks_of(restored, 1) == NO_MARKS


def test_without_a_divergence_nothing_more_is_stored():
    group = serving(machine=Noisy)
    group.submit(1, b"x")
    group.tick(20)
    disk = group.disks[1]
    group.tick(200)
    assert group.disks[1] is disk
    head = unframe(disk[0], group.cluster.bytes, Channel.ENGINE_STORAGE)
    assert len(msgspec.msgpack.decode(head.body)) == 3


def test_a_lasting_divergence_is_not_stored_again():
    group = diverged(Quiet)
    group.tick(200)
    head = group.disks[1][0]
    for _ in range(4):
        group.submit(1, b"x")
        group.tick(50)
    assert group.disks[1][0] is head


def test_a_finding_about_a_slot_that_is_not_applied_again_yet_waits():
    """Otherwise no snapshot of this voter would be new enough to be served."""
    theirs = Marks((Mark(1, True, 9, own=2, other=1),))
    found = Compared(2, 2, results=(9, 9))
    assert judge(1, NO_MARKS, theirs, found, applied=8) == (NO_MARKS, True)
    assert judge(1, NO_MARKS, theirs, found, applied=9)[0].slot == 9


def test_only_the_newest_marks_are_kept():
    many = [Mark(number, True, 1, 1, 2) for number in range(MARKS_MAX + 5)]
    assert NO_MARKS.plus(many).held == tuple(many[5:])
