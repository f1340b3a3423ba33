"""The SQL tab: queries on the DuckDB file of the dashboard's own listener, including its history.

The prompt takes one SELECT, and only the visible rows of the result are drawn. The slider selects a
past slot, which a query can use as ``$slot``. Such a query runs again while the slider moves. A
query never blocks the screen, ends at its deadline, and can be cancelled.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime
from time import monotonic
from typing import ClassVar, Final

import msgspec
from rich.cells import cell_len
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Vertical
from textual.timer import Timer
from textual.widgets import Label, OptionList, Static
from textual.widgets.option_list import Option
from textual.worker import Worker

from trex_paxos.dashboard.feed import Feed, last_state
from trex_paxos.dashboard.sql_text import (
    History,
    Schema,
    filled,
    history_path,
    one_line,
    uses_slot,
    whole,
)
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.widgets.dialog import Dialog
from trex_paxos.dashboard.widgets.lines import Line, Lines, cut, width_of, wrap
from trex_paxos.dashboard.widgets.pane import Pane, Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.prompt import Prompt
from trex_paxos.dashboard.widgets.results import ResultTable
from trex_paxos.dashboard.widgets.slider import PAGE_SLOTS, Moment, SlotSlider
from trex_paxos.health.fmt import age, count, plural, visible
from trex_paxos.listeners.listener import Listener, ListenerStoppedError, NoStoreError
from trex_paxos.listeners.sql.queries import (
    QueryResult,
    SqlBusyError,
    SqlDeadlineError,
    SqlError,
    SqlInvalidError,
    SqlMemoryError,
    SqlRefusedError,
    SqlTooLargeError,
    SqlUnavailableError,
)
from trex_paxos.runtime.aio.thread_pool import Workers

DEADLINE_S: Final = 10.0
"""Time limit of a query, in seconds."""
SCRUB_S: Final = 0.1
"""The delay between a move of the slider and running the query again, in seconds."""
TICK_S: Final = 0.1
"""The interval at which the elapsed time of a running query is updated, in seconds."""
DETAIL_LINES: Final = 2
"""The number of lines below the table for the value of the selected cell."""
SCHEMA_FUNCTIONS: Final = 2_000
"""Maximum number of function names loaded for completion."""


class Question(msgspec.Struct, frozen=True):
    """A ready-made query."""

    title: str
    sql: str
    sql_by_ring: str = ""
    """Replaces ``sql`` if there are named rings. Low feature levels lack the tables of rings."""


QUESTIONS: Final = (
    Question(
        "who was down at the slot of the slider, and why",
        # A dead machine's members are removed, so only their last event shows them.
        "SELECT ring, id, state, why, since, error\n"
        "FROM member_health_at($slot) WHERE state <> 'up'\n"
        "UNION SELECT ring, id, event, why, time, error FROM member_events\n"
        "WHERE slot BETWEEN $slot - 9999 AND $slot\n"
        "QUALIFY event = 'left' AND slot = max(slot) OVER (PARTITION BY id) ORDER BY ring, id",
    ),
    Question(
        "what flapped in the last 10,000 slots",
        "SELECT id, event, why, count(*) AS times, max(time) AS last FROM member_events\n"
        "WHERE slot BETWEEN $slot - 9999 AND $slot AND event IN ('down', 'left')\n"
        "GROUP BY ALL ORDER BY times DESC, id",
    ),
    Question(
        "which keys changed just before, and by whom",
        # Low feature levels lack the column `writer`.
        "SELECT time, COLUMNS('^(key|writer)$'), old->>'value' AS old, new->>'value' AS new\n"
        "FROM history JOIN (SELECT slot, time FROM commits) USING (slot) WHERE kind = 'config'\n"
        "  AND slot BETWEEN $slot - 9999 AND $slot ORDER BY slot DESC LIMIT 20",
    ),
    Question(
        "who owns what",
        "SELECT replicas[1] AS owner, count(*) AS ranges,\n"
        "  round(100 * sum(end_token::HUGEINT - start_token + 1) / 2::DOUBLE ** 64, 2) AS percent\n"
        "FROM ring GROUP BY owner ORDER BY percent DESC, owner",
        "SELECT ring, member AS owner, ranges, round(100 * share, 2) AS percent\n"
        "FROM ring_shares ORDER BY ring, percent DESC, owner",
    ),
    Question(
        "members by zone",
        "SELECT zone, state, count(*) AS members, sum(weight)::BIGINT AS weight\n"
        "FROM members_at($slot) GROUP BY ALL ORDER BY ALL",
        "SELECT ring, zone, state, count(*) AS members, sum(weight)::BIGINT AS weight\n"
        "FROM ring_members_at($slot) GROUP BY ALL ORDER BY ALL",
    ),
    Question("members at the slot of the slider", "FROM members_at($slot) ORDER BY id"),
    Question("config at the slot of the slider", "FROM config_at($slot) ORDER BY key"),
    Question(
        "what changed in the last 100 slots",
        "SELECT slot, kind, op, key, old, new FROM history\n"
        "WHERE slot BETWEEN $slot - 99 AND $slot ORDER BY slot DESC",
    ),
    Question("what differs between the slot of the slider and now", "FROM diff($slot, $now)"),
    Question("leadership so far", "FROM ballots ORDER BY first_slot DESC"),
    Question(
        "largest commits",
        "SELECT slot, bytes, kind, key, ballot, time FROM commits\n"
        "ORDER BY bytes DESC, slot DESC LIMIT 20",
    ),
    Question(
        "commits by the minute",
        "SELECT date_trunc('minute', time) AS minute, count(*) AS commits,\n"
        "  sum(bytes)::BIGINT AS bytes\n"
        "FROM commits WHERE time IS NOT NULL GROUP BY minute ORDER BY minute DESC LIMIT 120",
    ),
    Question("where this listener is", "FROM listener"),
)
"""The queries that F2 offers."""

_SCHEMA_COLUMNS: Final = (
    "SELECT table_name, column_name FROM duckdb_columns()"
    " WHERE schema_name = 'main' AND NOT internal AND table_name NOT LIKE '%before_6'"
    " ORDER BY table_name, column_index"
)
_SCHEMA_MACROS: Final = (
    "SELECT function_name, parameters FROM duckdb_functions()"
    " WHERE schema_name = 'main' AND NOT internal AND function_type = 'table_macro'"
)
_SCHEMA_FUNCTIONS: Final = (
    "SELECT DISTINCT function_name FROM duckdb_functions()"
    " WHERE function_type IN ('scalar', 'aggregate', 'macro')"
    " AND regexp_full_match(function_name, '[a-z][a-z0-9_]+')"
    f" ORDER BY length(function_name), function_name LIMIT {SCHEMA_FUNCTIONS}"
)
_TIME_TITLE: Final = "Time: the slot that $slot stands for"
_OLDEST: Final = "SELECT history_from_slot FROM listener"
_MOMENT: Final = "SELECT slot, time, ballot, kind, key FROM commits WHERE slot = $slot"

_FAILURES: Final = (SqlError, NoStoreError, ListenerStoppedError, TimeoutError)
"""The errors that a query on the listener can raise."""


def advice_on(error: Exception) -> str:
    """What to do about a query that failed; "" for an unknown kind of error."""
    match error:
        case SqlRefusedError():
            return (
                "One SELECT at a time is run here, and it can only read what the listener stores. "
                "Changes are made with `trex config`, `trex members`, `trex lock`."
            )
        case SqlInvalidError():
            return "Tab completes names of tables and columns, F2 has ready-made questions."
        case SqlDeadlineError():
            return "Narrow it down: a range of slots in WHERE, fewer columns, a LIMIT."
        case SqlTooLargeError():
            return "Add a LIMIT, or count and sum instead of listing."
        case SqlMemoryError():
            return (
                "Query less data: select fewer columns, limit the range of slots, or avoid "
                "sorting everything."
            )
        case SqlBusyError():
            return "Other queries run at the same time: try again in a moment."
        case SqlUnavailableError() | ListenerStoppedError():
            return "The dashboard's own listener is stopping; start the dashboard again."
        case NoStoreError():
            return "Start the dashboard with a directory for its store to use SQL."
        case _:
            return ""


# --- ready-made questions -----------------------------------------------------------------------


class Questions(Dialog[Question | None]):
    """The dialog for choosing a ready-made query."""

    BINDINGS: ClassVar[list[BindingType]] = [Binding("escape,f2,q", "dismiss", "Close")]

    def __init__(self, *, has_named_rings: bool) -> None:
        super().__init__()
        self._questions: Final = [
            Question(each.title, each.sql_by_ring) if has_named_rings and each.sql_by_ring else each
            for each in QUESTIONS
        ]

    def compose(self) -> ComposeResult:
        """Create the list of queries and the preview of the highlighted query."""
        with Vertical(id="sql-questions"):
            yield OptionList(*(Option(each.title) for each in QUESTIONS), markup=False)
            yield Static(id="sql-question", markup=False)
        yield Label("Enter asks   ↑ ↓ choose   Esc closes", id="sql-questions-keys")

    def on_option_list_option_highlighted(self, event: OptionList.OptionHighlighted) -> None:
        """Preview the SQL of the highlighted query."""
        self.query_one("#sql-question", Static).update(self._questions[event.option_index].sql)

    def on_option_list_option_selected(self, event: OptionList.OptionSelected) -> None:
        """Close the dialog with the chosen query."""
        self.dismiss(self._questions[event.option_index])


# --- the tab ----------------------------------------------------------------------------------


class _Asked(msgspec.Struct, frozen=True):
    """A query as it was typed, with the values of ``$slot`` and ``$now``."""

    sql: str
    slot: int
    now: int


class SqlPane(Pane):
    """The tab for SQL queries on the store of the dashboard's own listener."""

    TITLE = "SQL"
    HELP = """
Queries run on the store of the dashboard's own listener, so they put no load on the voters. Run one
SELECT at a time. A query can only read, and is interrupted after 10 s. On an old cluster, the store
has only the recent history, unless you start `trex-dash` with `--dir`.

- as of the newest stored slot: `members`, `config`, `leases`, `ring` (the default one)
- all rings: `rings`, `ring_members`, `ring_ranges`, `ring_shares`, `member_health`
- nodes of a store: `ring_nodes`, `ring_health`, `ring_zone_loss`, `ring_plans`
- groups of workers: `partitions`, and `partition_of(key, count)` for the partition of a key
- the past: `commits` (every slot one row), `history` (every change, old and new row), `ballots`
  (who led when), `member_events` (who joined, left or went down)
- `listener`: where this listener is
- time travel: `members_at(slot)`, `member_health_at(slot)`, `config_at(slot)`, `diff(a, b)`;
  `slot_at('2027-01-03 14:03')` is the slot of a time

In a query `$slot` is the slot of the slider and `$now` the newest stored one. Moving the slider
reruns a query that uses `$slot`.

    SELECT id, zone, state FROM members WHERE zone = 'a'
    FROM config_at($slot) WHERE key LIKE 'limits/%'
    SELECT key, old, new FROM diff($slot, $now)

Times are in UTC in the tables, and local next to the slider. They come from the clock of the voter
that proposed the slot.

| Key | What it does |
|---|---|
| Enter, Ctrl+J | run the query; begin a new line |
| Tab, → | complete the word; a second Tab takes the next choice |
| ↑ ↓ | recall older and newer queries |
| F2 | offer ready-made questions (outside the prompt `a` too) |
| Esc | cancel the query that runs; else leave the prompt |
| 1 to 8 | choose a tab, while the prompt is empty |
| i or / | go back into the prompt |
| r | ask again |
| [ ], { } | move the slider by 1 slot, 100 slots, from wherever you are |
| arrows, PgUp, PgDn, Home, End | in the table: move |
| ← →, PgUp, PgDn, Home, End | on the slider: move by 1 or 100 slots, or to an end |
| Shift+← → | on the slider: move by 1 % |
| g | on the slider: type a slot |
| v, y | in the table: show the whole value; copy it |
"""
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("f2", "questions", "Questions"),
        Binding("a", "questions", show=False),
        Binding("escape", "leave", "Stop, leave"),
        Binding("i,slash", "prompt", "Prompt", key_display="/"),
        Binding("left_square_bracket", "slide(-1)", "Slide", key_display="[ ]"),
        Binding("right_square_bracket", "slide(1)", show=False),
        Binding("left_curly_bracket", f"slide(-{PAGE_SLOTS})", show=False),
        Binding("right_curly_bracket", f"slide({PAGE_SLOTS})", show=False),
        Binding("r", "again", "Again"),
        Binding("v", "value", "Whole"),
        Binding("y", "copy", "Copy"),
    ]

    def __init__(self, past: History | None = None) -> None:
        super().__init__()
        self._past = History(history_path()) if past is None else past
        self._thread = Workers("trex-history")
        self._listener: Listener | None = None
        self._oldest = 1
        self._stage = 0, False, False
        self._last: str | None = None
        """The last query, as it was typed."""
        self._work: Worker[None] | None = None
        """The running query."""
        self._begun_s = 0.0
        self._ticking: Timer | None = None
        self._scrubbing: Timer | None = None
        self._moved = False
        """True if the slider has moved since the query last ran."""
        self._outcome: Line = ()
        self._hints: Line = ()
        self._error = ""
        self._answered = False
        self._expanded = False

    def compose(self) -> ComposeResult:
        """Create the prompt, the slider, the status line, the result and the cell, from the top."""
        yield Panel("Query", Prompt(self._past), id="sql-query")
        yield Panel(_TIME_TITLE, SlotSlider(), id="sql-time")
        words, cell = Lines(id="sql-words"), Lines(id="sql-cell")
        yield Panel("Result", Lines(id="sql-status"), ResultTable(), words, cell)

    def on_mount(self) -> None:
        """Load the history of queries."""
        self._prompt = self.query_one(Prompt)
        self._slider = self.query_one(SlotSlider)
        self._rows = self.query_one(ResultTable)
        self._rows.display = False
        self.run_worker(self._remember_past(), group="history")
        self._draw_status()

    def on_unmount(self) -> None:
        """Stop the worker thread."""
        self._thread.close()

    async def _remember_past(self) -> None:
        await self._thread.run(self._past.load)
        self._draw_status()

    # --- the contract of a pane

    def show(self, view: View, feed: Feed) -> None:
        """Update the slider to the newest stored slot. This does not run the query again."""
        listener = feed.listener
        # Where the history begins is known only once a snapshot is stored and backfilled.
        status = listener.status
        stage = status.counters.get("resets", 0), bool(status.stored), status.filled is None
        if listener is not self._listener or stage != self._stage:
            if listener is not self._listener and self._listener is not None:
                self._slider.action_now()
            self._listener, self._stage = listener, stage
            self.run_worker(
                self._load_schema(listener), group="schema", exclusive=True, exit_on_error=False
            )
        self._slider.show(self._oldest - 1, _newest_slot(listener), view.now_ms)
        if not self._answered and not self._error:
            self._draw_words()

    def subject(self) -> Subject | None:
        """The slot, ballot, voter or member that the selected cell names; None for any other
        cell."""
        chosen = self._rows.selected if self._rows.display else None
        if chosen is None or chosen[2] is None:
            return None
        column, _, value = chosen
        match column:
            case "slot" | "first_slot" | "last_slot" | "joined_slot" | "updated_slot":
                kind = "slot"
            case "ballot" | "voter":
                kind = column
            case "id" | "owner" if isinstance(value, str):
                kind = "member"
            case _:
                return None
        return Subject(kind, str(value)) if isinstance(value, (int, str)) else None

    # --- what is known of the store

    async def _load_schema(self, listener: Listener) -> None:
        """Load the schema and the oldest slot of the history."""
        with suppress(*_FAILURES):
            found = await _rows_of(listener, _OLDEST)
            if found.rows and isinstance(found.rows[0][0], int):
                self._oldest = found.rows[0][0]
            begins = f". History begins at slot {count(self._oldest)}" if self._oldest > 1 else ""
            self.query_one("#sql-time", Panel).name_as(_TIME_TITLE + begins)
            self._prompt.schema = await _schema_of(listener)
            self._draw_status()

    # --- asking

    @on(Prompt.Submitted)
    def _submitted(self, event: Prompt.Submitted) -> None:
        self.ask(event.sql)

    def ask(self, sql: str) -> None:
        """Run ``sql`` now, cancelling any running query, and show the result."""
        if not sql.strip():
            return
        if self._past.add(sql):
            self.run_worker(self._keep(sql), group="history")
        self._last = sql
        self._run(sql)

    async def _keep(self, sql: str) -> None:
        await self._thread.run(self._past.save, sql)
        if self._past.trouble:
            self._draw_status()

    def _run(self, sql: str) -> None:
        self._stop()
        listener = self._listener
        if listener is None:
            self._fail("the stream of the voters is not joined yet", "Try again in a moment.")
            return
        self._begun_s = monotonic()
        self._ticking = self.set_interval(TICK_S, self._draw_status)
        self._work = self.run_worker(self._answer(listener, sql), group="sql")
        self._draw_status()

    async def _answer(self, listener: Listener, sql: str) -> None:
        now = _newest_slot(listener)
        slot = self._slider.slot
        asked = _Asked(sql, now if slot is None else min(slot, now), now)
        try:
            result = await _rows_of(listener, filled(sql, asked.slot, asked.now))
        except _FAILURES as error:
            self._ended()
            self._fail(str(error), advice_on(error))
        else:
            took_s = monotonic() - self._begun_s
            self._ended()
            self._show_result(asked, result, took_s)
        self._schedule_rerun()

    def _show_result(self, asked: _Asked, result: QueryResult, took_s: float) -> None:
        self._answered, self._error = True, ""
        self._rows.display = True
        self._rows.show(result)
        self._draw_words()
        rows = plural(len(result.rows), "row") if result.rows else "no rows"
        outcome: list[tuple[str, str]] = [
            (f" {rows}", "strong"),
            (f" in {_took(took_s)}, as of slot {count(result.slot)}", ""),
        ]
        if uses_slot(asked.sql):
            outcome.append((f", $slot {count(asked.slot)}", "strong"))
            if not result.rows and asked.slot == asked.now:
                outcome.append((" (now): move the slider into the past", "dim"))
        if result.lag > 0:
            outcome.append((f", {plural(result.lag, 'slot')} behind the tip", "dim"))
            if self._listener is not None and (why := self._listener.status.store_error):
                outcome.append((f". The store has stopped: {visible(why)}", "warn"))
        self._outcome = tuple(outcome)
        self._draw_status()

    def _fail(self, text: str, advice: str) -> None:
        self._error = f"{visible(text)}\n\n→ {advice}" if advice else visible(text)
        self._outcome = ((" ✗ not answered", "bad"),)
        self._rows.display = False
        self._draw_words()
        self._draw_status()

    def _ended(self) -> None:
        self._work = None
        if self._ticking is not None:
            self._ticking.stop()
            self._ticking = None

    def _stop(self) -> bool:
        """Cancel the running query, if any. The database is interrupted at once. Returns True if a
        query was running."""
        work = self._work
        if work is None:
            return False
        self._ended()
        work.cancel()
        return True

    # --- the slider

    @on(SlotSlider.Moved)
    def _slid(self) -> None:
        self._moved = True
        self._schedule_rerun()

    def _schedule_rerun(self) -> None:
        """If the slider has moved, schedule one rerun for all moves so far, but only after the
        running query has finished."""
        if self._moved and self._scrubbing is None and self._work is None:
            self._scrubbing = self.set_timer(SCRUB_S, self._scrub)

    def _scrub(self) -> None:
        self._scrubbing = None
        if self._work is not None or self._listener is None:
            return  # the end of that query schedules the rerun
        self._moved = False
        self.run_worker(self._ask_moment(self._listener), group="moment", exclusive=True)
        if self._last is not None and uses_slot(self._last):
            self._run(self._last)

    async def _ask_moment(self, listener: Listener) -> None:
        slot = self._slider.slot
        if slot is None:
            self._slider.set_moment(None)
            return
        with suppress(*_FAILURES):
            found = await _rows_of(listener, filled(_MOMENT, slot, slot))
            self._slider.set_moment(_moment_of(slot, found))

    # --- words

    @property
    def _width(self) -> int:
        """The width inside a panel."""
        return max(20, self._slider.size.width or self.size.width)

    def _draw_status(self) -> None:
        """Draw the status line."""
        status = self.query_one("#sql-status", Lines)
        if self._work is not None:
            took_ms = int((monotonic() - self._begun_s) * 1000)
            status.put((((" running ", "strong"), (age(took_ms), ""), ("   Esc cancels", "dim")),))
        elif self._hints:
            status.put((self._hints,))
        else:
            trouble = self._past.trouble
            status.put(((*self._outcome, (f"   {visible(trouble)}" if trouble else "", "dim")),))
        self.refresh_bindings()

    def _draw_words(self) -> None:
        """Draw the text in place of a result: the error, or an introduction."""
        words = self.query_one("#sql-words", Lines)
        words.display = not self._rows.display
        if self._rows.display:
            words.put(())
            return
        width = self._width - 2
        if self._error:
            words.put(_error_picture(self._error, width))
        else:
            words.put(self._introduction(width))

    def _introduction(self, width: int) -> tuple[Line, ...]:
        listener = self._listener
        if listener is not None and listener.stored is None:
            return (((" this listener keeps no store: there is nothing to query", "warn"),),)
        lines: list[Line] = []
        if listener is not None and not _newest_slot(listener):
            lines += [
                (
                    (
                        " nothing is stored yet: no slot has arrived since the dashboard started",
                        "warn",
                    ),
                ),
                (),
            ]
        sources = ", ".join(
            f"{each}…)" if each.endswith("(") else each for each in self._prompt.schema.sources
        )
        lines += [
            ((f" {line}", ""),)
            for line in wrap(
                f"No query has run yet. You can select from: {sources or '…'}", width, 4
            )
        ]
        examples = ("SELECT * FROM members", "FROM config_at($slot)", "FROM diff($slot, $now)")
        lines += [(), *(((f"   {each}", "key"),) for each in examples), ()]
        lines.append(
            ((cut(" F2 offers ready-made questions, and ? shows the help.", width), "dim"),)
        )
        return tuple(lines)

    @on(Prompt.Hinted)
    def _hinted(self, event: Prompt.Hinted) -> None:
        self._hints = _hints_picture(event.candidates, event.chosen, self._width)
        self._draw_status()

    @on(ResultTable.Moved)
    def _cell_chosen(self) -> None:
        self._draw_cell()

    def _draw_cell(self) -> None:
        cell = self.query_one("#sql-cell", Lines)
        chosen = self._rows.selected if self._rows.display else None
        cell.display = chosen is not None
        if chosen is None:
            return
        column, sql_type, value = chosen
        width = self._width
        most = max(3, self.size.height // 2) if self._expanded else DETAIL_LINES
        row, _ = self._rows.cursor
        head = f" row {count(row + 1)} of {count(self._rows.row_count)}, {one_line(column)} "
        text, beyond = whole(value, sql_type)
        cell.put(_cell_picture(head, text, beyond, width, most))

    def on_resize(self) -> None:
        """Wrap the texts for the new width."""
        if self.is_mounted:
            self._draw_words()
            self._draw_cell()

    # --- keys

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """True if ``action`` is possible now, and so enabled."""
        if not self.is_mounted:
            return True
        match action:
            case "leave":
                return self._work is not None or self.screen.focused is self._prompt
            case "copy" | "value":
                return self._rows.display and self._rows.selected is not None
            case "again":
                return self._last is not None
            case "prompt" | "slide":
                return self.screen.focused is not self._prompt
            case _:
                return super().check_action(action, parameters)

    def action_leave(self) -> None:
        """Cancel the running query; if there is none, leave the prompt."""
        took_s = monotonic() - self._begun_s
        if self._stop():
            self._moved = False
            self._outcome = ((f" cancelled after {_took(took_s)}", "warn"),)
            self._draw_status()
        elif self._rows.display:
            self._rows.focus()
        else:
            self._slider.focus()

    def action_prompt(self) -> None:
        """Focus the prompt."""
        self._prompt.focus()

    def action_slide(self, slots: int) -> None:
        """Move the slider, whichever widget has the focus."""
        self._slider.action_move(slots)

    def action_again(self) -> None:
        """Run the last query again."""
        if self._last is not None:
            self._run(self._last)

    def action_questions(self) -> None:
        """Let the operator choose a ready-made query, and run that query."""

        def chosen(question: Question | None) -> None:
            if question is not None:
                self._prompt.put(question.sql)
                self.ask(question.sql)

        has_named_rings = self._listener is not None and bool(last_state(self._listener).rings)
        self.app.push_screen(Questions(has_named_rings=has_named_rings), chosen)

    def action_value(self) -> None:
        """Switch between the cell's whole value and the value's beginning."""
        self._expanded = not self._expanded
        self._draw_cell()

    def action_copy(self) -> None:
        """Copy the value of the cell, with control characters escaped."""
        chosen = self._rows.selected
        if chosen is not None:
            text, beyond = whole(chosen[2], chosen[1])
            text = text.replace("\n", "\\n")
            self.app.copy_to_clipboard(text)
            part = "the first " if beyond else ""
            self.notify(f"copied {part}{plural(len(text), 'character')}", timeout=2)


async def _rows_of(listener: Listener, sql: str) -> QueryResult:
    """Run a query. Old rows are accepted, because the status line says if the store has stopped."""
    return await listener.sql(sql, read="stale", deadline_s=DEADLINE_S)


def _newest_slot(listener: Listener) -> int:
    """The slot that a query would see now; 0 if the listener has no DuckDB file.

    Before a query runs, the listener stores all applied slots, unless its DuckDB file has failed.
    """
    if listener.stored is None:
        return 0
    return listener.stored if listener.status.store_error else listener.applied


async def _schema_of(listener: Listener) -> Schema:
    """Query the listener's schema. Raises the errors of a query."""
    columns: dict[str, tuple[str, ...]] = {}
    found = await _rows_of(listener, _SCHEMA_COLUMNS)
    for table, column in found.rows:
        columns[str(table)] = (*columns.get(str(table), ()), str(column))
    macros: dict[str, tuple[str, ...]] = {}
    found = await _rows_of(listener, _SCHEMA_MACROS)
    now = str(listener.stored or 0)
    for name, parameters in found.rows:
        macros[str(name)] = tuple(map(str, parameters))
        columns[str(name)] = ()
        with suppress(SqlError):  # fails for a macro whose parameters are not slots
            slots = ", ".join(now for _ in parameters)
            empty = await _rows_of(listener, f"FROM {name}({slots}) LIMIT 0")
            columns[str(name)] = empty.columns
    found = await _rows_of(listener, _SCHEMA_FUNCTIONS)
    return Schema(columns, macros, tuple(str(row[0]) for row in found.rows))


def _moment_of(slot: int, found: QueryResult) -> Moment:
    if not found.rows:
        return Moment(slot, None, "", "")
    _, time, ballot, kind, key = found.rows[0]
    time_ms = None
    if isinstance(time, datetime):
        time_ms = int(time.replace(tzinfo=UTC).timestamp() * 1000)
    what = one_line(kind) if key is None else f"{one_line(kind)} {one_line(key)}"
    return Moment(slot, time_ms, one_line(ballot), what)


def _took(seconds: float) -> str:
    if seconds < 1:
        return f"{seconds * 1000:.0f} ms" if seconds >= 0.01 else f"{seconds * 1000:.1f} ms"
    return f"{seconds:.1f} s"


def _hints_picture(candidates: tuple[str, ...], chosen: int, width: int) -> Line:
    """The completions in one line of ``width`` columns.

    The completion that is or will be inserted is highlighted. ``chosen`` is the index of the
    inserted completion, or -1 if none is inserted yet.
    """
    pieces: list[tuple[str, str]] = []
    first = max(0, chosen - 2)
    for at, each in enumerate(candidates[first:], first):
        if at == chosen:
            tone = "cursor"
        elif at == 0 and chosen < 0:
            tone = "key"
        else:
            tone = "dim"
        if width_of((*pieces, (each, tone))) > width - 6:
            pieces.append(("  …", "dim"))
            break
        pieces += [("  " if pieces else " Tab ", "dim"), (each, tone)]
    return tuple(pieces)


def _error_picture(error: str, width: int) -> tuple[Line, ...]:
    """The error text. Line breaks are kept, so that position markers stay aligned."""
    lines: list[Line] = []
    for number, line in enumerate(error.split("\n")):
        if line.startswith("→"):
            lines += [((f" {part}", "strong"),) for part in wrap(line, width - 1, 4)]
        elif number == 0:
            lines += [((f" {part}", "bad"),) for part in wrap(f"✗ {line}", width - 1, 6)]
        else:
            lines.append(((cut(f" {line}", width), ""),))
    return tuple(lines)


def _cell_picture(head: str, text: str, beyond: int, width: int, lines_max: int) -> Sequence[Line]:
    """The label ``head`` and the value ``text`` in at most ``lines_max`` lines, with a note of how
    much is left out. ``beyond`` characters have been cut from ``text`` already."""
    columns = max(10, width - 1 - cell_len(head))
    parts: list[str] = []
    at = 0
    while at < len(text) and len(parts) <= lines_max:
        end = text.find("\n", at, at + columns)
        end = min(len(text), at + columns) if end < 0 else end
        while cell_len(text[at:end]) > columns:
            end -= 1
        parts.append(text[at:end])
        at = end + 1 if text[end : end + 1] == "\n" else end
    shown = parts[:lines_max]
    if beyond or len(parts) > lines_max:
        left = len(text) - sum(map(len, shown)) + beyond
        note = f"… {count(left)} more (v: all, y: copy)"
        shown[-1] = cut(shown[-1], max(1, columns - len(note))).rstrip("…") + note
    indent = " " * cell_len(head)
    return tuple(
        ((head if number == 0 else indent, "dim"), (part, ""))
        for number, part in enumerate(shown or [""])
    )
