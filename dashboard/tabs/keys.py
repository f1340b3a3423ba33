"""The Keys tab: the configuration keys as a tree by prefix, with a filter."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import ClassVar, Final

from textual import events, on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal
from textual.widgets import Input

from trex_paxos.core.metadata.commands import KEY_BYTES_MAX, BytesEntry, prefix_end
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.dashboard.feed import Feed, last_state
from trex_paxos.dashboard.key_history import PREVIEW_CHARS
from trex_paxos.dashboard.key_tree import KeySearch, KeyTree, TreeRow
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.key_detail import KeyDetail
from trex_paxos.dashboard.tabs.list_pane import FilterInput
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.pane import Pane, Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import Cell, RowTable
from trex_paxos.health.fmt import (
    age,
    as_markdown,
    count,
    delimited,
    not_text,
    one_line,
    plural,
    size,
)
from trex_paxos.listeners.listener import Listener

COLUMNS: Final = (
    Column("key", "key", 20, grows=16),
    Column("value", "value", 14, grows=PREVIEW_CHARS),
)
INDENTS_MAX: Final = 6
"""A deeper row is not indented further, and shows the depth as a number."""
WHEEL_ROWS: Final = 3
"""The number of rows by which the mouse wheel moves the cursor."""
NO_KEYS: Final = "There are no configuration keys. `trex config put KEY VALUE` writes one."
NO_MATCH: Final = "No key contains this text. Escape shows all again."
NO_STREAM: Final = (
    "The keys are not known: nothing has been received from the voters' stream. "
    "`trex doctor` finds out why."
)
CATCHING_UP: Final = "The keys are not known yet: the dashboard is catching up with the voters."


class KeyTable(RowTable[int]):
    """The rows of a :class:`KeyTree` that fit on the screen. The tree scrolls, not the table."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("right", "open", "Open, close", key_display="→ ←"),
        Binding("left", "close", show=False),
        Binding("enter", "toggle_prefix", show=False),
    ]

    def __init__(self, keys: KeyTree, cells: Callable[[TreeRow], tuple[Cell, ...]]) -> None:
        super().__init__(COLUMNS)
        self._keys: Final = keys
        self._cells_of: Final = cells
        self.why_empty = ""

    def draw(self) -> None:
        """Show the rows around the tree's cursor."""
        if self.size.height > 1:
            rows, self._key = self._keys.window(self.size.height - 1)
            self.show(range(len(rows)), lambda at: self._cells_of(rows[at]), empty=self.why_empty)

    def _changed(self) -> None:
        self.draw()
        self.post_message(self.Moved())

    def _go(self, row: int) -> None:
        self._keys.move(row - self._cursor)
        self._changed()

    def action_edge(self, end: int) -> None:
        """Move the cursor to the first row of the tree if ``end`` is 0, else to the last."""
        if end:
            self._keys.to_last()
        else:
            self._keys.to_first()
        self._changed()

    def action_open(self) -> None:
        """Open the prefix, or move into a prefix that is already open."""
        self._keys.open()
        self._changed()

    def action_close(self) -> None:
        """Close the prefix, or move to the parent."""
        self._keys.close()
        self._changed()

    def action_toggle_prefix(self) -> None:
        """Open or close the prefix under the cursor."""
        row = self._keys.cursor
        if row is not None and self._keys.is_open(row):
            self.action_close()
        else:
            self.action_open()

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """True if ``action`` is enabled. Enter opens or closes only a prefix. If the cursor is on a
        key, Enter is left to the application, which explains the key."""
        if action == "toggle_prefix":
            return self._keys.cursor is not None and self._keys.cursor.is_prefix
        return super().check_action(action, parameters)

    def on_click(self, event: events.Click) -> None:
        """Open or close the selected prefix when that row is clicked."""
        if event.y == self._cursor + 1:
            event.prevent_default()
            self.action_toggle_prefix()

    def on_mouse_scroll_down(self) -> None:
        """Move the cursor down."""
        self.action_move(WHEEL_ROWS)

    def on_mouse_scroll_up(self) -> None:
        """Move the cursor up."""
        self.action_move(-WHEEL_ROWS)


class KeysPane(Pane):
    """The tab that shows the configuration keys, and the value and history of one key."""

    TITLE = "Keys"
    HELP = """\
The **configuration keys**, as a tree: every `/` ends a prefix. `+` is a closed prefix and `-` an
open one, each with the number of keys below it. A key that is deleted under the cursor stays, with
`✗`, until you move on.

On the right is the selected key: the **slot** that last wrote it, the **lease** with which it ends,
its size and its value. JSON is indented, bytes that are not text are in hex, and control characters
are escaped.

Its **history** has the newest 100 changes. Select one to see the value of that time. If no key
matches the filter, you see the history of the key with that name, which may have been deleted. For
all keys at a past slot, use the slider of the SQL tab.

| Key | What it does |
|---|---|
| → ←, Enter | open and close a prefix |
| / | show only the keys that contain a text; case matters |
| tab | go to the value, then to the history |
| v | show the value on the whole screen |
| Esc | go back to the tree, or clear the filter |
"""
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("slash", "filter", "Filter", key_display="/", tooltip="Keys that contain a text"),
        Binding("v", "whole", "Whole", tooltip="The value on the whole screen"),
        Binding("escape", "back", "Back", show=False),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._keys: Final = KeyTree()
        self._search: Final = KeySearch()
        self._filter: Final = FilterInput("keys that contain…")
        self._filter.max_length = KEY_BYTES_MAX
        self._table: Final = KeyTable(self._keys, self._cells)
        self._panel: Final = Panel("Keys", self._table, id="key-tree")
        self._detail: Final = KeyDetail()
        self._listener: Listener | None = None
        self._state: MetadataState = EMPTY
        self._now_ms = 0
        self._searching = False

    def compose(self) -> ComposeResult:
        """Put the tree on the left, the key on the right, the filter below."""
        with Horizontal():
            yield self._panel
            yield self._detail
        yield self._filter

    # --- what is shown

    def has_content(self, view: View, feed: Feed) -> bool:  # noqa: ARG002
        """True if there is a configuration key."""
        return bool(last_state(feed.listener).config)

    def show(self, view: View, feed: Feed) -> None:
        """Draw the keys of the listener's state."""
        self._listener, self._state, self._now_ms = (
            feed.listener,
            last_state(feed.listener),
            view.now_ms,
        )
        self._refilter()

    def _refilter(self) -> None:
        if not self._searching and not self._search_on():
            self._searching = True
            self.run_worker(self._search_all(), group="search")
        self._draw()

    def _search_on(self) -> bool:
        """Do one step of the search for the newest filter and keys. True if the search is done."""
        found = self._search.step(self._state.keys, self._filter.value)
        if found is not None:
            self._keys.show(found, self._filter.value)
        return found is not None

    async def _search_all(self) -> None:
        while not self._search_on():
            await asyncio.sleep(0)
        self._searching = False
        self._draw()

    def _draw(self) -> None:
        listener, text = self._listener, self._keys.text
        if listener is not None and not listener.ready and not self._state.keys:
            self._table.why_empty = CATCHING_UP if listener.tip else NO_STREAM
        else:
            self._table.why_empty = NO_MATCH if text else NO_KEYS
        self._detail.display = self._keys.cursor is not None or self._table.why_empty == NO_MATCH
        self._table.draw()
        self._draw_detail()

    def _draw_detail(self) -> None:
        listener, row, text = self._listener, self._keys.cursor, self._keys.text
        if listener is None:
            return
        self._panel.name_as(self._words(listener))
        if row is not None and row.is_prefix:
            keys = plural(self._keys.count(row), "key")
            words = f"{keys} with this prefix{' and the text of the filter' if text else ''}."
            hint = "← closes it." if self._keys.is_open(row) else "→ opens it."
            self._detail.show_words(row.path, f"{words} {hint}")
        elif row is not None:
            self._detail.show_key(row.path, listener, self._now_ms)
        elif self._detail.display:
            # The filter text may name a deleted key.
            self._detail.show_key(text, listener, self._now_ms)
        else:
            self._detail.show_words("", "")

    def _words(self, listener: Listener) -> str:
        words = plural(len(self._state.keys), "key")
        if not listener.ready:
            if not self._state.keys:
                return "No keys are known yet"
            words += f", outdated: slot {count(listener.applied)}"
        if self._searching:
            return f"{words}; searching…"
        if self._keys.text:
            return f"{words}, {count(len(self._keys))} with '{one_line(self._keys.text)}'"
        return words

    def _cells(self, row: TreeRow) -> tuple[Cell, ...]:
        indent = "  " * min(row.depth, INDENTS_MAX)
        if row.depth > INDENTS_MAX:
            indent = f"{row.depth:>{len(indent) - 1}} "
        if row.is_prefix:
            sign = "-" if self._keys.is_open(row) else "+"
            return (
                (f"{indent}{sign} {delimited(row.name)}", "strong"),
                (f"({plural(self._keys.count(row), 'key')})", "dim"),
            )
        name, style = (delimited(row.name), "") if row.name else ("(this prefix)", "dim")
        entry = self._state.config.get(row.path)
        if entry is None:
            return (f"{indent}✗ {name}", "warn"), ("deleted", "warn")
        value = not_text(entry.raw) if isinstance(entry, BytesEntry) else entry.value
        return (f"{indent}  {name}", style), (delimited(value)[:PREVIEW_CHARS], "")

    @on(RowTable.Moved)
    def _moved(self) -> None:
        self._draw_detail()

    def on_resize(self) -> None:
        """Redraw the texts for the new width."""
        self.call_after_refresh(self._draw)

    # --- what is selected

    def subject(self) -> Subject | None:
        """The key or prefix under the cursor."""
        row = self._keys.cursor
        if row is None:
            return None
        return Subject("prefix" if row.is_prefix else "key", row.path)

    def explain(self, subject: Subject, view: View, feed: Feed) -> str | None:  # noqa: ARG002
        """Explain a key or a prefix, using the listener's state rather than the view. Returns
        Markdown, or None for any other subject."""
        state, name = last_state(feed.listener), subject.name
        if subject.kind == "prefix":
            keys = state.keys.count(name, prefix_end(name), len(state.keys))
            return (
                f"# prefix {as_markdown(delimited(name))}\n\nIt is the beginning of "
                f"{plural(keys, 'key')}. A prefix is not stored: it is shown as long as such a key "
                "exists. `trex config list PREFIX` prints them, and `trex watch` follows them."
            )
        return _explained(state, name) if subject.kind == "key" else None

    # --- keys

    def action_filter(self) -> None:
        """Open the input line of the filter."""
        self._show_whole(whole=False)
        self._filter.ask()

    def action_whole(self) -> None:
        """Let the value fill the whole tab, or restore the normal layout."""
        self._show_whole(whole=not self.has_class("-whole") and self._detail.value.display)

    def action_back(self) -> None:
        """Return to the tree. If the tree or the filter has the focus, also clear the filter."""
        if not self._detail.has_focus_within:
            self._filter.forget()
        self._show_whole(whole=False)

    def _show_whole(self, *, whole: bool) -> None:
        self.set_class(whole, "-whole")
        (self._detail.value if whole else self._table).focus()
        self.call_after_refresh(self._draw)

    @on(Input.Changed)
    def _filter_changed(self, event: Input.Changed) -> None:
        event.stop()
        self._refilter()

    @on(Input.Submitted)
    def _filter_submitted(self, event: Input.Submitted) -> None:
        event.stop()
        self._filter.settle()
        self._table.focus()


def _explained(state: MetadataState, key: str) -> str:
    title, entry = f"# key {as_markdown(delimited(key))}", state.config.get(key)
    if entry is None:
        return f"{title}\n\nIt has been deleted. Its history shows its earlier values."
    life = "It has no lease, so it stays until it is deleted."
    if lease := state.leases.get(entry.lease):
        life = (
            f"It is on lease {lease.id}. If that is not renewed for {age(lease.ttl_ms)}, "
            "the key is deleted."
        )
    return (
        f"{title}\n\nIts value has {size(len(entry.raw))} and was written in slot "
        f"{count(entry.slot)}. {life}\n\n`trex config get KEY` prints all of the value."
    )
