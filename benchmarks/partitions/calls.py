"""The calls of the workers' function during a day, and the figures that follow from them."""

from __future__ import annotations

import itertools
import math
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple


class Call(NamedTuple):
    """One call. A call that failed at once ends when it begins, and a running call at infinity."""

    begin_s: float
    end_s: float
    partition: str
    worker: int

    @property
    def has_worked(self) -> bool:
        """False if the call failed at once."""
        return self.end_s > self.begin_s


def mean_at_work(calls: Iterable[Call], from_s: float, to_s: float) -> float:
    """The mean number of partitions that were worked on between two times."""
    worked_s = (min(call.end_s, to_s) - max(call.begin_s, from_s) for call in calls)
    return sum(seconds for seconds in worked_s if seconds > 0) / (to_s - from_s)


def seconds_until(at_work: int, calls: Iterable[Call], from_s: float) -> float | None:
    """Seconds from ``from_s`` until that many partitions were worked on at once. None: never."""
    for time_s, running in _running(calls, from_s):
        if len(running) >= at_work:
            return time_s - from_s
    return None


def most_at_one_worker(calls: Sequence[Call], from_s: float) -> int:
    """The most partitions that one worker has worked on at once since ``from_s``."""
    return max(
        len(running)
        for worker in {call.worker for call in calls}
        for _, running in _running((call for call in calls if call.worker == worker), from_s)
    )


def moves(calls: Iterable[Call], from_s: float) -> int:
    """How often since ``from_s`` a partition was called at another worker than the time before."""
    return sum(
        after.begin_s >= from_s and after.worker != before.worker
        for history in _histories(calls)
        for before, after in itertools.pairwise(history)
    )


def stops_s(calls: Iterable[Call], from_s: float, to_s: float) -> list[float]:
    """For each work that ended between two times, the seconds until the partition's next work."""
    found = []
    for history in _histories(call for call in calls if call.has_worked):
        next_begins_s = [call.begin_s for call in history[1:]] + [math.inf]
        for call, next_s in zip(history, next_begins_s, strict=True):
            if from_s <= call.end_s < to_s:
                found.append(min(next_s, to_s) - call.end_s)
    return found


def _running(calls: Iterable[Call], from_s: float) -> Iterator[tuple[float, set[str]]]:
    """The partitions that are worked on at ``from_s``, and whenever a work begins after that."""
    works = [call for call in calls if call.has_worked and call.end_s > from_s]
    for time_s in sorted({from_s} | {max(from_s, call.begin_s) for call in works}):
        yield time_s, {call.partition for call in works if call.begin_s <= time_s < call.end_s}


def _histories(calls: Iterable[Call]) -> Iterable[list[Call]]:
    by_partition = defaultdict(list)
    for call in sorted(calls):
        by_partition[call.partition].append(call)
    return by_partition.values()
