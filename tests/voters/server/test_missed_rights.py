"""When a voter stops and resumes its local reads."""

from types import SimpleNamespace

from msgspec.structs import replace

from tests.voters.server.test_handover import BALLOT, following, leading
from trex_paxos.core.paxos.state import CatchupState
from trex_paxos.core.stream.freshness import Confirmation
from trex_paxos.voters.server.missed_rights import MissedRights


def test_the_doubt_lasts_until_all_that_was_missed_is_in_force():
    gate = SimpleNamespace(state=following(BALLOT), has_backlog=True)
    missed = MissedRights(gate)
    assert missed.is_possible()
    missed.note(9, Confirmation(9, 100), 1000)
    gate.has_backlog = False
    for confirmed in (None, Confirmation(9, 100), Confirmation(10, 1500)):
        missed.note(9, confirmed, 2000)
        assert missed.is_possible() and not missed.followed()
    missed.note(10, Confirmation(10, 1500), 3000)
    assert not missed.is_possible() and missed.followed() == BALLOT.voter


def test_a_full_disk_counts_once_slots_are_missing_and_a_leader_misses_none():
    def watching(state, *, has_backlog=False):
        return MissedRights(SimpleNamespace(state=state, has_backlog=has_backlog))

    behind = replace(following(BALLOT), chase=CatchupState(0, 2, 10, 0, 0))
    assert watching(replace(behind, has_room=False)).is_possible()
    assert not watching(replace(following(BALLOT), has_room=False)).is_possible()
    assert not watching(behind).is_possible() and not watching(behind).followed()
    assert not watching(leading(), has_backlog=True).is_possible()
