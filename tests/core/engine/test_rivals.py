"""Two storages under one voter's id (P6)."""

import pytest

from tests.core.engine.group import Group, envelope
from trex_paxos.core.engine.rivals import RIVAL_TICKS
from trex_paxos.core.engine.status import SILENT_TICKS

OTHER = "the other machine"
REPLACED = "A replaced machine is still running as voter 3"
TWO = "Two machines are running as voter 3"
REPORTED_TICKS = RIVAL_TICKS + 110


class Rivals(Group):
    """A group in which the machine ``OTHER`` gets voter 3's messages too, and answers first."""

    def __init__(self):
        super().__init__()
        self.submit(1, b"a")
        self.result(1, self[1].hand_over(1))

    @property
    def running(self):
        return sorted(super().running, key=[1, 2, OTHER, 3].index)

    def _send(self, voter, to, data):
        super()._send(voter, to, data)
        if to == 3 and OTHER in self.running:
            self[OTHER].receive(data)

    def begin_successor(self):
        """Voter 3's machine runs on as ``OTHER``, and a new one joins."""
        for each in (self.engines, self.machines, self.disks, self.writes, self.answers):
            each[OTHER] = each[3]
        self.format(3, joining=True)
        self.until(lambda: self.machines[3].data == b"a")

    def replace(self):
        self.begin_successor()
        self.change(1, add=[3])
        self.until(lambda: self[3].status().is_voting)

    def warned(self):
        return " ".join(self[1].status().warnings)


def test_one_id_in_place_of_a_list_is_explained():
    with pytest.raises(TypeError, match=r"as a list, such as \[4\], not as 4"):
        Rivals()[1].change_voters(add=4)


def test_a_successor_is_added_beside_the_old_machine_and_a_repeat_keeps_it():
    group = Rivals()
    group.replace()
    group.change(1, add=[3])
    group.tick(20)
    assert group[3].status().is_voting
    assert not group[OTHER].status().is_voting


def test_a_replaced_machine_is_added_again_once_its_successor_is_silent():
    group = Rivals()
    group.replace()
    group.paused.add(3)
    group.change(1, add=[3])
    group.until(lambda: group[OTHER].status().is_voting)


def test_a_replaced_machine_is_named_while_it_runs_also_after_a_restart():
    group = Rivals()
    group.replace()
    assert not group.warned()
    group.start(1)
    group.tick(REPORTED_TICKS)
    assert REPLACED in group.warned()
    group.paused.add(OTHER)
    group.tick(SILENT_TICKS)
    assert not group.warned()


def test_late_messages_of_a_dead_machine_are_no_alarm():
    group = Rivals()
    late = envelope(3, 1)
    group.replace()
    group.paused.add(OTHER)
    for _ in range(REPORTED_TICKS // 10):
        group[1].receive(late)
        group.tick(10)
        assert not group.warned()


def test_a_replaced_machine_that_was_no_founder_is_named():
    group = Rivals()
    group.replace()
    group.replace()
    group.tick(REPORTED_TICKS)
    assert REPLACED in group.warned()
    group.start(1)  # which forgets that it has voted
    group.tick(REPORTED_TICKS)
    assert TWO in group.warned()


def test_a_successor_that_waits_is_reported_only_beside_a_running_machine():
    group = Rivals()
    group.begin_successor()
    group.paused.add(OTHER)
    group.tick(REPORTED_TICKS)
    assert not group.warned()
    group.paused.clear()
    assert TWO in group.until(group.warned)
    group.change(1, remove=[2])  # which needs the reply of the old machine


@pytest.mark.parametrize("replacements", [1, 2])
def test_a_replaced_machine_says_so_and_does_not_advise_to_add_it(replacements):
    group = Rivals()
    for _ in range(replacements):
        group.tick(1)
        group.replace()
    (warning,) = group.until(lambda: group[OTHER].status().warnings)
    assert warning.startswith("This machine was replaced")
    assert group[OTHER].status().why_no_leader == warning
    assert not group[3].status().warnings


def test_a_removed_voter_advises_formatting_before_it_is_added_back():
    """Otherwise a voter that was removed for its wrong data would bring that data back."""
    group = Rivals()
    group.change(1, remove=[2])
    why = group.until(lambda: not group[2].status().is_voting and group[2].status().why_no_leader)
    assert why.index("format new storage with joining=True") < why.index("change_voters(add=[2])")


def test_a_waiting_successor_and_a_removed_voter_are_not_called_replaced():
    group = Rivals()
    group.begin_successor()
    assert not group[3].status().warnings
    assert "change_voters(add=[3])" in group[3].status().why_no_leader
    group.change(1, remove=[2])
    group.until(lambda: not group[2].status().is_voting)
    assert not group[2].status().warnings
