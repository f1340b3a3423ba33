"""The places for requests at an HTTP port: who can take whose."""

from __future__ import annotations

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, nullcontext
from types import SimpleNamespace

from trex_paxos.runtime.http.auth import (
    CLIENT_REQUESTS_MAX,
    NO_PLACE,
    REQUESTS_MAX,
    UNPLACED_MAX,
    Guarded,
)
from trex_paxos.runtime.http.connection import CONNECTION, CONNECTIONS_MAX
from trex_paxos.runtime.http.guard import Admitted, Guard

STREAM, WRITE, RENEWAL = "GET /v1/changes", "PUT /v1/config/a", "POST /v1/leases/7/renew"
WAITER, HOLDER = "PUT /v1/locks/a?lease=7&block=true", "PUT /v1/locks/a?lease=7"
UNPLACED = "served, but must not wait"


class NamesAreBelieved(Guard):
    def admit(self, shown):
        return Admitted(shown.authorization, None, None)


@asynccontextmanager
async def port():
    """Yields a function that makes a request and returns its status. Those with 200 stay open."""

    async def endless(scope, _receive, send):
        await send({"status": UNPLACED if NO_PLACE in scope["state"] else 200})
        await asyncio.Event().wait()

    guarded, tasks = Guarded(endless, NamesAreBelieved(b"", frozenset, "", is_local=True)), []
    transport = SimpleNamespace(get_extra_info=lambda _: None)

    async def ask(request, user, address):
        method, target = request.split()
        path, _, query = target.partition("?")
        scope = {"type": "http", "method": method, "path": path, "query_string": query.encode()}
        scope["state"] = {CONNECTION: SimpleNamespace(answering=nullcontext, transport=transport)}
        scope |= {"headers": [(b"authorization", user.encode())], "client": (str(address), 1)}
        sent = asyncio.Queue()
        tasks.append(asyncio.create_task(guarded(scope, None, sent.put)))
        return (await sent.get())["status"]

    try:
        yield ask
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.wait(tasks)


async def test_one_user_on_many_machines_takes_neither_renewals_nor_others_streams():
    async with port() as ask:
        assert {await ask(STREAM, "ann", machine) for machine in range(REQUESTS_MAX)} == {200}
        assert await ask(STREAM, "ann", "another") == 503
        assert await ask(STREAM, "bob", 0) == 200
        assert await ask(RENEWAL, "ann", 0) == await ask(WRITE, "ann", 0) == 200


async def test_behind_one_address_neither_streams_nor_writes_take_the_places_of_renewals():
    async with port() as ask:
        for request in (STREAM, WRITE):
            assert {await ask(request, "ann", 0) for _ in range(CLIENT_REQUESTS_MAX)} == {200}
            for waiting in (request, "GET /v1/ring?after=1", "POST /v1/nodes/a/work"):
                assert await ask(waiting, "ann", 0) == 429
            assert await ask(request, "ann", 1) == await ask(request, "bob", 0) == 200
        assert await ask(RENEWAL, "ann", 0) == 200


async def flood(ask, request):
    return Counter([await ask(request, "", 0) for _ in range(CONNECTIONS_MAX)])


async def test_waiters_leave_places_for_watchers_and_connections_for_everyone():
    async with port() as ask:
        waiters, streams = await flood(ask, WAITER), await flood(ask, STREAM)
        assert (waiters[200], waiters[UNPLACED]) == (REQUESTS_MAX, UNPLACED_MAX)
        assert streams[200] == REQUESTS_MAX // 4
        assert waiters[200] + waiters[UNPLACED] + streams[200] <= CONNECTIONS_MAX - 64
        for request in (HOLDER, RENEWAL, WRITE):
            assert await ask(request, "", 0) == 200


async def test_watchers_leave_places_for_waiters():
    async with port() as ask:
        assert (await flood(ask, STREAM))[200] == REQUESTS_MAX
        assert (await flood(ask, WAITER))[200] == REQUESTS_MAX // 4


async def test_the_waiters_of_one_client_take_neither_its_streams_nor_its_renewals():
    async with port() as ask:
        for status in (200, UNPLACED, 429):
            assert {await ask(WAITER, "ann", 0) for _ in range(CLIENT_REQUESTS_MAX)} == {status}
        assert await ask(STREAM, "ann", 0) == await ask(HOLDER, "ann", 0) == 200
