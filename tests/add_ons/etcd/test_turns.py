"""Connections take turns at long work. The clock of these tests counts visited keys."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.add_ons.etcd.here import Here, method_named, open_here
from tests.add_ons.etcd.lagging import refusal
from tests.add_ons.etcd.test_kv import TIMED_OUT, put
from trex_paxos.core.metadata.kv import keys
from trex_paxos.etcd.api import kv, leases, locks
from trex_paxos.etcd.rpc import RpcCaller
from trex_paxos.etcd.store import ranges, slices

KEYS = 100
QUEUE = {"key": b"q/", "range_end": b"q0"}


def by(connection: object) -> RpcCaller:
    return RpcCaller(None, "", connection=connection)


class Counted:
    """An endpoint with KEYS keys on the lease 1. Visiting that many uses up a turn."""

    def __init__(self, here: Here) -> None:
        self.here = here
        self.visits = 0

    def start(self, connection: str, method: str, **fields: Any) -> asyncio.Task[bytes]:
        found = method_named(method)
        handler: Any = self.here.handlers[found.path]
        return asyncio.ensure_future(handler(found.request(**fields), by(connection)))

    async def most_in_a_turn(self, calls: list[asyncio.Task[bytes]]) -> int:
        most = 0
        while not all(each.done() for each in calls):
            before = self.visits
            await asyncio.sleep(0)
            most = max(most, self.visits - before)
        await asyncio.gather(*calls)
        return most


@pytest.fixture
async def counted(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Counted]:
    etcd_key = keys.etcd_key

    def visit(name: str) -> bytes | None:
        made.visits += 1
        return etcd_key(name)

    async with open_here() as here:
        made = Counted(here)
        await here.call("LeaseGrant", ID=1, TTL=600)
        await here.call("Txn", success=[put(b"q/%03d" % each, lease=1) for each in range(KEYS)])
        await here.keyspace.linearizable()
        monkeypatch.setattr(keys, "etcd_key", visit)
        monkeypatch.setattr(leases, "etcd_key", visit)
        monkeypatch.setattr(slices, "perf_counter", lambda: made.visits * slices.TURN_S / 99)
        yield made


@pytest.mark.parametrize(
    ("method", "fields"),
    [
        ("Range", QUEUE),
        ("Txn", {"compare": [{**QUEUE, "version": 1}]}),
        ("Leader", {"name": b"q"}),
        ("LeaseTimeToLive", {"ID": 1, "keys": True}),
    ],
)
async def test_the_calls_of_one_barrier_do_not_run_in_one_turn(
    counted: Counted, method: str, fields: dict[str, Any]
) -> None:
    calls = [counted.start("greedy", method, **fields) for _ in range(20)]
    assert await counted.most_in_a_turn(calls) <= 2 * KEYS
    assert counted.visits >= 20 * KEYS


async def test_a_long_queue_is_searched_in_slices(
    counted: Counted, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(locks, "SLICE_ROWS", 10)
    monkeypatch.setattr(slices, "perf_counter", lambda: counted.visits)
    await counted.here.put(b"q/!")  # the first key, but the newest
    call = counted.start("one", "Leader", name=b"q")
    assert await counted.most_in_a_turn([call]) <= 30
    assert method_named("Leader").response.FromString(call.result()).kv.key == b"q/000"


async def test_a_connection_passes_the_calls_of_another_and_a_small_get_never_waits(
    counted: Counted,
) -> None:
    await counted.here.put(b"large", bytes(kv.SMALL_BYTES + 1))
    await counted.here.keyspace.linearizable()
    calls = [counted.start("greedy", "Range", **QUEUE, serializable=True) for _ in range(50)]
    large = counted.start("greedy", "Range", key=b"large", serializable=True)
    small = counted.start("greedy", "Range", key=b"q/000", serializable=True)
    other = counted.start("other", "Range", **QUEUE, serializable=True)
    await asyncio.sleep(0)
    assert (small.done(), large.done()) == (True, False)
    await other
    assert counted.visits <= 5 * KEYS
    before = counted.visits
    for each in calls:
        each.cancel()
    await large
    assert counted.visits == before


async def test_a_read_of_many_keys_that_waits_for_a_place_visits_them_once(
    counted: Counted, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "SLICE_ROWS", 60)
    await asyncio.gather(*(counted.start("greedy", "Range", **QUEUE) for _ in range(5)))
    assert counted.visits == 5 * KEYS


class Works:
    """Long works that go on until they are released."""

    def __init__(self, wait_s: float) -> None:
        self.slicer = slices.Slicer(wait_s)
        self.holding: list[str] = []
        """The connections of the works that have begun and are not closed."""
        self.is_released = False

    def start(self, connection: str) -> asyncio.Task[str]:
        def work() -> slices.Sliced[str]:
            self.holding.append(connection)
            try:
                yield
                while not self.is_released:
                    yield
                return connection
            finally:
                self.holding.remove(connection)

        return asyncio.create_task(self.slicer.run(by(connection), work))


async def test_a_connection_has_one_place_and_a_call_that_waits_holds_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(slices, "perf_counter", lambda: 0)
    works = Works(60)
    calls = [works.start(each) for each in "aaaabcde"]
    await asyncio.sleep(0)
    assert works.holding == ["a", "b", "c"]
    calls[0].cancel()
    await asyncio.wait([calls.pop(0)])
    while len(works.holding) < slices.LONG_AT_ONCE:
        await asyncio.sleep(0)
    assert works.holding == ["b", "c", "d"]
    works.is_released = True
    assert await asyncio.gather(*calls) == [*"aaabcde"]


async def test_a_long_read_waits_for_a_limited_time_and_short_ones_pass_it() -> None:
    def short() -> slices.Sliced[None]:
        yield from ()

    works = Works(0.01)
    calls = [works.start(each) for each in "abcda"]
    assert [await refusal(calls.pop()) for _ in "ad"] == [TIMED_OUT] * 2
    assert await works.slicer.run(by("a"), short) is None
    works.is_released = True
    assert await asyncio.gather(*calls, works.start("d")) == [*"abcd"]
