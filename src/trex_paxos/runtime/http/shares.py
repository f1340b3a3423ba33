"""Keeps one caller from locking out the others by using up a shared limit, such as the limit on
concurrent requests.

Once the limit is reached, some extra capacity remains for callers that are using only a little.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable


class Shares:
    """Counts how many places under a shared limit, such as that of concurrent requests, each caller
    holds. One caller may take all ``limit`` places, so a quarter more are kept in reserve. A caller
    may use the reserve while holding less than a 32nd of the limit."""

    def __init__(self) -> None:
        self.total = 0
        self._held: Counter[Hashable] = Counter()

    def has_room(self, who: Hashable, limit: int) -> bool:
        """True if ``who`` may take another place. There are ``limit`` places for all callers
        together, and a quarter more for callers that hold less than 1/32 of ``limit``."""
        return self.total < limit + (limit // 4 if self._held[who] < limit // 32 else 0)

    def add(self, who: Hashable, places: int) -> None:
        """Note that ``who`` has taken ``places``, or has given places back if the number is
        negative."""
        self.total += places
        self._held[who] += places
        if not self._held[who]:
            del self._held[who]
