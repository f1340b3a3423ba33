"""A persistent sorted sequence: each edit returns a new sequence that shares the unchanged parts.

Such sequences hold ring tokens, configuration keys and member ids: hundreds of thousands of items,
edited a few at a time and read in order from any position. Items are stored in chunks of at most
CHUNK_MAX. An edit copies the affected chunks and the list of chunks. Two levels and this chunk size
are fastest for eight edits among 100,000 items; most of the cost is reference counting.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections.abc import Generator, Iterable, Iterator, Sequence
from itertools import islice
from operator import itemgetter
from typing import Any, Final, Generic, TypeVar

from trex_paxos.core.maps import Map

CHUNK_MAX: Final = 96
"""Maximum number of items in a chunk. A chunk with one more item is split in two."""
CHUNK_FILL: Final = 64
"""Items per chunk when a sequence is built all at once."""
STEP_ITEMS: Final = 4096
"""About this many items are handled in one step of work that is done in steps."""
_FIRST: Final = itemgetter(0)

T = TypeVar("T", bound=Any)
K = TypeVar("K")


class Ordered(Generic[T]):
    """An immutable sequence of distinct items in ascending order."""

    __slots__ = ("chunks", "size")

    def __init__(self, chunks: Sequence[tuple[T, ...]], size: int) -> None:
        self.chunks: Final = chunks
        """The chunks, in ascending order. None of them is empty."""
        self.size: Final = size

    @classmethod
    def of(cls, ascending: Iterable[T]) -> Ordered[T]:
        """Build a sequence from items that are already ascending and distinct."""
        items = list(ascending)
        starts = range(0, len(items), CHUNK_FILL)
        return cls([tuple(items[at : at + CHUNK_FILL]) for at in starts], len(items))

    def edited(self, remove: Iterable[T], add: Iterable[T]) -> Ordered[T]:
        """A copy with the items of ``remove`` removed, then those of ``add`` added. Raises
        ``KeyError`` if a removed item is absent or an added one is present."""
        chunks = list(self.chunks)
        remove, done = tuple(remove), 0
        size = self.size - len(remove)
        while done < len(remove):
            item = remove[done]
            at = _chunk_of(chunks, item)
            chunk = chunks[at] if at >= 0 else ()
            index = bisect_left(chunk, item)
            if index == len(chunk) or chunk[index] != item:
                raise KeyError(item)
            if not index and remove[done : done + len(chunk)] == chunk:
                del chunks[at]
                done += len(chunk)
            else:
                done += 1
                chunks[at] = chunk[:index] + chunk[index + 1 :]
        for item in add:
            size += 1
            if not chunks:
                chunks.append((item,))
                continue
            at = max(0, _chunk_of(chunks, item))
            chunk = chunks[at]
            index = bisect_left(chunk, item)
            if index < len(chunk) and chunk[index] == item:
                raise KeyError(item)
            chunk = chunk[:index] + (item,) + chunk[index:]  # noqa: RUF005 - twice as fast
            if len(chunk) > CHUNK_MAX:
                half = len(chunk) // 2
                chunks[at : at + 1] = [chunk[:half], chunk[half:]]
            else:
                chunks[at] = chunk
        return Ordered(chunks, size)

    def merged(self, ascending: Sequence[T]) -> Ordered[T]:
        """A copy with many new items added, none of them present yet. Copies each chunk once."""
        chunks, end = list(self.chunks), len(ascending)
        if not chunks:
            return Ordered.of(ascending)
        while end:
            at = max(0, bisect_left(chunks, ascending[end - 1], key=_FIRST) - 1)
            start = bisect_left(ascending, chunks[at][0], 0, end) if at else 0
            items = list(chunks[at])
            for item in ascending[start:end]:
                insort(items, item)
            fits = len(items) <= CHUNK_MAX
            chunks[at : at + 1] = [tuple(items)] if fits else Ordered.of(items).chunks
            end = start
        return Ordered(chunks, self.size + len(ascending))

    def find(self, item: T) -> tuple[int, int]:
        """(chunk, index) of the first item not below ``item``; (number of chunks, 0) if none."""
        at = _chunk_of(self.chunks, item)
        if at < 0:
            return 0, 0
        index = bisect_left(self.chunks[at], item)
        return (at, index) if index < len(self.chunks[at]) else (at + 1, 0)

    def since(self, item: T) -> Iterator[T]:
        """The items from the first one not below ``item``, in order."""
        at, index = self.find(item)
        for chunk in self.chunks[at : at + 1]:
            yield from chunk[index:]
        for later in range(at + 1, len(self.chunks)):
            yield from self.chunks[later]

    def count(self, start: T, end: T | None, enough: int) -> int:
        """The number of items from ``start`` up to but excluding ``end`` (None: no upper bound).
        Counting may stop once the count exceeds ``enough``."""
        at, index = self.find(start)
        last, beyond = (len(self.chunks), 0) if end is None else self.find(end)
        if (last, beyond) <= (at, index):
            return 0
        found = -index
        while at < last and found <= enough:
            found += len(self.chunks[at])
            at += 1
        return found + beyond if at == last else found

    def __iter__(self) -> Iterator[T]:
        for chunk in self.chunks:
            yield from chunk

    def __len__(self) -> int:
        return self.size


def finished(steps: Generator[None, None, K]) -> K:
    """Do all ``steps`` of some work at once, and return its result."""
    while True:
        try:
            next(steps)
        except StopIteration as end:
            result: K = end.value
            return result


def sorting(items: Iterable[T]) -> Generator[None, None, Ordered[T]]:
    """Sort distinct ``items`` in short steps, and yield after each. Returns the sorted items.

    The function sorts runs of STEP_ITEMS, cuts all runs at the same evenly spaced samples, and
    sorts each part (sorting by regular sampling). So a part is small for any distribution of the
    items.
    """
    runs: list[tuple[T, ...]] = []
    samples: list[T] = []
    source = iter(items)
    while run := tuple(sorted(islice(source, STEP_ITEMS))):
        runs.append(run)
        samples += run[CHUNK_FILL::CHUNK_FILL]
        yield
    samples.sort()
    spacing = max(1, STEP_ITEMS // CHUNK_FILL)
    chunks: list[tuple[T, ...]] = []
    starts = [0] * len(runs)
    for bound in (*samples[spacing::spacing], None):
        part: list[T] = []
        for at, run in enumerate(runs):
            end = len(run) if bound is None else bisect_left(run, bound, starts[at])
            part += run[starts[at] : end]
            starts[at] = end
        part.sort()
        chunks += Ordered.of(part).chunks
        yield
    while runs:  # even freeing all runs at once takes long
        runs.pop()
        yield
    return Ordered(chunks, sum(starts))


def _chunk_of(chunks: Sequence[tuple[T, ...]], item: T) -> int:
    """The last chunk whose first item is not above ``item``; -1 if none. (Tuples compare by their
    first item first, so this needs no key.)"""
    at = bisect_left(chunks, (item,))
    return at if at < len(chunks) and chunks[at][0] == item else at - 1


NOTHING: Final[Ordered[Any]] = Ordered((), 0)


def grouped(groups: Map[K, Ordered[T]], key: K, item: T) -> Map[K, Ordered[T]]:
    """Add ``item``, which must be absent, to the group ``key``."""
    return groups.set(key, groups.get(key, NOTHING).edited((), (item,)))


def ungrouped(groups: Map[K, Ordered[T]], key: K, items: Iterable[T]) -> Map[K, Ordered[T]]:
    """Remove ``items``, which must be present, from the group ``key``. An empty group is
    deleted."""
    rest = groups[key].edited(items, ())
    return groups.set(key, rest) if rest else groups.delete(key)
