"""What a dormant voter reveals, and when an admin may put its recovery to use."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.core.monitoring.test_vitals import VOTER_2
from trex_paxos.core.access import Grant
from trex_paxos.core.access.reading import status_within
from trex_paxos.core.dormancy import (
    Disk,
    dormancy_of,
    had,
    has_copied,
    is_in_use,
    is_invitation,
    is_replaced,
    shown,
    to_wake,
    why_alive,
    why_no_majority,
    why_not_wake,
)
from trex_paxos.core.eras import (
    ERA_SLOTS,
    GENERATION_SLOTS,
    era_value,
    eras_after,
    generation_of,
    is_dormant,
    was_removed,
)
from trex_paxos.core.monitoring.vitals import checks
from trex_paxos.core.recovery import recovery_eras
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    Dormancy,
    Era,
    EraChange,
    Eras,
    Genesis,
    GivenUp,
    Kind,
    Seat,
    Status,
    Value,
    VoterRequest,
    encode_value,
)

LOW, HIGH = 5000 * GENERATION_SLOTS, 6000 * GENERATION_SLOTS
LISTED = (1, 2, 3)


def seats(*voters):
    return tuple(Seat(voter, 10 + voter) for voter in voters)


OLD = Eras(Era(0, 1, 0, seats(1, 2, 3)))


def changed(eras, *voters, slots=ERA_SLOTS):
    """``eras`` after a change to ``voters``, and ``slots`` slots in all."""
    change = era_value(EraChange(eras.now.slot, seats(*voters)), Value(Kind.ERA, NO_BALLOT))
    values = (change, *[encode_value(Value(Kind.NOOP, NO_BALLOT))] * (slots - 1))
    return eras_after(eras, Genesis((), ()), eras.now.first, values)


def raw(voter, eras=OLD, slot=100, **fields):
    """The status of a voter with slots up to ``slot``, which hides nothing, as in 0.14.0."""
    values = {"voter": voter, "incarnation": 10 + voter, "fixed": slot, "last_accepted": slot}
    return replace(Status(*[0] * 24), eras=eras, **values | fields)


def blank(voter):
    return raw(voter, None, 0, incarnation=90 + voter)


def dormant(voter, slot=LOW, data=100, of=None):
    return shown(raw(voter, recovery_eras(slot, data, *seats(of or voter)), slot, leader=voter))


def established(voter, slot=LOW, **fields):
    eras = changed(recovery_eras(slot, 100, *seats(1)), 1, 2)
    return raw(voter, eras, slot + 2000, **fields)


@pytest.mark.parametrize("data", [100, LOW])
def test_only_a_change_that_has_taken_effect_ends_a_dormancy(data):
    eras = recovery_eras(LOW, data, *seats(1))
    assert is_dormant(eras) and is_dormant(changed(eras, 1, 2, slots=ERA_SLOTS - 1))
    woken = changed(eras, 1, 2)
    alone = changed(eras, 1, slots=1)
    for each in (woken, alone, changed(woken, 2)):
        assert (is_dormant(each), generation_of(each)) == (False, 5000)
    assert not is_dormant(None) and not is_dormant(OLD) and generation_of(OLD) == 0


def test_a_voter_that_a_recovery_has_left_out_was_not_removed():
    eras = recovery_eras(LOW, 100, *seats(1))
    woken = changed(eras, 1, 2)
    assert not any(was_removed(3, each) for each in (OLD, eras, woken))
    assert was_removed(3, changed(OLD, 1, 2, slots=1)) and was_removed(2, changed(woken, 1))


def test_a_dormant_voter_shows_nothing_that_a_client_would_follow():
    ballot = Ballot(9, 1, 1)
    slots = dict.fromkeys(("first_slot", "applied", "snapshot_slot", "complete"), LOW)
    eras = recovery_eras(LOW, 100, *seats(1))
    status = raw(1, eras, LOW, role="leader", leader=1, ballot=ballot, promised=ballot, **slots)
    expected = raw(1, None, 0, role="dormant", ballot=NO_BALLOT, promised=NO_BALLOT, complete=0)
    assert shown(status) == replace(expected, dormancy=Dormancy(LOW, 100, 1, True))
    assert dormancy_of(raw(2, eras, LOW)) == Dormancy(LOW, 100, 1, False)
    for each in (raw(1), blank(1), established(1)):
        assert shown(each) is each and dormancy_of(each) is None


def test_a_client_leaves_only_voters_of_a_lower_generation():
    known = established(1).eras
    assert is_replaced(raw(3), known)
    assert not any(is_replaced(each, known) for each in (blank(3), established(2, HIGH)))
    assert not is_replaced(established(2), known) and not is_replaced(raw(3), None)


def test_a_voters_data_ends_at_a_gap_or_with_what_was_recovered():
    assert had(raw(2, last_accepted=5000, complete=105)) == 105
    assert had(raw(2, last_accepted=105)) == 105
    assert (had(dormant(1)), had(dormant(1, data=LOW))) == (100, 0)
    copied = [has_copied(each, LOW) for each in (raw(2), dormant(2, of=1), established(2))]
    assert copied == [False, True, True]


@pytest.mark.parametrize(
    ("ids", "listed", "lacking"),
    [((1,), (1,), 0), ((1,), (1, 2), 1), ((1, 3), LISTED, 0), ((1, 4, 5), LISTED, 1),
     ((1, 2), (1, 2, 3, 4), 1), ((1,), (1, 2, 3, 4, 5), 2)],
)  # fmt: skip
def test_only_listed_voters_make_a_majority(ids, listed, lacking):
    why = why_no_majority(ids, listed)
    assert f"Also add {lacking} of" in why if lacking else not why


def test_a_request_is_an_invitation_until_all_have_copied():
    era = recovery_eras(HIGH, 100, *seats(1)).now
    asked = [(), (HIGH, 0), (LOW, LOW), (HIGH, HIGH)]
    found = [is_invitation(VoterRequest(1, 100, seats(1, 2), (), each), era) for each in asked]
    assert found == [True, True, True, False]


def test_only_seated_disks_that_are_not_dormant_make_a_majority():
    assert "majority" in why_alive([raw(2), raw(3)])
    assert "majority" in why_alive([raw(2)], [Disk(1, 11, OLD)])
    assert "voter 3 leads" in why_alive([raw(2, leader=3)])
    old_copy = raw(3, recovery_eras(LOW, 100, *seats(1)), LOW, leader=1)
    for other in (blank(3), raw(3, incarnation=7), dormant(3), old_copy):
        assert not why_alive([raw(2), other])
    assert not why_alive([])
    moved = raw(4, changed(OLD, 4, 5, 6))
    assert not why_alive([raw(1), raw(2), moved]), "the newest era decides"


def test_the_newest_state_of_a_disk_decides_whether_it_counts():
    recovered = Disk(1, 11, recovery_eras(LOW, LOW, *seats(1)))
    assert not why_alive([raw(2)], [recovered, Disk(1, 11, OLD)])
    assert "majority" in why_alive([established(2)], [Disk(1, 11, established(1).eras), recovered])


def test_the_highest_recovery_is_woken_unless_an_established_one_replaces_it():
    low, high, copy = dormant(1), dormant(2, HIGH), dormant(3, HIGH, of=2)
    assert to_wake([low, copy, high], [copy]) is high
    assert to_wake([raw(1), blank(3)], [blank(3)]) is None
    assert to_wake([dormant(3, of=1), established(1)], []) is None
    assert to_wake([high, established(1)], []) is high


def test_a_working_cluster_gets_new_voters_beside_a_forgotten_recovery():
    found = [dormant(1), raw(2, leader=2)]
    assert to_wake(found, [blank(4)]) is None and to_wake(found, []) is None
    for new in (found[0], raw(3)):
        assert to_wake(found, [new]) is found[0]
        assert "cluster works" in why_not_wake(found[0], [new], found, LISTED)


@pytest.mark.parametrize(
    ("recovered", "new", "others", "words"),
    [
        (dormant(1), [blank(2)], [raw(3)], ""),
        (dormant(1), [dormant(1), dormant(2, of=1)], [], ""),
        (dormant(1), [raw(2)], [raw(3)], "majority of the voters has its data"),
        (dormant(1), [blank(2)], [raw(3, slot=101)], "Voter 3 has more data"),
        (dormant(1, HIGH), [dormant(2, data=101)], [], "Voter 2 has more data"),
        (dormant(1, HIGH), [established(2)], [], "Voter 2 has more data"),
        (dormant(1, HIGH), [dormant(2, data=LOW)], [], ""),
        (dormant(1, data=LOW), [raw(2)], [raw(3)], "majority of the voters has its data"),
        (dormant(2, of=1), [blank(3)], [], "only a copy"),
        (dormant(1), [blank(1), blank(2)], [], "has the id 1"),
        (dormant(1), [dormant(1)], [blank(2)], "Also add 1 of the voters 2, 3"),
    ],
)
def test_a_recovery_is_woken_only_with_a_majority_and_the_best_data(recovered, new, others, words):
    for go_back in (False, True):
        why = why_not_wake(recovered, new, [recovered, *new, *others], LISTED, go_back=go_back)
        assert words in why if words else not why


@pytest.mark.parametrize("other", [blank(2), raw(2), established(2)])
def test_a_recovery_that_goes_back_needs_consent_and_still_a_majority(other):
    found = [back := dormant(1, HIGH, data=HIGH), other]
    for only_adds in (True, False):
        why = why_not_wake(back, [other], found, LISTED, only_adds=only_adds)
        assert why.startswith("To keep") and why.endswith("--go-back")
    assert not why_not_wake(back, [other], found, LISTED, go_back=True)
    assert "Also add 1" in why_not_wake(back, [back], found, LISTED, go_back=True)


def test_only_an_established_voter_of_its_generation_shows_that_a_recovery_is_in_use():
    unhidden = raw(2, recovery_eras(LOW, 100, *seats(1)), LOW)
    others = (raw(2), blank(2), dormant(1), unhidden, established(2, HIGH))
    assert is_in_use(established(2), LOW) and not any(is_in_use(each, LOW) for each in others)


def test_only_adding_wakes_a_recovery():
    found = [dormant(1), blank(2)]
    assert "trex voters add" in why_not_wake(found[0], found[1:], found, LISTED, only_adds=False)


def test_a_dormant_voter_is_not_ready_although_it_has_a_seat():
    status = replace(VOTER_2.status, dormancy=Dormancy(LOW, 100, 2, True))
    failed = {
        name: why for name, why in checks(replace(VOTER_2, status=status), VOTER_2.at_s) if why
    }
    assert list(failed) == ["vote"] and "dormant" in failed["vote"]


def test_a_reader_of_some_keys_does_not_see_lost_revocations():
    status = raw(1, given_up=(GivenUp("file", 9, 6, ("abc",)),))
    limited = Grant("billing", "reader", read_prefixes=("billing/",))
    assert status_within(limited, status).given_up == (GivenUp("file", 9, 6, ()),)
