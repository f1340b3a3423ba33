"""``trex listeners`` with a real voter, whose roster the tests fill."""

from __future__ import annotations

import json

import anyio
import pytest
from msgspec.structs import replace

from tests.client.clients import client_of, here
from tests.core.stream.reports import report
from tests.helpers.command import Ran
from tests.helpers.credentials import folder, issue
from tests.voters.here import SOON_S
from trex_paxos.cli.common import Call
from trex_paxos.core.access import Grant
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.stream.census import Doubt
from trex_paxos.core.stream.roster import LISTENERS_MAX, Roster
from trex_paxos.core.wire.messages import FaultyListeners
from trex_paxos.health.gather.listener_survey import Survey, now_ms
from trex_paxos.health.show import listener_report

__all__ = ["here"]

pytestmark = pytest.mark.anyio


class Fleet:
    """Runs the command. The listeners in ``running`` report whenever the voter is asked."""

    def __init__(self, here):
        self.here = here
        self.running = [current("a")]
        self.credentials = folder(here.cluster)

    def heard(self, each, ago_ms=0):
        self.here.running[1]._roster.heard(each, now_ms() - ago_ms)

    async def run(self, *words):
        words += ("--deadline", SOON_S, "--credentials", self.credentials)
        return await anyio.to_thread.run_sync(Ran, "listeners", *map(str, words))


def current(name, instance=1, applied=1000, **fields):
    return replace(report(name, instance, applied=applied), level_known=LEVEL, **fields)


@pytest.fixture
async def fleet(here, monkeypatch):
    fleet, rows = Fleet(here), Roster.rows

    def rows_after_reports(roster, after, prefixes, rows_max, at_ms):
        for each in fleet.running:
            roster.heard(each, at_ms)
        return rows(roster, after, prefixes, rows_max, at_ms)

    monkeypatch.setattr(Roster, "rows", rows_after_reports)
    monkeypatch.setattr(Roster, "heard_all_ms", lambda *_: 0)
    monkeypatch.setattr(Call, "read_cluster", lambda _: (here.cluster, here.directory))
    async with client_of(here) as client:
        fleet.slot = (await client.put("colour", "green")).slot
    return fleet


async def test_a_frozen_listener_is_shown_and_named(fleet):
    assert (await fleet.run("--wait", SOON_S)).code == 0
    fleet.heard(current("b\n\x1b", applied=0, tip=0, age_ms=500), ago_ms=7000)
    fleet.running = [current("a", is_store_stopped=True)]
    first, frozen = (await fleet.run("--json")).rows
    assert (first["trouble"], frozen["trouble"]) == (["store_stopped"], ["silent"])
    assert frozen["lag"] >= fleet.slot
    assert frozen["age_s"] >= 7.5
    ran = await fleet.run("--wait", 0)
    assert ran.code == 1
    assert r"1 of 2 listeners: b\n\x1b." in ran.err
    assert r"b\n\x1b" in ran.out


async def test_no_listener_is_no_yes(fleet):
    fleet.running = []
    assert (await fleet.run("--json")).rows == []
    ran = await fleet.run("--wait", 0)
    assert (ran.code, "No listener is known" in ran.err) == (4, True)


@pytest.mark.parametrize("keeps_files", [None, True])
async def test_a_forgotten_listener_is_named_once(keeps_files):
    survey = Survey(None)
    survey.census.doubts = [Doubt.NOBODY]
    survey.vanished = [FaultyListeners("vanished", 1, ("proxy1",))]
    survey.silent_agents = {"proxy1"} if keeps_files else set()
    text = " ".join((*listener_report.doubts(survey), *listener_report.advice(survey)))
    assert text.startswith("No listener is reporting now.") and text.count("proxy1") == 1


@pytest.mark.parametrize(("name", "says_all"), [("proxy1", False), ("a", True)])
async def test_a_wait_that_leaves_a_listener_out_does_not_say_all(
    fleet, monkeypatch, name, says_all
):
    look = Survey.look

    async def with_a_forgotten_listener(survey):
        await look(survey)
        survey.vanished = [FaultyListeners("vanished", 1, (name,))]

    monkeypatch.setattr(Survey, "look", with_a_forgotten_listener)
    ran = await fleet.run("--wait", SOON_S)
    assert (ran.code, "All listeners" in ran.err, "proxy1" not in ran.err) == (
        0,
        says_all,
        says_all,
    )


async def test_a_restarted_voter_cannot_know(fleet):
    await fleet.here.stop(1)
    await fleet.here.start(1)
    ran = await fleet.run("--wait", SOON_S)
    assert (ran.code, "A silent listener may be missing" in ran.err) == (4, True)


async def test_a_voter_must_have_heard_all(fleet, monkeypatch):
    monkeypatch.setattr(Roster, "heard_all_ms", lambda *_: 600_000)
    ran = await fleet.run("--wait", 0)
    assert (ran.code, "long enough" in ran.err) == (4, True)


async def test_a_limited_reader_sees_only_its_names(fleet):
    fleet.running.append(current("secret"))
    fleet.credentials = issue(fleet.here.cluster, Grant("some", "reader", read_prefixes=("a",)))
    ran = await fleet.run("--wait", SOON_S, "--json")
    assert (ran.code, "may be hidden" in ran.err) == (4, True)
    assert [(each["name"], each["has_slot"]) for each in json.loads(ran.out)] == [("a", True)]


async def test_a_full_roster_is_listed_whole(fleet):
    for number in range(LISTENERS_MAX):
        fleet.heard(current(f"web-{number % 5000}", number))
    ran = await fleet.run("--json")
    assert sorted(int(each["instance"]) for each in ran.rows) == list(range(LISTENERS_MAX))
    assert "keeps track of only" in ran.err


@pytest.mark.parametrize("option", ["--wait=nan", "--wait=inf", "--wait=-1", "--slot=-1"])
def test_bad_numbers_are_refused(option):
    assert Ran("listeners", option).code == 2
