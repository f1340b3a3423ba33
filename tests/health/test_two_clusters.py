"""No tool calls a cluster healthy while voters from before its recovery still serve."""

import pytest
from msgspec.structs import replace

from tests.health.evidence import VOTERS, asked, status, tip, view
from tests.health.test_known_causes import ERAS
from tests.health.test_recovery import DORMANT, REFUSED, SLOT, examined, polling
from trex_paxos.core.wire.messages import Eras
from trex_paxos.dashboard.state.judgement import verdict
from trex_paxos.health.judge.recovery import two_clusters
from trex_paxos.health.show import doctor
from trex_paxos.health.show.status_report import is_well, status_words

RIVAL = "voter 3 at old3:7407"
NEW = Eras(replace(ERAS.now, number=(7 << 16) + 1, first=SLOT + 1025, slot=SLOT + 1))
WELL = {voter: status(voter, eras=NEW) for voter in VOTERS}
OLD = {voter: status(voter, eras=ERAS) for voter in VOTERS}
ALONE = dict.fromkeys(VOTERS, REFUSED) | {1: polling(1, NEW, ())}


@pytest.mark.parametrize(
    ("found", "named"),
    [
        (WELL | {4: replace(WELL[4], rivals=(RIVAL,))}, RIVAL),
        (ALONE | {1: replace(ALONE[1], rivals=(RIVAL,))}, RIVAL),
        (OLD | {1: ALONE[1]}, "voter 2, voter 3"),
    ],
    ids=["another site", "during an outage", "not yet reported"],
)
def test_the_second_cluster_comes_first_and_nothing_plays_it_down(found, named):
    words = status_words(asked(found))
    assert words[0].startswith("Two clusters") and named in words[0] and not is_well(asked(found))
    diagnosis = examined(found, {})
    last = diagnosis.findings[-1]
    assert diagnosis.exit_code != doctor.ALL_WELL and last.level == "bad"
    assert last.words.startswith("failure: two clusters are running")
    said = " ".join([*words, *(each.advice for each in diagnosis.findings)])
    assert not [each for each in ("is lost", "recover_majority", "ou may stop") if each in said]


@pytest.mark.parametrize(
    "found",
    [WELL, WELL | {5: polling(5, ERAS)}, OLD | {1: replace(DORMANT, rivals=(RIVAL,))}],
    ids=["one generation", "an old minority", "a dormant voter"],
)
def test_an_old_minority_or_a_dormant_voter_is_no_second_cluster(found):
    assert not list(two_clusters(asked(found)))


def test_the_dashboard_learns_it_from_the_heartbeats():
    tips = {voter: tip(voter) for voter in VOTERS}
    assert verdict(view(tips)).state == "healthy"
    seen = verdict(view(tips | {4: tip(4, rivals=2)}))
    assert (seen.level, seen.state) == ("bad", "degraded") and "two clusters" in seen.words
