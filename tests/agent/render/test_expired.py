"""Which expired members are added to the last members of an empty ring."""

import pytest
from msgspec.structs import replace

from tests.agent.render.test_template import facts, member
from trex_paxos.agent.render.expired import ExpiredMembers, with_expired
from trex_paxos.client.deliveries import Reset, SlotChanges
from trex_paxos.core.metadata.commands import Change, Lease
from trex_paxos.core.metadata.members.marks import Marks, with_marks


@pytest.fixture
def expired():
    expired = ExpiredMembers()
    expired.read_rings(facts())
    return expired


def ending(name, ttl_s=10, state="up", writer=None, attributes=None):
    row = replace(member(name, state=state, attributes=attributes), lease=7)
    changes = Change("member", name, row, None), Change("lease", "7", Lease(ttl_s * 1000, 7), None)
    return SlotChanges(9, changes, writer)


def listed(expired, now_s, ring="web"):
    return sorted(each.id for each in with_expired({ring: []}, expired.recent(now_s))[ring])


@pytest.mark.parametrize(
    ("ttl_s", "last_s", "counts"),
    [(10, 10, True), (10, 11, False), (90, 60, True), (90, 61, False)],
)
def test_a_member_counts_for_one_lease_before_the_last_left(expired, ttl_s, last_s, counts):
    expired.note(ending("web/0", 60), 0)  # an entry that outlasts the next one
    expired.note(ending("web/1", ttl_s), 0)
    expired.note(ending("web/2"), last_s)
    expired.note(ending("other"), 999)
    assert ("web/1" in listed(expired, now_s=1000)) == counts


def test_an_old_expiry_does_not_count_if_the_ring_empties_unobserved(expired):
    expired.note(ending("web/1"), 0)
    expired.written(1)
    assert (listed(expired, 10), listed(expired, 11)) == (["web/1"], [])


@pytest.mark.parametrize(
    "delivery",
    [
        ending("web/1", writer="admin"),
        ending("web/1", state="draining"),
        SlotChanges(9, ending("web/1").changes[:1]),
    ],
    ids=["revoked", "drained", "removed"],
)
def test_a_member_that_left_on_purpose_does_not_count(expired, delivery):
    expired.note(delivery, 0)
    assert listed(expired, 0) == []


def test_a_strict_member_does_not_count(expired):
    for name, strict in (("web/1", True), ("web/2", False)):
        expired.note(ending(name, attributes=with_marks({}, Marks(grace_ms=0, strict=strict))), 0)
    assert listed(expired, 0) == ["web/2"]


def test_a_member_that_has_returned_is_forgotten(expired):
    expired.note(ending("web/1"), 0)
    expired.note(SlotChanges(10, (Change("member", "web/1", None, member()),)), 1)
    assert listed(expired, 1) == []


@pytest.mark.parametrize("ring", ["", "default"])
def test_a_lease_that_ended_in_skipped_slots_counts(expired, ring):
    expired.note(Reset(1, 9, ending("a").changes), 0)
    assert listed(expired, 0, ring) == ["a"]
