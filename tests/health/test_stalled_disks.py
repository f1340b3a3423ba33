"""What the tools say when disks stall: "disk", and neither "silent" nor "no quorum"."""

import pytest

from tests.health.evidence import LEADER, VOTERS, asked, said, status, tip, view
from trex_paxos.core.wire.messages import Waits
from trex_paxos.dashboard.state import judgement
from trex_paxos.health.show.status_report import status_words

FOLLOWERS = [voter for voter in VOTERS if voter != LEADER]


def tools(waits):
    """The dashboard's verdict, and the evidence of ``trex status``."""
    waits = dict.fromkeys(VOTERS, Waits()) | waits
    heard = view({voter: tip(voter, waits=each) for voter, each in waits.items()}, watched_ms=800)
    statuses = {voter: status(voter, waits=each) for voter, each in waits.items()}
    return judgement.verdict(heard), asked(statuses)


@pytest.mark.parametrize(
    ("stalled", "state"),
    [
        (FOLLOWERS[:1], "degraded"),
        ([LEADER], "degraded"),
        (FOLLOWERS, "disks stalled"),
        (VOTERS, "disks stalled"),
    ],
)
def test_stalled_disks_are_named(stalled, state):
    verdict, evidence = tools(dict.fromkeys(stalled, Waits(0, 9000, (), 9000)))
    assert verdict.state == evidence.health.state == state
    assert evidence.health.writes is (state == "degraded")
    for words in (verdict.words, " ".join(status_words(evidence))):
        assert "disk" in words and "silent" not in words and "no quorum" not in words
    found, exit_code = said(evidence, "disk speed")
    assert exit_code
    assert [(each.subject, each.code) for each in found if each.level != "ok"] == [
        (f"voter {voter}", "disk_stalled") for voter in stalled
    ]


def test_the_disks_are_named_as_soon_as_the_commits_stall():
    _, evidence = tools(dict.fromkeys(FOLLOWERS, Waits(0, 1900)) | {LEADER: Waits(2100)})
    [finding], _ = said(evidence, "quorum")
    assert "the disk has stalled" in finding.words and "leases still work" in finding.advice


def test_a_stall_that_has_ended_is_still_reported():
    verdict, evidence = tools({LEADER: Waits(longest_sync_ms=3000)})
    assert "disk stalled lately" in verdict.words
    [finding], exit_code = said(evidence, "disk speed")
    assert (finding.code, exit_code) == ("slow_disk", 1)
    assert "3.0 s for one sync" in finding.words
    assert evidence.health.voter(LEADER).counts
