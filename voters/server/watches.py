"""Holds the requests of clients that are waiting for a row of the state, such as a key or a member,
to change.

A leader has one :class:`Watches`, which indexes these requests by row. When a slot is applied, only
the rows that it changed are looked up. So a waiting request costs nothing as time passes, and
nothing when other rows change.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Iterable, Iterator
from typing import Final, Generic, TypeAlias, TypeVar

from trex_paxos.core.wire.messages import Await

AWAITS_MAX: Final = 65_536
"""Maximum number of watches at one leader. Further watches are refused as busy."""
AWAITS_OF_CALLER_MAX: Final = 16_384
"""Maximum number of watches of one connection."""

Row: TypeAlias = tuple[str, str]
"""A table name and a key in that table."""

C = TypeVar("C")


class Watches(Generic[C]):
    """Watch requests, indexed by row and by caller."""

    def __init__(self) -> None:
        self._rows: dict[Row, dict[tuple[C, int], Await]] = {}
        self._callers: dict[C, dict[int, dict[tuple[C, int], Await]]] = {}
        """For each caller and request id, the group of watches that holds the request."""
        self._count = 0
        self.woken: Final[deque[dict[tuple[C, int], Await]]] = deque()
        """The groups whose row has changed."""

    def __len__(self) -> int:
        return self._count

    def is_full(self, caller: C) -> bool:
        """True if another watch of ``caller`` would exceed a limit."""
        return self._count >= AWAITS_MAX or (
            len(self._callers.get(caller, ())) >= AWAITS_OF_CALLER_MAX
        )

    def add(self, caller: C, request: Await) -> None:
        """Register a watch. An earlier watch of ``caller`` with the same request id is replaced.
        The limits are not checked here: see :meth:`is_full`.
        """
        self.end(caller, request.id)
        group = self._rows.setdefault((request.table, request.key), OrderedDict())
        group[caller, request.id] = request
        self._callers.setdefault(caller, {})[request.id] = group
        self._count += 1

    def changed(self, rows: Iterable[Row] | None) -> None:
        """Wake the watches on ``rows``, which have changed (None: any row may have). The watches
        stay registered until they are taken, so the cost does not depend on their number.
        """
        for row in tuple(self._rows) if rows is None else rows:
            if group := self._rows.pop(row, None):
                self.woken.append(group)

    def take_woken(self) -> Iterator[tuple[C, Await]]:
        """Remove and yield the woken watches, one at a time."""
        while self.woken:
            group = self.woken[0]
            if not group:
                self.woken.popleft()
                continue
            (caller, number), request = next(iter(group.items()))
            self.end(caller, number)
            yield caller, request

    def end(self, caller: C, number: int) -> None:
        """Remove the watch of ``caller`` with the request id ``number``, if there is one."""
        groups = self._callers.get(caller, {})
        group = groups.pop(number, None)
        if group is None:
            return
        if not groups:
            del self._callers[caller]
        request = group.pop((caller, number))
        row = (request.table, request.key)
        if not group and self._rows.get(row) is group:
            del self._rows[row]
        self._count -= 1

    def gone(self, caller: C) -> None:
        """Remove all watches of ``caller``, whose connection has closed."""
        for number in tuple(self._callers.get(caller, ())):
            self.end(caller, number)

    def all(self) -> list[tuple[C, Await]]:
        """All watches, each with the caller."""
        return [
            (caller, request)
            for group in (*self.woken, *self._rows.values())
            for (caller, _), request in dict.items(group)  # faster than an OrderedDict's own
        ]
