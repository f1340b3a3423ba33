"""Watches of real clients, on the real port."""

from __future__ import annotations

import asyncio
import json
import shutil
import subprocess
import sys
from contextlib import closing

import aetcd
import anyio.to_thread
import pytest

from tests.etcd.here import PATIENT_S, open_here
from tests.linear.endpoints import Endpoint
from trex_paxos.core.access import Grant
from trex_paxos.core.seed import LIFE_SLOTS
from trex_paxos.dashboard.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.etcd.wire import messages

pytestmark = pytest.mark.slow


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
