"""The Keys tab: the tree, the filter, the value and its history, live and in a replay."""

import contextlib
from pathlib import Path

import anyio
import msgspec
import pytest
from rich.cells import cell_len, set_cell_size

from tests.dashboard.fakes import FakeListener
from tests.dashboard.pictures import screen_text
from tests.dashboard.stage import Stage
from tests.dashboard.staging import after
from tests.dashboard.test_key_tree import SHAPES
from tests.helpers.work import Work
from trex_paxos.core.metadata.commands import (
    ConfigDelete,
    ConfigEntry,
    ConfigPut,
    KeyPut,
    LeaseGrant,
)
from trex_paxos.core.metadata.state import EMPTY, state_of
from trex_paxos.dashboard.app import DashApp
from trex_paxos.dashboard.key_history import VERSIONS_MAX, read_past, read_written
from trex_paxos.dashboard.replay import open_replay
from trex_paxos.dashboard.tabs import key_detail
from trex_paxos.dashboard.tabs.keys import KeysPane, KeyTable
from trex_paxos.dashboard.widgets.pane import Subject
from trex_paxos.dashboard.widgets.rows import fitted
from trex_paxos.listeners.sql.queries import QueryResult, SqlDeadlineError, SqlError, SqlMemoryError
from trex_paxos.testing import open_cluster

pytestmark = pytest.mark.anyio

RECORDING = Path(__file__).parents[0] / "recordings" / "applications.trexrec.gz"


@pytest.fixture(autouse=True)
def no_pauses(monkeypatch):
    monkeypatch.setattr(key_detail, "REST_S", 0)
    monkeypatch.setattr(key_detail, "PAUSE_S_MAX", 0)


def holding(keys):
    return after(EMPTY, *(ConfigPut(key, value) for key, value in keys.items()))


@contextlib.asynccontextmanager
async def tab(state=EMPTY, listener=None):
    """The tab at 80x24. Yields the stage, the pilot, and a function that waits for a text."""
    stage = Stage(KeysPane(), state=state)
    stage.listener.stored = None
    if listener is not None:
        stage.feed.listener = listener
    async with stage.run_test(size=(80, 24)) as pilot:

        async def sees(*texts):
            with anyio.move_on_after(60):
                while True:
                    stage.draw()
                    await pilot.pause()
                    if all(text in right(stage) or text in stage.text() for text in texts):
                        return
            pytest.fail(f"{texts} are not in\n{stage.text()}")

        stage.query_one(KeyTable).focus()
        await sees()
        yield stage, pilot, sees


def left(stage):
    """The rows of the tree."""
    table = stage.query_one(KeyTable).region
    rows = (set_cell_size(line, table.width) for line in stage.lines()[table.y + 1 : table.bottom])
    return [" ".join(row.split()) for row in rows if row.strip()]


def right(stage):
    """The words beside the tree, on one line."""
    start = stage.query_one(key_detail.KeyDetail).region.x  # 0 if the tree is alone
    strips = stage.screen._compositor.render_strips()
    return " ".join(" ".join(each.crop(start).text for each in strips).split())


async def test_a_space_at_either_end_is_shown_in_quotes():
    async with tab(holding({"host": "a", "host ": " b"})) as (stage, pilot, sees):
        assert left(stage) == ["▸ host a", '"host " " b"']
        await pilot.press("down")
        await sees('"host " Written in slot 2', '▸" b"')


async def test_prefixes_open_and_close_and_the_cursor_outlasts_changes():
    state = holding({"a": "1", "a/": "2", "a//b": "3", "a/c": "4", "z/1": "5"})
    async with tab(state) as (stage, pilot, sees):
        assert left(stage) == ["▸ a 1", "+ a/ (3 keys)", "+ z/ (1 key)"]
        await pilot.press("down", "enter", "end", "up")
        assert left(stage) == [
            "a 1", "- a/ (3 keys)", "(this prefix) 2", "+ / (1 key)", "▸ c 4", "+ z/ (1 key)",
        ]  # fmt: skip
        await sees("a/c Written in slot 4, with no lease. The value is text, 1 B value ▸4")
        await sees(key_detail.NO_STORE)
        stage.listener.state = state = after(state, ConfigPut("a/b", ""), ConfigPut("a/c", "new"))
        await sees("in slot 7, with no lease. The value is text, 3 B value ▸new", "6 keys")
        stage.listener.state = after(state, ConfigDelete("a/c"))
        await sees("a/c There is no such key now.")
        assert left(stage)[1:] == [
            "- a/ (3 keys)", "(this prefix) 2", "+ / (1 key)", "b", "▸ ✗ c deleted", "+ z/ (1 key)",
        ]  # fmt: skip
        await pilot.press("left", "left")
        assert left(stage) == ["a 1", "▸+ a/ (3 keys)", "+ z/ (1 key)"]
        assert "3 keys" in stage.pane.explain(stage.pane.subject(), stage.view, stage.feed)
        for _ in range(2):
            await pilot.click(KeyTable, offset=(5, 3))
        assert left(stage)[2:] == ["▸- z/ (1 key)", "1 5"]


async def test_a_filter_finds_keys_by_any_part_and_follows_changes():
    state = holding({"a/db/timeout": "1", "a/db/host": "2", "b/timeout": "3"})
    async with tab(state) as (stage, pilot, sees):
        await pilot.press("slash", *"out", "enter", "end")
        assert left(stage) == ["- a/db/ (1 key)", "timeout 1", "- b/ (1 key)", "▸ timeout 3"]
        stage.listener.state = after(state, ConfigPut("about", ""), ConfigPut("c", ""))
        await sees("5 keys, 3 with 'out'")
        await pilot.press("escape")
        assert left(stage) == ["+ a/db/ (2 keys)", "about", "- b/ (1 key)", "▸ timeout 3", "c"]


async def test_a_key_on_a_lease_names_it():
    state = after(msgspec.structs.replace(EMPTY, level=2), LeaseGrant(5000), KeyPut("a", "", 1))
    async with tab(state) as (stage, _, sees):
        await sees("slot 2, with lease 1. The value is empty, 0 B")
        told = stage.pane.explain(stage.pane.subject(), stage.view, stage.feed)
        assert "lease 1. If that is not renewed for 5.0 s" in told


async def test_users_text_stays_text_and_a_long_value_scrolls():
    key = "[b]*日本*\x1b[2J\n"
    value = "[red]\x1b]0;x\x07\n" + "語" * 50 + "\n" * 40 + "the end"
    async with tab(holding({key: value, "long": "x" * 100_000})) as (stage, pilot, sees):
        assert left(stage)[0].startswith(r"▸ [b]*日本*\x1b[2J\n [red]\x1b")
        assert r"[red]\x1b]0;x\x07" in stage.text() and stage.text().count("語") == 50
        assert all(line.isprintable() and cell_len(line) == 80 for line in stage.lines())
        told = stage.pane.explain(Subject("key", key), stage.view, stage.feed)
        assert r"\[b\]\*日本\*" in told and "\x1b" not in told
        await pilot.press("v", "end")
        await sees("the end")
        assert "long" not in stage.text()
        await pilot.press("escape", "down")
        await sees("text, 97.7 KiB. Only the first 65,536 characters are shown")


async def test_it_says_what_is_missing():
    async def answer(_):
        if isinstance(outcome, Exception):
            raise outcome
        return QueryResult((), (), outcome, 9, 0)

    async with tab() as (stage, _, sees):
        listener = stage.listener
        await sees("There are no configuration keys.")
        listener.ready = False
        await sees("nothing has been received from the voters' stream")
        listener.tip = 9
        await sees("the dashboard is catching up")
        outcome = SqlDeadlineError("history is filled up to slot 3")
        listener.state, listener.applied = holding({"a": "1"}), 1
        listener.stored, listener._answer = 1, answer
        await sees("1 key, outdated: slot 1", "cannot be read now: history is filled up to")
        outcome = ((7, None, None, None, None),)
        await sees("history begins at slot 7")


async def test_values_that_are_too_large_to_read_together_are_still_listed():
    async def answer(sql):
        if "new" in sql.replace("newest", ""):
            raise SqlMemoryError("the query needs more memory than it may have")
        return QueryResult((), (), ((1, 1, None, "insert", None),), 1, 0)

    listener = FakeListener(holding({"a": "1"}), 1, answer)
    async with tab(listener=listener) as (_, _, sees):
        await sees("1 - (select to see)")


async def test_the_history_follows_a_real_cluster_and_shows_older_values():
    key = "it's {a}\0key"
    async with open_cluster() as cluster:
        client = await cluster.client()
        listener = await cluster.listener(directory=cluster.config_path.parent / "store")
        await client.put(key, b"\xff\x00A")
        await client.delete(key)
        await client.put(key, '{"a":1}')
        async with tab(listener=listener) as (stage, pilot, sees):
            await sees('"a": 1', "by 'admin'", "JSON, indented, 7 B", "✗ deleted", "(not text)")
            await pilot.press("tab", "tab", "end")
            await sees("An older value. Written in slot", "not text, in hex, 3 B", "ff 00 41")
            await client.put(key, "newest")
            await sees("newest", "ff 00 41")
            await pilot.press("home")
            await sees("by 'admin'", "text, 6 B value ▸newest")

            async with anyio.create_task_group() as writes:
                await pilot.press("end")
                await sees("ff 00 41")
                for at in range(VERSIONS_MAX):
                    writes.start_soon(client.put, key, str(at))
            await client.put(key, "last")
            with anyio.fail_after(60):
                while stage.pane._detail._held is None:
                    await sees("ff 00 41")
            await sees("ff 00 41")
            await pilot.press("home")
            await sees("▸last", "The newest 100 changes")

            await client.put("gone", "once")
            await client.delete("gone")
            await pilot.press("slash", *"gone")
            await sees("gone Deleted in slot", "once")
        assert (await read_past(listener, "never", 0)).versions == ()
        with pytest.raises(SqlError, match="no longer has slot 1"):
            await read_written(listener, "never", 1)


@pytest.mark.parametrize(
    ("writer", "caller", "shown"),
    [
        ("fleet/web-1.web.example.com", "", "fleet/web-1.web…"),
        ("administrators-of-the-fleet/web-1", "", "adminis…/web-1"),
        ("mesh/spiffe://example.com/ns/shop/sa/cart", "", "mesh/…/cart"),
        ("listener", "administrators/web-1", "lis… for admi…/…"),
        ("etcd", "ann", "etcd for ann"),
    ],
)
def test_the_narrowest_history_keeps_the_slash_of_a_rule(writer, caller, shown):
    (column,) = (each for each in key_detail.HISTORY_COLUMNS if each.name == "by")
    assert fitted(key_detail._short_writer(writer, caller), column.width).rstrip() == shown


async def test_a_replay_has_the_keys_and_their_history(tmp_path):
    app = DashApp(lambda: open_replay(RECORDING, directory=tmp_path, speed=0, at_ms=60_000))
    async with app.run_test(size=(80, 24)) as pilot:

        async def sees(text):
            with anyio.fail_after(90):
                while text not in screen_text(app):
                    app.fold()
                    await pilot.pause()

        await sees("paused")
        await pilot.press("6", "slash", *"lim", "enter")
        await sees('"per_second": 320')
        await sees('{"per_second":100')
        assert app.query_one("#tabs").empty == {2, 4, 6, 7}
        await pilot.press("enter")
        await sees("It has no lease")


async def test_no_turn_looks_at_all_of_200_000_keys():
    """Drawing, moving, a change and a key of the filter, each up to the screen's next turn."""
    state = state_of(1, [ConfigEntry(SHAPES["flat"](at), "v", 1) for at in range(200_000)])
    async with tab(state) as (stage, _, sees):
        pane, table = stage.pane, stage.query_one(KeyTable)

        def cost(step):
            with Work() as work:
                step()
            return work.lines

        def change():
            stage.listener.state = after(stage.listener.state, ConfigDelete(next(doomed)))
            return cost(stage.draw)

        doomed = iter(state.keys)
        costs = [cost(table.action_open), cost(lambda: table.action_edge(1)), change()]
        await sees("199999", "199,999 keys")
        pane._filter.value = "9"
        costs.append(cost(stage.draw))
        assert "searching…" in pane._panel.border_title
        await sees("199,999 keys, 81,902 with '9'")
        costs.append(change())
        await sees("199,998 keys, 81,902 with '9'")
        assert max(costs) < 25_000, costs
