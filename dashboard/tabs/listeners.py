"""The Listeners tab: the state of every listener.

A few listeners are shown in a table sorted by lag, hundreds in a heat map with one character each.
The data is each listener's last report, received directly or through a voter, together with the
report's age.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any, ClassVar, Final, TypeAlias

import msgspec
from rich.segment import Segment
from textual import events, on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.geometry import Region, Size
from textual.message import Message
from textual.scroll_view import ScrollView
from textual.strip import Strip

from trex_paxos.core.eras import JUMP_SLOTS, slots_between
from trex_paxos.core.stream.freshness import STALE_MS
from trex_paxos.core.stream.listener_faults import (
    Fault,
    has_old_ring,
    is_failed_start,
    problems_of,
    unconfirmed_ms,
    worst_problem,
)
from trex_paxos.core.stream.roster import BEHIND_MS
from trex_paxos.dashboard.feed import Feed
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.list_pane import ListPane
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.lines import Line, Lines, Piece, labelled, look, wrap
from trex_paxos.dashboard.widgets.pane import Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import Cell, RowTable, line_of, short_name
from trex_paxos.dashboard.widgets.table import cursor_style
from trex_paxos.health.evidence.heard import (
    ListenerView,
    is_hidden_by_gap,
    is_overdue,
    lag_slots,
    listener_silent_ms,
    replaced_listeners,
)
from trex_paxos.health.fmt import age, count, plural, version_order
from trex_paxos.health.judge.listeners import TEXTS, fault_words

Key: TypeAlias = tuple[str, int]
"""The identity of a listener: (name, instance)."""

MAP_LISTENERS: Final = 40
"""With more listeners than this, the heat map is the default."""
BEHIND_BAD_MS: Final = 10_000
"""A listener that has been behind for longer than this will not recover by repairs."""
STARTING_S: Final = 10
"""Within this uptime, a listener that is not ready counts as starting, not as behind."""
NO_LISTENERS: Final = (
    "No listener has reported yet. Each `trex agent`, `trex-listener` and program with a listener "
    "appears here within seconds of its start."
)
NO_MATCH: Final = "No name begins with this text. Escape shows all again."


class Standing(msgspec.Struct, frozen=True, gc=False):
    """A listener's state for display.

    ``rank`` rises with severity, ``mark`` is the character on the map, and ``stale`` means that the
    listener's report is old.
    """

    rank: int
    mark: str
    sign: str
    word: str
    tone: str
    stale: bool


OVERDUE: Final = Standing(3, "~", "~", "overdue", "note", True)
"""A listener that was at the tip, but whose report of the newer slots is late."""
UNKNOWN: Final = Standing(3, "?", "?", "unknown", "dim", True)
"""A listener whose reports may have been lost in a gap of the dashboard's own stream."""
PROBLEM_WORDS: Final = {
    Fault.STALE_FILE: "stale file",
    Fault.CANNOT_JOIN: "cannot join",
    Fault.RELOAD_REFUSED: "not reloaded",
}
LEGEND: Final = (
    ("·", "ok", "at tip"),
    ("◦", "dim", "starting"),
    ("~", "note", "overdue"),
    ("+", "note", "behind"),
    ("#", "warn", "over 3 s"),
    ("@", "bad", "over 10 s"),
    ("×", "bad", "silent"),
)
"""The characters of the map, the mildest first: (mark, tone, meaning)."""


def standing(listener: ListenerView, now_ms: int, limit_ms: int, tip_slot: int = 0) -> Standing:
    """The state of ``listener`` at ``now_ms``: silent after ``limit_ms`` without a report.
    ``tip_slot`` is the cluster's newest slot."""
    report = listener.report
    unheard_ms = now_ms - listener.heard_ms
    stale = is_overdue(listener, now_ms, limit_ms)
    if report.leaving:
        return Standing(0, "-", "-", "left", "dim", stale)
    if is_failed_start(report):
        return Standing(4, "!", "!", "cannot start", "warn", stale)
    if unheard_ms > limit_ms:
        return Standing(6, "×", "✗", f"silent {age(unheard_ms)}", "bad", True)
    if not report.ready and report.uptime_s < STARTING_S:
        return Standing(2, "◦", "◦", "starting", "dim", stale)
    by_report = _standing_by_lag if report.age_ms is None else _standing_by_age
    reported = by_report(listener, stale=stale)
    if report.problems and reported.tone != "bad" and (problem := worst_problem(report)):
        return Standing(4, "!", "!", PROBLEM_WORDS[problem], "warn", stale)
    if stale and reported.tone == "ok" and report.applied < tip_slot:
        return OVERDUE
    return reported


def _standing_by_lag(listener: ListenerView, *, stale: bool) -> Standing:
    report = listener.report
    behind_ms = report.behind_ms
    if behind_ms > BEHIND_BAD_MS:
        return Standing(5, "@", "✗", f"behind {age(behind_ms)}", "bad", stale)
    if behind_ms >= BEHIND_MS:
        return Standing(4, "#", "!", f"behind {age(behind_ms)}", "warn", stale)
    if behind_ms > 0 or not report.ready:
        return Standing(3, "+", "·", f"behind {age(behind_ms)}", "note", stale)
    return Standing(1, "·", "✓", "at tip", "ok", stale)


def _standing_by_age(listener: ListenerView, *, stale: bool) -> Standing:
    report = listener.report
    age_ms = unconfirmed_ms(report)
    if has_old_ring(report):
        return Standing(5, "@", "✗", f"{age(age_ms)} old", "bad", stale)
    if age_ms >= STALE_MS:
        return Standing(4, "#", "!", f"{age(age_ms)} old", "warn", stale)
    if report.applied < report.tip or not report.ready:
        return Standing(3, "+", "·", f"{age(age_ms)} old", "note", stale)
    return Standing(1, "·", "✓", "at tip", "ok", stale)


COLUMNS: Final = (
    Column("state", "state", 15),
    Column("name", "name", 10, grows=20, is_name=True),
    Column("lag", "lag", 6, right=True),
    Column("applied", "applied", 8, rank=1, right=True, grows=4),
    Column("heard", "heard", 8, right=True),
    Column("repairs", "repairs", 8, rank=3, right=True),
    Column("gaps", "gaps", 5, rank=5, right=True),
    Column("catchups", "catch-ups", 9, rank=4, right=True),
    Column("resets", "resets", 6, rank=6, right=True),
    Column("version", "version", 8, rank=2, grows=8),
    Column("uptime", "up for", 7, rank=7, right=True),
    Column("stored", "stored", 9, rank=8, right=True, grows=4),
)


def ordered(
    listeners: Mapping[Key, ListenerView],
    standings: Mapping[Key, Standing],
    order: str,
    *,
    reverse: bool = False,
) -> list[Key]:
    """The keys of ``standings``, sorted by the column ``order``. The worst, highest or oldest come
    first; names run from A to Z, and versions from old to new. ``reverse`` reverses the order."""

    def rank(key: Key) -> tuple[Any, ...]:
        listener = listeners[key]
        report = listener.report
        match order:
            case "lag":
                rank = standings[key].rank
                # Healthy listeners differ only in when they reported: keep their rows in place.
                applied = report.applied if rank > 1 else 0
                return (-rank, -report.behind_ms, applied, key)
            case "repairs":
                return (-report.repairs, key)
            case "version":
                return (version_order(report.version), key)
            case "heard":
                return (listener.heard_ms, key)
            case _:
                return key

    return sorted(standings, key=rank, reverse=reverse)


class HeatMap(ScrollView, can_focus=True):
    """A map with one character for each listener, sorted by name so that positions are stable."""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("left", "move(-1, 0)", "Left", show=False),
        Binding("right", "move(1, 0)", "Right", show=False),
        Binding("up", "move(0, -1)", "Up", show=False),
        Binding("down", "move(0, 1)", "Down", show=False),
        Binding("home", "edge(0)", "First", show=False),
        Binding("end", "edge(1)", "Last", show=False),
    ]

    class Moved(Message):
        """The cursor is on another listener."""

    def __init__(self) -> None:
        super().__init__()
        self._keys: Sequence[Key] = ()
        self._marks: tuple[tuple[str, str], ...] = ()
        self._cursor = 0
        self._across = 1
        self._pitch = 1
        self.was_moved = False
        """True once the cursor has left the place where it began."""

    def show(self, keys: Sequence[Key], standings: Mapping[Key, Standing]) -> None:
        """Show one mark for each listener in ``keys``, as given in ``standings``. Only lines that
        changed are drawn."""
        key = self.selected
        marks = tuple((standings[each].mark, standings[each].tone) for each in keys)
        before, self._marks = self._marks, marks
        moved = keys != self._keys
        self._keys = keys
        if moved:
            self._cursor = keys.index(key) if key in keys else 0
            if self.selected != key:
                self.post_message(self.Moved())
        if self._lay_out() or len(before) != len(marks):
            self.refresh()
            return
        across = self._across
        for y in range(self.scroll_offset.y, self.scroll_offset.y + self.size.height):
            part = slice(y * across, (y + 1) * across)
            if before[part] != marks[part]:
                self._redraw(y)

    @property
    def selected(self) -> Key | None:
        """The listener under the cursor."""
        return self._keys[self._cursor] if self._cursor < len(self._keys) else None

    def select(self, key: Key) -> None:
        """Put the cursor on ``key``, if that listener is on the map."""
        if key in self._keys:
            self._go(self._keys.index(key))

    def _lay_out(self) -> bool:
        width = max(1, self.size.width)
        pitch = 2 if len(self._keys) * 2 <= width * max(1, self.size.height) else 1
        across = max(1, width // pitch)
        lines = -(-len(self._keys) // across)
        if (across, pitch, lines) == (self._across, self._pitch, self.virtual_size.height):
            return False
        self._across, self._pitch = across, pitch
        self.virtual_size = Size(0, lines)
        return True

    def _redraw(self, line: int) -> None:
        y = line - self.scroll_offset.y
        if 0 <= y < self.size.height:
            self.refresh(Region(0, y, self.size.width, 1))

    def _go(self, at: int) -> None:
        if not 0 <= at < len(self._keys) or at == self._cursor:
            return
        self._redraw(self._cursor // self._across)
        self._cursor, self.was_moved = at, True
        line = at // self._across
        self._redraw(line)
        top, height = self.scroll_offset.y, max(1, self.size.height)
        if not top <= line < top + height:
            self.scroll_to(y=line if line < top else line - height + 1, animate=False, force=True)
        self.post_message(self.Moved())

    def action_move(self, by: int, lines: int) -> None:
        """Move the cursor by ``by`` cells and ``lines`` lines."""
        at = self._cursor + by + lines * self._across
        self._go(min(at, len(self._keys) - 1) if lines > 0 else at)

    def action_edge(self, end: int) -> None:
        """Move the cursor to the first listener if ``end`` is 0, else to the last."""
        self._go(len(self._keys) - 1 if end else 0)

    def on_click(self, event: events.Click) -> None:
        """Move the cursor to the clicked listener."""
        offset = event.get_content_offset(self)
        if offset is not None:
            line = offset.y + self.scroll_offset.y
            self._go(line * self._across + min(self._across - 1, offset.x // self._pitch))

    def on_resize(self) -> None:
        """Lay the map out for the new width."""
        self._lay_out()
        self.refresh()

    def watch_has_focus(self, focused: bool) -> None:
        """Redraw, because the style of the cursor depends on the focus."""
        super().watch_has_focus(focused)
        self.refresh()

    def render_line(self, y: int) -> Strip:
        """Render one line, with one segment for each run of a style and one for the cursor."""
        width = self.size.width
        base = self.rich_style
        first = (y + self.scroll_offset.y) * self._across
        marks = self._marks[first : first + self._across]
        if not marks:
            return Strip.blank(width, base)
        gap = " " * (self._pitch - 1)
        styles = {tone: look(self, tone) for tone in {tone for _, tone in marks}}
        segments: list[Segment] = []
        run, running = "", ""
        for at, (mark, tone) in enumerate(marks, first):
            here = at == self._cursor
            if run and (here or tone != running):
                segments.append(Segment(run, styles[running]))
                run = ""
            if here:
                segments.append(Segment(mark, cursor_style(self)))
                segments.append(Segment(gap, base))
            else:
                run, running = run + mark + gap, tone
        if run:
            segments.append(Segment(run, styles[running]))
        return Strip(segments).adjust_cell_length(width, base)


class ListenersPane(ListPane):
    """The tab that shows the state of every listener."""

    TITLE = "Listeners"
    ORDERS = ("lag", "name", "repairs", "version", "heard")
    ASCENDING = ("name", "version")
    ORDER_ALIASES: ClassVar[dict[str, str]] = {"state": "lag"}
    HELP = """\
A **listener** follows the stream of committed slots. It never votes, and no commit waits for it.
Listeners slow commits only if they fill the leader's uplink, which can happen on a slow link
without multicast. The script `trex-shape-link` prevents that.

This tab shows each listener's last report.

## Reading a row
| State | What it means |
|---|---|
| `✓ at tip` | the listener has applied every slot that it knows to be committed |
| `· 80 ms old` | something is missing: usually one lost datagram, being repaired |
| `! 3.2 s old` | no majority of the voters has confirmed its ring for three seconds |
| `✗ 12 s old` | the same for over ten seconds: look at its network and load |
| `! behind 3.2 s` | a listener that reports no age has lacked slots so long |
| `! stale file`, `! cannot join`, `! not reloaded` | run `trex agent status` on that machine |
| `~ overdue` | its next report is late, and the cluster has newer slots |
| `✗ silent 48 s` | no recent report has arrived: it is stopped, or cut off |
| `~ unknown` | the stream to this dashboard has or had a gap. On the map, that is `?` |
| `◦ starting` | it is in its first seconds, and not yet ready |

**lag** is how many slots the listener lacked at its last report. If that report or its ring is old,
the lag counts up to the cluster's newest slot. **heard** is how long ago the report came
(`via`: a voter passed the report on). The total rate of reports is limited, so the more listeners
there are, the less often each one reports. Old values are dimmed and marked with `~`, because they
may no longer be true.

## Its counters, since it started
- **gaps**: how often a slot was missing when a later one came. A few are normal.
- **repairs**: requests it multicast for missing slots; a voter or another listener multicasts the
  answer once, for all. If this rises at all listeners, the network is losing datagrams. If it rises
  at only one, check that machine.
- **catch-ups**: it was too far behind for repair, or had no data yet, and fetched from an archive
  over TCP.
- **resets**: it was so far behind that the log no longer reached back: it took a whole snapshot
  and jumped. Its subscribers saw one `Reset` with the exact difference.
- **stored**: the newest slot in its DuckDB file, and so the newest that SQL there can see.

`≠` marks a version that most others do not run. `twice` marks one name used by two processes:
give each listener its own name. `here` marks this dashboard, which is a listener too.

## Keys
`o` sorts by the next column, and so does a click on a heading. `r` reverses the order. `/` shows
only the names that begin with a text, until `escape`. `m` switches between map and table.

## The map
One character for each listener, in order of name, so that each keeps its place:
`·` at tip, `◦` starting, `~` overdue, `+` behind, `#` over 3 s, `@` over 10 s, `×` silent,
`!` an agent with a problem.
"""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("m", "map", "Map/table", tooltip="One character each, or a row each"),
        Binding("o", "sort", "Order", tooltip="Sort by the next column"),
        Binding("r", "reverse", "Reverse", show=False, tooltip="Turn the order round"),
        Binding(
            "slash",
            "filter",
            "Filter",
            key_display="/",
            tooltip="Only names that begin with a text",
        ),
        Binding("escape", "unfilter", "All", show=False, tooltip="All names again"),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__("names that begin with…", id=id)
        self._table: Final[RowTable[Key]] = RowTable(COLUMNS)
        self._map: Final = HeatMap()
        self._summary: Final = Lines(classes="summary")
        self._legend: Final = Lines(classes="summary")
        self._detail: Final = Lines(classes="detail")
        self._panel: Final = Panel(
            "Listeners", self._summary, self._filter, self._table, self._map, self._legend
        )
        self._selection: Final = Panel("", self._detail, id="listener")
        self._view = View()
        self._standings: dict[Key, Standing] = {}
        self._twice: frozenset[str] = frozenset()
        self._here = ""
        """The name of the dashboard's own listener."""
        self._version = ""
        """The version that most listeners run."""
        self._chosen: bool | None = None
        """True if the operator chose the map, False for the table; None: no choice was made."""
        self._mapped = False
        self._seen: tuple[object, ...] = ()

    def compose(self) -> ComposeResult:
        """Create the summary, the filter, the table, the map and the details."""
        yield self._panel
        yield self._selection

    def on_mount(self) -> None:
        """Begin with the table."""
        self._map.display = self._legend.display = False
        pairs: list[Piece] = []
        for mark, tone, meaning in LEGEND:
            pairs += [(f" {mark}", tone), (f" {meaning} ", "dim")]
        self._legend.put([tuple(pairs)])

    def on_resize(self) -> None:
        """Redraw the texts for the new width."""
        if self._seen:
            self.call_after_refresh(self._draw)

    # --- what is shown

    def show(self, view: View, feed: Feed) -> None:
        """Draw ``view``. Without new reports, draw at most once a second."""
        seen = (view.listeners, view.voters, view.now_ms // 1000)
        unchanged = (
            len(self._seen) == len(seen)
            and self._seen[0] is seen[0]
            and self._seen[1] is seen[1]
            and self._seen[2] == seen[2]
        )
        if unchanged:
            return
        self._seen = seen
        self._view = view
        self._here = feed.listener.name
        self._draw()

    def _draw(self) -> None:
        view = self._view
        limit_ms = listener_silent_ms(view)
        now_ms, tip_slot = view.now_ms, view.tip_slot
        replaced = replaced_listeners(view)
        everyone = {
            key: standing(listener, now_ms, limit_ms, tip_slot)
            for key, listener in view.listeners.items()
            if key not in replaced
        }
        if is_hidden_by_gap(view, limit_ms):
            for key, each in everyone.items():
                if each.mark == "×" and not view.listeners[key].silent:
                    everyone[key] = UNKNOWN
        # A silent listener does not count: a killed process returns under the same name.
        live = Counter(name for (name, _), each in everyone.items() if 0 < each.rank < 6)
        self._twice = frozenset(name for name, times in live.items() if times > 1)
        versions = Counter(
            each.report.version for key, each in view.listeners.items() if key in everyone
        )
        self._version = max(
            versions, key=lambda each: (versions[each], version_order(each)), default=""
        )
        prefix = self._filter.value
        self._standings = (
            {key: each for key, each in everyone.items() if key[0].startswith(prefix)}
            if prefix
            else everyone
        )
        self._draw_summary(everyone, versions)
        mapped = len(everyone) > MAP_LISTENERS if self._chosen is None else self._chosen
        mapped = mapped and bool(self._standings)  # the table says why it is empty
        if mapped != self._mapped:
            self._swap(mapped=mapped)
        if mapped:
            self._map.show(sorted(self._standings), self._standings)
        else:
            order = ordered(view.listeners, self._standings, self._order, reverse=self._reverse)
            empty = NO_MATCH if everyone else NO_LISTENERS
            self._table.show(order, self._cells, order=self._sorted_by, empty=empty)
        self._draw_detail()

    def _swap(self, *, mapped: bool) -> None:
        # The map also comes by itself, as more listeners are heard. Nobody has chosen a row then.
        selected = None if self._chosen is None and mapped else self._selected
        focused = self._table.has_focus or self._map.has_focus
        self._mapped = mapped
        self._map.display = self._legend.display = mapped
        self._table.display = not mapped
        if mapped:
            self._map.show(sorted(self._standings), self._standings)
            if selected is not None:
                self._map.select(selected)
        elif selected is not None and self._map.was_moved:  # or else the worst come into sight
            order = ordered(self._view.listeners, self._standings, self._order)
            self._table.show(order, self._cells)
            self._table.select(selected)
        if focused:
            (self._map if mapped else self._table).focus()

    @property
    def _selected(self) -> Key | None:
        return self._map.selected if self._mapped else self._table.selected

    def _cells(self, key: Key) -> tuple[Cell, ...]:
        listener = self._view.listeners.get(key)
        how = self._standings.get(key)
        if listener is None or how is None:
            return tuple(("", "") for _ in COLUMNS)
        report = listener.report
        lag = slots_between(report.applied, report.applied + lag_slots(self._view, listener))
        old = "dim" if how.stale else ""
        name = f"{key[0]} (twice)" if key[0] in self._twice else key[0]
        version = report.version if report.version == self._version else f"≠{report.version}"
        state = f"{'~' if how.stale and how.rank < 6 else how.sign} {how.word}"
        return (
            (state, how.tone if not how.stale or how.rank == 6 else "dim"),
            (name, "warn" if key[0] in self._twice else old),
            (count(lag), old or ("warn" if lag else "")),
            (count(report.applied), old),
            ("here" if key[0] == self._here else self._heard(listener), old),
            (count(report.repairs), old),
            (count(report.gaps), old),
            (count(report.catchups), old),
            (count(report.resets), old),
            (version, "warn" if version.startswith("≠") else old),
            (age(report.uptime_s * 1000), old),
            ("-" if report.stored < 0 else count(report.stored), old),
        )

    def _heard(self, listener: ListenerView) -> str:
        seconds = max(0, self._view.now_ms - listener.heard_ms) // 1000
        if not seconds:
            ago = "now"
        elif seconds < 120:
            ago = f"{seconds} s"
        else:
            ago = age(seconds * 1000)
        return ago if listener.direct else f"{ago} via"

    def _draw_summary(self, everyone: Mapping[Key, Standing], versions: Mapping[str, int]) -> None:
        self._panel.name_as(self._counts(everyone))
        sentences = [*self._oddities(versions), *self._largest_lag(everyone), *self._voter_totals()]
        lines = wrap(" ".join(sentences), self._width - 2, 2)
        self._summary.put([((f" {line}", ""),) for line in lines])

    @property
    def _width(self) -> int:
        return max(20, self._summary.size.width or self.size.width)

    def _counts(self, everyone: Mapping[Key, Standing]) -> str:
        if not everyone:
            return "Listeners"
        marks = Counter(map(attrgetter("mark"), everyone.values()))
        text = f"{plural(len(everyone), 'listener')}: {count(marks['·'])} at tip"
        if marks["!"]:
            text += f", {count(marks['!'])} with a problem (!)"
        far_behind = marks["#"] + marks["@"]
        text += f", {count(marks['+'] + far_behind)} behind"
        if far_behind:
            text += f" ({count(far_behind)} over {BEHIND_MS // 1000} s)"
        text += f", {count(marks['×'])} silent"
        if marks["~"]:
            text += f", {count(marks['~'])} overdue"
        if marks["?"]:
            text += f", {count(marks['?'])} unknown"
        if marks["◦"]:
            text += f", {count(marks['◦'])} starting"
        return text

    def _largest_lag(self, everyone: Mapping[Key, Standing]) -> list[str]:
        view = self._view
        suspects = [key for key, each in everyone.items() if each.tone != "ok"]
        worst = max(suspects, key=lambda key: lag_slots(view, view.listeners[key]), default=None)
        if worst is None or not (lag := lag_slots(view, view.listeners[worst])):
            return []
        by = plural(lag, "slot") if lag < JUMP_SLOTS else "a recovery or restore"
        return [f"{line_of(worst[0])} lags most, by {by}."]

    def _voter_totals(self) -> list[str]:
        """A sentence with the voters' counts of listeners, if they know more than the dashboard.

        A voter's heartbeat lists only a few listeners at a time.
        """
        totals = [voter.digest.listeners for voter in self._view.voters if voter.digest is not None]
        known = max((digest.known for digest in totals), default=0)
        if known <= len(self._view.listeners):
            return []
        behind = max(digest.behind for digest in totals)
        silent = max(digest.silent for digest in totals)
        return [f"The voters know {count(known)}: {count(behind)} behind, {count(silent)} silent."]

    def _oddities(self, versions: Mapping[str, int]) -> list[str]:
        words = []
        heard = [voter.digest for voter in self._view.voters if voter.digest and not voter.silent]
        if vanished := max((digest.listeners.vanished for digest in heard), default=0):
            words.append(f"! {count(vanished)} silent for minutes: see `trex listeners`.")
        if len(versions) > 1:
            most = sorted(versions, key=lambda each: (-versions[each], version_order(each)))[:4]
            mixed = ", ".join(f"{versions[each]} on {line_of(each) or '?'}" for each in most)
            words.append(f"! Versions differ: {mixed}.")
        elif self._version:
            words.append(f"All run version {line_of(self._version)}.")
        if self._twice:
            names = ", ".join(line_of(name) for name in sorted(self._twice)[:3])
            words.append(f"! Used twice: {names}.")
        if self._filter.value:
            matches = self._filter.summary(len(self._standings), "name begins", "names begin")
            words.insert(0, f"{matches}.")
        return words

    def _draw_detail(self) -> None:
        key = self._selected
        self._selection.display = key in self._standings
        if key is None or (how := self._standings.get(key)) is None:
            return
        listener, width = self._view.listeners[key], self._width
        self._selection.name_as(f"Listener {short_name(line_of(key[0]), width - 20)}")
        lines = [self._headline(listener, how)]
        for fault, problem in problems_of(listener.report).items():
            wrapped = wrap(fault_words(fault, problem), width - 2, 2)
            lines += [((f" {text}", TEXTS[fault].level),) for text in wrapped]
        if key[0] in self._twice:
            lines.append(((" ! Another process uses this name too.", "warn"),))
        numbers = _numbers(key, listener, lag_slots(self._view, listener))
        lines += [((" ", ""), *line) for line in labelled(numbers, width - 1)]
        self._detail.put(lines)

    def _headline(self, listener: ListenerView, how: Standing) -> Line:
        heard = self._heard(listener).removesuffix(" via")
        words = "It was heard" if listener.direct else "It was heard through a voter"
        words += " just now." if heard == "now" else f" {heard} ago."
        late = " Its report is late." if how.stale else ""
        return (f" {how.sign} {how.word}", how.tone), (f"   {words}{late}", "")

    # --- what is selected

    def subject(self) -> Subject | None:
        """The listener under the cursor."""
        key = self._selected
        return None if key is None else Subject("listener", key[0], key[1])

    @on(RowTable.Moved)
    @on(HeatMap.Moved)
    def _moved(self) -> None:
        self._draw_detail()

    def action_map(self) -> None:
        """Switch between the map and the table."""
        self._chosen = not self._mapped
        self._draw()

    def action_unfilter(self) -> None:
        """Clear the filter."""
        self._filter.forget()
        self._focus_list()
        self._draw()

    def _focus_list(self) -> None:
        (self._map if self._mapped else self._table).focus()


def _numbers(key: Key, listener: ListenerView, lag: int) -> dict[str, str]:
    report = listener.report
    return {
        "Applied": f"{count(report.applied)} of {count(report.applied + lag)}",
        "Stored": "nothing" if report.stored < 0 else count(report.stored),
        "Gaps": count(report.gaps),
        "Repairs": count(report.repairs),
        "Catch-ups": count(report.catchups),
        "Resets": count(report.resets),
        "Up for": age(report.uptime_s * 1000),
        "Version": line_of(report.version) or "unknown",
        "Instance": f"{key[1]:x}",
    }
