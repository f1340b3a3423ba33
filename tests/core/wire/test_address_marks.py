"""Address marks: distinguishing a cluster from a copy, and which marks count as known."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from trex_paxos.core.cluster import ClusterConfig, StreamConfig, VoterEntry, address_mark
from trex_paxos.core.wire.address_marks import Marks, mark_in, marked
from trex_paxos.core.wire.messages import NO_BALLOT, Ballot

VOTERS = tuple(
    VoterEntry(n, "10.0.0.1", n * 10, n * 10 + 1, n * 10 + 2, f"v{n}") for n in (1, 2, 3)
)
CLUSTER = ClusterConfig("c", "ab" * 16, VOTERS, StreamConfig("239.1.2.3", 7000))
OWN, MOVED, COPY = 1, 2, 3


def test_files_with_the_same_archives_have_the_same_mark():
    mark = address_mark(CLUSTER)
    assert 0 < mark < 1 << 32
    assert address_mark(replace(CLUSTER, voters=VOTERS[::-1])) == mark
    other = replace(VOTERS[0], directory="/elsewhere", peer_port=99, client_port=98)
    assert address_mark(replace(CLUSTER, name="d", voters=(other, *VOTERS[1:]))) == mark


@pytest.mark.parametrize("change", [{"host": "10.0.0.2"}, {"archive_port": 99}])
def test_any_other_address_of_an_archive_gives_another_mark(change):
    copy = replace(CLUSTER, voters=(*VOTERS[:2], replace(VOTERS[2], **change)))
    assert address_mark(copy) != address_mark(CLUSTER)


def test_a_mark_is_no_leaders_ballot_nor_the_other_way():
    assert mark_in(marked(7)) == 7
    assert mark_in(NO_BALLOT) == mark_in(Ballot(0, 7, 1)) == 0
    assert marked(0) == NO_BALLOT


def test_what_a_copy_says_is_neither_heard_nor_counts():
    strange = []
    marks = Marks(OWN, lambda *of: strange.append(of))
    assert marks.hears(1, OWN) and marks.counts(1, OWN)
    assert strange == []
    assert not marks.hears(1, COPY) and not marks.counts(2, COPY) and not marks.hears(0, COPY)
    assert strange == [(1, COPY), (2, COPY), (0, COPY)]


def test_a_tip_without_a_mark_counts_until_its_voter_signs_under_one():
    marks = Marks(OWN)
    assert marks.counts(1, 0)
    marks.signed(1, 0)
    assert marks.counts(1, 0), "an older version"
    marks.signed(1, OWN)
    assert not marks.counts(1, 0), "else a copy's tips for older versions would count"
    assert marks.counts(2, 0) and marks.hears(1, 0)
    marks.given(1, 0)
    assert marks.counts(1, 0), "it runs an older version again, and said so over TLS"


def test_the_mark_that_a_voter_gives_over_tls_is_known_for_all_voters():
    marks = Marks(OWN)
    assert marks.given_by(1) is None and marks.spoken == OWN
    marks.given(1, MOVED)
    assert marks.given_by(1) == MOVED
    assert marks.counts(2, MOVED) and marks.hears(3, MOVED) and marks.counts(1, OWN)
    assert not marks.hears(1, COPY)
    assert marks.spoken == 0, "not all voters know the mark of this file"
    marks.given(1, OWN)
    assert not marks.counts(2, MOVED), "one for each voter, not all there ever were"
    assert marks.spoken == OWN


def test_no_mark_is_never_a_known_one():
    marks = Marks(OWN)
    marks.given(2, 0)
    marks.given(1, OWN)
    assert not marks.knows(0) and not marks.counts(1, 0)


def test_a_disk_is_a_stranger_until_its_mark_is_known():
    marks = Marks(OWN)
    assert marks.hears(1, OWN, 7) and marks.stranger(1) is None
    assert not marks.hears(1, MOVED, 7) and not marks.counts(2, MOVED)
    assert (marks.stranger(1), marks.stranger(2)) == (7, None)
    marks.given(3, MOVED)
    assert marks.stranger(1) is None
    marks.given(3, OWN)
    assert marks.stranger(1) is None, "it has sent nothing since that mark was given up"
