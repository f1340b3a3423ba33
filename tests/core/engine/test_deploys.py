"""P10: a close leaves nothing to replay, and a replay with other results is reported."""

import pytest

from tests.core.engine.group import MIB, Group, Tape, replayed, serving
from tests.core.engine.simulation.mixed import old_modules
from tests.helpers.releases import VERSIONS
from trex_paxos.core.engine.engine import last_accepted
from trex_paxos.core.engine.messages import SnapshotPart
from trex_paxos.core.engine.results import REPLAY_DIFFERS
from trex_paxos.core.request_errors import had_no_effect
from trex_paxos.engine import (
    RECORD_BYTES_MAX,
    Engine,
    EngineFailedError,
    EngineStorageError,
    Unavailable,
    salvage,
)


class Changed(Tape):
    """New code, in which the command "b" does something else."""

    def apply(self, slot, command):
        return super().apply(slot, command.replace(b"b", b"BB"))


def with_commands(*commands, count=1, **options):
    """A group that has stored that ``commands`` are committed."""
    group = serving(count, **options)
    for command in commands:
        group.answer(1, group[1].submit(command))
    group.tick(5)
    return group


def reports(engine):
    return [each for each in engine.status().warnings if each.startswith(REPLAY_DIFFERS)]


def test_a_deploy_after_a_close_keeps_the_state():
    group = with_commands(b"a", b"b", b"!", count=3)
    group.close(1, 2, 3)
    for voter in group.founders:
        assert replayed(group.disks[voter]) == []
        group.start(voter, Changed())
    assert group.submit(2, b"b") == b"4"
    group.tick(120)
    for voter in group.founders:
        assert group.read(voter) == b"abBB"
        assert group[voter].status().warnings == group[voter].status().differs_from == ()


def test_no_snapshot_is_taken_if_no_command_has_run_since_the_last():
    group = with_commands(b"a")
    group.close(1)
    group.start(1)
    group.read(1)  # which needs an election and a session, and so new slots
    group.tick(5)
    group[1].close()
    assert group[1].take_work().writes == []


def test_a_close_waits_for_the_open_write_and_ends_all_requests():
    group = with_commands(b"a")
    group.slow = {1}
    sent = group[1].submit(b"c")
    group.settle()
    unsent = group[1].submit(b"d")
    group.close(1, 1)
    assert [group.answers[1][each].error.ran for each in (sent, unsent)] == [None, False]
    assert len(group.writes[1]) == 1
    with pytest.raises(Unavailable, match="closed") as raised:
        group[1].submit(b"e")
    for error in (raised.value, group.answers[1][unsent].error):
        assert not error.retry_safe
    assert had_no_effect(raised.value)
    assert not had_no_effect(group.answers[1][sent].error)
    group.slow = set()
    group.tick(5)
    assert replayed(group.disks[1]) == []
    group.start(1)
    assert group.read(1) == b"ac", "the last write keeps what was accepted"


def test_a_snapshot_that_raises_leaves_the_log_with_all_its_checksums():
    group = with_commands()
    group.submit(1, b"b")
    group.machines[1].snapshot = lambda: 1 / 0
    group.close(1)
    assert "ZeroDivisionError" in group[1].status().snapshot_error
    assert reports(Engine(Changed(), group.disks[1], strict_replay=False))
    group.start(1)
    assert group.read(1) == b"b"


def test_a_close_does_not_hide_a_halt():
    group = with_commands(count=3)
    old = group.disks[3]
    group.submit(3, b"a")
    group.tick(60)
    group.disks[3] = old
    group.start(3)
    group.work(3)
    group.paused, group.wire = {3}, []
    group.tick(60)
    group.paused = set()
    for to, data in group.wire:  # without a `take_work`, which would give out the halt's write
        if to == 3:
            group[3].receive(data)
    assert "has halted" in group[3].status().why_no_leader
    with pytest.raises(EngineFailedError):
        group.close(3)
    with pytest.raises(EngineStorageError, match="never start again"):
        group.start(3)


def test_changed_results_are_reported_at_each_start_until_a_close():
    group = with_commands(b"a", b"b")
    slot = group[1].applied
    for machine in (Tape, Changed, Changed, Tape, Changed):
        group.start(1, machine(), strict_replay=False)
        group.read(1)
        assert [f"in slot {slot}. " in each for each in reports(group[1])] == (
            [True] if machine is Changed else []
        )
    group.close(1)
    assert reports(group[1])
    assert not reports(Engine(Changed(), group.disks[1]))


def test_a_strict_start_is_refused_until_the_old_code_was_closed():
    group = with_commands(*[b"b"] * 12)
    last = group[1].applied
    words = f"slots {last - 11}, .* and 2 more up to {last}.*old code once.*strict_replay=False"
    with pytest.raises(EngineStorageError, match=words):
        Engine(Changed(), group.disks[1])
    group.start(1)
    group.close(1)  # even before its first write
    Engine(machine := Changed(), group.disks[1])
    assert machine.data == b"b" * 12


@pytest.mark.parametrize("undo", [True, False])
@pytest.mark.parametrize("error", [KeyError, ValueError])
def test_only_the_class_of_an_exception_counts(error, undo):
    class Reworded(Tape):
        def apply(self, slot, command):
            if command == b"!":
                raise error("other words")
            return super().apply(slot, command)

    Reworded.undo = undo
    engine = Engine(Reworded(), with_commands(b"!").disks[1], strict_replay=False)
    assert bool(reports(engine)) == (error is ValueError)


def test_salvage_rejects_changed_results_unless_they_are_accepted(caplog):
    records = with_commands(b"b").disks[1]
    salvage(Tape(), records)
    assert not caplog.text
    with pytest.raises(EngineStorageError, match=r"the old code.*strict_replay=False"):
        salvage(Changed(), records)
    salvage(Changed(), records, strict_replay=False)
    assert "engine.replay.differs" in caplog.text


def after_deploys_that_voter_3_missed(machine):
    group = with_commands(b"a", count=3)
    group.close(3)
    for command in (b"b", b"c"):
        group.submit(1, command)
        group.tick(5)
        group.close(1, 2)
        for voter in (1, 2, 1, 2):  # the second start follows a crash
            group.start(voter, machine())
            group.settle()
    group.start(3, machine())
    return group


def test_a_voter_that_is_a_few_slots_behind_downloads_no_snapshot():
    group = after_deploys_that_voter_3_missed(Tape)
    assert group.read(3) == b"abc"
    assert not group.sent[SnapshotPart]
    group.tick(120)
    assert not group[3].status().differs_from
    with pytest.raises(EngineStorageError):  # the slots of a catch-up have checksums too
        Engine(Changed(), group.disks[3])


def test_a_voter_that_catches_up_with_changed_code_is_found():
    group = after_deploys_that_voter_3_missed(Changed)
    group.until(lambda: group[3].status().differs_from == (1, 2))
    # The guide's advice:
    group.format(3, joining=True, machine=Changed())
    group.change(1, add=[3])
    assert group.read(3) == b"abc"
    group.tick(120)
    assert not any(group[voter].status().differs_from for voter in group.founders)


def test_many_closes_keep_the_storage_bounded():
    group = Group(1)
    for _ in range(5):
        group.submit(1, b" " * MIB)
        group.close(1)
        group.start(1)
    assert sum(map(len, group.disks[1])) < 2 * MIB
    assert max(map(len, group.disks[1])) <= RECORD_BYTES_MAX


@pytest.mark.parametrize("release", ["0.7.0", "0.9.0"])
def test_the_storage_of_a_release_without_checksums_opens_unchecked(release):
    group = with_commands(b"a")
    group.close(1)
    for command in (b"b", b"c"):  # so one checksum is rewritten, and one appended
        group.start(1)
        group.submit(1, command)
        group.tick(5)
    group.classes = {1: old_modules(VERSIONS[release])["trex_paxos.engine"].Engine}
    group.start(1)
    assert group.read(1) == b"abc"
    assert not reports(Engine(Changed(), group.disks[1]))
    group.classes = {}
    group.start(1)
    group.settle()
    with pytest.raises(EngineStorageError):  # the first write adds the checksums
        Engine(Changed(), group.disks[1])


def test_a_crash_leaves_the_last_answered_command_undecided():
    group = serving()
    group.submit(1, b"a")
    answered = group[1].applied
    group.start(1)
    assert group[1].applied < last_accepted(group[1]) == answered
