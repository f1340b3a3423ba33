"""A limit that callers share, of which no caller can take everything."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable


class Shares:
    """The places of a limit, by caller. One caller may take them all, so a quarter more are kept
    for the others: for each until it holds a 32nd of the limit."""

    def __init__(self) -> None:
        self.total = 0
        self._held: Counter[Hashable] = Counter()

    def has_room(self, who: Hashable, limit: int) -> bool:
        """Whether ``who`` may take another place."""
        return self.total < limit + (limit // 4 if self._held[who] < limit // 32 else 0)

    def add(self, who: Hashable, places: int) -> None:
        """Note that ``who`` has taken ``places``, or has given them back if that is negative."""
        self.total += places
        self._held[who] += places
        if not self._held[who]:
            del self._held[who]
