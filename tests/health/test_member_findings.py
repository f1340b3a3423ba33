"""What status, doctor, dashboard and ``trex members`` say of members."""

import pytest
from msgspec.structs import replace

from tests.dashboard.staging import after
from tests.health.evidence import (
    CLUSTER,
    VOTERS,
    asked,
    evidence,
    replies,
    status,
    tip,
    view,
)
from tests.helpers.member_conditions import ERROR, EVERY_CONDITION, SINCE_MS, STARTING, WHYS, marked
from trex_paxos.cli.member_rows import member_rows
from trex_paxos.core.metadata.commands import MemberJoin
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.monitoring.members import Trouble
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.dashboard.state import judgement
from trex_paxos.health.evidence.evidence import MembersRead
from trex_paxos.health.evidence.ring_counts import count_rings
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.judge import members
from trex_paxos.health.judge.members import LONG_GONE_MS
from trex_paxos.health.show import doctor, status_report

STATE = after(EMPTY, *EVERY_CONDITION)
MEMBERS = tuple(STATE.members[name] for name in STATE.ids)


def troubles(*kinds):
    return tuple(MemberTrouble(kind, "web", 4, 5, "web/", ("web/{1}",)) for kind in kinds)


@pytest.mark.parametrize("kind", Trouble)
def test_all_tools_report_a_trouble_once_and_judge_the_voters_as_before(kind):
    told, is_over = troubles(kind), kind in ("many_returned", "restarting", "idle")
    found = {voter: status(voter, member_troubles=told) for voter in VOTERS}
    judged = evidence_of(CLUSTER, found).health
    assert judged == evidence_of(CLUSTER, {voter: status(voter) for voter in VOTERS}).health
    (line,) = [each for each in status_report.status_words(asked(found)) if "ring web" in each]
    short = (replace(told[0], names=()),)
    heard = view({voter: tip(voter, member_troubles=short) for voter in VOTERS})
    assert judgement.verdict(heard).state == ("healthy" if is_over else "degraded")
    diagnosis = doctor.examine(evidence(view=heard, replies=replies(member_troubles=told)))
    (finding,) = [each for each in diagnosis.findings if each.check == "members"]
    assert finding.words in line and "web/{1} and 3 more" in line
    assert diagnosis.exit_code == (0 if is_over or kind == "starting" else 1)


def test_a_voter_that_lags_tells_only_of_the_past():
    old_version = status(1, applied=902)
    restarted = status(2, applied=901, member_troubles=troubles("of a later version"))
    lagging = status(3, member_troubles=troubles("none_serves", "many_lost"))
    found = members.troubles(asked({3: lagging, 1: old_version, 2: restarted}))
    assert [each.short for each in found] == ["4 of 5 members lost"]


def test_an_emptied_ring_is_reported_although_one_voter_has_forgotten_it():
    emptied = (MemberTrouble("none_serves", "web", 1, 0, "web/", ("web/1",)),)
    known = asked({1: status(1, member_troubles=()), 2: status(2, member_troubles=emptied)})
    assert [each.short for each in members.troubles(known)] == ["no member is left"]


@pytest.mark.parametrize("told", [(), (MemberTrouble("never_up", "", 1, 14, error="HTTP 503"),)])
def test_the_doctor_counts_once_what_voters_may_be_too_old_to_report(told):
    read = MembersRead(counts=count_rings(STATE.rings, MEMBERS))
    diagnosis = doctor.examine(evidence(replies=replies(member_troubles=told), members=read))
    found = [each for each in diagnosis.findings if each.check == "members"]
    assert [each.short.removeprefix("1 of 14 members ") for each in found] == [
        "not coming up",
        "out of order",
        "starting",
    ]
    assert all(each.words.endswith("HTTP 503") for each in found)


def doctor_says(*, keeps_members=True, after_ms=12_000):
    leader = status(1, role="leader", keeps_members=keeps_members)
    known = asked({1: leader}, now_ms=SINCE_MS + after_ms)
    found = members.single(replace(known, members=MembersRead(MEMBERS)))
    return [f"{each.subject}: {each.words}" for each in found if each.level != "ok"]


def test_the_doctor_names_single_members():
    assert doctor_says() == [
        "member web-3: silent for 12 s",
        r'member web-2: failing for 12 s: HTTP 500 \x1b[2J[red]"{x}\nmore',
    ]
    assert doctor_says(after_ms=LONG_GONE_MS + 1)[-1].endswith("gone for over a day: web-5, web-e")


def test_the_list_of_members_says_why():
    table, objects = (member_rows(MEMBERS, as_json=as_json) for as_json in (False, True))
    assert [row["why"] for row in table] == [row["why"] for row in objects] == WHYS
    assert (objects[1]["since_ms"], objects[1]["error"]) == (SINCE_MS, ERROR)
    assert table[1]["error"].isprintable() and table[1]["for"] and not table[1]["attributes"]


def test_a_member_that_the_voters_find_overdue_is_not_also_called_starting():
    state = after(EMPTY, marked("a", MemberJoin, **STARTING))
    read = MembersRead(counts=count_rings(state.rings, state.members.values()))
    told = (MemberTrouble("never_up", "", 1, 1),)
    diagnosis = doctor.examine(evidence(replies=replies(member_troubles=told), members=read))
    found = [each.short for each in diagnosis.findings if each.check == "members"]
    assert (found, diagnosis.exit_code) == (["1 of 1 member not coming up"], 1)
