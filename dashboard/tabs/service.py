"""The container for the Service tab. The services add-on draws the statistics inside it."""

from __future__ import annotations

from functools import cache
from typing import Final, Protocol

from textual.app import ComposeResult

from trex_paxos.add_ons import has_add_on, load_add_on
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.dashboard.feed import Feed
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.lines import Line, Lines, cut
from trex_paxos.dashboard.widgets.pane import Pane
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import RowTable
from trex_paxos.health.fmt import one_line

COLUMNS: Final = (
    Column("method", "method", 12, grows=20, is_name=True),
    Column("kind", "kind", 7, rank=2),
    Column("rate", "calls/s", 7, right=True),
    Column("calls", "calls", 11, right=True),
    Column("failing", "errors/s", 8, rank=3, right=True),
    Column("errors", "errors", 6, right=True),
    Column("mean", "mean", 7, right=True),
    Column("longest", "longest", 7, right=True),
    Column("busy", "busy", 6, rank=1, right=True),
)
NO_SERVICE: Final = (
    "No voter reports a service. This add-on replicates a Python class inside the voters: "
    "`trex-voter run --service MODULE:CLASS`. For web services and other servers, see the tab "
    "Members: press 3."
)
NO_ADD_ON: Final = "  this installation has no support for services"


class _Figures(Protocol):
    """The module ``trex_paxos.service.tui.figures``."""

    def headline(self, view: View, width: int) -> Line: ...

    def draw(self, view: View, width: int, summary: Lines, table: RowTable[int]) -> None: ...


@cache
def _figures() -> _Figures | None:
    """The add-on's part of the tab. None without the add-on: the other tabs must still work."""
    return load_add_on("service.tui.figures") if has_add_on("service") else None


def service_name(view: View) -> str:
    """The name of the service that the voters run; "" if no voter reports a service."""
    machines = (each.digest.machine for each in view.voters if each.digest is not None)
    found = next((each for each in machines if each.startswith(SERVICE_PREFIX)), "")
    return one_line(found.removeprefix(SERVICE_PREFIX))


def headline(view: View, width: int) -> Line:
    """The service in one line. Call this only if ``view`` has a service."""
    if (figures := _figures()) is not None:
        return figures.headline(view, width)
    name = cut(service_name(view), width // 4)
    return ((" service  ", "dim"), (name, "strong"), (NO_ADD_ON, "dim"))


class ServicePane(Pane):
    """The tab that shows the service, as reported by the leader and the read replicas."""

    TITLE = "Service"
    HELP = """\
A **service** is a class of yours that every voter runs. The figures come from the leader, which
runs all commands and queries. Another leader has counts of its own.

**state** is the size of a snapshot, with the keys. A voter measures it when it checks its state.
**replicas** are the programs that keep a copy. Their own queries are not counted.

The methods with the most **calls** come first. An **error** is a call that raised, or whose result
was lost. **mean** and **longest** are the time in the method, without network and disk. **busy** is
its share of the leader's time: while a method runs, its voter does nothing else.

A sharded class has 256 **buckets**: `■` this group serves it, `↑` it is leaving, `↓` it is
arriving, `·` it is elsewhere. The calls for a bucket wait while it moves. If a move stays, repeat
`trex shards balance`, or run `trex shards cancel`.
"""

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._summary: Final = Lines(classes="summary")
        self._table: Final[RowTable[int]] = RowTable(COLUMNS)
        self._facts: Final = Panel("Service", self._summary, id="service-facts")

    def compose(self) -> ComposeResult:
        """Create the summary and the table of methods."""
        yield self._facts
        yield Panel("Methods", self._table)

    def has_content(self, view: View, feed: Feed) -> bool:  # noqa: ARG002
        """True if the cluster runs a service."""
        return bool(service_name(view))

    def show(self, view: View, feed: Feed) -> None:
        """Draw the service of ``view``."""
        width = self._table.size.width or self.app.size.width
        self._facts.display = self.has_content(view, feed)
        if not self._facts.display:
            self._table.show((), lambda _: (), empty=NO_SERVICE)
        elif (figures := _figures()) is None:
            self._summary.put((headline(view, width),))
        else:
            figures.draw(view, width, self._summary, self._table)
