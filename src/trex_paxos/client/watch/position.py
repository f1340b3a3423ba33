"""Tracks how far a watch has got, so that it delivers each change only once.

If a listener's port no longer has the changes since the requested slot, it sends the whole state
instead. The subscriber expects only the difference from what it has already received, so the watch
keeps a copy of the rows that it follows.
"""

from __future__ import annotations

from typing import Final, NamedTuple, TypeAlias

from trex_paxos.client.deliveries import CompactedError, Lagged, Progress, Reset, SlotChanges
from trex_paxos.core.metadata.commands import Change, Row, RowKind

ANOTHER_CLUSTER: Final = (
    "it serves a different cluster from the one that this watch was following, or the cluster was "
    "recreated. Start a new watch from the whole state"
)
_ORDER: Final = {"config": 0, "lease": 1, "member": 2, "claim": 3}
"""The order of the kinds of row, as in a listener's ``Reset``."""

RowCopy: TypeAlias = dict[tuple[RowKind, str], Row]


class WholeState(NamedTuple):
    """All rows that match the watch, as of ``slot``. The port has the changes from ``first_slot``
    on."""

    slot: int
    rows: RowCopy
    first_slot: int


class Freshness(NamedTuple):
    """How new a port's data is: its ``slot``, and whether the voters have confirmed it recently. A
    greater value is newer."""

    slot: int
    is_confirmed: bool


News: TypeAlias = WholeState | SlotChanges | Progress
"""What a port sends."""


class WatchPosition:
    """How far a watch has come that began after slot ``since`` (0: with the whole state; None: from
    now on)."""

    def __init__(self, since: int | None) -> None:
        self.slot = since or 0
        """Everything up to this slot has been taken."""
        self.heard = 0
        """The highest slot that a port has named."""
        self.etcd_cluster: int | None = None
        """The id by which etcd ports name the cluster; None before the first etcd port."""
        self._since = since
        self._rows: RowCopy | None = None
        """The rows as of :attr:`slot`; None until a whole state has come."""
        self._is_new = True

    def resumed(self) -> None:
        """Record that a listener's port has continued the watch from :attr:`slot`. From now on,
        changes that a port no longer has do not raise :class:`CompactedError`."""
        self._is_new = False

    def take(self, news: News) -> SlotChanges | Reset | Lagged | None:
        """Advance the position by what a listener's port has sent, and return what the watch's
        reader should get. None if there is nothing, as when a port that is behind repeats what
        another port has sent. Raises :class:`CompactedError` if a new watch is to begin at a slot
        whose next changes the port no longer has."""
        self.heard = max(self.heard, news.slot)
        if isinstance(news, WholeState):
            return self._jump(news)
        self.resumed()
        if news.slot <= self.slot:
            return None
        self.slot = news.slot
        if isinstance(news, Progress) or not news.changes:
            return None
        return SlotChanges(
            news.slot, tuple(map(self._apply, news.changes)), news.writer, news.caller
        )

    def _apply(self, change: Change) -> Change:
        if self._rows is None:
            return change
        name = change.kind, change.key
        old = self._rows.pop(name, None)
        if change.new is not None:
            self._rows[name] = change.new
        return Change(*name, change.old or old, change.new)  # an etcd port may not know the old row

    def _jump(self, whole: WholeState) -> Reset | Lagged | None:
        before, rows, is_new = self.slot, self._rows, self._is_new
        if whole.slot < before:
            return None
        if is_new and 0 < before < whole.slot:
            raise CompactedError(before, whole.first_slot)
        self.slot, self._rows, self._is_new = whole.slot, whole.rows, False
        if rows is None and not before:
            is_wanted = self._since is not None
            return Reset(0, whole.slot, _difference({}, whole.rows)) if is_wanted else None
        if whole.slot == before:
            return None
        if rows is None:
            return Lagged(before + 1, whole.slot)
        return Reset(before, whole.slot, _difference(rows, whole.rows))


def _difference(before: RowCopy, after: RowCopy) -> tuple[Change, ...]:
    names = [name for name in {**before, **after} if before.get(name) != after.get(name)]
    names.sort(key=_place)
    return tuple(Change(*name, before.get(name), after.get(name)) for name in names)


def _place(name: tuple[RowKind, str]) -> tuple[int, int, str]:
    kind, key = name
    return _ORDER[kind], len(key) if kind in ("lease", "claim") else 0, key
