"""What the doctor and the dashboard say of the problems of agents."""

import pytest
from msgspec.structs import replace

from tests.core.stream.test_listener_faults import FAILED, WELL, WITH_FILES
from tests.dashboard.stage import on_stage
from tests.dashboard.test_listeners_tab import seen
from tests.health.evidence import VOTERS, evidence, replies, said, tip, view
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import ListenerDigest, Problem
from trex_paxos.dashboard.explanations import explain_listener
from trex_paxos.dashboard.tabs.listeners import ListenersPane
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.health.show import doctor

TIPS = {voter: tip(voter) for voter in VOTERS}


def agent(kind, *tables, total=1, name="agent-a"):
    return replace(WELL, name=name, problems=(Problem(kind, total, tables),))


def by_voters(report):
    roster = Roster()
    roster.heard(report, 0)
    return evidence(replies=replies(listener_faults=roster.faults(LEVEL, 0, 16)))


def by_stream(*reports):
    return evidence(view=view(TIPS, reports=reports))


@pytest.mark.parametrize("way", [by_voters, by_stream])
@pytest.mark.parametrize(
    ("report", "words", "code"),
    [
        (agent("stale_file", "files.a", total=400), "not up to date: files.a and 399 more", 1),
        (agent("cannot_join", "members.web"), "cannot join: members.web", 1),
        (agent("reload_refused"), "has rejected a reload, and still uses its old settings", 1),
        (agent("idle_ring", "files.a"), "its ring is idle: files.a", 0),
    ],
)
def test_a_finding_names_the_machine_the_table_and_the_kind(way, report, words, code):
    (finding,), exit_code = said(way(report), "listeners")
    assert finding.subject == "listener agent-a" and finding.words.endswith(words)
    assert exit_code == code and ("`trex agent status`" in finding.advice) == bool(code)


def test_a_report_that_an_old_voter_has_passed_on_hides_no_problem():
    report = agent("cannot_join", "members.web")
    (finding,), _ = said(by_stream(report, replace(report, problems=None)), "listeners")
    assert finding.code == "listener_cannot_join"
    assert said(by_stream(report, replace(report, problems=())), "listeners")[1] == 0


@pytest.mark.parametrize("way", [by_voters, by_stream])
def test_a_failed_start_has_its_own_words(way):
    (finding,), code = said(way(FAILED), "listeners")
    assert "cannot start" in finding.words and "log" in finding.advice and code == 1


@pytest.mark.parametrize("now_ms", [7_000, 800_000])
@pytest.mark.parametrize(("report", "code"), [(WITH_FILES, 1), (WELL, 0)])
def test_silence_is_a_warning_only_with_files(report, code, now_ms):
    roster = Roster()
    roster.heard(report, 0)
    found = evidence(replies=replies(listener_faults=roster.faults(LEVEL, now_ms, 16)))
    assert said(found, "listeners")[1] == code


@pytest.mark.parametrize(("keeps_files", "code"), [(True, 1), (None, 1), (False, 0)])
def test_the_first_minute_of_silence_is_a_note_for_an_agent_without_files(keeps_files, code):
    heard = view(TIPS, reports=[replace(WELL, keeps_files=keeps_files)])
    ((key, listener),) = heard.listeners.items()
    heard = replace(heard, listeners=heard.listeners.set(key, replace(listener, silent=True)))
    assert said(evidence(view=heard), "listeners")[1] == code


def test_the_dashboard_drops_a_failed_start_at_a_good_one():
    assert list(view(TIPS, reports=[FAILED, WITH_FILES]).listeners) == [(WELL.name, 1000)]


def test_the_dashboard_counts_the_agents_that_it_has_not_heard_of_yet():
    tips = {each: tip(each, listeners=ListenerDigest(9000, with_problem=2)) for each in VOTERS}
    found = [each.words for each in apply_rules(Evidence(view=view(tips))) if each.level == "warn"]
    assert "the voters know 2 agents with a problem" in found


def test_the_dashboard_explains_one_of_many_agents_with_the_same_problem():
    reports = [agent("stale_file", f"files.f{at}", name=f"agent{at}") for at in range(20)]
    text = explain_listener(view(TIPS, reports=reports), "agent7", WELL.instance)
    assert "f7" in text and "trex agent status" in text


async def test_names_are_only_text_on_every_screen():
    report = agent("stale_file", "[b]\x1b[2J\nf", name="\x1b[31m[red]a")
    lines = [each.plain for each in doctor.lines(doctor.examine(by_voters(report)), 200)]
    async with on_stage(ListenersPane(), seen([report, WELL])) as (stage, _):
        screen = stage.lines()
    for text in ("".join(lines), "".join(screen)):
        assert text.isprintable() and r"[b]\x1b[2J\nf" in text and r"\x1b[31m[red]a" in text
    assert "1 at tip, 1 with a problem (!), 0 behind" in screen[0]
    assert "! stale file" in "".join(screen)
