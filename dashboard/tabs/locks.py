"""The Locks tab: the holders of locks and elections, and the clients that wait for them."""

from __future__ import annotations

from typing import ClassVar, Final

from textual import on
from textual.app import ComposeResult
from textual.binding import Binding, BindingType
from textual.widgets import Input

from trex_paxos.core.metadata.claims import NO_CLAIMS, Claims
from trex_paxos.core.metadata.commands import Claim
from trex_paxos.dashboard.durations import Durations
from trex_paxos.dashboard.feed import Feed, last_state
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.tabs.list_pane import FilterInput
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.pane import Pane, Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import Cell, RowTable
from trex_paxos.health.fmt import as_markdown, count, delimited, plural

COLUMNS: Final = (
    Column("turn", "turn", 11),
    Column("for", "for", 7, right=True),
    Column("kind", "kind", 8, rank=2),
    Column("name", "name", 12, grows=44, is_name=True),
    Column("value", "value", 8, grows=30, is_name=True),
    Column("lease", "lease", 7, rank=3, right=True),
    Column("since", "since slot", 10, rank=4, right=True),
)
NO_HOLDERS: Final = (
    "Nobody holds a lock or an election. One appears here while `trex lock` or `trex elect` runs, "
    "or a program that uses `client.lock` or `client.election`."
)
NO_MATCH: Final = "No name contains this text. Escape shows all again."


class LocksPane(Pane):
    """The tab that lists all claims (held or waiting requests for a lock or an election) by name,
    and the claims of one name in serving order."""

    TITLE = "Locks"
    HELP = """\
Programs take **locks** and stand for **elections** with `client.lock`, `client.election`, `trex
lock` and `trex elect`. Whoever asked first is served first.

`● holds` has the lock, or leads. `◌ waits #1` is the next to get it. **for** says how long it has
held or waited; `>` means longer than the dashboard's history. **value** is what a candidate
tells others, such as its address. Each claim is on a **lease** of its own: if its client dies, the
lease expires, and the next client in line takes over.

`/` shows only the names that contain a text, and Esc shows all again. With `--admin`, `x` revokes
the lease of the selected row, as `trex lease revoke LEASE` does. That takes a lock from its holder.
"""
    BINDINGS: ClassVar[list[BindingType]] = [
        Binding("slash", "filter", "Filter", key_display="/", tooltip="Names that contain a text"),
        Binding("escape", "back", "Back", show=False),
    ]

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._table: Final[RowTable[int]] = RowTable(COLUMNS)
        self._filter: Final = FilterInput("names that contain…")
        self._panel: Final = Panel("Locks and elections", self._table, self._filter)
        self._durations: Final = Durations("claim", "token")
        self._now_ms = 0
        self._claims: Claims = NO_CLAIMS
        self._turns: dict[int, int] = {}
        """The position of each claim: 0 for a holder, else the place in the queue, from 1."""
        self._rows: tuple[int, ...] = ()

    def compose(self) -> ComposeResult:
        """Create the table."""
        yield self._panel

    def has_content(self, view: View, feed: Feed) -> bool:  # noqa: ARG002
        """True if a lock or an election is held."""
        return bool(last_state(feed.listener).claims.rows)

    def show(self, view: View, feed: Feed) -> None:
        """Draw who holds and who waits for each lock or election, from the listener's state."""
        claims, self._now_ms = last_state(feed.listener).claims, view.now_ms
        if claims is not self._claims:
            self._claims, self._turns = claims, _turns(claims)
            self._choose_rows()
        self._draw()
        if self._durations.should_read():
            self.run_worker(self._durations.read(feed.listener), group="durations")

    def _choose_rows(self) -> None:
        text, claims = self._filter.value, self._claims.rows
        self._rows = tuple(each for each in self._turns if text in claims[each].name)
        holding = sum(self._turns[each] == 0 for each in self._rows)
        which = f" with '{text}'" if text else ""
        counts = f"{plural(holding, 'holder')}, {count(len(self._rows) - holding)} waiting"
        self._panel.name_as(f"Locks and elections{which}: {counts}")

    def _draw(self) -> None:
        self._table.show(self._rows, self._cells, empty=NO_MATCH if self._turns else NO_HOLDERS)

    def action_filter(self) -> None:
        """Open the input line of the filter."""
        self._filter.ask()

    def action_back(self) -> None:
        """Clear the filter."""
        self._filter.forget()
        self._table.focus()

    @on(Input.Changed)
    def _filter_changed(self) -> None:
        self._choose_rows()
        self._draw()

    @on(Input.Submitted)
    def _filter_submitted(self) -> None:
        self._filter.settle()
        self._table.focus()

    def _cells(self, number: int) -> tuple[Cell, ...]:
        claim, turn = self._claims.rows[number], self._turns[number]
        state = ("● holds", "ok") if turn == 0 else (f"◌ waits #{turn}", "note")
        since = claim.token or claim.id
        texts = (claim.kind, claim.name, claim.value, str(claim.lease), count(since))
        lasted = self._durations.text(str(claim.id), claim.id, since, self._now_ms)
        return (state, (lasted, ""), *[(delimited(text), "") for text in texts])

    def subject(self) -> Subject | None:
        """The claim (a held or waiting request for a lock or an election) under the cursor."""
        number = self._table.selected
        return None if number is None else Subject("claim", str(number))

    def explain(self, subject: Subject, view: View, feed: Feed) -> str | None:  # noqa: ARG002
        """Explain a claim on a lock or an election, using the listener's state rather than the
        view. Returns Markdown, or None for any other subject."""
        if subject.kind != "claim":
            return None
        claim = last_state(feed.listener).claims.rows.get(int(subject.name))
        if claim is None:
            return f"# claim {subject.name}\n\nIt has ended."
        return _explained(claim)


def _turns(claims: Claims) -> dict[int, int]:
    """For the id of each claim on a lock or an election: its position among the waiting claims, or
    0 for a holder. The result is ordered by name and then by position."""
    turns = {}
    for chunk in claims.names.chunks:
        for place in chunk:
            waiting = 0
            for ids in claims.queues[place].ids.chunks:
                for number in ids:
                    waits = not claims.rows[number].token
                    waiting += waits
                    turns[number] = waiting if waits else 0
    return turns


def _explained(claim: Claim) -> str:
    what = f"{claim.kind} {as_markdown(delimited(claim.name))}"
    if claim.token:
        state = f"holds it since slot {count(claim.token)}. That is its fencing token"
    else:
        state = "waits for its turn"
    value = f"It tells others: {as_markdown(delimited(claim.value))}\n\n" if claim.value else ""
    return (
        f"# {what}\n\nThe client that asked in slot {count(claim.id)} {state}.\n\n{value}It is on "
        f"lease {claim.lease}. If the client dies, the lease expires, and the next client in line "
        f"takes over. To revoke the lease now: `trex lease revoke {claim.lease}`."
    )
