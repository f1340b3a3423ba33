"""Ways to delay the parts of an endpoint."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import pytest

from tests.add_ons.etcd.here import Here
from trex_paxos.etcd.rpc import RpcError
from trex_paxos.listeners.listener import replica_of


@asynccontextmanager
async def paused(here: Here) -> AsyncIterator[None]:
    """A block during which the follower of ``here`` applies nothing."""
    source, stands, goes_on = replica_of(here.listener).source, asyncio.Event(), asyncio.Event()

    async def wait(_: float | None) -> None:
        stands.set()
        await goes_on.wait()

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(source, "wait", wait)
        source.wake()
        await stands.wait()
        try:
            yield
        finally:
            goes_on.set()


@contextmanager
def late_outcome(here: Here) -> Iterator[tuple[asyncio.Event, asyncio.Event]]:
    """Hold back the outcome of the next write. Yields one event that is set when it has arrived,
    and one that releases it."""
    driver: Any = here.keyspace.driver
    came, passes, submit = asyncio.Event(), asyncio.Event(), driver.submit

    async def late(*arguments: Any) -> Any:
        patch.undo()
        outcome = await submit(*arguments)
        came.set()
        await passes.wait()
        return outcome

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(driver, "submit", late)
        yield came, passes


async def refusal(call: Awaitable[Any]) -> tuple[int, str]:
    """The code and the text, without etcd's prefix, with which ``call`` fails."""
    with pytest.raises(RpcError) as caught:
        await call
    assert caught.value.text.startswith("etcdserver: ")
    return caught.value.code, caught.value.text.removeprefix("etcdserver: ")
