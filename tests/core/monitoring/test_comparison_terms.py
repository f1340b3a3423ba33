"""Comparing results before their span ends, and states whose bytes may differ."""

from __future__ import annotations

import pytest

from tests.core.monitoring.test_comparison import NONE, SPAN, Voters, restarted, third_differs
from trex_paxos.core.monitoring.comparison import ListenerComparison
from trex_paxos.core.monitoring.fingerprints import (
    BasisChunk,
    LazyChunks,
    OwnHashes,
    StateBasis,
    StateHash,
    WorkChunk,
)
from trex_paxos.core.sessions import NO_SESSIONS, Delivered
from trex_paxos.core.wire.messages import ComparedSoFar


def apply(own, first, last, odd_slot=0):
    for slot in range(first, last + 1):
        own.applied(slot, b"", Delivered(slot, 0, b"odd" if slot == odd_slot else b"usual"))


def applied(voters, last, odd_slot=0):
    """All apply the slots since their restores. The last voter has an odd result."""
    for voter, own in voters.own.items():
        apply(own, own.restored + 1, last, odd_slot if voter == len(voters.own) else 0)
    return voters.talk()


def so_far(voters):
    return [side.so_far() for side in voters.sides.values()]


def test_a_few_results_are_compared_without_waiting_for_the_end_of_their_span():
    assert applied(Voters(), 5, odd_slot=2) == third_differs(5)
    voters = Voters()
    assert applied(voters, 5) == NONE
    assert so_far(voters) == [ComparedSoFar(results=5)] * 3


@pytest.mark.parametrize("last", [9, SPAN + 5])
@pytest.mark.parametrize("slots", [(3, 5, 7), (7, 5, 3), (0, 0, 7)])
def test_voters_that_restarted_at_different_slots_compare_every_result_since(slots, last):
    voters = restarted(slots)
    assert applied(voters, last) == NONE
    assert [each.results for each in so_far(voters)] == [last] * 3
    assert [each.voters for each in applied(restarted(slots), last, 8)] == [(3,), (3,), (1, 2)]


def test_a_short_range_of_equal_results_hides_no_difference_before_it():
    voters = restarted((0, 7, 0))
    applied(voters, 9, odd_slot=4)
    assert [each and each.voters for each in voters.have("states", 9, "aaa")] == [(3,), None, (1,)]


def test_results_are_compared_while_one_voter_is_ahead():
    voters = Voters()
    apply(voters.own[1], 1, SPAN + 900)
    apply(voters.own[3], 1, 900, odd_slot=1)
    voters.send(3, 1)
    assert voters.sides[1].divergence().since == 900


def test_results_from_before_a_gap_or_a_restore_are_not_compared():
    own = OwnHashes("machine")
    apply(own, 1, 5)
    apply(own, 8, 9)
    assert own.results_of(8, 9) is not None and own.results_of(7, 9) is None
    own.restored = 8
    assert own.results_of(8, 9) is None and own.results_of(9, 10) is None


@pytest.mark.parametrize("count", [1, 3, 5])
def test_a_listener_compares_the_newest_results_that_a_majority_shares(count):
    voters = Voters(count)
    applied(voters, 5)
    for odd_slot in (0, 3):
        own = OwnHashes("metadata")
        listener = ListenerComparison(own)
        listener.hear(voters.sides[1].agreed())
        apply(own, 1, 6, odd_slot)
        assert listener.differs_since == (5 if odd_slot else 0)


def test_the_newest_results_of_a_minority_reach_no_listener():
    voters = Voters(5)
    for voter, own in voters.own.items():
        apply(own, 1, 5, odd_slot=voter > 3)
    voters.talk()
    assert [bool(side.agreed().recent) for side in voters.sides.values()] == [1, 1, 1, 0, 0]
    assert [each.results for each in so_far(voters)] == [5, 5, 5, 0, 0]


def hashed(voters, slot, *states):
    """Give each voter the hash of a state with these chunks."""
    for own, chunks in zip(voters.own.values(), states, strict=True):
        add(own, slot, chunks)
    return voters.talk()


def add(own, slot, chunks):
    state = StateHash(NO_SESSIONS, chunks).read()
    own.add_state(slot, state.value, state.basis)


def on(version, data):
    return [data, BasisChunk([version])]


def test_states_are_compared_only_between_equal_versions_and_the_others_are_named():
    voters = Voters()
    assert hashed(voters, 5, on("x 1", b"a"), on("x 1", b"a"), on("x 2", b"b")) == NONE
    assert so_far(voters) == [
        *[ComparedSoFar(0, 5, (3,), versions=("x 1",))] * 2,
        ComparedSoFar(0, 0, (1, 2), versions=("x 2",)),
    ]
    assert hashed(voters, 6, on("x 2", b"a"), on("x 2", b"a"), on("x 2", b"b")) == third_differs(6)
    assert not any(each.apart for each in so_far(voters))


def test_a_hash_is_never_compared_with_one_from_before_the_basis_changed():
    voters = Voters()
    assert hashed(voters, 5, [b"a"], [b"a"], [b"a"]) == NONE
    assert hashed(voters, 6, on("x 1", b"a"), on("x 1", b"a"), [b"b"]) == NONE
    add(voters.own[3], 7, on("x 1", b"a"))
    assert voters.talk() == NONE
    assert voters.sides[3].agreed().states == ()
    assert voters.sides[1].agreed().states == ((6, voters.own[1].states[6]),)


def test_a_state_that_cannot_be_compared_has_no_hash_but_a_reason():
    voters = Voters()
    states = ([data, BasisChunk(why_not="Because."), BasisChunk()] for data in (b"a", b"b", b"c"))
    assert hashed(voters, 5, *states) == NONE
    assert so_far(voters) == [ComparedSoFar(why_not="Because.")] * 3
    assert ListenerComparison(voters.own[1]).is_apart


def test_voters_whose_results_have_other_fields_are_named_and_one_alone_reports_nothing():
    voters = Voters()
    voters.start(3, machine="other")
    assert applied(voters, 5, odd_slot=2) == NONE
    assert so_far(voters)[0] == ComparedSoFar(5, 0, (3,), (3,))
    assert so_far(Voters(1)) == [None]


def meaning(content, data, *, around=(b"<", b">"), **basis):
    return [around[0], BasisChunk(content=content, **basis), data, BasisChunk(), around[1]]


@pytest.mark.parametrize(
    ("third", "is_equal"),
    [
        (meaning(b"set", b"ba"), True),
        (meaning(b"set, with the time of its restore", b"ab"), True),
        (meaning(b"other set", b"ac"), False),
        (meaning(b"set", b"ab", around=(b"[", b">")), False),
        (meaning(b"set", b"ab", around=(b"<", b"]")), False),
    ],
)
def test_states_with_a_content_are_equal_if_that_is_or_their_bytes_are(third, is_equal):
    voters, usual = Voters(), meaning(b"set", b"ab")
    assert hashed(voters, 5, usual, usual, third) == (NONE if is_equal else third_differs(5))
    assert bool(voters.sides[3].agreed().states) == is_equal


def test_the_basis_of_a_state_is_that_of_all_its_parts():
    chunks = [
        BasisChunk(["b", "a"], is_loose=True, content=b""),
        LazyChunks(lambda _: [BasisChunk("ca")]),
    ]
    assert StateHash(NO_SESSIONS, chunks).read().basis == StateBasis(tuple("abc"), "", True, True)


def test_the_work_of_other_processes_is_added_up_and_is_no_part_of_the_state():
    plain = StateHash(NO_SESSIONS, [b"state"]).read()
    worked = StateHash(NO_SESSIONS, [WorkChunk(0.5), b"state", WorkChunk(2.0)]).read()
    assert (plain.others_s, worked.others_s) == (0, 2.5)
    assert (worked.value, worked.size_bytes) == (plain.value, plain.size_bytes)


def test_loose_hashes_only_warn_also_after_a_restart_and_once_they_are_exact_again():
    voters = Voters()
    states = [meaning(data, data, is_loose=True) for data in (b"a", b"a", b"b")]
    assert all(each.only_bytes for each in hashed(voters, 5, *states))
    assert voters.sides[1].agreed().states == ()
    listener = ListenerComparison(OwnHashes("metadata"))
    listener.hear(voters.sides[1].agreed())
    assert listener.is_apart
    voters.start(3)
    assert all(each.only_bytes and not each.outvoted for each in voters.talk())
    for voter, own in voters.own.items():
        add(own, 5 + voter, meaning(b"a", b"a"))
    assert all(each.only_bytes for each in voters.talk())


@pytest.mark.parametrize(
    ("state", "since", "is_apart"),
    [
        (meaning(b"a", b"other bytes"), 0, False),
        (meaning(b"b", b"b"), 5, False),
        (meaning(b"b", b"b", is_loose=True), 0, True),
        (meaning(b"b", b"b", versions=["x 2"]), 0, True),
    ],
)
def test_a_listener_compares_its_state_on_the_same_terms(state, since, is_apart):
    voters, own = Voters(), OwnHashes("metadata")
    hashed(voters, 5, *[meaning(b"a", b"a")] * 3)
    listener = ListenerComparison(own)
    listener.hear(voters.sides[1].agreed())
    assert listener.wants_state(5) and not listener.is_apart
    add(own, 5, state)
    assert (listener.differs_since, listener.is_apart) == (since, is_apart)
