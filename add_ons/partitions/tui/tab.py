"""The Partitions tab: the groups of workers, and their partitions that need attention."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias

from textual.app import ComposeResult

from trex_paxos.dashboard.feed import Feed
from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.view import View
from trex_paxos.dashboard.widgets.columns import Column
from trex_paxos.dashboard.widgets.lines import Line, Lines, wrap
from trex_paxos.dashboard.widgets.pane import Pane, Subject
from trex_paxos.dashboard.widgets.panel import Panel
from trex_paxos.dashboard.widgets.rows import Cell, RowTable, line_of
from trex_paxos.health.finding import SIGNS, Finding, Level
from trex_paxos.health.fmt import as_markdown, count, plural
from trex_paxos.partitions.core.view import GroupInfo, PartitionInfo
from trex_paxos.partitions.health.group_words import waited

COLUMNS: Final = (
    Column("name", "group, partition", 20, grows=28, is_name=True),
    Column("state", "state", 24),
    Column("waited", "no owner for", 13),
    Column("worker", "worker", 14, grows=40, is_name=True),
)
NO_GROUPS: Final = (
    "There is no group of workers. This add-on shares work among them: `trex partitions --help`. "
    "For web services and other servers, see the tab Members: press 3."
)
STATE_ROWS_MAX: Final = 8
"""The most rows for the partitions in one state in a group of workers, so that a large group does
not hide the others."""
DETAIL_LINES: Final = 4
"""The height of the text about the selected group, below the table."""
_STATES: Final[dict[str, Level]] = {
    "unowned": "warn",
    "does not stop": "warn",
    "fails everywhere": "warn",
    "stalled": "warn",
    "fails": "warn",
    "returned": "warn",
    "kept": "note",
    "moving": "note",
}
"""The states that get a row, the most urgent first."""

_Key: TypeAlias = tuple[str, str | None]
"""A group and a partition; None for the row of the group itself."""


class _Row(NamedTuple):
    state: str
    level: Level
    worker: str
    waiting: PartitionInfo | None
    """The partition without an owner whose age the row shows."""


class PartitionsPane(Pane):
    """The tab that lists the groups of workers, each with the partitions that need attention."""

    TITLE = "Partitions"
    HELP = """\
The workers of a **group** share its **partitions**, and each partition has one owner. Below each
group are those that are not simply owned, up to 8 of each kind:

- **unowned**: nobody works on it. The worker beside it should. "up to" means that all workers died
  before this dashboard started, so nobody knows the time.
- **does not stop**: its function was told to stop, and has not. So it cannot move.
- **fails**: its function raises, and is started again. If it keeps failing, another worker tries.
  If it **fails everywhere**, no worker is left to try.
- **stalled**: its function has missed a promised sign of progress, and was stopped.
- **returned**: its function has returned, and is not called again.
- **kept**: it waits for a worker in its grace time.
- **moving**: its owner has been told to stop.

`trex partitions show GROUP` lists all partitions and workers.
"""

    def __init__(self, *, id: str | None = None) -> None:  # noqa: A002
        super().__init__(id=id)
        self._table: Final[RowTable[_Key]] = RowTable(COLUMNS)
        self._detail: Final = Lines(classes="detail")
        self._panel: Final = Panel("Partitions", self._table)
        self._selection: Final = Panel("", self._detail, id="group")
        self._groups: tuple[GroupInfo, ...] = ()
        self._rows: dict[_Key, _Row] = {}
        self._keys: tuple[_Key, ...] = ()
        self._now_ms = 0

    def compose(self) -> ComposeResult:
        """Create the table, and the findings on the selected group."""
        yield self._panel
        yield self._selection

    def has_content(self, view: View, feed: Feed) -> bool:  # noqa: ARG002
        """True if there is a group of workers."""
        return bool(view.groups)

    def show(self, view: View, feed: Feed) -> None:  # noqa: ARG002
        """Draw the groups of workers of ``view``."""
        if view.groups != self._groups:
            self._rows = {key: row for group in view.groups for key, row in _rows_of(group)}
            self._keys = tuple(self._rows)
        self._groups, self._now_ms = view.groups, view.now_ms
        self._table.show(self._keys, self._cells, empty=NO_GROUPS)
        partitions = plural(sum(group.total for group in view.groups), "partition")
        self._panel.name_as(f"{partitions} in {plural(len(view.groups), 'group')}")
        self._selection.display = bool(view.groups)
        if subject := self.subject():
            self._selection.name_as(f"Group {subject.name}")
        self._detail.put(self._detail_lines(view))

    def _cells(self, key: _Key) -> tuple[Cell, ...]:
        (group, partition), row = key, self._rows[key]
        return (
            (group, "strong") if partition is None else (f"  {partition}", ""),
            (f"{SIGNS[row.level]} {row.state}", row.level),
            (waited(row.waiting, self._now_ms) if row.waiting else "", ""),
            (row.worker, ""),
        )

    def _detail_lines(self, view: View) -> list[Line]:
        subject, width = self.subject(), max(20, self._table.size.width - 2)
        lines: list[Line] = []
        for each in _findings_on(subject.name, view)[:1] if subject else ():
            words = line_of(f"{SIGNS[each.level]} {each.words}")
            lines += [((f" {text}", each.level),) for text in wrap(words, width, 2)]
            advice = wrap(line_of(each.advice), width, DETAIL_LINES - len(lines))
            lines += [((f" {text}", ""),) for text in advice]
        lines = lines or [((" Nothing is wrong with this group.", ""),)]
        blank: list[Line] = [()] * (DETAIL_LINES - len(lines))
        return lines + blank  # the same height keeps the table still

    def subject(self) -> Subject | None:
        """The group of workers under the cursor."""
        key = self._table.selected
        return None if key is None else Subject("group", key[0])

    def explain(self, subject: Subject, view: View, feed: Feed) -> str | None:  # noqa: ARG002
        """All findings on a group of workers, with what to do, in Markdown; None for any other
        subject."""
        if subject.kind != "group":
            return None
        found = [
            as_markdown(f"{SIGNS[each.level]} {each.words}. {each.advice}")
            for each in _findings_on(subject.name, view)
        ]
        return "\n\n".join(
            (f"# group {as_markdown(subject.name)}", *(found or ["Nothing is wrong."]))
        )


def _findings_on(group: str, view: View) -> list[Finding]:
    return [each for each in judgement.findings(view) if each.subject == f"group {group}"]


def _rows_of(group: GroupInfo) -> Iterator[tuple[_Key, _Row]]:
    """The row of ``group``, and then the rows of the partitions that need attention."""
    troubled = {name: "fails" for each in group.workers for name in each.troubles.failing}
    troubled |= {name: "returned" for each in group.workers for name in each.troubles.returned}
    troubled |= {name: "stalled" for each in group.workers for name in each.troubles.stalled}
    troubled |= dict.fromkeys(group.failing_everywhere, "fails everywhere")
    troubled |= {name: "does not stop" for each in group.workers for name in each.troubles.overdue}
    by_state: dict[str, list[PartitionInfo]] = {state: [] for state in _STATES}
    for each in group.partitions:
        if (state := troubled.get(each.name, each.state)) in by_state:
            by_state[state].append(each)
    waiting = [each for each in group.partitions if each.owner is None]
    owned = len(group.partitions) - len(waiting)
    yield (
        (group.name, None),
        _Row(
            f"{count(owned)} of {count(group.total)} owned",
            next((level for state, level in _STATES.items() if by_state[state]), "ok"),
            f"{count(sum(each.is_running for each in group.workers))} running",
            min(waiting, key=lambda each: each.since_ms, default=None),
        ),
    )
    for state, partitions in by_state.items():
        for each in sorted(partitions, key=lambda each: each.since_ms)[:STATE_ROWS_MAX]:
            worker = each.owner or each.assigned or ""
            row = _Row(state, _STATES[state], worker, each if each.owner is None else None)
            yield (group.name, each.name), row
