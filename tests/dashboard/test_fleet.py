"""The screens with 300 members whose names are as long as a cloud's, after a zone has died."""

import time

import pytest

from tests.dashboard.fakes import FakeFeed, FakeListener
from tests.dashboard.services import sees
from tests.dashboard.stage import on_stage, shown
from tests.dashboard.staging import after, settled, staged, words
from tests.helpers.member_conditions import SINCE_MS, marked
from tests.helpers.waiting import until_async
from trex_paxos.core.metadata.commands import MemberJoin, MemberLeave
from trex_paxos.core.metadata.rings import ring_of
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.members import MembersPane
from trex_paxos.dashboard.time_of_day import explain_time, last_time_ms, time_of_day
from trex_paxos.dashboard.widgets.columns import Column, arranged
from trex_paxos.dashboard.widgets.rows import RowTable, short_name
from trex_paxos.health.evidence.heard import LogLine
from trex_paxos.health.fmt import moment

IDS = [f"ip-10-120-{100 + at % 3}-{100 + at // 3}.eu-west-1.compute.internal" for at in range(300)]
SILENT = IDS[1::3]
VIEW = View(now_ms=SINCE_MS + 300_000)


def fleet(since_ms=SINCE_MS):
    joins = (
        MemberJoin(
            name, f"10.120.{100 + at % 3}.{100 + at // 3}:11211", f"eu-west-1{'abc'[at % 3]}"
        )
        for at, name in enumerate(IDS)
    )
    deaths = (marked(name, down="silent", since_ms=since_ms) for name in SILENT)
    failure = marked(IDS[0], down="failing", since_ms=since_ms, error="HTTP 503")
    return after(EMPTY, *joins, *deaths, failure)


@pytest.mark.parametrize("size", [(80, 24), (160, 45)])
async def test_members_that_are_down_come_first_with_whole_names(size):
    state = fleet()
    async with on_stage(MembersPane(), VIEW, state, size) as (stage, pilot):
        await shown(stage, pilot)
        assert "Down: 100 silent, 1 failing. By zone: 100 in eu-west-1b" in stage.text()
        table = stage.query_one(RowTable)
        member, row = state.members[table.selected], stage.lines()[table.region.y + 1]
        assert "✗ failing" in row and member.id in row and "HTTP 503" in stage.text()
        if size == (160, 45):
            assert member.zone in row and member.address in row


async def test_the_first_line_counts_the_members_that_are_down():
    stage, running = staged((160, 45), feed=FakeFeed(listener=FakeListener(fleet())))
    async with running as pilot:
        await until_async(lambda: stage.app.view.rings.counts, 90)
        await settled(stage, pilot)
        await sees(
            stage,
            "Zone eu-west-1b: 100 of 100 members silent, in the default ring.",
            "Default ring: 101 of 300 members silent or failing",
        )
        assert "degraded" in stage.text().splitlines()[0]
        assert "members up  ! default 199 of 300" in stage.text()


async def test_a_key_shows_the_stand_in_and_all_addresses():
    state = fleet()
    ring = ring_of(state)
    key = next(key for key in "abcdefghijklm" if ring.replicas(key)[0] in SILENT)
    stand_in = ring_of(after(state, *map(MemberLeave, [IDS[0], *SILENT]))).replicas(key)[0]
    async with on_stage(MembersPane(), VIEW, state) as (stage, pilot):
        await pilot.press("k", key)
        await shown(stage, pilot)
        picked, _ = words(stage, "detail").split("first owner")
        assert "pick gives" in picked and stand_in in picked
        for name in (stand_in, *ring.replicas(key)):
            assert state.members[name].address in stage.text()


def test_no_text_is_cut_beside_spare_room():
    columns = (
        Column("id", "id", 20, grows=30, is_name=True),
        Column("zone", "zone", 6, rank=1, is_name=True),
        Column("lease", "lease", 7, rank=2),
    )
    assert arranged(columns, 30, {"id": 5, "zone": 15}) == ((0, 12), (1, 15))
    assert arranged(columns, 60, {"id": 40, "zone": 15}) == ((0, 42), (1, 15))
    assert arranged(columns, 60, {"lease": 12}) == ((0, 37), (1, 6), (2, 12))


def test_a_name_that_is_cut_keeps_its_end():
    assert short_name("eu-west-1b", 6) == "eu…-1b"
    assert short_name("cache.example.org:11211", 15) == "cache.e…g:11211"


@pytest.mark.parametrize("text", ["24:00", "3:60", "3:1", "3:12:", "٣:١٢", "312", ""])
def test_other_texts_are_no_time_of_day(text):
    assert time_of_day(text) is None


def test_a_time_that_has_not_come_today_is_of_yesterday():
    now_ms = int(time.mktime((2024, 1, 1, 0, 10, 0, 0, 0, -1))) * 1_000
    assert last_time_ms(time_of_day("0:05"), now_ms) == now_ms - 300_000
    assert last_time_ms(time_of_day("23:59:30"), now_ms) == now_ms - 630_000


def test_a_time_lists_the_events_around_it():
    deaths = (LogLine(SINCE_MS, "warn", f"member {name}", "left", "left") for name in SILENT)
    log = (LogLine(SINCE_MS - 5_000, "warn", "voter 1", "*restarted*"), *deaths)
    view = View(now_ms=VIEW.now_ms, log=log)
    before, later = explain_time(view, moment(SINCE_MS)).split("From then on")
    assert r"voter 1 \*restarted\*" in before and "100 members left" in later
    assert "do not reach back" in explain_time(view, moment(SINCE_MS - 60_000))


async def test_g_takes_a_time_of_day():
    stage, running = staged()
    async with running as pilot:
        await settled(stage, pilot)
        await pilot.press("g", *moment(stage.app.view.now_ms), "enter")
        await pilot.pause()
        assert f"led, under ballot {stage.app.view.ballot}" in stage.text()
