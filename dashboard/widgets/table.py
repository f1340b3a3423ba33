"""The base class of the scrolling tables: a fixed heading, and a cursor on one row."""

from __future__ import annotations

from typing import ClassVar

from rich.style import Style
from textual.binding import Binding, BindingType
from textual.geometry import Region
from textual.message import Message
from textual.scroll_view import ScrollView
from textual.widget import Widget

from trex_paxos.dashboard.widgets.lines import look


def cursor_style(widget: Widget) -> Style:
    """The style of the cursor: highlighted while ``widget`` has the focus."""
    return look(widget, "cursor" if widget.has_focus else "strong")


class CursorTable(ScrollView, can_focus=True):
    """A table whose first line is the heading.

    This class moves the cursor and keeps the cursor in sight. A subclass holds the rows and draws
    them.
    """

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("pageup", "page(-1)", "Page up", show=False),
        Binding("pagedown", "page(1)", "Page down", show=False),
    ]

    class Moved(Message):
        """The selection has changed: the cursor moved, or other rows are shown."""

    _cursor = 0
    """The index of the selected row."""

    @property
    def row_count(self) -> int:
        """The number of rows."""
        raise NotImplementedError

    def action_page(self, by: int) -> None:
        """Move the cursor by ``by`` screens."""
        self._go(self._cursor + by * max(1, self.scrollable_content_region.height - 2))

    def watch_has_focus(self, focused: bool) -> None:
        """Redraw, because the style of the cursor depends on the focus."""
        super().watch_has_focus(focused)
        self.refresh()

    def _go(self, row: int) -> None:
        """Move the cursor to the nearest existing row."""
        if not self.row_count:
            return
        before, self._cursor = self._cursor, max(0, min(row, self.row_count - 1))
        self._redraw(before)
        self._redraw(self._cursor)
        self._reveal()
        if self._cursor != before:
            self.post_message(self.Moved())

    def _row_at(self, y: int) -> int:
        """The index of the row on screen line ``y``, which is below the heading."""
        return self.scroll_offset.y + y - 1

    def _redraw(self, row: int) -> None:
        y = row - self.scroll_offset.y + 1
        if 0 < y < self.size.height:
            self.refresh(Region(0, y, self.size.width, 1))

    def _reveal(self) -> None:
        """Scroll as little as is needed to show the selection."""
        page = max(1, self.scrollable_content_region.height - 1)
        x = self._scroll_x_wanted()
        y = max(min(self.scroll_offset.y, self._cursor), self._cursor - page + 1)
        if (x, y) != self.scroll_offset:
            self.scroll_to(x, y, animate=False, force=True)

    def _scroll_x_wanted(self) -> int:
        """The horizontal scroll position that shows the selection."""
        return 0
