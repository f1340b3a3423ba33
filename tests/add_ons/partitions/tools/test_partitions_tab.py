"""The Partitions tab, in the whole dashboard."""

import anyio
import pytest
from msgspec.structs import replace

from tests.core.metadata.partitions.records import assigned, below, group, state_of, working
from tests.dashboard import samples
from tests.dashboard.fakes import FakeFeed, FakeListener, opens
from tests.dashboard.pictures import screen_text
from trex_paxos.core.metadata.partitions.layout import Troubles
from trex_paxos.dashboard.app import DashApp
from trex_paxos.health.evidence.heard import Clock, Followed
from trex_paxos.partitions.tui import group_watch
from trex_paxos.partitions.tui.tab import NO_GROUPS

pytestmark = pytest.mark.anyio
ODD = "[b]*x*\x1b[2J"
TENANTS = {
    **group("tenants", names=("acme", "globex", "initech", ODD)),
    **working("tenants", "host-1", "acme", "globex", ODD),
    **assigned("tenants", "host-2", "initech", is_away=True),
    **below("tenants", {"troubles/host-1": Troubles({ODD: "OSError: <b>"}, 1, ("acme",), 1)}),
}


async def test_partitions_without_an_owner_are_shown_with_their_age(monkeypatch):
    monkeypatch.setattr(group_watch, "LOOK_S", 0)
    cameras = group("cameras", 2)
    listener = FakeListener(state_of(TENANTS | cameras | working("cameras", "w", "0", "1")))
    feed, view = FakeFeed(listener=listener), samples.healthy()
    app = DashApp(opens(feed))
    app.view = replace(view, followed=Followed(view.now_ms, 1, 1, 1, True, 0, {}))

    async def shows(words):
        with anyio.fail_after(60):
            while words not in " ".join(screen_text(app).split()):
                app.fold()
                await pilot.pause()

    async with app.run_test(size=(80, 24)) as pilot:
        await pilot.press("8")
        await shows("cameras ✓ 2 of 2 owned 1 running")
        await shows(r"acme ! does not stop host-1 [b]*x*\x1b[2J ! fails host-1 initech · kept")
        listener.state = state_of(TENANTS | cameras | assigned("cameras", "w", "0", "1"))
        await shows("cameras ! 0 of 2 owned 0 ms 0 running 0 ! unowned 0 ms w")
        feed.push(Clock(view.now_ms + 900))
        await shows("2 of 2 partitions without an owner for 900 ms. No worker runs")
        await shows("`trex partitions delete cameras`")
        await pilot.press("down", "down", "down")
        await shows("`trex partitions end-hold tenants host-1`")
        told = app.pane.explain(app.pane.subject(), app.view, feed)
        assert r"OSError" in told and "<b>" not in told and "\x1b" not in told
        listener.state = state_of({})
        await shows(NO_GROUPS)
