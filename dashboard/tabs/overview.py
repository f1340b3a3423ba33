"""The Overview tab: the panels Voters, Rings, Leadership, Traffic and Events."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final

import msgspec
from rich.cells import cell_len
from textual.app import ComposeResult

from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.monitoring.vitals import STALL_MS
from trex_paxos.core.wire.messages import Ballot, Seat
from trex_paxos.dashboard.feed import Feed
from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.ring_standings import RingStanding, RingStandings
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs import ring_table
from trex_paxos.dashboard.tabs.service import headline, service_name
from trex_paxos.dashboard.widgets.columns import Column, arranged
from trex_paxos.dashboard.widgets.eventlog import EventLog
from trex_paxos.dashboard.widgets.graphs import Graphs
from trex_paxos.dashboard.widgets.header import NOW_MS, whole_age
from trex_paxos.dashboard.widgets.lines import Line, Lines, Picture, width_of
from trex_paxos.dashboard.widgets.pane import Pane, Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import GUTTER, Cell, RowTable
from trex_paxos.dashboard.widgets.slots import SLOT_LEGEND, SlotLane
from trex_paxos.dashboard.widgets.timeline import Timeline
from trex_paxos.health.evidence.heard import (
    VoterView,
    has_fallen_silent,
    is_missing,
    silent_after_ms,
)
from trex_paxos.health.evidence.majority import DORMANT, Health
from trex_paxos.health.finding import LEVELS, SIGNS, Level
from trex_paxos.health.fmt import age, count, micros, one_line, size
from trex_paxos.listeners.listener import replica_of

COLUMNS: Final = (
    Column("sign", "", 1),
    Column("voter", "id", 2, grows=1, right=True),
    Column("role", "role", 9),
    Column("promised", "ballot", 8, grows=3, right=True),
    Column("accepted", "accepted", 10, rank=3, right=True),
    Column("fixed", "committed", 10, right=True),
    Column("applied", "applied", 10, rank=2, right=True),
    Column("journal", "journal", 9, rank=6, right=True),
    Column("p50", "fsync p50", 9, rank=5, right=True),
    Column("p99", "fsync p99", 9, rank=1, right=True),
    Column("heard", "heard", 10, grows=2, right=True),
    Column("address", "address", 7, rank=4),
    Column("version", "version", 8, rank=7, grows=4, right=True),
    Column("snapshot", "snapshot", 10, rank=10, right=True),
    Column("free", "disk free", 9, rank=9, right=True),
    Column("up", "up for", 7, rank=8, right=True),
)
"""The columns of the voters' table. On a narrow screen, the highest rank is dropped first."""
ROLE_STYLES: Final = {"leader": "lead cursor", "candidate": "stand", "polling": "poll"}
EVENTS_LINES_MIN: Final = 3
MIDDLE_LINES_MIN: Final = 7
"""The least heights of Events, and of Leadership and Traffic, with their titles."""
RINGS_HEIGHT_MIN: Final = 24
"""In a lower tab the rings have one line, however few voters there are."""
RING_ROWS_MIN: Final = 3
"""A panel that had to scroll with fewer rows would say less than that line."""


def is_silent(view: View, voter: VoterView) -> bool:
    """True if the heartbeat of ``voter`` is overdue."""
    return voter.heard_ms is None or view.now_ms - voter.heard_ms > silent_after_ms(voter)


def voter_addresses(feed: Feed) -> dict[int, str]:
    """Each voter's address for clients, from the log or else from the cluster file."""
    places: list[VoterEntry | Seat] = [*feed.cluster.voters, *replica_of(feed.listener).seats]
    return {at.id: one_line(with_port(at.host, at.client_port)) for at in places if at.host}


def voter_columns(address_width: int, width: int) -> tuple[Column, ...]:
    """COLUMNS for a table of ``width``, whose longest address takes ``address_width`` cells.

    An address is shown whole or not at all, and an address that does not fit takes no room from
    other columns.
    """
    at = next(at for at, column in enumerate(COLUMNS) if column.name == "address")
    columns = list(COLUMNS)
    columns[at] = msgspec.structs.replace(COLUMNS[at], width=max(COLUMNS[at].width, address_width))
    if at not in dict(arranged(columns, width - len(GUTTER))):
        columns[at] = msgspec.structs.replace(columns[at], rank=len(COLUMNS))
    return tuple(columns)


def voter_cells(view: View, voter: VoterView, level: Level, address: str = "") -> tuple[Cell, ...]:
    """The row of ``voter``, with a cell for each of COLUMNS. A silent voter's values are dimmed.
    ``level`` is the severity of the voter's worst finding."""
    silent, digest = is_silent(view, voter), voter.digest
    tone = "dim" if silent else ""
    if not silent and digest is not None and digest.role == "leader":
        tone = "lead"
    sign: Cell = (SIGNS[level], level)
    name: Cell = (str(voter.voter), tone)
    is_dormant = voter.voter in view.dormant
    if voter.heard_ms is None or digest is None or is_dormant:
        blank: Cell = ("", tone)
        known = {"sign": sign, "voter": name, "address": (address, tone)}
        if is_dormant:  # the figures of its last heartbeat are from before the recovery
            known["role"] = (DORMANT, "warn")
        else:
            known |= {"role": ("?", "dim"), "heard": ("never", "warn")}
        return tuple(known.get(column.name, blank) for column in COLUMNS)
    ago_ms = view.now_ms - voter.heard_ms
    heard_words = f"{whole_age(ago_ms)} ago" if silent or ago_ms >= NOW_MS else "now"
    role = digest.role
    if voter.silent or has_fallen_silent(view, voter):
        role = "silent"
    elif view.is_in_gap or is_missing(view, voter):
        role, tone = "unknown", "dim"
    behind = digest.fixed < view.tip_slot and not silent
    plain: tuple[tuple[str, str], ...] = (
        ("promised", str(digest.promised)),
        ("accepted", count(digest.last_accepted)),
        ("applied", count(digest.applied)),
        ("journal", size(digest.journal_bytes)),
        ("p50", micros(digest.fsync_p50_us or digest.fsync_us)),
        ("p99", micros(digest.fsync_p99_us)),
        ("address", address),
        ("version", digest.version),
        ("snapshot", count(digest.snapshot_slot) if digest.snapshot_slot else "-"),
        ("free", size(digest.free_bytes)),
        ("up", age(digest.uptime_s * 1000)),
    )
    cells: dict[str, Cell] = {name: (words, tone) for name, words in plain}
    cells["sign"], cells["voter"] = sign, name
    cells["role"] = (role, tone if silent else ROLE_STYLES.get(digest.role, ""))
    cells["fixed"] = (count(digest.fixed), tone or ("note" if behind else ""))
    cells["heard"] = (heard_words, tone)
    if role == "silent":  # a failure, as in the voter's lane and its event
        cells["sign"], cells["role"] = (SIGNS["bad"], "bad"), (role, "bad")
        cells["heard"] = (heard_words, "bad")
    elif role == "unknown":
        cells["sign"], cells["role"] = ("?", tone), (role, tone)
    if digest.waits.sync_ms > STALL_MS and not silent:
        cells["p99"] = ("stalled", "bad")
    if not digest.has_room:
        cells["free"] = (f"FULL {size(digest.free_bytes)}", "bad")
    return tuple(cells[column.name] for column in COLUMNS)


def voter_levels(view: View) -> Mapping[int, Level]:
    """The level of the most severe finding about each voter."""
    levels: dict[int, Level] = {each.voter: "ok" for each in view.voters}
    for finding in judgement.findings(view):
        kind, _, name = finding.subject.partition(" ")
        if kind == "voter" and name.isdigit() and int(name) in levels:
            worst = max(levels[int(name)], finding.level, key=LEVELS.index)
            levels[int(name)] = worst
    return levels


def user_lines(view: View, rings: Line, width: int, *, is_shared: bool) -> Picture:
    """The lines about the ``rings`` and the service, if there are any. With ``is_shared`` they
    share a line."""
    if is_shared and rings:
        return ((*rings, ("  ", ""), *headline(view, width - width_of(rings) - 2)),)
    lines = (rings,) if rings else ()
    return (*lines, headline(view, width)) if service_name(view) else lines


def leadership_title(health: Health) -> tuple[str, Level]:
    """The title that names the leader, and the level that colours it."""
    if health.leader and health.writes:
        return f"voter {health.leader} leads", "ok"
    if health.writes is None:
        return "the leader is not known", "warn"
    return f"voter {health.leader} leads, no writes" if health.leader else "nobody leads", "bad"


def ballot_note(ballot: Ballot) -> str:
    """The three parts of ``ballot`` by name, because it looks like a version number."""
    parts = f"era {ballot.era}, round {ballot.round}, voter {ballot.voter}"
    return f"─ ballot {ballot} = {parts}" if ballot.round else ""


def events_note(view: View) -> str:
    """What the list of events lacks."""
    if view.followed is None or view.followed.ready:
        return view.reach
    return "may be missing: the dashboard has not caught up with the log"


class VotersTable(RowTable[int]):
    """The table with one row for each voter."""

    def action_move(self, by: int) -> None:
        """Move the cursor by ``by`` rows. Past the last row, focus the next widget."""
        at = self._cursor + by
        if at >= self.row_count:
            self.screen.focus_next()
        else:
            super().action_move(by)


class Overview(Pane):
    """The tab that shows voters, ballots, slots, rates and events."""

    TITLE: ClassVar[str] = "Overview"
    HELP: ClassVar[str] = """\
**Voters.** One row each, with the same roles as in `trex status`. A *follower* that misses its
*leader* starts *polling*: it asks whether the others miss it too. If a majority does, it becomes a
*candidate*. *ballot* is the highest that the voter has promised, and it refuses lower ones. A
ballot is written as era.round.voter: the era grows when the set of voters changes, the round grows
with each attempt to lead, and the voter is the candidate. *accepted* is the highest slot on
the voter's disk, *committed* is the highest that it knows to be committed, and *applied* is the
highest that it has applied to its state. *fsync* is how long the voter's disk takes to make a vote
durable: commits wait for the quickest majority of these. *heard* should rarely exceed 1.5 s,
because each voter sends a heartbeat every 900 ms, and the leader every 80 ms. *address*, in a wide
window, is where clients reach the voter.

**Rings.** A row for each ring, the worst first. Its members *serve* `■` (they are up), *fail* `✗`
their check, *drain* `◐`, or are *silent* `□` because their lease has ended. The *other* ones `·`
are stopped, starting, joining, set down or on standby. A ring is *sick* if it has a warning or a
failure. Press tab to get here: Enter opens the ring in the tab Members. With one ring, or in a low
window, one line names the sick rings, and says how many of their members are up.

**Leadership.** A timeline for each voter, with the present at the right. `━ 0.17.3` is the leader
under that ballot, `▒` a candidate, `░` polling, `·` a follower, and `×` silent.
`?` is unknown: no voter was heard, because all were down or the stream to this dashboard had a gap.
In a low window, voters that have only been followers are hidden. Press tab to get here: ← → move,
and a sentence describes the selected period. **p** and **n** go to the previous and next change,
**[** and **]** show more or less time, home and end go to the oldest time and to now.

**Traffic.** The slots committed in each second, and the time from proposal to commit that 99 % of
them stay below (p99). `_` is zero, and `·` is a second without data. Below are the newest slots:
`○` proposed, `◔ ◑ ◕` accepted by few, half or most voters, `●` committed. In a healthy cluster
nearly all are committed. ← → choose one.

**Events.** The newest at the bottom. ↑ ↓ move through them, and end resumes following new events.
`▸` stands for an election, or for many similar events, at the time of the last one: Enter lists the
steps. From before the dashboard was opened, only changes of members and leaders are known, and the
title says how far back they reach. The last change of leader and the largest burst of faults stay
*pinned* at the top for an hour.
"""

    def compose(self) -> ComposeResult:
        """Create the panels. The style sheet places them."""
        table = VotersTable(COLUMNS, id="voters")
        yield Panel("Voters", table, Lines(id="users"), id="voters-panel")
        yield Panel("Rings", ring_table.RingsTable(ring_table.COLUMNS), id="rings-panel")
        yield Panel("Leadership", Timeline(id="timeline"), id="leadership")
        yield Panel("Traffic", Graphs(id="graphs"), SlotLane(id="slots"), id="traffic")
        yield Panel("Events", EventLog(id="log"), id="events")

    def on_mount(self) -> None:
        """Focus the voters' table."""
        self._view = View()
        self._grid = ""
        self._standings = RingStandings()
        self._rings: Mapping[str, RingStanding] = {}
        self._ring_lines: dict[int, Line] = {}
        """The one line for ``_rings``, by width, so that a frame need not build it again."""
        self.query_one("#rings-panel").border_subtitle = f"{ring_table.BAR_LEGEND}   enter: open"
        self.query_one("#leadership").border_subtitle = "p n: previous, next change   \\[ ]: zoom"
        self.query_one("#traffic").border_subtitle = SLOT_LEGEND
        self._events = self.query_one("#events", Panel)
        self._events.border_subtitle = "↑ ↓: scroll   enter: details"
        self.query_one(VotersTable).focus()

    def on_resize(self) -> None:
        """Lay the parts out for the new size."""
        self._lay_out()

    def on_descendant_focus(self) -> None:
        """The timeline needs another line while it has the focus."""
        self._lay_out()

    def show(self, view: View, feed: Feed) -> None:
        """Draw ``view``. Cheap when nothing changed."""
        self._view = view
        self._show_rings(self._standings.of(view))
        self._lay_out()
        levels = voter_levels(view)
        well = sum(
            levels[each.voter] in ("ok", "note") and not is_silent(view, each)
            for each in view.voters
        )
        health = judgement.health_of(view)
        how = "unknown" if health.state == "unknown" else f"{well} of {len(levels)} well"
        self.query_one("#voters-panel", Panel).name_as(f"Voters: {how}", ballot_note(view.led))
        words, level = leadership_title(health)
        leadership = self.query_one("#leadership", Panel)
        leadership.name_as(f"Leadership: {SIGNS[level]} {words}")
        if not leadership.has_class(f"-{level}"):
            leadership.set_classes(f"-{level}")
        by_id = {each.voter: each for each in view.voters}
        known = voter_addresses(feed)
        addresses = {voter: known.get(voter, "?") for voter in by_id}
        table = self.query_one(VotersTable)
        longest = max(map(cell_len, addresses.values()), default=0)
        table.set_columns(voter_columns(longest, table.size.width))
        table.show(
            tuple(by_id),
            lambda voter: voter_cells(view, by_id[voter], levels[voter], addresses[voter]),
        )
        self.query_one(Timeline).show(view)
        self.query_one(SlotLane).show(view)
        self.query_one(Graphs).show(view)
        self.query_one(EventLog).show(view, feed.listener.name)
        self._events.name_as("Events", events_note(view))

    def _show_rings(self, rings: Mapping[str, RingStanding]) -> None:
        if rings is self._rings:
            return
        self._rings, self._ring_lines = rings, {}
        panel = self.query_one("#rings-panel", Panel)
        panel.name_as(ring_table.rings_title(rings))
        worst = next((each.level for each in rings.values()), "ok")
        if not panel.has_class(f"-{worst}"):
            panel.set_classes(f"-{worst}")
        table = self.query_one(ring_table.RingsTable)
        table.show(tuple(rings), lambda name: ring_table.ring_cells(rings[name]))

    def subject(self) -> Subject | None:
        """The selection in the widget that has the focus."""
        for part in (self.query_one(Timeline), self.query_one(SlotLane), self.query_one(EventLog)):
            if part.has_focus:
                return part.subject()
        if self.query_one(ring_table.RingsTable).has_focus:
            return None  # the verdict's explanation has the advice on rings
        voter = self.query_one(VotersTable).selected
        return None if voter is None else Subject("voter", str(voter))

    def _lay_out(self) -> None:
        """Share the height among the panels, and fill the lines below the voters."""
        view, is_large = self._view, self.screen.has_class("-large")
        voters, edges = len(view.voters), 2 if is_large else 1
        left = self.size.height - (edges + 1 + voters)
        lanes = edges + voters + 2  # with the axis and the legend
        has_service = bool(service_name(view))
        # The focus has no part in this, or the key tab could make the panel come and go.
        rings = self._rings_height(left - has_service - max(MIDDLE_LINES_MIN, lanes + edges), edges)
        is_shared = has_service and left - MIDDLE_LINES_MIN - EVENTS_LINES_MIN < 2
        width = self.size.width - 2 * edges
        line_width = width * 2 // 3 if is_shared else width
        line = () if rings else self._rings_line(line_width)
        users = user_lines(view, line, width, is_shared=is_shared)
        self.query_one("#users", Lines).put(users)
        left -= len(users) + rings
        if not is_large and self.query_one(Timeline).has_focus:
            lanes += 1  # a description of two lines replaces the legend
        middle = lanes + 2 if is_large else max(lanes, left // 2 + 1)
        middle = max(MIDDLE_LINES_MIN, min(middle, left - EVENTS_LINES_MIN))
        grid = f"{self.size.height - left - rings} {rings or ''} {middle} 1fr"
        if grid != self._grid:
            self._grid = grid
            self.query_one(VotersTable).styles.height = voters + 1
            if not rings and self.query_one(ring_table.RingsTable).has_focus:
                self.query_one(VotersTable).focus()
            self.set_class(bool(rings), "-rings")
            self.set_styles(f"grid-rows: {grid};")

    def _rings_height(self, room: int, edges: int) -> int:
        """The lines that the panel Rings gets of the ``room`` that it shares with Events, which
        keep a fifth of the tab. 0 means no panel."""
        rings, frame = len(self._rings), edges + 1  # with the heading
        rows = min(rings, room - self.size.height // 5 - frame)
        fits = self.size.height >= RINGS_HEIGHT_MIN and rows >= min(rings, RING_ROWS_MIN)
        return frame + rows if rings > 1 and fits else 0

    def _rings_line(self, width: int) -> Line:
        if self._rings and width not in self._ring_lines:
            self._ring_lines[width] = ring_table.rings_line(self._rings, width)
        return self._ring_lines.get(width, ())
