"""Mistakes in a user's machine, and upgrades of it."""

import pytest

from tests.core.engine.group import Group, Tape, serving
from trex_paxos.engine import EngineFailedError, TooOld


class Old(Tape):
    """Does not know the command "n"."""

    error = ValueError

    def apply(self, slot, command):
        if command == b"n":
            raise self.error("Unknown command")
        return super().apply(slot, command)


class Counting(Tape):
    applied = snapshots = 0

    def apply(self, slot, command):
        self.applied += 1
        return super().apply(slot, command)

    def snapshot(self):
        self.snapshots += 1
        return super().snapshot()


def differences(group):
    return [group[voter].status().differs_from for voter in group.founders]


def after_a_skipped_command(machine=Tape):
    group = serving(machine=machine)
    group.start(3, Old())
    group.submit(1, b"n")
    group.until(lambda: differences(group) == [(3,), (3,), (1, 2)])
    return group


def test_a_difference_ends_after_the_upgrade():
    group = after_a_skipped_command()
    group.tick(200)
    assert differences(group) == [(3,), (3,), (1, 2)]
    group.start(3, strict_replay=False)
    group.until(lambda: not any(differences(group)))
    assert group.read(3) == b"n"


def test_a_difference_ends_under_load_too():
    group = after_a_skipped_command()
    group.start(3, strict_replay=False)

    def has_ended():
        for _ in range(20):
            group[1].submit(b"")
        return not any(differences(group))

    group.until(has_ended)


def test_a_difference_that_is_in_a_snapshot_ends_only_with_a_new_storage():
    group = after_a_skipped_command()
    group.snapshot()
    group.start(3)
    group.tick(400)
    assert group[1].status().differs_from == (3,)
    group.format(3, joining=True)
    group.change(1, add=[3])
    group.until(lambda: not any(differences(group)))


def test_a_state_is_hashed_only_during_a_difference_and_once_for_each_slot():
    group = serving(machine=Counting)
    before = group.machines[1].snapshots
    group.tick(200)
    assert group.machines[1].snapshots == before
    group = after_a_skipped_command(Counting)
    group.tick(500)
    assert group.machines[1].snapshots == before + 1


def test_a_snapshot_that_raises_during_a_difference_stops_nobody():
    group = after_a_skipped_command()
    group.machines[1].snapshot = lambda: 1 / 0
    group.submit(1, b"a")
    group.tick(200)
    assert group.read(1) == b"na"


def test_too_old_in_restore_stops_a_voter_that_catches_up_by_a_snapshot():
    class OldFormat(Tape):
        def restore(self, data):
            if b"n" in data:
                raise TooOld("The snapshot has a newer format")
            super().restore(data)

    group = serving()
    group.paused = {3}
    group.submit(1, b"n")
    group.snapshot()
    group.snapshot()
    group.start(3, OldFormat())
    group.paused.clear()
    with pytest.raises(EngineFailedError, match=r"newer format.*upgrade it on this machine"):
        group.read(3)
    group.start(3)
    assert group.read(3) == b"n"


def test_a_machine_with_levels_starts_with_a_warning():
    class Leveled(Old):
        level = level_known = 1
        error = TooOld

        def level_command(self, _level):
            return b""

    group = serving(1, Leveled)
    (warning,) = group[1].status().warnings
    assert "An engine never raises the level" in warning
    assert "LevelNotReached" in str(group.answer(1, group[1].submit(b"n")).error)


@pytest.mark.parametrize(("undo", "data"), [(True, b"a"), (False, b"a!")])
def test_an_exception_repeats_earlier_commands_unless_undo_is_off(undo, data):
    group = serving(1, type("Machine", (Counting,), {"undo": undo}))
    group.machines[1].applied = 0
    group.submit(1, b"a")
    assert group.answer(1, group[1].submit(b"!")).error.ran
    assert (group.machines[1].applied > 2, group.read(1)) == (undo, data)


@pytest.mark.parametrize("snapshot", [b"data", "text", ["text"], bytearray(b"data")])
def test_a_snapshot_that_is_no_list_of_chunks_is_named(snapshot):
    with pytest.raises(TypeError, match=r"chunks of bytes, such as \[data\]"):
        Group(1, type("Machine", (Tape,), {"snapshot": lambda _: snapshot}))


def test_too_old_refuses_a_start_that_would_skip_a_stored_command():
    group = serving()
    group.submit(3, b"n")
    group.submit(3, b"")
    machine = Old()
    machine.error = TooOld
    with pytest.raises(TooOld) as raised:
        group.start(3, machine)
    assert not hasattr(raised.value, "__notes__"), "no `state` is to blame"
