"""Loads of writes, and what their times say."""

from __future__ import annotations

import asyncio
import itertools
import math
from collections.abc import AsyncIterator, Iterable
from contextlib import asynccontextmanager
from statistics import median
from time import monotonic
from typing import NamedTuple

from benchmarks.links.systems import Write

KEYS = 100
SMALL_BYTES = 100
NORMAL_FOR_S = 3


class Sample(NamedTuple):
    """One write. A failed one has the time until it has failed."""

    began_s: float
    ended_s: float
    is_done: bool
    size: int

    @property
    def took_s(self) -> float:
        """How long the caller has waited."""
        return self.ended_s - self.began_s


async def timed(write: Write, key: str, size: int) -> Sample:
    """Write once."""
    began_s = monotonic()
    is_done = await write(key, size)
    return Sample(began_s, monotonic(), is_done, size)


@asynccontextmanager
async def steadily(write: Write, size: int, per_s: float) -> AsyncIterator[list[Sample]]:
    """Begin writes at a fixed rate during the block, whether or not earlier ones were answered.
    The list gets each one as it ends. The block's end waits for the last."""
    samples: list[Sample] = []

    async def one(number: int) -> None:
        samples.append(await timed(write, f"{size}/{number % KEYS}", size))

    async def begin_all() -> None:
        began_s = monotonic()
        for number in itertools.count():
            await asyncio.sleep(began_s + number / per_s - monotonic())
            writes.create_task(one(number))

    async with asyncio.TaskGroup() as writes:
        beginning = writes.create_task(begin_all())
        yield samples
        beginning.cancel()


async def in_turn(
    write: Write, size: int, callers: int, *, count: float = math.inf, seconds: float = math.inf
) -> list[Sample]:
    """Each caller writes one value after another, until ``count`` or ``seconds`` is reached. With
    a count, each value has its own key."""
    samples: list[Sample] = []
    numbers, ends_s = itertools.count(), monotonic() + seconds

    async def call() -> None:
        while (number := next(numbers)) < count and monotonic() < ends_s:
            key = number if count < math.inf else number % KEYS
            samples.append(await timed(write, f"turn/{key}", size))

    await asyncio.gather(*(call() for _ in range(callers)))
    return samples


def failed(samples: Iterable[Sample]) -> int:
    """How many of these writes have failed."""
    return sum(not each.is_done for each in samples)


def median_ms(samples: Iterable[Sample], from_s: float, to_s: float) -> float:
    """The median time of the writes that began in this period."""
    times = [each.took_s for each in samples if from_s <= each.began_s < to_s]
    return 1000 * median(times) if times else math.inf


def longest_pause_s(samples: Iterable[Sample], from_s: float, to_s: float) -> float:
    """The longest time within this period in which no write was answered."""
    answers = sorted(each.ended_s for each in samples if each.is_done and each.ended_s <= to_s)
    return max(later - earlier for earlier, later in itertools.pairwise([from_s, *answers, to_s]))


def normal_after_s(samples: list[Sample], from_s: float, normal_ms: float) -> int | None:
    """The seconds from ``from_s`` until writes are normal for three seconds in a row: none fails,
    and the median of each second is within twice ``normal_ms`` plus 20 ms. None: never."""
    in_a_row = 0
    for second in range(math.ceil(max(each.began_s for each in samples) - from_s)):
        some = [each for each in samples if second <= each.began_s - from_s < second + 1]
        is_normal = not failed(some) and median_ms(some, 0, math.inf) <= 2 * normal_ms + 20
        in_a_row = in_a_row + 1 if is_normal else 0
        if in_a_row == NORMAL_FOR_S:
            return second + 1 - NORMAL_FOR_S
    return None
