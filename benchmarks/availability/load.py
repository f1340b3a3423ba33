"""An open load of reads and writes, and what its times say."""

from __future__ import annotations

import asyncio
import itertools
import random
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from typing import NamedTuple

KEYS = [f"key-{number}" for number in range(200)]
VALUE_BYTES = 100
PATIENCE_S = 40.0
"""Longer than the store's own deadline of 30 s, so that the store decides what fails."""
HELD_S = 0.5
"""A request that takes longer is held."""


class Sample(NamedTuple):
    """One request. Its time counts from when it was due, even if it was sent later."""

    method: str
    due_s: float
    ended_s: float
    error: str

    @property
    def took_s(self) -> float:
        """How long its user has waited."""
        return self.ended_s - self.due_s


async def request(port: int, method: str, key: str, due_s: float) -> Sample:
    """Send one request, and never again."""
    body = random.randbytes(VALUE_BYTES // 2).hex() if method == "PUT" else ""
    text = f"{method} /{key} HTTP/1.0\r\nContent-Length: {len(body)}\r\n\r\n{body}"
    try:
        async with asyncio.timeout(PATIENCE_S):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            with closing(writer):
                writer.write(text.encode())
                answer = (await reader.read()).decode()
    except OSError as error:
        return Sample(method, due_s, time.monotonic(), repr(error))
    why = "" if answer.startswith("HTTP/1.0 200") else answer.rpartition("\r\n")[2] or "no answer"
    return Sample(method, due_s, time.monotonic(), why)


async def fill(ports: Sequence[int]) -> None:
    """Write each key once."""
    for key, port in zip(KEYS, itertools.cycle(ports)):
        if error := (await request(port, "PUT", key, time.monotonic())).error:
            raise RuntimeError(f"A write has failed before any fault: {error}")


async def _send(ports: Sequence[int], rate: float, stop: threading.Event) -> list[Sample]:
    tasks, due_s = [], time.monotonic()
    methods = itertools.cycle(("PUT", "GET"))
    while not stop.is_set():
        one = request(random.choice(ports), next(methods), random.choice(KEYS), due_s)
        tasks.append(asyncio.create_task(one))
        due_s += 1 / rate
        await asyncio.sleep(due_s - time.monotonic())
    return await asyncio.gather(*tasks)


@contextmanager
def open_load(ports: Sequence[int], rate: float) -> Iterator[list[Sample]]:
    """Send ``rate`` requests a second during the block, however long the answers take. The list is
    filled at its end, when all requests have ended."""
    samples: list[Sample] = []
    stop = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(asyncio.run, _send(ports, rate, stop))
        try:
            yield samples
        finally:
            stop.set()
        samples += sending.result()


def holds_of(samples: Sequence[Sample]) -> list[tuple[float, float]]:
    """The start and end of each span of time in which some held request was waiting."""
    holds: list[tuple[float, float]] = []
    for each in sorted(samples, key=lambda each: each.due_s):
        if each.took_s <= HELD_S:
            continue
        if holds and each.due_s <= holds[-1][1]:
            holds[-1] = holds[-1][0], max(holds[-1][1], each.ended_s)
        else:
            holds.append((each.due_s, each.ended_s))
    return holds


def figures_of(samples: Sequence[Sample]) -> dict[str, object]:
    """What failed, and what was held."""
    figures: dict[str, object] = {"requests": len(samples)}
    for method, name in (("GET", "read"), ("PUT", "write")):
        own = [each for each in samples if each.method == method]
        figures[f"{name}s_failed_percent"] = 100 * sum(bool(each.error) for each in own) / len(own)
        figures[f"slowest_{name}_s"] = max(each.took_s for each in own)
    holds, began_s = holds_of(samples), samples[0].due_s
    lengths = [end_s - start_s for start_s, end_s in holds]
    figures["longest_hold_s"] = max(lengths, default=0.0)
    figures["held_later_percent"] = 0.0
    if len(holds) > 1:
        later_s = max(each.ended_s for each in samples) - holds[0][1]
        figures["held_later_percent"] = 100 * sum(lengths[1:]) / later_s
    figures["holds"] = [[round(at_s - began_s, 1) for at_s in hold] for hold in holds]
    figures["first_error"] = next((each.error.strip() for each in samples if each.error), "")
    return figures
