"""Lists that are longer than a page."""

from __future__ import annotations

from contextlib import AsyncExitStack
from functools import partial

import pytest

from tests.voters.here import SOON_S
from trex_paxos.testing import open_cluster
from trex_paxos.voters.client import base

pytestmark = pytest.mark.anyio
TTL_MS = 600_000


async def test_each_list_has_all_its_rows_once_and_in_order(monkeypatch):
    for question in ("ConfigList", "MemberList", "LeaseList", "ClaimList"):
        monkeypatch.setattr(base, question, partial(getattr(base, question), limit=2))
    names = list("abcde")
    async with open_cluster() as cluster, AsyncExitStack() as stack:
        client = await cluster.client(deadline_s=SOON_S)
        for name in names:
            await client.put(f"k/{name}", "v")
            await client.join(name)
            await stack.enter_async_context(client.read_lock("same", ttl_ms=TTL_MS))
        last = await client.put("other", "v")
        entries, claims = await client.list("k/"), await client.locks()
        assert [each.key for each in entries] == [f"k/{name}" for name in names]
        assert entries.slot >= last.slot
        assert [each.id for each in await client.members()] == names
        assert [each.name for each in claims] == ["same"] * len(names)
        assert [each.id for each in await client.leases()] == [each.lease for each in claims]
