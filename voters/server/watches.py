"""Who waits for a change of which row.

A leader keeps one :class:`Watches`. A slot looks up the rows that it changed, and nothing else is
done for whoever waits: not in a tick, and not for a slot that changes other rows.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, Generic, TypeAlias, TypeVar

from trex_paxos.core.wire.messages import Await

AWAITS_MAX: Final = 65_536
"""Most that wait for a change at one leader; further ones are refused as busy."""
AWAITS_OF_CALLER_MAX: Final = 16_384
"""The same, of one connection."""

Row: TypeAlias = tuple[str, str]
"""A table and a key of it."""

C = TypeVar("C")


class Watches(Generic[C]):
    """Requests that wait, by row and by caller."""

    def __init__(self) -> None:
        self._rows: dict[Row, dict[tuple[C, int], Await]] = {}
        self._callers: dict[C, dict[int, Await]] = {}
        self._count = 0

    def __len__(self) -> int:
        return self._count

    def is_full(self, caller: C) -> bool:
        """Whether one more of ``caller`` would be too many."""
        return self._count >= AWAITS_MAX or (
            len(self._callers.get(caller, ())) >= AWAITS_OF_CALLER_MAX
        )

    def add(self, caller: C, request: Await) -> None:
        """Have a request wait."""
        self.end(caller, request.id)
        self._rows.setdefault((request.table, request.key), {})[caller, request.id] = request
        self._callers.setdefault(caller, {})[request.id] = request
        self._count += 1

    def changed(self, rows: Iterable[Row]) -> list[tuple[C, Await]]:
        """These rows have changed: take out who waited for them."""
        found = []
        for row in rows:
            for (caller, number), request in tuple(self._rows.get(row, {}).items()):
                self.end(caller, number)
                found.append((caller, request))
        return found

    def end(self, caller: C, number: int) -> None:
        """``caller`` waits no more for its request ``number``."""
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
        """The connection of ``caller`` has ended."""
        for number in tuple(self._callers.get(caller, ())):
            self.end(caller, number)

    def all(self) -> list[tuple[C, Await]]:
        """All that wait."""
        return [
            (caller, request)
            for caller, requests in self._callers.items()
            for request in requests.values()
        ]
