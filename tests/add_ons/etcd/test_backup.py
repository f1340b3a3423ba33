"""The call ``Snapshot``: who may make a backup, and what it holds."""

from __future__ import annotations

import asyncio
import shutil

import anyio
import pytest

from tests.add_ons.etcd.here import PATIENT_S, endpoint_of, open_here
from tests.add_ons.etcd.lagging import paused, refusal
from tests.add_ons.etcd.watch.test_watch_clients import made
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.calls import split_state
from trex_paxos.core.seed import decode_seed
from trex_paxos.etcd.api import backup
from trex_paxos.etcd.rpc import Code
from trex_paxos.service import command
from trex_paxos.testing.cluster import open_cluster
from trex_paxos.voters.archive.downloads import Downloads

pytestmark = pytest.mark.compatibility


class Diary:
    last: str

    def __init__(self) -> None:
        self.last = ""

    @command
    def note(self, text: str) -> None:
        self.last = text


async def saved(here, grant=None):
    async with here.stream("Snapshot", grant) as stream:
        return await rest_of(stream)


async def rest_of(stream):
    responses = []
    while (response := await stream.answer()) is not None:
        responses.append(response)
    assert [each for each in responses if not each.remaining_bytes] == responses[-1:]
    return b"".join(each.blob for each in responses)


@pytest.mark.skipif(not shutil.which("etcdctl"), reason="no etcdctl: apt install etcd-client")
async def test_a_backup_by_etcdctl_is_restored(tmp_path):
    file, values = tmp_path / "backup", {bytes([97 + n]): bytes([n]) * 900_000 for n in range(4)}
    async with made(tmp_path / "old") as old:
        for key, value in values.items():
            await old.put(key, value)
        where = f"--endpoints={await old.serve()}", f"--dial-timeout={PATIENT_S}s"
        await anyio.run_process(["etcdctl", *where, "snapshot", "save", file])
        await old.put(b"later")
    async with made(tmp_path / "new", "--seed", str(file)) as new:
        found = await new.call("Range", key=b"\0", range_end=b"\0")
        assert {each.key: each.value for each in found.kvs} == values


async def test_it_has_the_service_and_writes_that_the_endpoint_has_not_seen():
    async with open_cluster(service=Diary) as cluster, endpoint_of(cluster) as here:
        await here.keyspace.linearizable()
        async with paused(here):
            await (await cluster.service()).note("a call of the service")
            revision = await here.put(b"a")
            seed = decode_seed("", await saved(here))
    assert seed.slot >= revision and seed.tail.machine == "service:Diary"
    assert b"a call of the service" in split_state(seed.snapshot.machine)[2]


async def test_a_client_that_does_not_read_is_sent_one_piece():
    async with open_here() as here:
        await here.put(b"a", bytes(1_000_000))
        async with here.stream("Snapshot") as stream:
            stream.block()
            waits, unblocked = asyncio.Event(), stream.unblocked
            stream.unblocked = lambda: waits.set() or unblocked()
            await asyncio.wait_for(waits.wait(), PATIENT_S)
            assert stream.responses.qsize() == 1
            stream.block(False)
            assert len(decode_seed("", await rest_of(stream)).snapshot.machine) > 1_000_000


async def test_both_the_caller_and_the_endpoint_must_be_admins():
    admin, denied = Grant("job", "admin"), Code.PERMISSION_DENIED
    async with open_here() as here:
        assert decode_seed("", await saved(here, admin)).slot
        for role in ("reader", "writer", "listener"):
            assert await refusal(saved(here, Grant("job", role))) == (denied, "permission denied")
        here.keyspace.driver = None
        assert await refusal(saved(here, admin)) == (denied, backup.NO_ADMIN)
        async with open_driver(
            here.cluster.config_path, here.cluster.credentials("listener")
        ) as it:
            here.keyspace.driver = it
            for grant in (None, admin):
                assert await refusal(saved(here, grant)) == (denied, backup.NO_ADMIN)


async def test_a_damaged_snapshot_fails_the_call(monkeypatch):
    async with open_here() as here:
        await here.put(b"a", b"good value")
        read = Downloads.read
        monkeypatch.setattr(Downloads, "read", lambda *it: read(*it).replace(b"good", b"evil"))
        code, text = await refusal(saved(here))
        assert code == Code.UNKNOWN and text.startswith("no backup was made: digest")
