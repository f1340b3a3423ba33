"""What ``trex status``, ``trex doctor`` and the dashboard say about a recovery."""

import json

import pytest
from msgspec.structs import replace

from tests.health.evidence import NOW_MS, VOTERS, asked, evidence, status, tip, view
from tests.health.test_known_causes import ERAS, failure, peers
from trex_paxos.core.dormancy import shown
from trex_paxos.core.eras import GENERATION_SLOTS
from trex_paxos.core.recovery import recovery_eras
from trex_paxos.core.wire.messages import NO_BALLOT, GivenUp, Seat
from trex_paxos.health.evidence.heard import Clock, hear
from trex_paxos.health.evidence.majority import ADD_MAJORITY, KEEP_NEWEST
from trex_paxos.health.show import doctor
from trex_paxos.health.show.status_report import status_json, status_rows, status_words

SLOT = 7 * GENERATION_SLOTS
RECOVERED = status(
    1, eras=recovery_eras(SLOT, 900, Seat(1, 1)), fixed=SLOT, applied=SLOT, snapshot_slot=SLOT
)
"""As 0.14.0, which hides nothing, would report it."""
DORMANT = shown(RECOVERED)
REFUSED = failure(ConnectionRefusedError("Connection refused"))
BLAME = ("multicast", "firewall", "peer_port", "archive", "cut off", "behind", "no heartbeat")


def polling(voter, eras, heard=VOTERS[1:]):
    unheard = peers(voter, {*VOTERS} - {*heard})
    return status(
        voter, role="polling", leader=0, ballot=NO_BALLOT, eras=eras, greets=True, peers=unheard
    )


def examined(found, tips):
    heard = view(tips, watched_ms=2_500 if tips else 0)
    for at_ms in () if tips else range(NOW_MS, NOW_MS + 2_500, 250):  # else it seems paused
        heard = hear(heard, Clock(at_ms))
    return doctor.examine(evidence(view=heard, replies=asked(found).replies))


def blamed(diagnosis):
    """The findings that blame the network, apart from those about voters that do not answer."""
    return [
        each
        for each in diagnosis.findings
        if each.level in ("warn", "bad") and each.short != "silent"
        if any(word in f"{each.words} {each.advice}" for word in BLAME)
    ]


@pytest.mark.parametrize("dormant", [DORMANT, RECOVERED], ids=["this release", "0.14.0"])
@pytest.mark.parametrize("others", ["stopped", "blank", "two old", "new disks"])
def test_a_dormant_recovery_asks_for_a_majority(dormant, others):
    running = {
        "stopped": {},
        "blank": {voter: polling(voter, None) for voter in VOTERS[1:]},
        "two old": {voter: polling(voter, ERAS, (2, 3)) for voter in (2, 3)},
        "new disks": {v: replace(polling(v, ERAS), incarnation=99) for v in VOTERS[1:]},
    }[others]
    found = dict.fromkeys(VOTERS, REFUSED) | {1: dormant} | running
    words = status_words(asked(found))
    assert words[0].startswith("Writes fail: the recovery at voter 1 is dormant")
    assert words[-1] == ADD_MAJORITY
    for wrong in ("is lost", "Format no disk", "firewall", "voters replace"):
        assert wrong not in " ".join(words).replace("If its disk is lost,", "")
    row = status_rows(asked(found))[0]
    assert (row["problem"], row["role"], row["committed"]) == ("dormant", "dormant", None)
    assert json.loads(json.dumps(status_json(asked(found))))[0]["problems"] == ["voter_dormant"]

    tips = {
        voter: tip(voter, leading=False, ballot=NO_BALLOT, role="polling", voters=ids, heard_ms=())
        for voter, each in running.items()
        for ids in [VOTERS if each.eras else ()]
    }
    diagnosis = examined(found, tips)
    verdict = diagnosis.findings[-1]
    assert (blamed(diagnosis), diagnosis.exit_code) == ([], doctor.NO_LEADER)
    assert "voter 1 is dormant" in verdict.words and verdict.advice == ADD_MAJORITY


def test_nobody_advises_using_a_recovery_that_goes_back_unless_a_later_one_replaces_it():
    back = shown(replace(RECOVERED, eras=recovery_eras(SLOT, SLOT, Seat(1, 1))))
    running = {1: back, 2: polling(2, ERAS, (3,)), 3: replace(polling(3, ERAS), incarnation=99)}
    found = dict.fromkeys(VOTERS, REFUSED) | running
    words = status_words(asked(found))
    said = " ".join([*words, *(f"{f.words} {f.advice}" for f in examined(found, {}).findings)])
    assert words[-1] == KEEP_NEWEST
    for wrong in ("voters add", "go-back", "trex-voter format"):
        assert wrong not in said
    later = shown(status(2, eras=recovery_eras(2 * SLOT, 900, Seat(2, 2))))
    assert status_words(asked(found | {2: later}))[-1] == ADD_MAJORITY


def test_voters_that_may_run_elsewhere_leave_it_open_whether_writes_succeed():
    found = dict.fromkeys(VOTERS, failure(TimeoutError("no answer"))) | {1: DORMANT}
    assert status_words(asked(found))[0].startswith("It is unknown whether writes succeed: the rec")
    assert "voter 1 is dormant" in examined(found, {}).findings[-1].words


@pytest.mark.parametrize("dormant", [DORMANT, RECOVERED], ids=["this release", "0.14.0"])
def test_a_dormant_voter_beside_a_working_cluster_is_to_be_replaced(dormant):
    found = {voter: status(voter, eras=ERAS) for voter in VOTERS} | {1: dormant}
    words = " ".join(status_words(asked(found)))
    assert "Writes succeed." in words and "Voter 1 is dormant" in words
    assert "`trex voters replace 1`" in words and "voters add" not in words
    assert (asked(found).health.can_lose, "behind" in words) == (1, False)
    diagnosis = examined(found, {voter: tip(voter) for voter in VOTERS[1:]})
    assert (blamed(diagnosis), diagnosis.exit_code) == ([], doctor.WRONG)
    assert "Voter 1: dormant" in diagnosis.findings[-1].words


def test_a_stream_that_is_really_missing_is_still_reported():
    found = {voter: status(voter, eras=ERAS) for voter in VOTERS} | {1: DORMANT}
    (finding,) = (each for each in examined(found, {}).findings if each.short == "no stream")
    assert "although voters 2, 3, 4 and 5 answer over TCP" in finding.words


def test_data_and_revocations_that_a_recovery_has_lost_are_named():
    file = GivenUp("/data/before-recovery-950.backup", 950, 900, ("ab12", "cd34"))
    found = {voter: status(voter) for voter in VOTERS} | {4: status(4, given_up=(file,))}
    words = " ".join(status_words(asked(found)))
    assert f"Voter 4 saved its data up to slot 950 in {file.file}" in words
    assert "ends at slot 900" in words and asked(found).health.serves
    row = json.loads(json.dumps(status_json(asked(found))))[3]
    assert (row["problems"], row["given_up"][0]["file"]) == (["data_given_up"], file.file)
    diagnosis = examined(found, {voter: tip(voter) for voter in VOTERS})
    (lost,) = (each for each in diagnosis.findings if each.level == "bad" and "ab12" in each.words)
    assert "cd34" in lost.words and "trex cert revoke" in lost.advice
    assert diagnosis.exit_code == doctor.WRONG
