"""The dashboard on a running cluster: for how long rows have lasted, and its actions on them."""

import functools
import re
from contextlib import asynccontextmanager

import pytest

from tests.dashboard.fakes import FakeFeed, FakeListener
from tests.dashboard.services import sees
from tests.dashboard.staging import Stage, after, joined, settled, staged
from tests.dashboard.test_locks_tab import claimed
from tests.helpers.waiting import until_async
from trex_paxos import read_cluster
from trex_paxos.core.metadata.commands import ClaimPut, MemberJoin
from trex_paxos.dashboard.actions import DrainMember, perform
from trex_paxos.dashboard.app import READ_ONLY, DashApp
from trex_paxos.dashboard.durations import Durations
from trex_paxos.dashboard.feed import open_feed
from trex_paxos.dashboard.widgets import confirm
from trex_paxos.listeners.sql.queries import QueryResult
from trex_paxos.testing import open_cluster

pytestmark = pytest.mark.anyio

CONFIRM = ("right", "enter")


@asynccontextmanager
async def watched(tmp_path):
    """Yields a client, and an admin's dashboard with its pilot."""
    async with open_cluster(1) as cluster:
        config, _ = read_cluster(cluster.config_path)
        admin, stage = cluster.credentials("admin"), Stage()
        opened = functools.partial(open_feed, config, admin, name="dash", directory=tmp_path)
        stage.app = DashApp(opened, admin=True, act=functools.partial(perform, admin))
        async with stage.app.run_test(size=(80, 24)) as pilot:
            await settled(stage, pilot)
            yield await cluster.client(), stage, pilot


async def outcome(stage, pilot):
    """Confirm the open dialog, and return the event that the action causes."""

    def deeds():
        return [line.words for line in stage.app.view.log if not line.subject]

    before = len(deeds())
    await pilot.press(*CONFIRM)
    await until_async(lambda: len(deeds()) > before)
    return deeds()[-1]


@pytest.mark.full
async def test_a_member_is_drained_and_undrained_but_never_the_last_one_that_is_up(tmp_path):
    async with watched(tmp_path) as (client, stage, pilot):

        async def states():
            return [each.state for each in await client.members()]

        await client.join("a")
        await client.join("b")
        await pilot.press("3", "o")
        await sees(stage, "2 up", "─a ● up")
        await pilot.press("d", "enter")  # Cancel is the default
        await pilot.press("d")
        await sees(stage, "Drain", "member a")
        assert await states() == ["up", "up"]
        assert (await outcome(stage, pilot)).startswith("drained member a. Wait 3 s")
        assert await states() == ["draining", "up"]

        await sees(stage, "1 draining")
        await pilot.press("down", "d")
        refusal = await outcome(stage, pilot)
        assert "would take out the last member that is up in the default ring" in refusal
        assert await states() == ["draining", "up"]

        await pilot.press("up", "d")
        assert await outcome(stage, pilot) == "ended the drain of member a"
        assert await states() == ["up", "up"]


@pytest.mark.full
async def test_revoking_the_holder_passes_the_lock_on(tmp_path):
    async with watched(tmp_path) as (client, stage, pilot):
        leases = [(await client.grant(600_000)).slot for _ in range(2)]
        for lease in leases:
            await client.execute(ClaimPut("lock", "backup", lease, False, 1, ""))
        await pilot.press("5")
        await sees(stage, "1 holder, 1 waiting")
        await until_async(lambda: len(re.findall(r" \d+ s +lock +backup", stage.text())) == 2)
        await pilot.press("x")
        await sees(stage, f"Revoke lease {leases[0]}", "the holder of lock backup")
        assert await outcome(stage, pilot) == f"revoked lease {leases[0]}"
        assert [each.id for each in await client.leases()] == leases[1:]
        await sees(stage, "1 holder, 0 waiting")


@pytest.mark.full
async def test_a_duration_counts_from_the_change_of_state_and_not_from_a_later_write(tmp_path):
    async with watched(tmp_path) as (client, stage, _):
        listener, durations = stage.app.feed.listener, Durations("member", "state")
        created = (await client.join("a", state="down")).slot
        came_up = (await client.update("a", state="up")).slot
        written = (await client.update("a", weight=2)).slot
        times = "SELECT epoch_ms(time) FROM commits WHERE slot = ?"
        ((up_ms,),) = (await listener.sql(times, params=[came_up], at_least=written)).rows
        assert durations.text("a", created, written, up_ms) == ""
        await durations.read(listener)
        shown = [durations.text("a", created, written, up_ms + ms) for ms in (4_999, 5_000)]
        assert shown == ["4 s", "5 s"]
        durations.text("older than the history", 1, written, up_ms)
        await durations.read(listener)
        assert durations.text("older than the history", 1, written, up_ms).startswith(">")


async def test_a_duration_is_read_once_and_redrawn_only_when_its_text_changes():
    async def history(_):
        return QueryResult(
            columns=(), types=(), rows=(("new", 3_000_000), (None, 0)), slot=9, lag=0
        )

    durations, now_ms = Durations("claim", "token"), 3_600_000

    def texts():
        return [durations.text(key, 1, 1, now_ms) for key in ("new", "old")]

    assert texts() == ["", ""] and durations.should_read() and not durations.should_read()
    await durations.read(FakeListener(answer=history))
    assert durations.have_changed(now_ms) and texts() == ["10 min", ">60 min"]
    assert not durations.have_changed(now_ms + 59_999) and durations.have_changed(now_ms + 60_000)
    assert durations.text("new", 1, 2, now_ms) == "", "the row has changed"


def test_the_question_names_what_else_is_on_the_lease():
    state = after(
        claimed("a", "b"), MemberJoin("m", lease=1), ClaimPut("lock", "a", 2, False, 1, "")
    )
    ((label, words, _),) = confirm.revoke(state.claims.rows[3], state)._offers
    assert label == "the holder of lock a" and words.endswith("1 other claim, 1 member.")
    ((label, words, _),) = confirm.revoke(state.claims.rows[6], state)._offers
    assert label == "a client that waits for lock a" and "Warning" not in words
    ((_, words, action),) = confirm.drain(state.members["m"])._offers
    assert "up again after its process restarts" in words and action == DrainMember("m")


@pytest.mark.full
@pytest.mark.parametrize(("tab", "key", "other"), [("3", "d", "x"), ("5", "x", "d")])
async def test_a_row_is_not_changed_without_admin(tab, key, other):
    state = joined(2) if key == "d" else claimed("a")
    stage, running = staged(feed=FakeFeed(listener=FakeListener(state)))
    async with running as pilot:
        await settled(stage, pilot)
        await pilot.press(tab)
        await until_async(stage.app.pane.subject)
        await pilot.press(other)
        assert stage.notes() == [], "that key belongs to another tab"
        await pilot.press(key, *CONFIRM)
        assert stage.notes() == [READ_ONLY] and stage.asked == []


@pytest.mark.full
async def test_locks_are_filtered_and_digits_leave_only_an_empty_prompt():
    state = claimed("jobs/backup", "jobs/backup", "db-6")
    stage, running = staged(feed=FakeFeed(listener=FakeListener(state)), admin=True)
    async with running as pilot:
        await settled(stage, pilot)
        await pilot.press("4", "0", "9", "a", "5")
        assert stage.app.pane.TITLE == "SQL" and stage.app.focused.text == "a5"
        await pilot.press("backspace", "backspace", "5", "slash", *"back", "enter")
        assert "with 'back': 1 holder, 1 waiting" in stage.text() and "db-6" not in stage.text()
        await pilot.press("slash", "x")
        assert "No name contains this text" in stage.text()
        await pilot.press("escape")
        assert "2 holders, 1 waiting" in stage.text() and "db-6" in stage.text()
