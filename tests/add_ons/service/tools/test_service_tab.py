"""The Service tab, its line in the overview, and the tabs that step back while they are empty."""

import anyio
import pytest
from msgspec.structs import replace

from tests.dashboard import samples
from tests.dashboard.pictures import screen_text
from tests.dashboard.stage import on_stage, shown
from tests.dashboard.staging import settled, staged
from tests.dashboard.test_pictures import RECORDINGS
from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.state import EMPTY, state_of
from trex_paxos.core.monitoring.services import pack_buckets
from trex_paxos.core.wire.messages import Ballot, MethodFigures, ServiceFigures
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.replay import open_replay
from trex_paxos.dashboard.state.service_view import METHODS_MAX, RATE_MS, with_page
from trex_paxos.dashboard.state.view import reduce
from trex_paxos.dashboard.tabs.service import ServicePane
from trex_paxos.dashboard.widgets.header import Tabs
from trex_paxos.health.evidence.heard import Clock, Reported

OLD, NEW = Ballot(0, 1, 1), Ballot(0, 2, 2)


def page(calls, first=0, name="book", **more):
    method = MethodFigures(name, True, calls, calls // 10, calls * 500, 7_000)
    return ServiceFigures(2, first=first, methods=(method,), **more)


def reporting(*pages, name="Hotel"):
    """A world whose leader sends ``pages``, one for each period of the rates."""
    world = samples.World(3, listeners=0)
    world.lead(1, 1)
    usual = world.tip
    for each in pages:

        def tip(peer, each=each):
            plain, service = usual(peer), each if peer.role == "leader" else None
            digest = replace(plain.digest, machine=f"service:{name}", service=service)
            return replace(plain, digest=digest)

        world.tip = tip
        world.run(RATE_MS)
    return world


def test_rates_come_from_two_counts_of_one_leader():
    view = with_page(None, OLD, page(1_000), 0)
    view = with_page(view, OLD, page(1_100), RATE_MS - 1)
    assert (view.methods[0].figures.calls, view.methods[0].rates) == (1_100, None)
    view = with_page(view, OLD, page(1_400), 4_000)
    assert view.methods[0].rates == (100, 10, 0.05)
    view = with_page(view, OLD, page(7, first=5), 4_100)
    assert sorted(view.methods) == [0, 5]
    view = with_page(view, NEW, page(3), 9_000)
    assert [(it.figures.calls, it.rates) for it in view.methods.values()] == [(3, None)]
    assert with_page(view, OLD, page(2_000), 9_100) == view, "it has not noticed the new leader"


def test_the_number_of_methods_is_bounded():
    assert not with_page(None, OLD, page(1, first=METHODS_MAX), 0).methods


async def test_old_figures_show_their_age_and_no_rates():
    view = reporting(page(0), page(200)).view
    async with on_stage(ServicePane(), view) as (stage, pilot):
        assert "Hotel  level 2  100 calls/s  ! 10 errors/s" in stage.text()
        assert "not measured yet" in stage.text()
        assert "▸book command 100 200 20 500 µs 7.00 ms" in " ".join(stage.text().split())
        stage.view = reduce(view, Clock(view.service.heard_ms + 8_000))
        await shown(stage, pilot)
        assert "level 2  ! as of 8 s ago" in stage.text() and "100" not in stage.text()


async def test_names_stay_text_and_no_line_overflows():
    buckets = pack_buckets(["frozen"] * 200 + ["none"] * 56, [255])
    pages = [page(9, first=at, name="[b]\x1b[2J\n" + "長" * 40, buckets=buckets) for at in (0, 299)]
    world = reporting(*pages, name="[red]\x1b]0;\n" + "x" * 90)
    for at in range(30):
        world.listeners[name := f"web\x1b-{at:02}"] = 5_000 * (at == 17)
        report = replace(world.report(name), service_level_known=1, behind_ms=20_000 * (at == 17))
        world.tell(Reported(world.now_ms, report))
    async with on_stage(ServicePane(), world.view) as (stage, _):
        text = stage.text()
        assert "\x1b" not in text and r"[red]\x1b]0;\nxx" in text and r"[b]\x1b[2J\n長" in text
        assert r"replicas 30  ✗ web\x1b-17 behind 20 s" in text
        assert "↑ 200 leaving  ↓ 1 arriving  · 55 elsewhere" in text
        assert max(map(len, stage.pane._summary.text().splitlines())) <= 80


async def test_a_service_of_older_voters_has_its_name():
    async with on_stage(ServicePane(), reporting(None).view) as (stage, _):
        assert "Hotel  no leader has reported its figures" in stage.text()


async def test_an_empty_tab_steps_back_is_reachable_and_returns_for_good():
    stage, test = staged()
    async with test as pilot:
        await settled(stage, pilot)
        tabs = stage.app.query_one(Tabs)
        assert ("⁶Keys", "dim") in tabs.picture[0]
        assert "service" not in stage.text()
        await pilot.press("7")
        await settled(stage, pilot)
        assert "No voter reports a service" in stage.text()
        await pilot.press("1")
        for state in (state_of(1, [ConfigEntry("colour", "green", 1)]), EMPTY):
            stage.feed.listener.state = state
            await settled(stage, pilot)
            assert ("⁶Keys", "") in tabs.picture[0]


@pytest.mark.parametrize(
    ("run", "first", "tab"),
    [
        ("service", "service  Hotel  level 1", "close_room"),
        ("shards", "1 bucket moving", "127 serving  ↑ 1 leaving"),
    ],
)
async def test_a_recorded_service_is_on_the_first_screen_and_in_its_tab(tmp_path, run, first, tab):
    recording = RECORDINGS / f"{run}.trexrec.gz"
    app = DashApp(lambda: open_replay(recording, directory=tmp_path, speed=0, at_ms=8_500))
    async with app.run_test(size=(80, 24)) as pilot:

        async def sees(*texts):
            with anyio.fail_after(90):
                while not all(text in screen_text(app) for text in texts):
                    app.fold()
                    await pilot.pause()

        await sees(first, "calls/s", "⁷Service", "leader")
        await pilot.press("7")
        await sees(tab, "B encoded", "replicas 2  ✓ web-1", "book")
