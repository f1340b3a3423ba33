"""Routing to partitions: a listener, HTTP and SQL give the same answers."""

from __future__ import annotations

import asyncio
from datetime import UTC
from urllib.parse import urlencode

import anyio
import pytest
from msgspec.structs import asdict

from tests.core.metadata.partitions.records import OWNED_MS, group, working
from tests.helpers.credentials import folder
from tests.listeners.feed import AWKWARD
from tests.listeners.http import served
from tests.listeners.http.served import DEADLINE_S, backbone, here  # noqa: F401
from tests.listeners.workload import engine, put
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import ConfigDelete
from trex_paxos.listeners import BlockingListener, NoPartitionError, NotReadyError, open_listener

pytestmark = pytest.mark.anyio
NAMES = ("a", "a/b", "é\n'", "free", "odd")
GROUPS = {
    **group("n", 12),
    **working("n", "w'1", "0", "3", "10", address="w:1"),
    **working("n", "w2", "5", "11"),
    **group("t", names=NAMES),
    **working("t", "w", *NAMES[:3], "removed"),
    "partitions/t/owners/odd": '{"worker": 1, "address": "", "since_ms": 1}',
    "partitions/n/owners/1": "{",
    "partitions/n/names/ignored": "{}",
    "partitions/text/group": "mine",
    "partitions/quoted/group": '{"count": "2", "created_ms": 1}',
    "partitions/huge/group": '{"count": 99999999999, "created_ms": 1}',
    "partitions/partial/group": '{"count": 2}',
}


def path(name, key):
    return f"/v1/partitions/route?{urlencode({'group': name, 'key': key})}"


def puts(values):
    return [put(key, value) for key, value in values.items()]


async def test_all_ways_agree(here, tmp_path):  # noqa: F811 - the fixture
    slot = await here.add(*puts(GROUPS))
    cluster = here.backbone.cluster
    credentials = folder(cluster, "listener")
    async with open_listener(cluster, credentials, name="sql", directory=tmp_path) as stored:
        await stored.wait_stored(slot, DEADLINE_S)
        await here.listener.wait_ready(DEADLINE_S)

        async def by_sql(name, key):
            text = f"decode(unhex('{key.encode().hex()}'))"
            found = await stored.sql(
                "SELECT group_name, partition, owner, address, token FROM partitions "
                f"WHERE group_name = '{name}' AND partition = partition_of({text}, count)"
            )
            return [tuple(row) for row in found.rows]

        owners = set()
        for name, keys in (("n", (*AWKWARD, "", *"abcdefgh")), ("t", NAMES)):
            for key in keys:
                route = asdict(here.listener.route(name, key))
                assert (await here.web.ask(path(name, key))).json == {"as_of": slot, **route}
                assert await by_sql(name, key) == [tuple(route.values())]
                owners.add(route["owner"])
        assert owners == {"w", "w'1", "w2", None}
        for name in ("t", "missing", "text", "quoted", "huge", "partial"):
            with pytest.raises(NoPartitionError, match="`trex partitions"):
                here.listener.route(name, "removed")
            assert (await here.web.ask(path(name, "removed"))).error == (404, "not_found")
            assert await by_sql(name, "removed") == []
        rows = (await stored.sql("SELECT partition, since FROM partitions")).rows
        assert [row[0] for row in rows] == [*map(str, range(12)), *sorted(NAMES)]
        assert 1000 * rows[0][1].replace(tzinfo=UTC).timestamp() == OWNED_MS and not rows[1][1]

    def blocking():
        with BlockingListener(cluster, credentials, name="blocking") as listener:
            listener.wait_ready(DEADLINE_S)
            return listener.route("t", "a")

    assert await anyio.to_thread.run_sync(blocking) == here.listener.route("t", "a")


async def test_a_listener_that_is_not_ready_does_not_route(backbone):  # noqa: F811
    cluster = backbone.cluster
    credentials = folder(cluster, "listener")
    async with open_listener(cluster, credentials, name="deaf", keep=lambda _: False) as listener:
        with pytest.raises(NotReadyError):
            listener.route("n", "a")


async def test_a_router_waits_for_a_change_of_its_partition_only(here):  # noqa: F811
    slot = await here.add(*puts(GROUPS))
    waiting = asyncio.create_task(here.web.ask(f"{path('t', 'free')}&after={slot}&wait=5m"))
    await here.add(*puts(group("t", names=["new"]) | working("t", "v", "new")), put("other", "1"))
    assert (await here.web.ask(path("t", "free"), if_none_match=f'"{slot}"')).status == 304
    await here.add(*puts(working("t", "v", "free")))
    assert (await waiting).json["owner"] == "v"
    for name, key, gone in (("t", "a", "names/a"), ("n", "abc", "owners/3"), ("n", "a", "group")):
        before = await here.web.ask(path(name, key))
        await here.add(engine(ConfigDelete(f"partitions/{name}/{gone}")))
        after = await here.web.ask(path(name, key), if_none_match=before.headers["etag"])
        assert after.status == (200 if gone == "owners/3" else 404)


async def test_a_caller_routes_only_in_groups_that_it_may_read(backbone, tmp_path, monkeypatch):  # noqa: F811
    grant = Grant("router", "writer", ("app/",), ("partitions/n/",))
    monkeypatch.setattr(served, "APP", grant)
    backbone.append(*puts(GROUPS))
    async with served.limited(backbone, tmp_path) as seeing:
        assert (await seeing.web.ask(path("n", "a"))).status == 200
        for name in ("t", "missing"):
            assert (await seeing.web.ask(path(name, "a"))).error == served.FORBIDDEN
