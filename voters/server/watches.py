"""Pending watch requests, indexed by row.

A leader has one :class:`Watches`. Applying a slot looks up only the rows that it changed. A watch
costs nothing per tick, and nothing for slots that change other rows.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Generic, TypeAlias, TypeVar

from trex_paxos.core.wire.messages import Await

AWAITS_MAX: Final = 65_536
"""Maximum number of watches at one leader. Further ones are refused as busy."""
AWAITS_OF_CALLER_MAX: Final = 16_384
"""The same limit for one connection."""

Row: TypeAlias = tuple[str, str]
"""A table name and a key in that table."""

C = TypeVar("C")


class Watches(Generic[C]):
    """Watch requests, indexed by row and by caller."""

    def __init__(self) -> None:
        self._rows: dict[Row, dict[tuple[C, int], Await]] = {}
        self._callers: dict[C, dict[int, Await]] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def is_full(self, caller: C) -> bool:
        """Whether another watch of ``caller`` would exceed a limit."""
        return self._count >= AWAITS_MAX or (
            len(self._callers.get(caller, ())) >= AWAITS_OF_CALLER_MAX
        )

    def add(self, caller: C, request: Await) -> None:
        """Register a watch."""
        self.end(caller, request.id)
        self._rows.setdefault((request.table, request.key), {})[caller, request.id] = request
        self._callers.setdefault(caller, {})[request.id] = request
        self._count += 1

    def changed(self, rows: Iterable[Row]) -> list[tuple[C, Await]]:
        """Remove and return the watches on ``rows``, which have changed."""
        found = []
        for row in rows:
            for (caller, number), request in tuple(self._rows.get(row, {}).items()):
                self.end(caller, number)
                found.append((caller, request))
        return found

    def end(self, caller: C, number: int) -> None:
        """Remove the watch of ``caller`` with the request id ``number``, if there is one."""
        requests = self._callers.get(caller, {})
        request = requests.pop(number, None)
        if request is None:
            return
        if not requests:
            del self._callers[caller]
        row = (request.table, request.key)
        del self._rows[row][caller, number]
        if not self._rows[row]:
            del self._rows[row]
        self._count -= 1

    def gone(self, caller: C) -> None:
        """Remove all watches of ``caller``, whose connection has closed."""
        for number in tuple(self._callers.get(caller, ())):
            self.end(caller, number)

    def all(self) -> list[tuple[C, Await]]:
        """All watches, each with its caller."""
        return [
            (caller, request)
            for caller, requests in self._callers.items()
            for request in requests.values()
        ]
