"""The screens of a dashboard that is opened after a zone has died."""

from __future__ import annotations

from msgspec.structs import replace

from tests.dashboard import samples
from tests.dashboard.pictures import screen_text
from tests.dashboard.staging import Stage
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.wire.messages import Ballot
from trex_paxos.dashboard.state.member_moves import Cause, moved
from trex_paxos.dashboard.state.past import PastRead
from trex_paxos.dashboard.state.view import Did, reduce
from trex_paxos.dashboard.widgets.eventlog import EventLog, event_lines
from trex_paxos.health.evidence.heard import LogLine
from trex_paxos.health.fmt import moment


async def test_the_dead_zone_and_the_new_leader_are_in_sight_and_the_members_can_be_listed():
    view = samples.healthy()
    view = replace(view, since_ms=view.now_ms, log=())
    died_ms = view.since_ms - 1_000
    members = (Member(f"*m*[{n}]", None, "eu-1b", 1, "up", {}, None, 1, 1, 1) for n in range(25))
    cause = Cause(9, died_ms, "lease_expire")
    moves = tuple(moved(view.now_ms, cause, member, None) for member in members)
    first_ms = died_ms - 3_600_000
    past = PastRead(view.now_ms, 1, first_ms, moves, ((Ballot(0, 1, 1), first_ms),))
    app = Stage(view=reduce(view, past)).app
    summary = f"{moment(died_ms)} ! ▸ 25 members in eu-1b left because the lease expired"
    single = f"{moment(died_ms)} *m*[24] in eu-1b left because the lease expired (slot 9)"

    async with app.run_test(size=(80, 24)) as pilot:

        async def after(*keys):
            await pilot.press(*keys)
            await pilot.pause()
            return screen_text(app)

        overview = await after()
        assert (
            summary in overview
            and "voter 3 became the leader under ballot 0.17.3 after" in overview
        )
        assert f"{moment(first_ms)}, the first slot" in overview.split("Events reach back")[1]
        for number in range(9):
            app.tell(Did(view.now_ms, True, f"action {number}"))
        overview = await after()
        assert "action 8" in overview
        assert (
            summary in overview
            and "voter 3 became the leader under ballot 0.17.3 after" in overview
        )
        app.query_one(EventLog).focus()
        assert single in await after(*["up"] * 9, "enter")
        assert summary in await after("escape", "3")
        assert single in await after("l")


def test_an_event_of_another_day_has_its_date():
    event = LogLine(1_700_000_000_000, "info", "voter 1", "led")
    assert "2023-11-1" not in str(event_lines(event, 80, chosen=False, now_ms=event.at_ms))
    assert "2023-11-1" in str(event_lines(event, 80, chosen=False, now_ms=event.at_ms + 10**8))
