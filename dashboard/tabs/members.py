"""The Members tab: the members, their shares of the ring, and the data that moves.

The ring is computed in a thread from the immutable state, so that even 100,000 tokens never block
the screen. Only the parts that a change touches are recomputed.
"""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from typing import ClassVar, Final

import msgspec
from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.containers import Horizontal, Vertical
from textual.widgets import Input

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import BY_STATE, condition_of
from trex_paxos.core.metadata.members.marks import own_attributes
from trex_paxos.core.metadata.nodes.transitions import has_nodes
from trex_paxos.core.metadata.rings import members_of, ring_name_of
from trex_paxos.core.metadata.rings.ring import member_tokens
from trex_paxos.core.metadata.state import EMPTY, MetadataState
from trex_paxos.dashboard.durations import Durations
from trex_paxos.dashboard.feed import Feed, last_state
from trex_paxos.dashboard.placement import (
    NOWHERE,
    Passing,
    ShownRing,
    current,
    explain_member,
    pause_after,
    place,
    ranges_of,
    share,
    shown_state,
    token_text,
)
from trex_paxos.dashboard.state.ring_standings import RingStanding, RingStandings
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.findings_strip import FindingsStrip
from trex_paxos.dashboard.tabs.gone_strip import GoneStrip
from trex_paxos.dashboard.tabs.list_pane import FilterInput, ListPane
from trex_paxos.dashboard.tabs.member_words import key_lines, why_down
from trex_paxos.dashboard.tabs.ring_findings import (
    SIGNS,
    in_words,
    report_style,
    why_waiting,
)
from trex_paxos.dashboard.tabs.ring_list import RingList
from trex_paxos.dashboard.widgets.columns import Column, needed_width
from trex_paxos.dashboard.widgets.lines import Line, Lines, cut, flowed, labelled, wrap
from trex_paxos.dashboard.widgets.pane import Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.ring import RingPicture
from trex_paxos.dashboard.widgets.rows import GUTTER, Cell, RowTable, line_of, short_name
from trex_paxos.health.evidence.evidence import holding_lease
from trex_paxos.health.fmt import as_markdown, count, delimited, moment, one_line, pairs, plural
from trex_paxos.runtime.aio.thread_pool import Workers

FLOWS_SHOWN: Final = 3
"""The number of transfers between two members shown for each move of data, the largest first."""
RANGE_COLUMNS: Final = 30
"""The details list one range for this many columns."""
DETAIL_LINES_MIN: Final = 5
"""The details may take this many lines, or a quarter of the tab if that is more."""
FINDINGS_LINES_MIN: Final = 5
"""The findings may take this many lines, or a quarter of the tab if that is more."""
WIDE_COLUMNS: Final = 110
"""From this screen width on, zones and shares come before the picture, too."""
SETTLE_S: Final = 1.0
"""While the listener catches up, a state is laid out only once it has lasted this long."""
PICTURE_COLUMNS: Final = 26
"""The least width of the picture. It grows up to two fifths of the screen."""
ADDRESS_COLUMNS: Final = 24
"""An address of up to this length is shown whole, or left to the details."""

STATES: Final = {
    "down": ("✗", "bad"),
    "returning": ("◑", "warn"),
    "draining": ("◐", "warn"),
    "joining": ("◌", "note"),
    "up": ("●", "ok"),
    "current": ("●", "ok"),
    "standby": ("○", ""),
}
"""The sign and the style of each state of a member or status of a node, the most urgent first."""
CHECK_FAILS: Final = ("failing", "starting")

COLUMNS: Final = (
    Column("letter", "", 1),
    Column("state", "state", 10),
    Column("for", "for", 7, right=True),
    Column("id", "id", 8, grows=45, is_name=True),
    Column("zone", "zone", 6, rank=3, grows=6, is_name=True),
    Column("share", "share", 7, rank=2, right=True),
    Column("ranges", "ranges", 6, rank=4, right=True),
    Column("held", "co-owns", 7, rank=5, right=True),
    Column("weight", "weight", 6, rank=6, right=True),
    Column("lease", "lease", 7, rank=7, right=True),
    Column("address", "address", 7, rank=9, grows=12, is_name=True),
    Column("since", "since slot", 10, rank=8, right=True),
)
NODE_COLUMNS: Final = (
    COLUMNS[0],
    Column("state", "status", 11),
    *COLUMNS[2:7],
    Column("held", "stores", 7, right=True),
    *COLUMNS[8:],
)
"""The columns for the ring of a data store."""


def ordered(placement: ShownRing, order: str, prefix: str, *, reverse: bool) -> Sequence[str]:
    """The ids of the members that begin with ``prefix``, sorted by the column ``order``: the
    largest share first, ids from A to Z, or members that are not up first. ``reverse`` reverses the
    order."""
    members = placement.members
    ids: Sequence[str] = placement.by_share
    if order == "id":
        ids = list(members)
    if prefix:
        ids = [name for name in ids if name.startswith(prefix)]
    if order == "state":
        # The few members whose check fails must not drown among the silent ones of a dead zone.
        ids = sorted(ids, key=lambda name: condition_of(members[name]).why not in CHECK_FAILS)
        ranks = {state: at for at, state in enumerate(STATES)}
        ids = sorted(ids, key=lambda name: ranks.get(shown_state(members[name]), len(ranks)))
    return ids[::-1] if reverse else ids


class MembersPane(ListPane):
    """The tab that shows the members and the data moves of one ring at a time."""

    TITLE = "Members"
    ORDERS = ("state", "id", "share")
    ASCENDING = ("id", "state")
    HELP = """\
A **member** is one of your servers. It has an id, a weight and a state, and may have an address and
a zone. The **ring** says which member gets which key. Every listener derives the same ring from the
same members, so a lookup needs no request.

## How the ring works
A key is hashed to a **token**, a number from 0 to 2^64 - 1. Each member has some tokens too, more
with a higher weight. A key belongs to the first member's token at or above its own, and wraps
round at the end: that member is the **first owner**. Going on upward, members of other zones follow
until there are `ring/replication_factor` **owners**. In a store, each has a copy of the key.

So a member that comes or goes only moves the ranges next to its tokens.

## Several rings
The members whose ids begin with the prefix of a **named ring** form a ring of their own; all others
form the ring `default`. This tab lists the rings by name, and shows one of them. `f` filters the
list by a part of the name, and `n` goes to the next ring in it. The tab begins with the worst ring
if one is sick, or else with the first that has nodes of a store.

## The picture
Tokens run clockwise from the top. The band has the colour of the first owner, as in the table, and
is dim where that member does not serve. The outer line marks the selected member.
A joining or draining member owns nothing, so it has no arc.

The middle says *by range*, or *by share* if the ranges are too small to draw: then each member has
one arc. More than 26 members all have one colour. `z` colours the band by zone. By range, the outer
line then also shows the ranges that the selected member co-owns.

With `NO_COLOR`, letters stand for the colours, and small letters for dim ones (`#` and `·` for more
than 26). `●` marks the selected member, and `○` what it co-owns.

## States
| State | |
|---|---|
| `● up` | owns ranges |
| `✗ down` | does not work, **but still owns its ranges**: a short outage moves nothing |
| `✗ stopped`, `✗ silent`, `✗ failing` | down, because its process has stopped, its lease has \
ended, or its check fails |
| `◌ joining` | owns nothing yet; it takes its ranges when it says that it is up |
| `◐ draining` | owns nothing any more, and gets no new requests |

The **nodes of a store** have a status instead.

| Status | |
|---|---|
| `● current` | has every acknowledged write of its ranges |
| `✗ down` | has stopped or is cut off, **and keeps its ranges** |
| `◑ returning` | runs again, gets new writes, and copies its ranges again |
| `◌ joining` | is new, and copies the ranges that a plan will give it |

A node that fails to store writes is **reported**, and steps down. An operator can also hold one
out. While it is still current, it has the sign `✗`, or `!` if it is held out.

## Findings
They say what share of the ring lacks working owners, who is reported and why, who is down, whom
each return and each plan waits for, why an automatic removal is held back, who runs in another zone
than its own, and what the loss of a zone would cost, for the zone where it costs most.
`e` lists all of these lines.

*Gone in the last hour* counts the members of all rings that have left and are not back. `l` lists
them, with the time and the reason.

## Moves
The members that are drained or joining, and the last change. A ring with nodes or a plan has more:

What every draining member has to hand over, and what every joining member will take once it is
up: from whom, to whom, how much of the ring (a part that two members must copy counts twice; to
`nobody`: there are fewer copies than before). *Last change* is the last time that ranges passed
from members to others while you looked. TRex says who must copy what; copying is the members' task.

## The table
Members that are down come first. The picture makes way for long ids, zones and addresses.
**for** says how long a member has had its state; `>` means longer than the dashboard's history.
**share** is the part of the ring of which the member is the first owner, and **ranges** is the
number of ranges in that part. **co-owns** is the part of which it is any owner, so that column
adds up to the replication factor. For nodes it is called **stores**.
**lease**: the member leaves by itself if that lease expires. A node goes down instead.

## Keys
`o` sort by state, id or share, `r` reverse, `/` filter by the start of the id, `k` who owns a key,
`f` find a ring, `n` the next ring,
`p` with or without the picture, `z` zones, `escape` back, `enter` or
`e` explain the one selected. A click on the band selects the first owner there.

`k` also shows the member that `pick` returns, which gets the requests for the key.

With `--admin`, `d` drains the selected member, or ends its drain.
"""

    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("n", "ring", "Ring", tooltip="Show the next ring"),
        Binding("f", "find", "Find ring", show=False, tooltip="Filter the rings by name"),
        Binding("o", "sort", "Order", show=False, tooltip="By state, id or share"),
        Binding("r", "reverse", "Reverse", show=False, tooltip="Reverse the order"),
        Binding("slash", "filter", "Filter", key_display="/", tooltip="Filter by id prefix"),
        Binding("k", "key", "Key", tooltip="Who owns a key"),
        Binding("p", "picture", "Picture", tooltip="With or without the picture of the ring"),
        Binding("z", "zones", "Zones", tooltip="Show the zones in the picture"),
        Binding("l", "gone", "Gone", show=False, tooltip="List the members that have gone"),
        Binding("escape", "back", "Back", show=False, tooltip="All ids again, no key"),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__("ids that begin with…", id=id)
        self._table: Final[RowTable[str]] = RowTable(COLUMNS)
        self._durations: Final = Durations("member", "state")
        self._picture: Final = RingPicture()
        self._legend: Final = Lines(classes="legend")
        self._moves: Final = Lines(classes="moves")
        self._summary: Final = Lines(classes="summary")
        self._detail: Final = Lines(classes="detail")
        self._findings: Final = FindingsStrip()
        self._gone: Final = GoneStrip()
        self._key: Final = FilterInput("a key: who owns it?")
        self._left: Final = Vertical(
            Panel("Ring", self._picture, self._legend, id="ring"),
            Panel("Moves", self._moves),
            classes="members-left",
        )
        self._table_panel: Final = Panel("", self._summary, self._filter, self._table, id="roll")
        self._detail_panel: Final = Panel("", self._key, self._detail, id="member")
        self._findings_panel: Final = Panel("Findings", self._findings, id="findings")
        self._ring_list: Final = RingList()
        self._standings: Final = RingStandings()
        self._rings: Mapping[str, RingStanding] = {}
        self._view = View()
        self._state: MetadataState = EMPTY
        self._placement: ShownRing = NOWHERE
        self._chosen: str | None = None
        """The name of the ring that the user has chosen."""
        self._wants_picture: bool | None = None
        """The user's choice; None shows the picture if there is room."""
        self._left_width = self._right_width = PICTURE_COLUMNS
        self._why_down = ""
        self._working = False
        self._was_ready = False
        """True once the listener has caught up for the first time."""
        self._settled_s = 0.0
        """The monotonic time before which the state is likely to be replaced by the next one."""
        self._is_early = True
        """True if the layout is of a state that the listener only passed while it caught up."""
        self._thread: Final = Workers("trex-placement")
        self._next_s = 0.0
        """The monotonic time before which no new layout is computed."""
        self._rows: Sequence[str] = ()
        self._ordered_of: ShownRing | None = None
        self._ordered_as: tuple[object, ...] = ()

    def compose(self) -> ComposeResult:
        """Put the picture and the moves on the left, the table and the details on the right, and
        the findings below both. The list of rings is above all."""
        yield self._ring_list
        with Horizontal():
            yield self._left
            yield Vertical(self._table_panel, self._detail_panel, classes="members-right")
        yield self._gone
        yield self._findings_panel

    # --- what is shown

    def on_unmount(self) -> None:
        """Stop the worker thread."""
        self._thread.close()

    def has_content(self, view: View, feed: Feed) -> bool:
        """True if there is a member or a named ring, or if a member has gone."""
        state = last_state(feed.listener)
        return bool(state.members or state.rings) or any(line.is_gone for line in view.log)

    def show(self, view: View, feed: Feed) -> None:
        """Draw the members and the ring of the newest state, as soon as the layout is computed."""
        self._view = view
        if (rings := self._standings.of(view)) is not self._rings:
            # Only at the first look: later, the ring must not change under the reader's eyes.
            if self._chosen is None and self._state is EMPTY:
                self._chosen = next((name for name in rings if rings[name].is_sick), None)
            self._rings = rings
            self._draw_ring_list()
        self._was_ready |= feed.listener.ready
        if last_state(feed.listener) is not self._state:
            is_behind = not self._was_ready and feed.listener.status.lag > 0
            self._settled_s = time.monotonic() + SETTLE_S if is_behind else 0.0
            had_rings, self._state = bool(self._state.rings), last_state(feed.listener)
            if had_rings != bool(self._state.rings):
                self.refresh_bindings()
            self._draw_summary()
        self._work()
        self._findings.follow(self._placement, self._state, view.now_ms)
        self._gone.show(view, self._state.members)
        if self._durations.have_changed(view.now_ms):
            self._fill_table()
        if self._durations.should_read():
            self.run_worker(self._durations.read(feed.listener), group="durations")
        if self._placement.has_nodes or self._placement.has_absences:  # findings have durations too
            self._draw_findings()

    @property
    def placement(self) -> ShownRing:
        """The ring's shares and data moves as last computed, which may lag behind the state.

        See :func:`dashboard.placement.current`.
        """
        return self._placement

    @property
    def _ring_name(self) -> str:
        """The name of the ring to show.

        That is the chosen ring while it exists, or else the first ring of a data store, or else the
        first ring with members.
        """
        state = self._state
        if self._chosen is not None and self._chosen in ("", *state.rings):
            return self._chosen
        names = ("", *state.rings)
        if state.nodes:
            return next(name for name in names if has_nodes(state, name))
        return next((name for name in names if any(members_of(state, name))), "")

    def _ring_names(self, state: MetadataState, shown: str) -> list[str]:
        """The rings to choose from. An empty default ring is left out, unless it is ``shown``."""
        has_default = not shown or any(members_of(state))
        return ["", *state.rings] if has_default else list(state.rings)

    def _draw_ring_list(self) -> None:
        name = self._ring_name
        width = max(20, self.size.width - self._ring_list.styles.gutter.width)
        self._ring_list.show(self._ring_names(self._state, name), name, self._rings, width)

    def _work(self) -> None:
        """Compute the layout of the newest state in a thread, if the state has changed."""
        name = self._ring_name
        if self._working or time.monotonic() < self._settled_s:
            return
        was_early, self._is_early = self._is_early, not self._was_ready
        if current(self._placement, self._state, name):
            return
        may_pause = name == self._placement.name and was_early == self._is_early
        if may_pause and time.monotonic() < self._next_s:
            return
        # Catching up moves no data, and listing its moves takes far longer than a new layout.
        before = None if was_early or self._placement is NOWHERE else self._placement
        self._working = True
        placing = self._place(self._state, before, name)
        self.run_worker(placing, group="placement", exit_on_error=True)

    async def _place(self, state: MetadataState, before: ShownRing | None, name: str) -> None:
        began_s = time.monotonic()
        try:
            self._placement = await self._thread.run(
                place, state, before, name, abandon_on_cancel=True
            )
        finally:
            took_s = time.monotonic() - began_s
            self._next_s = began_s + took_s + pause_after(took_s)
            self._working = False
        self._why_down = why_down(self._placement)
        self._findings.follow(self._placement, self._state, self._view.now_ms)
        self._draw()

    def _draw(self) -> None:
        if not self.is_mounted:
            return
        self._share_width()
        self._draw_ring_list()
        self._draw_picture()
        self._fill_table()
        self._draw_summary()
        self._draw_moves()
        self._draw_detail()
        self._draw_findings()

    def _share_width(self) -> None:
        """Give the picture what the table leaves. A narrow table must show whole ids and
        addresses, and a wide table also the zones."""
        width = self.size.width
        if not width:  # another tab is shown
            return
        is_wide = width >= WIDE_COLUMNS
        needed = sum(
            needed_width(column, self._placement.longest.get(column.name, 0))
            for column in self._ranked_columns()
            if column.rank <= (COLUMNS[4].rank if is_wide else 1)
        )
        edges = self._table_panel.styles.gutter.width + self._table.styles.scrollbar_size_vertical
        spare = width - needed - len(GUTTER) - edges
        is_shown = spare >= PICTURE_COLUMNS if self._wants_picture is None else self._wants_picture
        columns = max(PICTURE_COLUMNS, min(spare, width * 2 // 5))
        self._left.styles.width, self._left.display = columns, is_shown
        # The texts are wrapped now, and the new sizes are known only after the next layout.
        gutter = self._table_panel.styles.gutter.width
        self._left_width = columns - gutter - self._left.styles.gutter.width
        self._right_width = max(20, width - gutter - (columns if is_shown else 0))

    def _draw_findings(self) -> None:
        lines_max = max(FINDINGS_LINES_MIN, self.size.height // 4)
        width = max(20, self.size.width - self._findings_panel.styles.gutter.width)
        self._findings.draw(self._placement, self._view.now_ms, width, lines_max)
        self._findings_panel.display = bool(self._findings.picture)

    @on(FindingsStrip.Examined)
    def _examined(self) -> None:
        self._fill_table()
        self._draw_findings()
        self._draw_moves()
        self._draw_detail()

    @property
    def _columns(self) -> Sequence[Column]:
        return NODE_COLUMNS if self._placement.has_nodes else COLUMNS

    def _ranked_columns(self) -> Sequence[Column]:
        """The columns, with the address before all that may be left out, if any member has one."""
        if not (longest := self._placement.longest.get("address")):
            return self._columns
        *before, address, since = self._columns
        width = max(address.width, min(longest, ADDRESS_COLUMNS))
        return (*before, msgspec.structs.replace(address, rank=1, width=width), since)

    def _fill_table(self) -> None:
        wanted = (self._order, self._reverse, self._filter.value)
        if self._ordered_of is not self._placement or wanted != self._ordered_as:
            self._ordered_of, self._ordered_as = self._placement, wanted
            self._rows = ordered(
                self._placement, self._order, self._filter.value, reverse=self._reverse
            )
        self._table.set_columns(self._ranked_columns())
        self._table.show(self._rows, self._cells, order=self._sorted_by)

    def _cells(self, name: str) -> tuple[Cell, ...]:
        member = self._placement.state.members.get(name)
        if member is None:
            return tuple(("", "") for _ in self._columns)
        held = self._placement.of(name)
        return (
            self._picture.mark(name),
            self._status_cell(member),
            (self._duration(member), ""),
            (delimited(name), ""),
            (delimited(member.zone or "-"), ""),
            (share(held.owned), ""),
            (count(held.ranges), ""),
            (share(held.held), ""),
            (str(member.weight), ""),
            (str(member.lease or holding_lease(member) or "-"), ""),
            (delimited(member.address or "-"), ""),
            (count(member.joined_slot), ""),
        )

    def _duration(self, member: Member) -> str:
        """For how long ``member`` has had its state, or a node its status."""
        now_ms = self._view.now_ms
        if since_ms := member.node.since_ms if member.node else condition_of(member).since_ms:
            return self._durations.since(since_ms, now_ms)
        if member.node:
            return "?"
        return self._durations.text(member.id, member.joined_slot, member.updated_slot, now_ms)

    def _status_cell(self, member: Member) -> Cell:
        """The member's status cell. A node that is reported as faulty must not look healthy, even
        while it is in sync."""
        found = self._findings.of(self._placement)
        wait = found.nodes.get(member.id) if found else None
        if wait is None or wait.status != "current":
            return _state_cell(member)
        style = report_style(wait)
        return f"{SIGNS[style]} {wait.status}", style

    def _draw_picture(self) -> None:
        self._picture.show(self._placement, self._table.selected)  # the table needs its colours
        self._legend.put(flowed(self._picture.legend(), self._left_width))

    def _draw_summary(self) -> None:
        placement = self._placement
        members = placement.members if self._state.rings else self._state.members
        # An empty layout of an older state says nothing about the ring.
        is_told = bool(placement.members) or current(placement, self._state, self._ring_name)
        self._left.styles.opacity = self._detail.styles.opacity = float(is_told)  # keeps sizes
        known = plural(len(members), "member") if members or is_told else ""
        states = [
            (f"{sign} {count(placement.states[state])} {state}", style)
            for state, (sign, style) in STATES.items()
            if placement.states.get(state)
        ]
        width = self._right_width
        down = [((text, "bad"),) for text in wrap(self._why_down, width, 2) if text]
        words = [((text, "dim"),) for text in wrap(self._ring_words(), width, 2)]
        counts = flowed([(piece,) for piece in ((known, "strong"), *states)], width)
        self._summary.put((*counts, *down, *words))
        self._table_panel.name_as(self._ring_title())

    def _ring_title(self) -> str:
        """The title of the table. It names the ring, if there are several."""
        name, rings = self._placement.name, self._placement.state.rings
        if not rings:
            return "Members"
        names = self._ring_names(self._placement.state, name)
        ids = f"ids {line_of(rings[name].prefix)}…" if name else "all other ids"
        return f"Ring {names.index(name) + 1} of {len(names)}: {name or 'default'}, {ids}"

    def _ring_words(self) -> str:
        placement = self._placement
        name = self._ring_name
        if name != placement.name:
            return f"working out the ring {name or 'default'}…"
        if not current(placement, self._state, name):
            if placement is NOWHERE:
                return "working out the ring…"
            return f"shown as of slot {count(placement.state.slot)}; working out the newest…"
        if self._filter.value:
            return self._filter.summary(len(self._rows), "id begins", "ids begin")
        ring = placement.ring
        if not ring.members:
            return ""
        copies = str(min(ring.settings.replication_factor, ring.members))
        zones = sum(1 for zone in placement.zones if zone)
        if zones > 1:
            copies += ", in any zone" if ring.settings.spread == "none" else f", over {zones} zones"
        label = "Copies" if placement.has_nodes else "Owners of a key"
        return f"Tokens: {count(ring.tokens)}. {label}: {copies}."

    # --- what moves

    def _draw_moves(self) -> None:
        if not self._left.display:
            return
        width = self._left_width
        placement = self._placement
        lines: list[Line] = []
        moving = [(placement.leaving, "Draining"), (placement.joining, "Joining")]
        if (found := self._findings.of(placement)) and found.planned.ranges:
            moving = [(found.planned, "Plan")]  # joining nodes must wait for this plan
        # Ordinary members hand data over only by a plan. Without one, a drain is done at once.
        moves_data = placement.has_nodes or bool(found and found.plans)
        for passing, word in moving:
            if moves_data and passing.ranges:
                lines += _flow_lines(passing, f"{word}: {_to_copy(passing)}", width)
            elif not moves_data and (members := placement.states.get(word.lower())):
                words = f"{count(members)} {word.lower()}: no new requests."
                lines += [((text, ""),) for text in wrap(words, width, 2)]
        if not lines:
            lines.append((("No move is in progress.", "dim"),))
        newest = placement.newest
        if newest is not None:
            slots = f"slot {count(newest.last)}"
            if newest.first != newest.last:
                slots = f"slots {count(newest.first)}-{count(newest.last)}"
            who = ", ".join(line_of(name) for name in newest.who)
            more = newest.members - len(newest.who)
            who += f" and {count(more)} more" if more else ""
            head = f"Last change: {who} in {slots}"
            head += f", with {_to_copy(newest.passing)}." if moves_data else "."
            lines += [((text, ""),) for text in wrap(head, width, 3)]
            if moves_data:
                lines += _flow_lines(newest.passing, "", width)
        self._moves.put(lines[: self._moves_max()])

    def _moves_max(self) -> int:
        return max(2, self.size.height // 3)

    # --- the one selected, or a key

    def _draw_detail(self) -> None:
        width = self._right_width
        member = self._placement.state.members.get(self._table.selected or "")
        if self._key.display:
            title, lines = "Owners of a key", self._key_lines(width)
        elif member is None:
            title, lines = "Selected member", [((self._why_none(), "dim"),)]
        else:
            title, lines = self._member_title(member, width), self._member_lines(member, width)
        self._detail_panel.name_as(title)
        self._detail.put(lines)

    def _key_lines(self, width: int) -> list[Line]:
        key = self._key.value
        if not key:
            return [(("Type a key to see its owners.", "dim"),)]
        return key_lines(
            self._placement, key, width, letter_of=self._picture.mark, status_of=self._status_cell
        )

    def _why_none(self) -> str:
        if self._filter.value:
            return "No id has this prefix: escape shows all again."
        members = self._placement.members if self._state.rings else self._state.members
        return "" if members or self._gone.display else "No member has joined yet."

    def _member_title(self, member: Member, width: int) -> str:
        status = self._status_cell(member)[0]
        if since_ms := member.node.since_ms if member.node else condition_of(member).since_ms:
            status += f" since {moment(since_ms)}"
        room = width - len(f"─  {status}  ─ ─")  # the edge needs some
        return f"{short_name(line_of(delimited(member.id)), room)}  {status}"

    def _member_lines(self, member: Member, width: int) -> list[Line]:
        placement, condition = self._placement, condition_of(member)
        lines: list[Cell] = []
        if condition.error:
            style = "" if condition.why == "standby" else "bad"
            error = f"Check: {one_line(condition.error)}"
            lines += [(text, style) for text in wrap(error, width, 2)]
        found = self._findings.of(placement)
        if found and (reported := found.reports.get(member.id)):
            style = report_style(found.nodes[member.id])
            lines += [(text, style) for text in wrap(one_line(reported), width, 4)]
        if found and (wait := found.nodes.get(member.id)) and wait.why:
            style = "bad" if wait.is_stuck else ""
            lines += [(text, style) for text in wrap(line_of(why_waiting(wait)), width, 2)]
        shown = [*((piece,) for piece in lines), *labelled(self._values(member), width)]
        return shown[: max(DETAIL_LINES_MIN, self.size.height // 4)]

    def _values(self, member: Member) -> dict[str, str]:
        """What there is to say of ``member``, by label. A small screen shows only the first."""
        held, ring = self._placement.of(member.id), self._placement.ring
        tokens = len(member_tokens(member, ring.settings.tokens_per_weight))
        lease = member.lease or holding_lease(member)
        is_gone = lease is not None and lease not in self._state.leases
        moved = [line for line in self._view.log if line.subject == f"member {member.id}"]
        ranges = ranges_of(member, ring)[: self._right_width // RANGE_COLUMNS]
        attributes = own_attributes(member.attributes)
        holds = "Has copies of" if member.node else "Co-owns"
        values = {
            "Address": member.address or "none",
            "Zone": delimited(member.zone or "none"),
            "Owns": f"{share(held.owned)} in {plural(held.ranges, 'range')}" if held.owned else "",
            holds: share(held.held) if held.held else "nothing",
            "Attributes": pairs(attributes, ", "),
            "Tokens": f"{count(tokens)} {'from its id' if member.tokens is None else 'given'}",
            "Weight": str(member.weight),
            "Lease": "its process is gone" if is_gone else str(lease or "none"),
            "Joined": f"slot {count(member.joined_slot)}",
            "Changed": f"slot {count(member.updated_slot)}",
            "Last event": moved[-1].words if moved else "",
            "First ranges": ", ".join(
                f"{token_text(row.start)[:6]}… to {token_text(row.end)[:6]}…" for row in ranges
            ),
        }
        return {label: value for label, value in values.items() if value}

    # --- what is selected

    def subject(self) -> Subject | None:
        """The member under the cursor."""
        name = self._table.selected
        return None if name is None else Subject("member", name)

    def explain(self, subject: Subject, view: View, feed: Feed) -> str | None:
        """Explain a member, using the listener's state rather than the view. Returns Markdown, or
        None for any other subject."""
        if subject.kind != "member":
            return None
        state, placement = last_state(feed.listener), self._placement
        name = ring_name_of(state.rings, subject.name)
        if name != placement.name and subject.name in state.members:
            return (
                f"# member {as_markdown(subject.name)}\n\nIt is in the ring `{name or 'default'}`. "
                "Go to that ring with `f` to see what it owns."
            )
        words = explain_member(state, placement.ring, subject.name)
        found = self._findings.of(placement)
        if found and (findings := in_words(found, view.now_ms)):
            words += "\n\n## Its ring"
            words += "".join(f"\n\n{as_markdown(text)}" for text, _ in findings)
        return words

    @on(RowTable.Moved)
    def _moved(self) -> None:
        self._draw_picture()
        self._draw_detail()

    @on(RingPicture.Picked)
    def _picked(self, event: RingPicture.Picked) -> None:
        self._table.select(event.member)

    def on_resize(self) -> None:
        """Redraw the texts for the new width."""
        self._share_width()
        self.call_after_refresh(self._draw)

    def check_action(self, action: str, parameters: tuple[object, ...]) -> bool | None:
        """True if ``action`` is enabled. Choosing a ring needs several rings."""
        if action in ("ring", "find"):
            return bool(self._state.rings)
        return super().check_action(action, parameters)

    def action_ring(self) -> None:
        """Show the next ring of the list."""
        shown = self._ring_name
        if names := self._ring_list.matching(self._ring_names(self._state, shown)):
            at = names.index(shown) + 1 if shown in names else 0
            self._choose(names[at % len(names)])

    def action_find(self) -> None:
        """Open the input line that filters the rings."""
        self._filter.forget()  # the ids of another ring begin differently
        self._ring_list.display = True
        self._ring_list.filter.ask()

    def open_ring(self, name: str) -> None:
        """Show all of the ring ``name`` from the next frame on, whatever was typed before."""
        self._chosen = name
        for typed in (self._filter, self._key, self._ring_list.filter):
            typed.forget()

    def _choose(self, name: str) -> None:
        self._chosen = name
        self._draw_ring_list()
        self._draw_summary()
        self._work()

    def action_key(self) -> None:
        """Open the input line for looking up a key's owners."""
        self._key.ask()
        self._draw_detail()

    def action_gone(self) -> None:
        """List the members that have just gone."""
        self._gone.open()

    def action_picture(self) -> None:
        """Show or hide the picture."""
        self._wants_picture = not self._left.display
        self._draw()

    def action_zones(self) -> None:
        """Show or hide zones and copies. A hidden picture is shown for that."""
        self._picture.by_zone = not self._picture.by_zone
        if self._picture.by_zone and not self._left.display:
            self._wants_picture = True
        self._draw()

    def action_back(self) -> None:
        """Close an open key lookup; otherwise clear the filters."""
        if self._key.display:
            self._key.forget()
        else:
            self._filter.forget()
            self._ring_list.filter.forget()
        self._table.focus()
        self._draw()

    @on(Input.Changed)
    def _typed(self, event: Input.Changed) -> None:
        if event.input is self._key:
            self._draw_detail()
        elif event.input is self._ring_list.filter:
            shown = self._ring_name
            names = self._ring_list.matching(self._ring_names(self._state, shown))
            if event.value and names:
                self._choose(names[0])
            else:
                self._draw_ring_list()

    def _focus_list(self) -> None:
        self._ring_list.filter.settle()
        self._table.focus()


def _state_cell(member: Member) -> Cell:
    state = shown_state(member)
    sign, style = STATES.get(state, ("?", ""))
    if state == "down" and (why := condition_of(member).why) != BY_STATE["down"]:
        state = why or state
    if state == "starting":
        sign, style = "◌", "warn"
    return f"{sign} {state}", style


def _to_copy(passing: Passing) -> str:
    return f"{share(passing.tokens)} to copy" if passing.tokens else "nothing to copy"


def _flow_lines(passing: Passing, head: str, width: int) -> Sequence[Line]:
    lines: list[Line] = []
    if head:
        whole = f"{head}, in {plural(passing.ranges, 'range')}"
        lines.append(((cut(whole if len(whole) <= width else head, width), "strong"),))
    for flow in passing.flows[:FLOWS_SHOWN]:
        part = share(flow.tokens)
        room = (width - len(f" → : {part}")) // 2
        giver = short_name(line_of(flow.giver or "nobody"), room)
        taker = short_name(line_of(flow.taker or "nobody"), room)
        lines.append(((f"{giver} → {taker}: {part}", ""),))
    if passing.pairs > FLOWS_SHOWN:
        lines.append(((f"and {plural(passing.pairs - FLOWS_SHOWN, 'pair')} more", "dim"),))
    return lines
