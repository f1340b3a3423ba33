"""Watches of real clients, on the real port, and after a restore."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
from contextlib import AsyncExitStack, asynccontextmanager

import aetcd
import anyio.to_thread
import pytest

from tests.add_ons.etcd.here import PATIENT_S, Here, open_here
from tests.helpers.command import Ran
from trex_paxos import open_listener, open_voter
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.etcd.endpoint import EndpointOptions, open_endpoint


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="needs etcdctl")
async def test_etcdctl_replays_follows_and_is_told_of_a_compaction():
    async with open_here() as here, asyncio.timeout(PATIENT_S):
        command = ["etcdctl", f"--endpoints={await here.serve()}", "--dial-timeout=60s", "watch"]
        first = await here.put(b"k/a", b"1")

        async def watch(*options):
            pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}
            return await asyncio.create_subprocess_exec(
                *command, f"--rev={first}", *options, **pipes
            )

        running = await watch("--prefix", "--prev-kv", "k/")
        try:
            await running.stdout.readuntil(b"PUT\nk/a\n1\n")
            await here.put(b"other")
            last = await here.put(b"k/a", b"2")
            await here.call("DeleteRange", key=b"k/a")
            wanted = b"PUT\nk/a\n1\nk/a\n2\nDELETE\nk/a\n2\nk/a\n\n"
            assert await running.stdout.readexactly(len(wanted)) == wanted
        finally:
            running.kill()
            await running.communicate()
        await here.call("Compact", revision=last)
        said, _ = await (await watch("-w=json", "k/a")).communicate()
        assert b"required revision has been compacted" in said
        told = next(json.loads(line) for line in said.splitlines() if line.startswith(b"{"))
        assert told["CompactRevision"] == last


async def test_aetcd_gets_large_events_for_many_watchers_of_one_stream():
    async with open_here() as here, asyncio.timeout(PATIENT_S):
        host, port = (await here.serve()).split(":")
        async with aetcd.Client(host, int(port), options={"grpc.enable_http_proxy": 0}) as client:
            watches = [await client.watch_prefix(b"k/", prev_kv=True) for _ in range(20)]
            written = [await here.put(b"k/a", bytes([number]) * 50_000) for number in range(5)]
            for watch in watches:
                events = aiter(watch)
                got = [await anext(events) for _ in written]
                assert [each.kv.mod_revision for each in got] == written
                assert got[-1].prev_kv.value == got[-2].kv.value == b"\3" * 50_000
            assert here.endpoint.watches.watchers == 20


@asynccontextmanager
async def made(base, *options):
    """The endpoint of a cluster that ``trex init`` makes with ``options``."""
    await trex("init", str(base), "--voters", "1", "--format", *options)
    config, credentials = base / "cluster.toml", base / "credentials"
    async with (
        open_voter(config, 1),
        open_driver(config, credentials / "admin", deadline_s=PATIENT_S) as driver,
        open_listener(config, credentials / "listener", name="etcd") as listener,
        open_endpoint(listener, driver, EndpointOptions(request_s=PATIENT_S)) as endpoint,
        AsyncExitStack() as stack,
    ):
        yield Here(None, endpoint, stack)


async def trex(*words):
    ran = await anyio.to_thread.run_sync(Ran, *words)
    assert ran.code == 0, ran.err


@pytest.mark.compatibility
async def test_after_a_restore_no_watcher_goes_on_unaware(tmp_path):
    backup, config = str(tmp_path / "backup"), str(tmp_path / "old" / "cluster.toml")
    async with made(tmp_path / "old") as old:
        kept = await old.put(b"a", b"kept")
        await trex("snapshot", "save", backup, "--config", config)
        undone = await old.put(b"a", b"undone")
    async with made(tmp_path / "new", "--seed", backup) as new, new.stream("Watch") as stream:
        for start in (kept, kept + 1, undone, undone + 1):
            stream.ask(create_request={"key": b"a", "start_revision": start})
            assert (await stream.answer()).created
            ended = await stream.answer()
            assert ended.canceled and ended.compact_revision > undone
        found = await new.call("Range", key=b"a", revision=ended.compact_revision)
        assert found.kvs[0].value == b"kept"
        written = await new.put(b"a", b"new")
        stream.ask(create_request={"key": b"a", "start_revision": ended.compact_revision})
        assert (await stream.answer()).created
        assert [each.kv.mod_revision for each in (await stream.answer()).events] == [written]
