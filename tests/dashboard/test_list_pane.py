"""The base classes of tables and of sortable tabs, through the smallest possible subclasses."""

from __future__ import annotations

from typing import ClassVar

from textual import on
from textual.app import App

from trex_paxos.dashboard.tabs.list_pane import ListPane
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.rows import RowTable
from trex_paxos.dashboard.widgets.table import CursorTable


class Numbers(ListPane):
    ORDERS = ("size", "name")
    ASCENDING = ("name",)
    ORDER_ALIASES: ClassVar[dict[str, str]] = {"sign": "size"}

    def __init__(self):
        super().__init__("prefix")
        self.table = RowTable((Column("name", "name", 8),))
        self.drawn = None
        self.moves = 0

    def compose(self):
        yield self._filter
        yield self.table

    def _draw(self):
        self.drawn = (*self._sorted_by, self._filter.value)

    def _focus_list(self):
        self.table.focus()

    @on(CursorTable.Moved)
    def _moved(self):
        self.moves += 1


class Host(App[None]):
    CSS = "RowTable { height: 11; }"

    def compose(self):
        yield Numbers()


async def test_keys_and_headings_change_the_order():
    async with Host().run_test() as pilot:
        pane = pilot.app.query_one(Numbers)
        pane.action_sort()
        assert pane.drawn == ("name", False, "")
        pane.action_reverse()
        assert pane.drawn == ("name", True, "")
        for heading, wanted in (("sign", True), ("size", False), ("unsortable", False)):
            pane.table.post_message(RowTable.HeaderClicked(pane.table, heading))
            await pilot.pause()
            assert pane.drawn == ("size", wanted, "")


async def test_the_filter_applies_while_it_is_typed_and_enter_returns_to_the_list():
    async with Host().run_test() as pilot:
        pane = pilot.app.query_one(Numbers)
        pane.action_filter()
        await pilot.pause()
        await pilot.press("a", "b")
        assert pane.drawn == ("size", True, "ab") and not pane.table.has_focus
        await pilot.press("enter")
        assert pane.table.has_focus


async def test_the_cursor_stays_in_sight_and_only_real_moves_are_announced():
    async with Host().run_test() as pilot:
        pane = pilot.app.query_one(Numbers)
        table = pane.table
        table.focus()
        await pilot.press("pagedown")
        assert (table.selected, pane.moves) == (None, 0)
        table.show(range(100), lambda row: ((str(row), ""),))
        await pilot.pause()
        for key, selected, top, moves in (
            ("pageup", 0, 0, 1),
            ("pagedown", 9, 0, 2),
            ("down", 10, 1, 3),
            ("end", 99, 90, 4),
            ("pagedown", 99, 90, 4),
            ("pageup", 90, 90, 5),
            ("up", 89, 89, 6),
        ):
            await pilot.press(key)
            await pilot.pause()
            assert (table.selected, table.scroll_offset.y, pane.moves) == (selected, top, moves)
