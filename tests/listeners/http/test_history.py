"""A follower that resumes gets its changes from the store, or a reset: never a silent gap."""

from __future__ import annotations

import asyncio
import random

import pytest

from tests.helpers.credentials import folder
from tests.listeners.http.served import DEADLINE_S, backbone, followed, serving, storing
from tests.listeners.web import Web, listening
from tests.listeners.workload import cut_snapshot, engine, put, workload
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ClaimPut,
    ConfigPut,
    KeyPut,
    LeaseGrant,
    LeaseRevoke,
    LevelRaise,
    MemberJoin,
    Txn,
)
from trex_paxos.core.metadata.kv.commands import KvGrant, KvPut
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.http import application, history, queries
from trex_paxos.runtime.http import server

__all__ = ["backbone"]
pytestmark = pytest.mark.anyio
ODD = "it's {ä}\u2028%"


async def test_after_a_restart_the_events_are_those_that_a_connected_follower_got(
    backbone, tmp_path, monkeypatch
):
    monkeypatch.setattr(history, "PAGE_BYTES", 4000)
    seen = backbone.append(engine(LevelRaise(3)), put("seen", "1"))
    lease = backbone.append(engine(LeaseGrant(60_000)))
    backbone.append(
        engine(BytesPut("raw", b"\x89\xff")),
        put(ODD, '\0"null"\n\U0001f996'),
        engine(MemberJoin("tokens", attributes={"tokens": "x"}, tokens=(5, (1 << 64) - 1))),
        engine(Txn(then=tuple(ConfigPut(key, "1") for key in "zxy"))),
        *(engine(KeyPut(f"leased/{number}", "v" * 200, lease)) for number in range(40)),
        engine(ClaimPut("lock", "l", lease, value="me")),
        engine(ClaimPut("lock", "l", lease, value="waits")),
        engine(LeaseRevoke(lease)),
        *workload(random.Random(1), 150),
    )
    ending = engine(Txn(then=(ConfigPut(ODD, "end"), MemberJoin(ODD))))
    asked = ("", "&kind=member", "&prefix=it%27s%20%7B%C3%A4")
    async with storing(backbone, tmp_path) as (store, sql):
        async with serving(backbone, tmp_path / "http", sql) as here:
            cut = await here.add(put("cut", "1"))
            await store.wait_stored(cut, DEADLINE_S)
            cut_snapshot(backbone)
            last = await here.add(ending)
            live = [await followed(here.web, f"since={seen}{each}", last) for each in asked]
        assert {name for events in live for name, _, _ in events} == {"change"}
        for options in ({}, {"changes_kept_max": 1}):  # the jump is still in memory, or not
            async with serving(backbone, tmp_path / "http", sql, **options) as here:
                assert here.listener.counters["resets"] == 1
                again = (followed(here.web, f"since={seen}{each}", last) for each in asked)
                assert await asyncio.gather(*again) == live


async def test_etcds_writes_are_the_same_events_live_and_from_the_store(backbone, tmp_path):
    large = "x" * (3 << 19)
    seen = backbone.append(engine(LevelRaise(4)))
    writes = (KvGrant(9 * 10**9, -7), *[KvPut(b"\xff", b"\xfe", -7), KvPut(b"a\0b", b"")] * 2)
    last = backbone.append(*map(engine, (*writes, KvPut(b"large", large.encode()))))
    async with storing(backbone, tmp_path) as (_, sql):
        async with serving(backbone, tmp_path / "http", sql) as here:
            live = await followed(here.web, f"since={seen}", last)
            shown = {"key": "a\0b", "value": "", "slot": last - 1, "as_of": last}
            assert (await here.web.ask("/v1/config/a%00b")).json == shown
        cut_snapshot(backbone)
        async with serving(backbone, tmp_path / "http", sql) as here:
            assert here.listener.counters["resets"] == 1
            assert await followed(here.web, f"since={seen}", last) == live
    rows = [data["changes"][0]["new"] for _, _, data in live]
    assert rows[0] == {"lease": seen + 1, "ttl_ms": 9 * 10**12}
    binary = {"key": "trex/bytes/ff", "value": None, "value_base64": "/g==", "lease": seen + 1}
    assert rows[3] == binary | {"slot": seen + 4}
    assert rows[5] == {"key": "large", "value": large, "slot": last}


async def test_more_followers_return_at_once_than_queries_may_wait(backbone, tmp_path, monkeypatch):
    monkeypatch.setattr(queries, "WAITING_MAX", 2)
    last = backbone.append(put("a", "1"), put("a", "2"))
    async with storing(backbone, tmp_path) as (_, sql):
        cut_snapshot(backbone)
        async with serving(backbone, tmp_path / "http", sql) as here:
            crowd = (followed(here.web, f"since={last - 1}", last) for _ in range(8))
            assert {events[0][:2] for events in await asyncio.gather(*crowd)} == {("change", last)}


@pytest.mark.parametrize(("kept", "gap_max"), [("none", 100), ("all", 1)])
async def test_a_gap_that_is_not_stored_or_too_long_is_a_reset(
    backbone, tmp_path, monkeypatch, kept, gap_max
):
    monkeypatch.setattr(history, "GAP_SLOTS_MAX", gap_max)
    last = backbone.append(put("a", "1"), put("b", "1"), put("c", "1"))
    async with storing(backbone, tmp_path, history=kept) as (_, sql):
        cut_snapshot(backbone)
        async with serving(backbone, tmp_path / "http", sql) as here:
            await here.add(put("c", "2"))
            name, _, data = (await followed(here.web, f"since={last - 2}", last))[0]
            assert (name, [each["key"] for each in data["changes"]]) == ("reset", ["a", "b", "c"])


async def test_history_that_is_removed_between_two_queries_is_a_reset(
    backbone, tmp_path, monkeypatch
):
    last = backbone.append(put("a", "1"), put("b", "1"), put("c", "1"))
    rows = queries.SqlSocketClient.rows
    async with storing(backbone, tmp_path) as (store, sql):

        async def rows_then_forget(*arguments):
            found = await rows(*arguments)
            with store._replica.storage.store._file.connect() as connection:
                connection.execute("UPDATE internal.cursor SET history_from_slot = $1", [last])
                connection.execute("DELETE FROM history WHERE slot < $1", [last])
            return found

        monkeypatch.setattr(queries.SqlSocketClient, "rows", rows_then_forget)
        cut_snapshot(backbone)
        async with serving(backbone, tmp_path / "http", sql) as here:
            ((name, _, _),) = await followed(here.web, f"since={last - 2}", last)
            assert name == "reset"


async def test_a_mounted_application_reads_the_store_of_its_own_listener(backbone, tmp_path):
    last = backbone.append(put("a", "1"), put("a", "2"))
    async with storing(backbone, tmp_path):
        pass
    where, sock = folder(backbone.cluster, "listener"), listening()
    async with (
        open_listener(backbone.cluster, where, name="store", directory=tmp_path / "s") as listener,
        server.serving(application(listener), sock),
    ):
        ((name, _, data),) = await followed(Web(sock.getsockname()[1]), f"since={last - 1}", last)
        assert (name, data["changes"][0]["old"]["value"]) == ("change", "1")
