"""Many rings: their panel and their line on the Overview, and their list in the tab Members."""

import re

import pytest

from tests.dashboard.samples import START_MS, healthy_world
from tests.dashboard.services import NAMES, SICK, dashboard, sees, services
from tests.dashboard.staging import after, settled
from tests.helpers.member_conditions import STANDBY, marked
from tests.helpers.work import Work
from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.ring_standings import RingStanding, RingStandings
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.overview import VotersTable
from trex_paxos.dashboard.tabs.ring_table import RingsTable, bar, rings_line
from trex_paxos.dashboard.widgets.header import Tabs
from trex_paxos.dashboard.widgets.pane import Subject
from trex_paxos.health.evidence.ring_counts import RingCount
from trex_paxos.health.finding import Finding

SMALL, LARGE = (80, 24), (160, 48)


async def test_each_ring_has_a_row_and_enter_opens_it():
    async with dashboard(services(12, *SICK), LARGE) as (stage, pilot):
        row = "▸! search 3 of 6 1 1 1 - ■■■■■■■■■■■■✗✗✗✗◐◐◐◐□□□□ 2 of 6 members silent or failing"
        await sees(stage, "Rings: 1 of 12 sick", row, *(f"✓ {name} 6 of 6" for name in NAMES[1:]))
        await pilot.press("tab", "end", "enter")
        await sees(stage, "Ring 12 of 12: web", "web/6")
        await pilot.press("slash", "w", "enter", "1", "tab", "home", "enter")
        await sees(stage, "Ring 11 of 12: search", "search/6")


async def test_the_smallest_window_has_one_line_even_with_few_voters():
    view = healthy_world(3).view
    async with dashboard(services(2, *SICK), LARGE, view=view) as (stage, pilot):
        await pilot.press("tab")
        assert stage.app.query_one(RingsTable).has_focus
        await pilot.resize_terminal(*SMALL)
        await sees(stage, "Rings: 1 of 2 sick ! search 3 of 6 up", "Events")
        assert "drain" not in stage.text() and stage.app.query_one(VotersTable).has_focus


async def test_the_panel_comes_with_the_second_ring_and_a_planned_absence_is_no_sickness():
    async with dashboard(services(1), LARGE) as (stage, _):
        await sees(stage, "ring members up search 6 of 6")
        stops = (marked(f"accounts/{n}", down="stopped", since_ms=START_MS) for n in range(1, 7))
        stage.feed.listener.state = services(2, SICK[2], *stops)
        await sees(stage, "none of 2 sick", "▸· accounts 0 of 6 - - - 6", "idle", "✓ search 5 of 6")


async def test_more_rings_are_sick_than_a_voter_reports():
    state = services(40, members=1)
    state = after(state, *(marked(name, **STANDBY) for name in state.members))
    async with dashboard(state, LARGE) as (stage, _):
        await sees(stage, "Rings: 40 of 40 sick", "no member serves", "became the leader")


def test_a_default_ring_that_has_lost_its_last_member_is_listed(monkeypatch):
    assert not RingStandings().of(View())
    lost = Finding("members", "bad", "default ring", "", "", "", "no member is left")
    monkeypatch.setattr(judgement, "findings", lambda _: (lost,))
    assert RingStandings().of(View())[""].words == "no member is left"


@pytest.mark.parametrize(
    ("names", "end"),
    [
        (NAMES[:2], "  ! search 1 of 2 up  ! accounts 1 of 2 up"),
        (NAMES[:5], "  ! search  ! accounts  ! admin-api  ! api  ! billing"),
        (NAMES, "  ! api  and 8 more"),
        (["a" * 63 + "z", "b" * 64], "aaz  and 1 more"),
    ],
)
def test_the_line_names_as_many_sick_rings_as_fit(names, end):
    rings = {name: RingStanding(RingCount(name, 2, 1, 1, {}), "warn") for name in names}
    line = "".join(text for text, _ in rings_line(rings, 78))
    assert line.endswith(end) and len(line) <= 78


def test_one_member_of_a_thousand_shows_in_the_bar():
    assert bar(RingCount("web", 1000, 996, 2, {}, 1, 1, 1)) == "■" * 20 + "✗◐□·"
    assert bar(RingCount("web", 0, 0, 0, {})) == ""


@pytest.mark.parametrize("size", [SMALL, LARGE])
async def test_a_frame_at_rest_costs_no_more_with_many_rings(size):
    lines = []
    for rings in (2, 200):
        async with dashboard(services(rings, members=1), size) as (stage, _):
            stage.app.show()
            with Work() as work:
                stage.app.show()
            lines.append(work.lines)
    assert lines[1] < 1.1 * lines[0]


async def test_members_lists_the_rings_and_finds_one_by_name():
    async with dashboard(services(12, *SICK), SMALL) as (stage, pilot):
        await pilot.press("3")
        await sees(stage, "! search", "ids search/", *NAMES)
        await pilot.press("f", *"Api", "enter")
        await sees(stage, "2 of 12 match", "ids api/")
        assert "billing" not in stage.text()
        await pilot.press("n")
        await sees(stage, "ids admin-api/")
        await pilot.press("f", "[", "enter", "n")
        await sees(stage, "No ring has such a name")
        await pilot.press("escape")
        await sees(stage, "ids admin-api/", *NAMES)


async def test_web_servers_are_shown_without_the_words_of_stores():
    state = services(1, *SICK)
    async with dashboard(state, LARGE) as (stage, pilot):
        await pilot.press("3", "z")
        await sees(stage, "1 draining: no new requests", "If zone", "co-owns")
        subjects = (Subject("member", name) for name in state.members)
        told = [stage.app.pane.explain(each, stage.app.view, stage.feed) for each in subjects]
        for text in (stage.text(), *told):
            assert not re.search("(?i)cop[yi]|current|writ|store|node|hand over", text)


async def test_the_tabs_of_unused_add_ons_are_not_listed_but_their_keys_work():
    async with dashboard(services(2), SMALL) as (stage, pilot):
        tabs = stage.app.query_one(Tabs)
        for key, title in (("7", "Service"), ("8", "Partitions")):
            assert title not in tabs.text()
            await pilot.press(key)
            await settled(stage, pilot)
            assert title in tabs.text()
            await sees(stage, "For web services and other servers, see the tab Members")
