"""The Overview tab: the voters, the ballot timeline, recent slots, rates and the event log."""

from __future__ import annotations

from collections.abc import Mapping
from typing import ClassVar, Final

import msgspec
from rich.cells import cell_len
from textual.app import ComposeResult

from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.wire.messages import Seat
from trex_paxos.dashboard.fmt import age, count, micros, one_line, size
from trex_paxos.dashboard.health.evidence.heard import VoterView, silent_after_ms
from trex_paxos.dashboard.health.finding import LEVELS, SIGNS, Level
from trex_paxos.dashboard.tui.feed import Feed
from trex_paxos.dashboard.tui.state import judgement
from trex_paxos.dashboard.tui.state.view import View
from trex_paxos.dashboard.tui.tabs.member_words import up_of_all
from trex_paxos.dashboard.tui.tabs.service import headline, service_name
from trex_paxos.dashboard.tui.widgets.columns import Column, arranged
from trex_paxos.dashboard.tui.widgets.eventlog import EventLog
from trex_paxos.dashboard.tui.widgets.header import NOW_MS, whole_age
from trex_paxos.dashboard.tui.widgets.lines import Lines
from trex_paxos.dashboard.tui.widgets.pane import Pane, Subject
from trex_paxos.dashboard.tui.widgets.rows import GUTTER, Cell, RowTable
from trex_paxos.dashboard.tui.widgets.slots import SlotLane, Sparks
from trex_paxos.dashboard.tui.widgets.timeline import Timeline
from trex_paxos.listeners.listener import replica_of

COLUMNS: Final = (
    Column("sign", "", 1),
    Column("voter", "id", 2, grows=1, right=True),
    Column("role", "role", 9),
    Column("promised", "promised", 8, grows=3),
    Column("accepted", "accepted", 10, rank=3, right=True),
    Column("fixed", "committed", 10, right=True),
    Column("applied", "applied", 10, rank=2, right=True),
    Column("journal", "journal", 9, rank=4, right=True),
    Column("p50", "fsync p50", 9, rank=5, right=True),
    Column("p99", "fsync p99", 10, rank=1, right=True),
    Column("heard", "heard", 10, grows=2, right=True),
    Column("address", "address", 7, rank=6),
    Column("version", "version", 8, rank=7, grows=4, right=True),
    Column("snapshot", "snapshot", 10, rank=8, right=True),
    Column("free", "disk free", 9, rank=9, right=True),
    Column("up", "up for", 7, rank=10, right=True),
)
"""The columns of the voters' table. On a narrow screen, the highest rank is dropped first."""
ROLE_STYLES: Final = {"leader": "lead", "candidate": "stand", "polling": "poll"}
LOG_LINES_MIN: Final = 4
"""If fewer lines than this remain for the log, the other parts use their compact form."""
LOG_LINES_ROOMY: Final = 12
"""If this many lines remain for the log, the parts are spaced apart."""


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
    sign: Cell = (SIGNS[level], level)
    name: Cell = (str(voter.voter), tone)
    if voter.heard_ms is None or digest is None:
        blank: Cell = ("", tone)
        heard: Cell = ("never", "warn")
        known = {"sign": sign, "voter": name, "role": ("?", "dim"), "heard": heard}
        known["address"] = (address, tone)
        return tuple(known.get(column.name, blank) for column in COLUMNS)
    ago_ms = view.now_ms - voter.heard_ms
    heard_words = f"{whole_age(ago_ms)} ago" if silent or ago_ms >= NOW_MS else "now"
    role = "silent" if silent else digest.role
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
    cells["role"] = (role, "warn" if silent else ROLE_STYLES.get(digest.role, ""))
    cells["fixed"] = (count(digest.fixed), tone or ("note" if behind else ""))
    cells["heard"] = (heard_words, "warn" if silent else "")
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
**The voters.** One row each. *promised* is the highest ballot the voter will listen to: lower ones
it refuses. *accepted* is the highest slot on the voter's disk, *committed* the highest it knows to
be decided for ever, *applied* how far its state is. *fsync* is how long the voter's disk takes to
make a vote durable: commits wait for the quickest majority of these. *heard* over a second and a
half is unusual: every voter speaks each 900 ms, the leader each 80. *address*, in a wide window, is
where clients reach the voter.

**Members up.** For each ring, how many of its members are up. The tab Members says why others are
not.

**The ballot timeline.** A lane per voter, now at the right. `━ 0.17.3` leads under that ballot,
`▒` stands, `░` asks whether others hear a leader, `·` follows, `╳` was not heard. With the keys in
it (tab): ← → move, **p** and **n** go to the previous and next change, **[** and **]** show more or
less time, home and end the oldest and now. The line below says who, when and why.

**The slots.** The newest ones: `○` proposed, `◔ ◑ ◕` accepted by few, half, most voters,
`●` committed. In a healthy cluster nearly all are committed. ← → choose one.

**Rates.** Slots committed a second, and how long from proposal to commit (p99 drawn), by the
second.

**Events.** The newest at the bottom. ↑ ↓ go through them, end follows again. `▸` stands for many
like events, at the time of the last one: Enter lists them. Above the line *opened* is what the
history says of members and leaders, and that line says how far back the history reaches.
"""

    def compose(self) -> ComposeResult:
        """Create the service's line, the voters' table, the rings' line, the timeline, the slots,
        the rates and the log, from the top."""
        yield Lines(id="service")
        yield VotersTable(COLUMNS, id="voters")
        yield Lines(id="rings")
        yield Timeline(id="timeline")
        yield SlotLane(id="slots")
        yield Sparks(id="sparks")
        yield EventLog(id="log")

    def on_mount(self) -> None:
        """Focus the voters' table."""
        self._voters = 0
        self.query_one(VotersTable).focus()

    def on_resize(self) -> None:
        """Lay the parts out for the new height."""
        self._lay_out()

    def show(self, view: View, feed: Feed) -> None:
        """Draw ``view``. Cheap when nothing changed."""
        service, has_service = self.query_one("#service", Lines), bool(service_name(view))
        if (len(view.voters), has_service) != (self._voters, service.display):
            self._voters, service.display = len(view.voters), has_service
            self._lay_out()
        if has_service:
            service.put((headline(view, self.app.size.width),))
        rings = self.query_one("#rings", Lines)
        if bool(view.rings.counts) != rings.display:
            rings.display = bool(view.rings.counts)
            self._lay_out()
        rings.put((up_of_all(view.rings.counts, self.app.size.width),))
        levels = voter_levels(view)
        by_id = {each.voter: each for each in view.voters}
        known = voter_addresses(feed)
        addresses = {voter: known.get(voter, "?") for voter in by_id}
        table = self.query_one(VotersTable)
        longest = max(map(cell_len, addresses.values()), default=0)
        table.set_columns(voter_columns(longest, self.app.size.width))
        table.show(
            tuple(by_id),
            lambda voter: voter_cells(view, by_id[voter], levels[voter], addresses[voter]),
        )
        self.query_one(Timeline).show(view)
        self.query_one(SlotLane).show(view)
        self.query_one(Sparks).show(view)
        self.query_one(EventLog).show(view)

    def subject(self) -> Subject | None:
        """The selection in the widget that has the focus."""
        for part in (self.query_one(Timeline), self.query_one(SlotLane), self.query_one(EventLog)):
            if part.has_focus:
                return part.subject()
        voter = self.query_one(VotersTable).selected
        return None if voter is None else Subject("voter", str(voter))

    def _lay_out(self) -> None:
        voters, height = self._voters, self.size.height
        if not height:
            return
        table, timeline, rates = (
            self.query_one(VotersTable),
            self.query_one(Timeline),
            self.query_one(Sparks),
        )
        table.styles.height = voters + 1
        left = height - (voters + 1) - (voters + 2) - 2 - 2 - self.query_one("#service").display
        left -= self.query_one("#rings").display
        terse = left < LOG_LINES_MIN
        self.set_class(left >= LOG_LINES_ROOMY, "-roomy")
        timeline.terse = rates.terse = terse
        timeline.draw()
        rates.draw()
