"""``TokenRanges``: a part of the ring, in the form in which a node's program is told what to copy
or delete."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable, Iterator
from typing import Final

from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, key_token


class TokenRanges:
    """A part of the ring. ``key in ranges`` is true if the key's token lies in this part. Iterating
    gives ascending pairs (first token, last token), from which ``TokenRanges(pairs)`` rebuilds the
    ranges, for example at the other end of a request."""

    def __init__(self, pairs: Iterable[Iterable[int]] = ()) -> None:
        self._pairs: Final[list[tuple[int, int]]] = []
        for first, last in sorted(map(tuple, pairs)):
            if self._pairs and first <= self._pairs[-1][1] + 1:
                start, end = self._pairs.pop()
                self._pairs.append((start, max(end, last)))
            else:
                self._pairs.append((first, last))

    def __iter__(self) -> Iterator[tuple[int, int]]:
        return iter(self._pairs)

    def __len__(self) -> int:
        return len(self._pairs)

    def __contains__(self, key: str | bytes) -> bool:
        token = key_token(key)
        return self.covers(token, token)

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TokenRanges) and self._pairs == other._pairs

    def __hash__(self) -> int:
        return hash(tuple(self._pairs))

    def __repr__(self) -> str:
        return f"TokenRanges({self._pairs})"

    def covers(self, first: int, last: int) -> bool:
        """True if these ranges include all tokens from ``first`` to ``last``."""
        at = bisect_right(self._pairs, (first, TOKEN_MAX)) - 1
        return at >= 0 and last <= self._pairs[at][1]

    def rest(self) -> TokenRanges:
        """All other tokens."""
        starts = [0, *(last + 1 for _, last in self._pairs)]
        ends = [*(first - 1 for first, _ in self._pairs), TOKEN_MAX]
        return TokenRanges(pair for pair in zip(starts, ends, strict=True) if pair[0] <= pair[1])
