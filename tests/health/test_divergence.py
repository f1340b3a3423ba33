"""What status, doctor and dashboard say of replicas that differ, and of a failed snapshot."""

from __future__ import annotations

import json

import pytest
from msgspec.structs import replace

from tests.health.evidence import VOTERS, evidence, replies, said, tip, view
from tests.health.scripted import Cluster
from trex_paxos.core.wire.messages import (
    ComparedSoFar,
    Divergence,
    Fingerprints,
    ListenerReport,
    Overload,
)
from trex_paxos.dashboard.explanations import explain_voter
from trex_paxos.dashboard.state import judgement
from trex_paxos.health.show import status_report
from trex_paxos.health.show.doctor import ALL_WELL, WRONG

OUTVOTED = {
    **{voter: {"divergence": Divergence(2048, (5,))} for voter in (1, 2, 3, 4)},
    5: {"divergence": Divergence(2048, (1, 2, 3, 4), outvoted=True, restored=0)},
}
UNDECIDED = {5: {"divergence": Divergence(2048, (1,))}}
ONLY_BYTES = {5: {"divergence": Divergence(2048, (1,), only_bytes=True)}}
UNWRITABLE = {5: {"snapshot_error": "Shop.stock is not a dict[str, int]"}}


@pytest.mark.parametrize(
    ("changes", "code", "check", "level", "words"),
    [
        (OUTVOTED, "voter_diverged", "replicas", "bad", "diverged from voters 1, 2, 3 and 4"),
        (UNDECIDED, "voters_differ", "replicas", "bad", "differ since slot 2,048"),
        (ONLY_BYTES, "snapshots_differ", "replicas", "warn", "different snapshots than voter 1"),
        (UNWRITABLE, "snapshot_failed", "snapshots", "warn", "Shop.stock is not a dict[str, int]"),
    ],
)
def test_all_tools_name_the_voter_at_fault_and_no_other(changes, code, check, level, words):
    cluster = Cluster(changes=changes)
    rows = json.loads(json.dumps(status_report.status_json(cluster.evidence)))
    assert [row["problems"] for row in rows] == [[], [], [], [], [code]]
    assert words in cluster.said and "problem" in cluster.printed()
    assert cluster.judged.serves and cluster.judged.can_lose == 2, "it still votes"
    shown = view({voter: tip(voter, **changes.get(voter, {})) for voter in VOTERS})
    (line,), exit_code = said(evidence(view=shown), check)
    assert (line.subject, line.level, exit_code) == ("voter 5", level, WRONG)
    assert words in line.words and line.advice in cluster.said
    assert judgement.verdict(shown).state == "degraded"
    warns = code in ("voter_diverged", "voters_differ")
    assert ("may be stopped" not in cluster.said) == warns
    assert ("Safe to restart?** No" in explain_voter(shown, 1)) == warns


def upgrading(old_python, new_python="3.15", machine="service:Shop", changes=UNDECIDED):
    """A cluster in which only voter 5 has been upgraded."""
    old = {"machine": machine, "version": "0.13.0", "python": old_python, **apart((5,), "a 1")}
    new = {"machine": machine, "python": new_python, **apart((1, 2, 3, 4), "a 2")}
    return Cluster(changes=dict.fromkeys(VOTERS, old) | {5: new | changes.get(5, {})})


def test_a_divergence_of_a_users_code_names_different_pythons():
    sides = "(voters 1, 2, 3 and 4: {}; voter 5: Python 3.15)"
    assert (
        "Pythons differ, which can change results " + sides.format("Python 3.16")
        in upgrading("3.16").said
    )
    said = upgrading("").said
    assert "Pythons may differ" in said and sides.format("not reported by TRex 0.13.0") in said
    for cluster in upgrading("3.15"), upgrading("3.16", machine="metadata"):
        assert "Python" not in cluster.said


@pytest.mark.parametrize(
    ("changes", "has_diverged"), [({}, False), (ONLY_BYTES, False), (UNDECIDED, True)]
)
def test_nobody_is_told_to_finish_an_upgrade_while_the_voters_have_diverged(changes, has_diverged):
    cluster = upgrading("", changes=changes)
    lines = [
        line for check in ("versions", "replicas") for line in said(cluster.evidence, check)[0]
    ]
    for text in cluster.said, " ".join(line.advice for line in lines):
        assert ("Finish" in text) != has_diverged
    assert cluster.said.count("restart none") == has_diverged


def test_status_and_doctor_give_the_whole_reason_as_harmless_text():
    why = f"Shop.payments['\x1b[2J{'k' * 400}'] is a Transfer. Annotate it"
    shown = view({voter: tip(voter, snapshot_error=why[:160]) for voter in VOTERS})
    lines, _ = said(evidence(view=shown, replies=replies(snapshot_error=why)), "snapshots")
    for text in (lines[0].words, Cluster(changes={5: {"snapshot_error": why}}).said):
        assert why.replace("\x1b", r"\x1b") in text


def test_all_tools_name_a_listener_that_differs():
    cluster = Cluster(changes={1: {"differing_listeners": (("web", 1024),)}})
    assert "Listener web has diverged from the voters" in cluster.said
    report = ListenerReport(
        "web", 1, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, "1.0", differs_since=1024
    )
    shown = view({voter: tip(voter) for voter in VOTERS}, reports=[report])
    (line,), exit_code = said(evidence(view=shown), "listeners")
    assert (line.subject, exit_code) == ("listener web", WRONG) and "slot 1,024" in line.words
    assert judgement.verdict(shown).words.startswith("warning: listener web: diverged")


def test_the_doctor_says_how_far_the_voters_are_known_to_be_equal():
    agreed = Fingerprints(1, 1, ((1024, 5),), ((1100, 6),))
    shown = view({voter: tip(voter, agreed=agreed) for voter in VOTERS})
    (line,), exit_code = said(evidence(view=shown), "replicas")
    assert "equal at slot 1,100" in line.words and exit_code == ALL_WELL


def test_a_warning_about_the_service_is_shown_once_and_changes_no_exit_code():
    warned = {"service_warnings": ("Logins.enter reads the clock.",)}
    cluster = Cluster(changes={1: warned, 3: warned})
    assert cluster.said.count("Warning from voters 1 and 3: Logins.enter reads the clock.") == 1
    assert cluster.judged.state == "healthy"
    (line,), exit_code = said(evidence(replies=replies(**warned)), "service")
    assert line.words == "warning from voters 1, 2, 3, 4 and 5: Logins.enter reads the clock."
    assert exit_code == ALL_WELL


def test_the_doctor_and_the_status_name_an_overload_and_its_source():
    overload = {"overload": Overload(1200, "reads", "reports\x1b")}
    lines, _ = said(evidence(replies=replies(**overload)), "load")
    assert (lines[0].level, lines[0].code) == ("warn", "voter_overloaded")
    for text in (lines[0].words, Cluster(changes={5: overload}).said):
        assert "too many reads, most of them from the certificate 'reports\\x1b'" in text


def test_the_doctor_warns_of_late_leases():
    assert said(evidence(), "leases")[0] == []
    lines, _ = said(evidence(replies=replies(late_leases=3)), "leases")
    assert (lines[0].level, lines[0].code) == ("warn", "leases_late")
    assert "(3 in the last 5 minutes)" in lines[0].words


def apart(others, *versions, results=False):
    return {"compared": ComparedSoFar(0, 0, others, others if results else (), versions)}


@pytest.mark.parametrize(
    ("changes", "words"),
    [
        (
            {1: apart((5,), "a 1", "b 1"), 2: apart((5,), "a 1", "b 1"), 5: apart((1, 2), "a 1")},
            "voter 5: their snapshots depend on versions that differ (b 1 at voters 1 and 2)",
        ),
        ({5: apart((1,), "a 1")}, "those of voter 1: they run different versions of the service's"),
        ({1: apart((5,), results=True)}, "results and states of voter 1 are not compared"),
        ({5: {"compared": ComparedSoFar(why_not="It\nis odd.")}}, "only the results"),
        ({5: {"compared": ComparedSoFar(9, 0)}}, "has not been compared with a majority yet"),
        ({5: {"compared": ComparedSoFar(9, 1024)}}, "with a majority after slot 1,024"),
    ],
)
def test_status_and_doctor_say_once_what_is_not_compared_and_claim_no_equality(changes, words):
    changes = {voter: {"machine": "service:Shop", **changes.get(voter, {})} for voter in VOTERS}
    cluster = Cluster(changes=changes)
    assert words in cluster.said and cluster.said.count("compared") == 1
    rows = json.loads(json.dumps(status_report.status_json(cluster.evidence)))
    assert not any(row["problems"] for row in rows), "scripts that upgrade must not wait for it"
    agreed = Fingerprints(1, 1, (), ((1024, 6),))
    shown = view({voter: tip(voter, agreed=agreed) for voter in VOTERS})
    answers = tuple(replace(each, status=cluster.found[each.voter]) for each in replies())
    (line,), _ = said(evidence(view=shown, replies=answers), "replicas")
    assert line.level == "note" and words in line.words and line.advice in cluster.said


def test_equal_results_are_no_claim_about_states():
    shown = view({voter: tip(voter, agreed=Fingerprints(1, 1, ((1024, 5),))) for voter in VOTERS})
    (line,), _ = said(evidence(view=shown), "replicas")
    assert "states have not been compared" in line.words


def test_the_doctor_names_a_read_replica_that_is_not_compared():
    report = ListenerReport(
        "web", 1, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, "1.0", is_uncompared=True
    )
    shown = view({voter: tip(voter) for voter in VOTERS}, reports=[report])
    (line,), exit_code = said(evidence(view=shown), "replicas")
    assert (line.subject, line.level, exit_code) == ("listener web", "note", ALL_WELL)
