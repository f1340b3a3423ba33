"""What ``trex status``, ``trex doctor`` and the dashboard say if the voters' disks are empty."""

import pytest

from tests.health.evidence import VOTERS, asked, status, tip
from tests.health.test_known_causes import ERAS
from tests.health.test_recovery import DORMANT, REFUSED, examined
from trex_paxos.core.wire.messages import NO_BALLOT
from trex_paxos.health.evidence.majority import EMPTY_DISKS
from trex_paxos.health.show.status_report import status_words


def fields(slot):
    slots = dict.fromkeys(("fixed", "applied", "last_accepted", "snapshot_slot"), slot)
    return {"role": "follower", "ballot": NO_BALLOT, "quorum_age_ms": -1, **slots}


def empty(voter, slot=0):
    return status(voter, leader=0, promised=NO_BALLOT, level_known=9, **fields(slot))


@pytest.mark.parametrize("slot", [0, 1 << 32], ids=["blank", "with a seed"])
@pytest.mark.parametrize("running", [VOTERS, VOTERS[:3]], ids=["all", "a majority"])
def test_no_tool_says_that_nothing_is_lost(running, slot):
    found = dict.fromkeys(VOTERS, REFUSED) | {voter: empty(voter, slot) for voter in running}
    words = status_words(asked(found))
    which = "" if running == VOTERS else " that answers"
    assert words[0] == f"Writes fail: every voter{which} has a new disk with an empty journal."
    assert words[-1] == EMPTY_DISKS
    tips = {voter: tip(voter, leading=False, **fields(slot)) for voter in running}
    findings = examined(found, tips).findings
    assert "disks are empty" in findings[-1].words and findings[-1].advice == EMPTY_DISKS
    said = " ".join((*words, *(f"{each.words} {each.advice}" for each in findings)))
    assert [each for each in ("Nothing", "voters replace", "trex upgrade") if each in said] == []


@pytest.mark.parametrize(
    "others",
    [{1: status(1, role="follower", leader=0, eras=ERAS, ballot=NO_BALLOT)}, {1: DORMANT}, {}],
    ids=["a disk with data", "a dormant recovery", "a silent majority"],
)
def test_a_new_cluster_is_not_advised_if_data_may_be_left(others):
    running = VOTERS if others else VOTERS[:2]
    found = dict.fromkeys(VOTERS, REFUSED) | {voter: empty(voter) for voter in running} | others
    assert "--new-cluster" not in " ".join(status_words(asked(found)))
