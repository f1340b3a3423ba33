"""What the tools say when the leader's link is the limit."""

import pytest

from tests.health.evidence import LEADER, VOTERS, evidence, said, status, tip, view
from trex_paxos.core.wire.messages import MissingVote, Waits
from trex_paxos.health.evidence.reply import Reply

FOLLOWERS = [voter for voter in VOTERS if voter != LEADER]


def stalled(*votes, follower_sync_ms=0):
    waits = dict.fromkeys(FOLLOWERS, Waits(0, follower_sync_ms)) | {LEADER: Waits(3000, 0, votes)}
    return evidence(
        view=view({voter: tip(voter, waits=waits[voter]) for voter in VOTERS}),
        replies=tuple(Reply(voter, status(voter, waits=waits[voter]), 3) for voter in VOTERS),
    )


def test_a_stall_while_all_voters_are_well_is_blamed_on_the_link():
    [finding], _ = said(stalled(), "quorum")
    assert "its link is probably full" in finding.words
    assert "trex-shape-link" in finding.advice and "Repair" not in finding.advice


def test_the_link_is_not_blamed_for_stuck_disks():
    [finding], _ = said(stalled(follower_sync_ms=3000), "quorum")
    assert "link" not in finding.words + finding.advice


@pytest.mark.parametrize(
    ("size_bytes", "begins"),
    [(900_000, "The link from"), (5000, "The path from"), (10, "It is probably overloaded")],
)
def test_the_size_of_an_unanswered_proposal_decides_the_advice(size_bytes, begins):
    found, _ = said(stalled(MissingVote(FOLLOWERS[0], 3000, size_bytes)), "voters")
    [finding] = [each for each in found if each.code == "voter_not_accepting"]
    assert finding.advice.startswith(begins)
    assert ("trex-shape-link" in finding.advice) == (begins == "The link from")
