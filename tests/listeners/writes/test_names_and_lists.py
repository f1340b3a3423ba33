"""The header that repeats a name, and the reads of leases, locks and elections."""

from __future__ import annotations

import asyncio

import pytest

from tests.listeners.writes.answers import FORBIDDEN, INVALID
from tests.listeners.writes.served import holding, serving
from trex_paxos.core.access import Grant

pytestmark = pytest.mark.anyio


async def test_a_path_that_differs_from_the_repeated_name_does_nothing(web, client):
    lease, name = await web.grant(), {"x_trex_name": "%2Fjobs%2Fb%C3%A4ckup%2B"}
    for route in ("locks", "elections", "registrations", "health", "config", "members"):
        changed = f"{route}/jobs/b%C3%A4ckup+"
        assert (await web.put(f"{changed}?lease={lease}", **name)).error == INVALID
    assert (await web.ask("/v1/config/jobs", **name)).error == INVALID
    assert (await web.ask("/v1/config", x_trex_name="..%2Fconfig")).error == INVALID
    assert not await client.locks("jobs/") and not await client.list("jobs/")
    for path in ("%2Fjobs%2Fb%C3%A4ckup%2B", "/jobs/b%C3%A4ckup+"):
        assert (await web.put(f"locks/{path}?lease={lease}", **name)).status == 200
    assert [each.name for each in await client.locks("/")] == ["/jobs/bäckup+"]


async def test_a_repeated_name_may_be_plain_utf_8(web, client):
    """Go's ``Do`` encodes the path that it is given, but repeats the name as it is."""
    await client.put("bäckup", "1")
    assert (await web.ask("/v1/config/b%C3%A4ckup", x_trex_name="bäckup")).status == 200


async def test_a_lease_shows_its_remaining_time_and_is_not_renewed(web):
    lease = await web.grant()
    async with asyncio.timeout(60):
        while (shown := (await web.get(f"leases/{lease}")).json)["remaining_ms"] > 3_599_900:
            await asyncio.sleep(0.02)
    assert (shown["lease"], shown["ttl_ms"]) == (lease, 3_600_000)
    assert 3_000_000 < (await web.get(f"leases/{lease}")).json["remaining_ms"] <= 3_599_900
    await web.delete(f"leases/{lease}")
    assert (await web.get(f"leases/{lease}")).error == (404, "lease_not_found")


async def test_lists_have_the_holders_and_waiters_that_the_caller_may_read(cluster, web, tmp_path):
    for path in ("locks/l/b", "locks/l/a", "locks/l/a", "elections/l/a", "locks/m", "locks/l"):
        await web.put(f"{path}?lease={(lease := await web.grant())}")

    async def listed(caller, path):
        rows = (await caller.get(f"{path}&read=linearizable")).json["claims"]
        return [(each["kind"], each["name"], each["token"] is not None) for each in rows]

    of_a = [("lock", "l/a", True), ("lock", "l/a", False)]
    assert await listed(web, "locks?prefix=l/") == [*of_a, ("lock", "l/b", True)]
    assert await listed(web, "elections?prefix=") == [("election", "l/a", True)]
    async with serving(cluster, tmp_path, tls=True) as secure:
        limited = holding(cluster, secure, Grant("r", "reader", (), ("l/a",)))
        assert await listed(limited, "locks?prefix=") == of_a
        assert (await limited.get("locks?prefix=m")).error == FORBIDDEN
        assert (await limited.get(f"leases/{lease}")).status == 200, "it shows no name"


async def test_a_long_poll_of_a_list_waits_for_its_kind_and_prefix(web):
    slot = (await web.get("locks")).json["as_of"]
    for path in ("elections/p/a", "locks/q"):
        await web.put(f"{path}?lease={await web.grant()}")
    unchanged = await web.ask("/v1/locks?prefix=p/", if_none_match=f'"{slot}"')
    assert unchanged.status == 304
    poll = asyncio.create_task(web.get(f"locks?prefix=p/&after={slot}"))
    await web.put(f"locks/p/a?lease={await web.grant()}")
    assert [each["name"] for each in (await poll).json["claims"]] == ["p/a"]
