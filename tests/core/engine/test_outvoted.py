"""An outvoted voter serves nobody (P13), and ``salvage`` never picks one of two states itself."""

import pytest

from tests.core.engine.group import founded_from, opened, serving
from tests.core.engine.test_marks import (
    Noisy,
    Quiet,
    differences,
    diverged,
    forget_results,
    plant,
    replace,
    restart_all,
)
from trex_paxos.core.engine.messages import Entries, Hashes, ReadSlot
from trex_paxos.core.engine.node import OUTVOTED
from trex_paxos.core.wire.messages import Accept
from trex_paxos.engine import EngineStorageError, OutcomeUnknown, Unavailable, salvage


def rejects(group, voter):
    errors = [
        group.answer(voter, request).error
        for request in (group[voter].query(b""), group[voter].submit(b""))
    ]
    if errors == [None, None]:
        return False
    for error in errors:
        assert isinstance(error, Unavailable) and OUTVOTED in str(error)
        assert (error.ran, error.retry_safe) == (False, False)
    return True


def outvoted(wrong=(3,)):
    group = diverged(Noisy, wrong)
    group.tick(50)
    return group


def deliver_hashes(group, *links):
    """Let a period pass, in which only the (sender, receiver) ``links`` carry hashes."""
    group.held = []
    group.tick(50)
    for to, data in group.held:
        if (opened(to, data)[0].sender, to) in links:
            group[to].receive(data)


def test_an_outvoted_voter_rejects_requests_but_votes_and_gives_out_its_data():
    group = outvoted()
    assert [rejects(group, voter) for voter in (1, 2, 3)] == [False, False, True]
    assert group.result(3, group[3].query(b"", read="local")) == b"y"
    assert group.result(3, group[3].save_state())
    group.result(3, group[3].hand_over(3))
    group.paused = {2}
    assert group.submit(1, b"a") == b"2"


def test_an_outvoted_voter_that_is_right_serves_once_it_has_removed_the_others():
    group = outvoted(wrong=(1, 2))
    assert rejects(group, 3)
    group.change(3, remove=[1, 2])
    assert group.read(3) == b"x"


def test_waiting_requests_end_truthfully():
    group = serving(machine=Noisy)
    plant(group, 3)
    group.hold(Accept, Entries, ReadSlot, to=3)
    command, query = group[3].submit(b"a"), group[3].query(b"")
    early = group[3].query(b"", read="local", at_least=group[3].applied + 1)
    assert isinstance(group.answer(3, command).error, OutcomeUnknown)
    assert OUTVOTED in str(group.answer(3, query).error)
    group.hold()
    assert group.result(3, early).startswith(b"y")


@pytest.mark.parametrize("restarted", [(3,), (1,), (1, 2), (1, 2, 3)])
def test_no_restart_lets_an_outvoted_voter_answer(restarted):
    group = outvoted()
    forget_results(group)
    for voter in restarted:
        group.start(voter)
    for _ in range(30):
        assert rejects(group, 3)
        group.tick(5)


def test_one_voter_of_the_majority_is_enough_after_a_restart():
    group = outvoted()
    group.paused = {2}
    group.close(1, 3)
    group.start(1)
    group.start(3)
    assert rejects(group, 3) and not rejects(group, 1)


def test_a_copy_of_an_outvoted_state_is_outvoted_too():
    group = outvoted()
    forget_results(group)
    group.format(4, joining=True)
    group.paused = {1, 2}
    group.until(lambda: group[4].applied)
    group.paused.clear()
    group.change(1, add=[4], remove=[3])
    group.tick(150)
    assert rejects(group, 4)
    replace(group, 4, source=1)
    assert not rejects(group, 4)


class Unordered(Noisy):
    """Each instance gives another result for "x", as with the order of a set."""

    def __init__(self, order=0):
        super().__init__()
        self.order = order

    def apply(self, slot, command):
        return b"%d" % self.order if command == b"x" else super().apply(slot, command)


def all_differing():
    group = serving(machine=Unordered)
    group.hold(Hashes)
    for voter, machine in group.machines.items():
        machine.order = voter
    group.submit(1, b"x")
    return group


def test_a_voter_that_notices_first_that_all_differ_keeps_serving():
    group = all_differing()
    for _ in range(3):
        deliver_hashes(group, (1, 2), (2, 1), (1, 3), (3, 1))
    assert differences(group) == [(2, 3), (1,), (1,)]
    assert not any(rejects(group, voter) for voter in (1, 2, 3))


def test_voters_that_all_differ_serve_after_a_restart_in_spite_of_late_messages():
    group = all_differing()
    group.tick(50)
    late = group.held
    group.hold()
    group.tick(150)
    assert differences(group) == [(2, 3), (1, 3), (1, 2)]
    group.close(1)
    group.start(1)
    group.tick(150)
    for to, data in late:
        group[to].receive(data)
    assert not any(rejects(group, voter) for voter in (1, 2, 3))
    group.close(1, 2, 3)
    restart_all(group)
    assert not any(rejects(group, voter) for voter in (1, 2, 3))


# --- salvage ------------------------------------------------------------------------------------


def salvaged(group, *voters, **options):
    state = salvage(Quiet(), *(group.disks[voter] for voter in voters), **options)
    return founded_from(state).read(1)


@pytest.mark.parametrize("voters", [(1, 3), (3, 2, 1)])
def test_salvage_rejects_storages_that_differ_until_one_is_chosen(voters, caplog):
    group = diverged(Quiet)
    forget_results(group)
    group.close(1, 2, 3)
    with pytest.raises(EngineStorageError, match=r"voters \d and \d differ.*state_of"):
        salvaged(group, *voters)
    assert [salvaged(group, 1), salvaged(group, 3), salvaged(group, 1, 2)] == [b"x", b"y", b"x"]
    assert "voter 3 is used, which had diverged from voters 1 and 2" in caplog.text
    assert [salvaged(group, *voters, state_of=voter) for voter in (1, 3)] == [b"x", b"y"]
    with pytest.raises(EngineStorageError, match="state_of is 7, but the data is from voters 1"):
        salvaged(group, *voters, state_of=7)


def test_salvage_finds_a_difference_that_the_voters_had_not_noticed_and_loses_no_command():
    group = serving(machine=Quiet)
    group.hold(Hashes)
    plant(group, 3)
    group.submit(1, b"a")
    group.tick(5)
    group.paused = {2}
    group.submit(1, b"b")
    with pytest.raises(EngineStorageError, match="voters 2 and 3 differ"):
        salvaged(group, 2, 3)
    assert salvaged(group, 2, 3, state_of=2) == b"xab"


def test_salvage_says_so_if_the_chosen_voter_cannot_get_the_newest_commands():
    group = diverged(Quiet)
    group.paused = {2}
    group.snapshot()
    group.snapshot()
    with pytest.raises(EngineStorageError, match="Voter 2 is behind"):
        salvaged(group, 2, 3, state_of=2)
