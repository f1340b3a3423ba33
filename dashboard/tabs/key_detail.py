"""The right half of the Keys tab: the value and the history of the chosen key."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from functools import partial
from time import localtime, monotonic, strftime
from typing import Final

from textual import on
from textual.app import ComposeResult
from textual.containers import Vertical
from textual.worker import Worker

from trex_paxos.core.access.patterns import SPIFFE
from trex_paxos.core.metadata.commands import BytesEntry, text_bytes
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.dashboard.feed import last_state
from trex_paxos.dashboard.key_history import (
    FAILURES,
    PREVIEW_CHARS,
    VERSIONS_MAX,
    KeyPast,
    KeyVersion,
    KeyWritten,
    read_past,
    read_written,
)
from trex_paxos.dashboard.key_values import SHOWN_MAX, ValueLines, key_lines, value_lines
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.lines import Line, Lines, cut, wrap
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import Cell, RowTable
from trex_paxos.health.fmt import count, delimited, moment, one_line, size, written_by
from trex_paxos.listeners.listener import Listener

REST_S: Final = 0.1
"""The history is read once the cursor has rested on a key for this long, in seconds."""
PAUSE_SHARE: Final = 20
"""The pause before a key's history is read again, as a multiple of the last read's duration."""
PAUSE_S_MAX: Final = 2.0
"""The longest pause between two reads, and the pause after a failure, in seconds."""
KEY_LINES: Final = 3
"""Maximum number of lines for the name of the key."""
WORDS_LINES: Final = 4
"""Maximum number of lines for the facts about the key, or for a note."""
MARGIN_COLUMNS: Final = 3
"""The columns that a table needs beside the text: the cursor's mark, a gap and the scroll bar."""
TODAY_MS: Final = 20 * 3_600_000
"""A change older than this is shown with a date instead of a time."""

VALUE_COLUMNS: Final = (Column("value", "value", 1, grows=10_000),)
HISTORY_COLUMNS: Final = (
    Column("slot", "slot", 7, right=True),
    Column("time", "time", 8),
    Column("by", "by", 16, rank=1, grows=12),
    Column("history", "value", 12, grows=10_000),
)
NO_STORE: Final = "No history: this listener keeps no store."
_NO_LINES: Final = ValueLines("", ())


def _short_writer(writer: str, caller: str) -> str:
    """Who wrote, for the column "by". The slash of a ``RULE/NAME`` stays within the column's least
    width, so that such a holder never looks like one of the cluster's own."""
    if "/" in caller:
        return f"{cut(writer, 4)} for {_short_holder(caller, 5)}"
    return " for ".join(filter(None, (_short_holder(writer, 8), caller))) or "-"


def _short_holder(holder: str, rule_width: int) -> str:
    rule, slash, name = holder.partition("/")
    if not slash:
        return holder
    if name.startswith(SPIFFE):  # these differ at their end
        name = "…/" + name.rpartition("/")[2]
    return f"{cut(rule, rule_width)}/{name}"


class KeyDetail(Vertical):
    """Shows one key, with the current value or the older value selected in the history."""

    def __init__(self) -> None:
        super().__init__()
        self._head: Final = Lines(id="key-head")
        self.value: Final[RowTable[int]] = RowTable(VALUE_COLUMNS, id="key-value")
        self._history: Final[RowTable[KeyVersion]] = RowTable(HISTORY_COLUMNS, id="key-history")
        self._note: Final = Lines(id="key-note")
        self._past_panel: Final = Panel("History", self._history, self._note, id="key-past")
        self._listener: Listener | None = None
        self._state = EMPTY
        self._now_ms = 0
        self._key: str | None = None
        self._past: KeyPast | None = None
        self._held: KeyPast | None = None
        """A newer history, to be shown when the cursor returns to the newest version."""
        self._older: KeyWritten | str = ""
        """What ``_older_slot`` wrote, or why that value is not known."""
        self._older_slot = 0
        self._rest_s = REST_S
        self._read_at: object = None
        """The value of ``_change`` when the history was last read."""
        self._reading = False
        self._failure = ""
        self._lines = _NO_LINES
        self._bytes = 0
        self._lines_of: tuple[str | bytes | None, int] = (None, 0)

    def compose(self) -> ComposeResult:
        """Create the heading with the key's facts, the value, the history and the note."""
        yield Panel("Selected", self._head, self.value, id="key-now")
        yield self._past_panel

    def show_words(self, title: str, words: str) -> None:
        """Show ``words`` in place of a key."""
        self._choose(None)
        self._head.put((*self._title(title), *self._wrapped(words, "")))
        self._note.display = False

    def show_key(self, key: str, listener: Listener, now_ms: int) -> None:
        """Show ``key`` from the listener's state, and read the key's history if necessary."""
        self._listener, self._state, self._now_ms = listener, last_state(listener), now_ms
        self._choose(key)
        self._read(listener, key)
        self._draw()

    def _choose(self, key: str | None) -> None:
        if key == self._key:
            return
        for group in ("past", "older"):
            self.workers.cancel_group(self, group)
        self._key, self._reading, self._failure = key, False, ""
        self._past = self._held = self._read_at = None
        self._older_slot, self._rest_s = 0, REST_S
        for part in (self.value, self._past_panel):  # a class here would restyle all parts
            part.set_class(key is not None, "-key")
        self.value.action_edge(0)
        self._history.action_edge(0)
        self._history.show((), self._version_cells)

    # --- reading the history

    @property
    def _change(self) -> object:
        """A value that differs after each change of the key.

        For an absent key this is the state's slot, because the key may have been created and
        deleted in the meantime.
        """
        return self._state.config.get(self._key or "") or self._state.slot

    @property
    def _chosen(self) -> KeyVersion | None:
        """The older version that is selected; None if the cursor is on the newest."""
        chosen = self._history.selected
        return None if self._past is None or self._past.versions[:1] == (chosen,) else chosen

    def _read(self, listener: Listener, key: str) -> None:
        """Start reading the history and the selected older value, where still needed."""
        if listener.stored is None:
            return
        if self._read_at != self._change and not self._reading:
            self._reading = True
            self._start(partial(self._read_past, listener, key), "past")
        chosen = self._chosen
        if chosen is not None and chosen.op != "delete" and chosen.slot != self._older_slot:
            self._older_slot, self._older = chosen.slot, "Reading…"
            self._start(partial(self._read_older, listener, key, chosen.slot), "older")

    def _start(self, read: Callable[[], Coroutine[None, None, None]], group: str) -> None:
        """Run ``read`` in a worker that replaces the previous worker of ``group``.

        ``read`` is a function, because a coroutine that is cancelled before starting would cause a
        warning.
        """
        _: Worker[None] = self.run_worker(read, group=group, exclusive=True)

    async def _read_past(self, listener: Listener, key: str) -> None:
        await asyncio.sleep(self._rest_s)
        change, began_s = self._change, monotonic()
        try:
            previews = self._past is None or self._past.previews
            past = await read_past(listener, key, self._state.slot, previews=previews)
        except FAILURES as error:
            self._failure = f"The history cannot be read now: {one_line(str(error))}"
            self._rest_s = PAUSE_S_MAX
        else:
            self._read_at, self._failure = change, ""
            self._rest_s = min(PAUSE_S_MAX, PAUSE_SHARE * (monotonic() - began_s))
            if self._chosen is None or self._chosen in past.versions:
                self._past, self._held = past, None
            else:  # so that a busy key does not push the selected version out of the table
                self._held = past
        self._draw()
        self._reading = False

    async def _read_older(self, listener: Listener, key: str, slot: int) -> None:
        try:
            self._older = await read_written(listener, key, slot)
        except FAILURES as error:
            self._older = f"This value cannot be read: {one_line(str(error))}"
        self._draw()

    @on(RowTable.Moved)
    def _moved(self, event: RowTable.Moved) -> None:
        event.stop()
        if self._held is not None and self._chosen is None:
            self._past, self._held = self._held, None
        if self._listener is not None and self._key is not None:
            self._read(self._listener, self._key)
        self._draw()

    # --- drawing

    def _draw(self) -> None:
        if self._key is None:
            return
        self._history.show(self._past.versions if self._past else (), self._version_cells)
        shown = self._shown(self._key)
        value = None if isinstance(shown, str) else shown.value
        width = max(10, self._width - MARGIN_COLUMNS)
        if (value, width) != self._lines_of:
            self._lines_of = value, width
            self._lines = _NO_LINES if value is None else value_lines(value, width)
            self._bytes = text_bytes(value or "")
        lines = self._lines.lines
        self.value.show(range(len(lines)), lambda at: ((lines[at], ""),))
        if isinstance(shown, str):
            facts = self._wrapped(shown, "warn")
        else:
            facts = self._wrapped(self._facts(shown), "" if self._chosen is None else "warn")
        self._head.put((*self._title(self._key), *facts))
        words = self._history_words()
        self._note.display = bool(words)
        self._note.put(self._wrapped(words, "warn" if self._failure else "dim"))

    def _shown(self, key: str) -> KeyWritten | str:
        """The value to show, or the reason why there is no value."""
        chosen, entry = self._chosen, self._state.config.get(key)
        if chosen is not None:
            return self._deleted(chosen.slot) if chosen.op == "delete" else self._older
        if entry is not None:
            value = entry.raw if isinstance(entry, BytesEntry) else entry.value
            return KeyWritten(value, entry.slot, entry.lease)
        if self._past and self._past.versions and self._past.versions[0].op == "delete":
            return self._deleted(self._past.versions[0].slot)
        return "There is no such key now."

    def _by(self, slot: int) -> str:
        """Who wrote ``slot``, as the end of a sentence, once the history is read."""
        found = (each for each in (self._past.versions if self._past else ()) if each.slot == slot)
        return next((written_by(each.writer, each.caller) for each in found), "")

    def _deleted(self, slot: int) -> str:
        return f"Deleted in slot {count(slot)}{self._by(slot)}."

    def _facts(self, shown: KeyWritten) -> str:
        lease = f"lease {shown.lease}" if shown.lease else "no lease"
        words = f"Written in slot {count(shown.slot)}{self._by(shown.slot)}, with {lease}. "
        words += f"The value is {self._lines.form}, {size(self._bytes)}"
        if len(shown.value) > SHOWN_MAX:
            unit = "bytes" if isinstance(shown.value, bytes) else "characters"
            words += f". Only the first {count(SHOWN_MAX)} {unit} are shown"
        return words if self._chosen is None else f"An older value. {words}"

    def _history_words(self) -> str:
        """What the table of the history lacks, and why."""
        past = self._past
        if self._listener is not None and self._listener.stored is None:
            return NO_STORE
        if self._failure or past is None:
            return self._failure or "Reading the history…"
        if len(past.versions) >= VERSIONS_MAX:
            since = f" from slot {count(past.from_slot)} on" if past.from_slot > 1 else ""
            return f"The newest {VERSIONS_MAX} changes. SQL has all{since}."
        if past.from_slot > 1:
            return f"This dashboard's history begins at slot {count(past.from_slot)}."
        return "" if past.versions else "It has never been written."

    def _version_cells(self, version: KeyVersion) -> tuple[Cell, ...]:
        when = "-"
        if version.time_ms is not None:
            when = moment(version.time_ms)
            if abs(self._now_ms - version.time_ms) >= TODAY_MS:
                when = strftime("%Y-%m-%d", localtime(version.time_ms / 1000))
        what: Cell = ("(not text)", "dim")
        if (preview := version.preview) is not None:
            is_cut = len(preview) == PREVIEW_CHARS  # its last space may not be the value's end
            what = (delimited(preview.rstrip(" ") if is_cut else preview), "")
        if self._past is not None and not self._past.previews:
            what = ("(select to see)", "dim")
        if version.op == "delete":
            what = ("✗ deleted", "warn")
        who = _short_writer(version.writer or "", version.caller or "")
        return (count(version.slot), ""), (when, "dim"), (who, "dim"), what

    @property
    def _width(self) -> int:
        return self._head.size.width or self.size.width

    def _title(self, key: str) -> tuple[Line, ...]:
        lines = key_lines(key, max(10, self._width - 1), KEY_LINES) if key else ()
        return tuple(((f" {line}", "strong"),) for line in lines)

    def _wrapped(self, words: str, style: str) -> tuple[Line, ...]:
        lines = wrap(words, max(10, self._width - 1), WORDS_LINES)
        return tuple(((f" {line}", style),) for line in lines)
