"""The verdict's words agree with its symbol, and a cause is reported once and first."""

import pytest
from msgspec.structs import replace

from tests.core.stream.test_listener_faults import WELL, WITH_FILES
from tests.dashboard.samples import healthy_world, no_quorum
from tests.health.evidence import LEADER, VOTERS, evidence, replies, said, tip, view
from tests.health.test_agent_problems import TIPS, agent, by_voters
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.maps import Map
from trex_paxos.core.stream.roster import Roster
from trex_paxos.dashboard.explanations import explain_listener, explain_voter
from trex_paxos.dashboard.state.judgement import copy_age, findings, verdict
from trex_paxos.health.evidence.known_causes import VOTERS_FIRST
from trex_paxos.health.show.status_report import status_words

LEADS = "oter 2 leads, and the cluster can lose 2 voters"


def silent(*reports_and_ages):
    """What the voters and the stream know of listeners that have been silent for so long."""
    heard, roster, listeners = view(TIPS, reports=[WELL]), Roster(), {}
    (sample,) = heard.listeners.values()
    for report, age_ms in reports_and_ages:
        heard_ms = heard.now_ms - age_ms
        roster.heard(report, heard_ms)
        known = replace(sample, report=report, heard_ms=heard_ms, silent=True)
        listeners[report.name, report.instance] = known
    faults = roster.faults(LEVEL, heard.now_ms, 16)
    heard = replace(heard, listeners=Map(listeners))
    return evidence(view=heard, replies=replies(listener_faults=faults))


@pytest.mark.parametrize(
    ("report", "level", "words"),
    [
        (WELL, "ok", f"healthy: v{LEADS}"),
        (
            agent("stale_file", "files.a"),
            "warn",
            f"warning: listener agent-a: unable to update a file. V{LEADS}",
        ),
    ],
)
def test_the_dashboard_and_the_doctor_open_alike(report, level, words):
    heard = view(TIPS, reports=[report])
    shown = verdict(heard)
    assert (shown.level, shown.state, shown.words) == (level, "healthy", words)
    (line,), _ = said(evidence(view=heard), "verdict")
    assert (line.level == "warn") == (level == "warn") and line.words.startswith(words)


def test_two_voters_are_a_warning_as_in_the_doctors_list():
    shown = verdict(healthy_world(2).view)
    assert shown.level == "warn" and shown.words.startswith("warning: voter ")
    assert shown.words.endswith("but the cluster can lose no voters")


@pytest.mark.parametrize(
    ("age_ms", "level", "opening"), [(30_000, "warn", "warning"), (90_000, "note", "healthy")]
)
def test_a_plain_listener_is_a_note_after_a_minute_of_silence(age_ms, level, opening):
    found = silent((WELL, age_ms))
    (line,), code = said(found, "listeners")
    assert (line.level, code) == (level, int(level == "warn"))
    assert [each.level for each in findings(found.view) if each.check == "listeners"] == [level]
    assert verdict(found.view).words.startswith(opening)
    assert said(found, "verdict")[0][0].words.startswith(opening)


@pytest.mark.parametrize("ages_ms", [(40_000, 17_000), (100_000, 17_000), (200_000, 100_000)])
def test_an_agent_that_was_killed_twice_is_named_once(ages_ms):
    found = silent((WITH_FILES, ages_ms[0]), (replace(WITH_FILES, instance=7), ages_ms[1]))
    (line,), code = said(found, "listeners")
    assert (line.code, code) == ("listener_silent_agent", 1)
    assert (
        verdict(found.view).words
        == f"warning: listener {WELL.name}: silent with files or DNS. V{LEADS}"
    )


@pytest.mark.parametrize("gone", [(), (1, 2, 3), (2,)])
def test_an_old_ring_is_blamed_on_its_listener_only_while_writes_succeed(gone):
    old = replace(WELL, age_ms=20_000)
    faults = by_voters(old).statuses[LEADER].listener_faults
    heard = view({each: tip(each) for each in VOTERS if each not in gone}, reports=[old])
    found = evidence(view=heard, replies=replies(without=gone, listener_faults=faults))
    (line,), _ = said(found, "listeners")
    (shown,) = [each for each in findings(heard) if each.code == line.code]
    assert (line.advice == VOTERS_FIRST) == (shown.advice == VOTERS_FIRST) == bool(gone)
    assert ("listener's load" in " ".join(status_words(found))) == (not gone)


def explained(**fields):
    return explain_listener(view(TIPS, reports=[replace(WELL, **fields)]), WELL.name, WELL.instance)


@pytest.mark.parametrize("gaps", [1, 50])
def test_only_many_gaps_are_called_many(gaps):
    text = explained(gaps=gaps, applied=30, tip=30, resets=2)
    assert (
        ("missed parts of the stream often" in text)
        == (gaps == 50)
        == ("Nothing is wrong" not in text)
    )


def test_an_old_copy_is_explained_by_its_age():
    text = explained(age_ms=20_000)
    assert "20 s old" in text and "** behind" not in text


def test_no_voter_is_called_well_while_writes_fail():
    lost = no_quorum()
    assert not any("Nothing is wrong" in explain_voter(lost, each.voter) for each in lost.voters)


def test_a_confirmed_copy_has_no_age_on_the_screen():
    assert copy_age(view({1: tip(1, age_ms=20_000), 2: tip(2, age_ms=20)})) == ""


def test_an_upgrade_is_a_note_in_symbol_and_words():
    shown = verdict(view(TIPS | {1: tip(1, version="0.9")}))
    assert (shown.level, shown.state) == ("note", "degraded")
    assert shown.words.startswith(f"changing: v{LEADS}")
