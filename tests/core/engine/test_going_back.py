"""A storage that has gone back in time, or was copied, halts only its own voter (P9)."""

import pytest

from tests.core.engine.group import Tape, serving
from trex_paxos.core.engine.messages import Entries, Forward
from trex_paxos.engine import Engine, EngineStorageError

KNOWS = "knows of writes that it lacks"
FORGOTTEN = "commands of a start that it has forgotten"


def restore(group, voter, backup):
    group.disks[voter] = backup
    group.start(voter)


@pytest.mark.parametrize("voter", [1, 3], ids=["leader", "follower"])
@pytest.mark.parametrize("since", ["a write", "a snapshot", "a restart"])
def test_a_restored_storage_halts_and_the_others_serve(voter, since):
    group = serving()
    backup = group.disks[voter]
    if since == "a snapshot":
        group.snapshot()
    elif since == "a restart":
        group.start(voter)
        group.tick(60)
    group.submit(2, b"a")
    group.tick(60)
    restore(group, voter, backup)
    assert KNOWS in group.halt_of(voter)
    assert group.submit(2, b"b") == b"2"
    with pytest.raises(EngineStorageError, match=r"never start again.*gone back in time"):
        group.start(voter)


def test_a_twin_of_an_idle_start_halts():
    """Both have the same boot, and have written equally much."""
    group = serving()
    backup = group.disks[3]
    group.start(3)
    group.tick(60)
    restore(group, 3, backup)
    assert KNOWS in group.halt_of(3)


def test_a_restored_voter_makes_no_majority_that_forgets_a_command():
    group = serving()
    backup = group.disks[3]
    group.paused = {2}
    group.submit(1, b"a")
    group.paused = set()
    restore(group, 3, backup)
    assert KNOWS in group.halt_of(3)
    assert group.read(2) == b"a"


def test_a_write_that_was_not_reported_may_be_lost():
    group = serving()
    for _ in range(3):
        group.slow = {3}
        group.submit(1, b"a")
        group.tick(60)
        assert group.writes[3]
        group.slow.clear()
        group.start(3)
        group.submit(3, b"b")
    assert group.read(3) == b"ababab"


def test_late_messages_of_all_earlier_starts_halt_nobody():
    group = serving()
    for voter in (3, 1, 2, 3):
        group.start(voter)
        group.submit(voter, b"a")
        group.tick(50)
    group.format(2, joining=True)
    group.change(1, add=[2])
    group.start(3)
    group.submit(3, b"")
    for to, data in group.wire[::-1]:
        group[to].receive(data)
    group.tick(60)
    assert [group.read(voter) for voter in group.founders] == [b"aaaa"] * 3


@pytest.mark.parametrize("original", [1, 3], ids=["leader", "follower"])
def test_a_stray_copy_halts_and_the_original_does_not(original):
    """The copy runs on another host, and so gets only the mail of that host's voter."""
    group = serving()
    copy = group.disks[original]
    group.submit(1, b"a")
    group.tick(60)
    stray = Engine(Tape(), copy)
    for _ in range(300):
        stray.tick()
        work = stray.take_work()
        for write in work.writes:
            stray.stored(write.number)
        for to, data in work.messages:
            group[to].receive(data)
        group.tick()
    assert group.submit(original, b"b") == b"2"

    restore(group, original, copy)
    assert KNOWS in group.halt_of(original)


def test_a_start_refuses_the_storage_of_another_voter():
    disks = serving().disks
    with pytest.raises(EngineStorageError, match="storage of voter 1, not of voter 2"):
        Engine(Tape(), disks[1], voter=2)
    with pytest.raises(ValueError, match="not '2'"):
        Engine(Tape(), disks[2], voter="2")
    assert Engine(Tape(), disks[2], voter=2).status().voter == 2


def forgotten_starts(count, *commands):
    """A group in which no voter reports positions, and a backup of voter 3 from before its last
    ``count`` starts."""
    group = serving()
    group.has_notices = False
    backup = group.disks[3]
    for _ in range(count):
        group.start(3)
        group.until(lambda: group[3].leader)
        for command in commands:
            group.submit(3, command)
    return group, backup


@pytest.mark.parametrize("by", ["the log", "a snapshot"])
@pytest.mark.parametrize("command", [b"a", b"b"], ids=["the same command", "another"])
def test_without_positions_no_command_gets_an_earlier_result(command, by):
    group, backup = forgotten_starts(1, b"a")
    if by == "a snapshot":
        group.snapshot()
        group.snapshot()
    restore(group, 3, backup)
    group[3].submit(command)
    assert FORGOTTEN in group.halt_of(3)
    assert not group.answers[3]
    assert group.read(1) == b"a"


def test_no_command_is_sent_before_the_slots_of_earlier_starts_are_applied():
    """The voter finds its twin's session some time before the twin's command."""
    group, backup = forgotten_starts(1)
    group.tick(5)
    for _ in range(2):
        group.submit(1, b" " * 700_000)
    group.submit(3, b"a")
    restore(group, 3, backup)
    group[3].submit(b"a")
    group.sent.clear()
    assert FORGOTTEN in group.halt_of(3)
    assert len(group.sent[Entries]) > 1
    assert not group.sent[Forward]
    assert not group.answers[3]


def test_a_twins_command_that_commits_late_is_not_taken_for_the_own():
    group, backup = forgotten_starts(1)
    group.tick(5)
    group.hold(Forward)
    group[3].submit(b"old")
    group.until(lambda: group.held)
    restore(group, 3, backup)
    group[3].submit(b"a")
    group.until(lambda: any(each.commands == (b"a",) for _, _, each in group.sent[Forward]))
    group[1].receive(group.held[0][1])
    assert FORGOTTEN in group.halt_of(3)
    assert not group.answers[3]


def test_a_twins_command_that_commits_late_halts_an_idle_voter():
    group, backup = forgotten_starts(1)
    group.tick(5)
    group.hold(Forward)
    group[3].submit(b"a")
    group.until(lambda: group.held)
    restore(group, 3, backup)
    group.tick(150)  # the leader closes the session that this start has asked for
    group[1].receive(group.held[0][1])
    assert FORGOTTEN in group.halt_of(3)


def test_the_session_of_a_later_start_halts_the_voter():
    group, backup = forgotten_starts(2)
    group.tick(5)
    group.snapshot()
    group.snapshot()
    for voter in (1, 2):
        group.start(voter)  # so they forget the boot
    restore(group, 3, backup)
    assert FORGOTTEN in group.halt_of(3)


def test_a_repeated_report_announces_no_later_write():
    group = serving()
    group.slow = {3}
    group.submit(1, b"a")
    (write,) = group.writes[3]
    group[3].stored(write.number - 1)
    group.tick(60)
    group.slow.clear()
    group.start(3)
    assert group.read(3) == b"a"
