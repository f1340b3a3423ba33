"""A cluster of a release that knows level 3 is raised beyond it, with real processes of both."""

from __future__ import annotations

import json
import shutil
import sys

import anyio
import pytest

from tests.e2e.harness import (
    DEADLINE_S,
    PATIENT,
    config_of,
    run,
    start,
    state_in,
    stop,
    stored_rows,
    trex,
)
from tests.releases import SECOND, check_out, environment_of
from trex_paxos.core.metadata.commands import LEVEL, encode_command
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.kv.commands import TTL_S_MAX, KvDelete, KvGrant, KvPut
from trex_paxos.core.seed import LIFE_SLOTS
from trex_paxos.dashboard.admin.backup import take_stored
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener
from trex_paxos.listeners.store.file import FORMAT_MAX
from trex_paxos.voters.client import Rejected, TooLarge, connect

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]
LARGE = b"\xff" * (3 << 19)
WRITES = (
    KvGrant(TTL_S_MAX, -7),
    KvPut(b"large", LARGE),
    KvPut(b"large", LARGE, -7),
    KvPut(b"\xff\0", b"binary"),
    KvPut(b"colour", b"red"),
    KvPut(b"gone", b""),
    KvDelete(b"gone"),
)
OLDER_CLIENT = """
import asyncio, json, sys
from trex_paxos.voters import connect, do, when

async def main():
    async with connect(*sys.argv[1:], deadline_s=90) as client:
        colour, (lease,) = await client.get("colour"), await client.leases()
        await client.put("colour", "blue", lease=lease.id)
        compare = [when.config("colour", value="blue")]
        then = [do.put("colour", "pink"), do.get("colour")]
        result = await client.txn(compare=compare, then=then)
        sizes = {entry.key: len(entry.raw) for entry in await client.list()}
        print(json.dumps([colour.value, lease.ttl_ms, result.results[1].value, sizes]))

asyncio.run(main())
"""


async def write_all(client):
    return [(await client.driver.submit(encode_command(each))).slot for each in WRITES]


async def test_values_of_1_5_mib_reach_every_replica_and_file(tmp_path):
    with LocalCluster(tmp_path, voters=3) as cluster:
        cluster.start_voters()
        await start(cluster, "l", None)
        config, keys = config_of(cluster), cluster.credentials("listener")
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            with pytest.raises(TooLarge, match="1048576"):
                await client.put("large", LARGE)
            with pytest.raises(TooLarge, match="1677721"):
                await client.driver.submit(encode_command(KvPut(b"large", 2 * LARGE)))
            await client.put("colour", "green")
            await stop(cluster, "voter-3")
            slots = await write_all(client)
            await start(cluster, "voter-3", None)
            await stop(cluster, "voter-1")  # so voter 3 must catch up
            assert [each.raw for each in await client.list()] == [b"red", LARGE, b"binary"]
            await client.rings.create("cache", prefix="cache/")
            await client.join("cache/1")
            slot = (await client.grant(3_600_000)).slot
            async with open_listener(config, keys, name="late") as late:
                await late.wait_applied(slot, DEADLINE_S)
                assert late.state.config["large"].raw == LARGE
        sql = "SELECT octet_length(from_base64(value_base64)), created, version FROM config"
        found = await stored_rows(cluster, f"{sql} WHERE key = 'large'", slot)
        assert found == [(len(LARGE), slots[1], 2)]
        await stop(cluster, "l")
        assert trex(cluster, "snapshot", "save", "backup", *PATIENT)[0] == 0
        saved = state_in((tmp_path / "backup").read_bytes())
        assert state_in(take_stored(config, tmp_path / "l", "l")) == saved
        await stop(cluster, "voter-2")
        assert run(cluster, "trex_paxos.voters", "salvage", "--id", "2", "--out", "seed")[0] == 0
        assert trex(cluster, "init", "new", "--seed", "seed", "--accept-loss")[0] == 0
    state = state_from(state_in((tmp_path / "new" / "life.seed").read_bytes()))
    assert (state.config["large"].raw, state.compacted, state.deleted) == (LARGE, state.slot, ())
    assert state.slot % LIFE_SLOTS == 0
    assert (state.rings["cache"].prefix, dict(state.ring_weights)) == ("cache/", {"cache": 1})


@pytest.mark.long
async def test_the_files_and_clients_of_the_last_release_go_on(tmp_path, tmp_path_factory):
    older = environment_of(check_out(SECOND, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=3) as cluster:
        for name in ("voter-1", "voter-2", "voter-3", "l"):
            await start(cluster, name, older)
        config = config_of(cluster)
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            await client.put("colour", "grey")
            save = ("snapshot", "save", "older.backup", *PATIENT)
            assert run(cluster, "dashboard.cli", *save, extra=older)[0] == 0
            for name in ("voter-1", "voter-2"):
                await stop(cluster, name)
                await start(cluster, name, None)
            created = (await client.put("colour", "green")).slot
            assert await stored_rows(cluster, "SELECT value FROM config", created) == [("green",)]
            await stop(cluster, "l")
            shutil.copytree(tmp_path / "l", tmp_path / "older" / "l")
            await start(cluster, "l", None)
            await client.hand_over(1)
            with pytest.raises(Rejected, match=r"(?i)voter 3|up to 3"):
                await client.raise_level(4)
            with pytest.raises((Rejected, TooLarge), match=r"feature level 4|limit is 1048576"):
                await client.driver.submit(encode_command(KvPut(b"large", LARGE)))
            await stop(cluster, "voter-3")
            await start(cluster, "voter-3", None)
            with anyio.fail_after(DEADLINE_S):  # until the leader has heard of both upgrades
                while trex(cluster, "upgrade", "raise", *PATIENT)[0]:
                    await anyio.lowlevel.checkpoint()
            slots = await write_all(client)
        sql = "SELECT created, version FROM config WHERE key = 'colour'"
        assert await stored_rows(cluster, sql, slots[-1]) == [(created, 2)]
        await stop(cluster, "l")
        assert trex(cluster, "snapshot", "save", "backup", *PATIENT)[0] == 0
        saved = state_in((tmp_path / "backup").read_bytes())
        assert state_in(take_stored(config, tmp_path / "l", "l")) == saved

        program = (sys.executable, "-Pc", OLDER_CLIENT, cluster.config_path, cluster.credentials())
        sizes = {"colour": 4, "large": len(LARGE), "trex/bytes/ff00": 6}
        said = (await anyio.run_process(program, env=cluster.environment | older)).stdout
        assert json.loads(said) == ["red", 1000 * TTL_S_MAX, "pink", sizes]

        refusals = ("l", f"has format {FORMAT_MAX}"), ("older/l", f"feature level {LEVEL}")
        for folder, words in refusals:
            listen = ("run", "--name", "l", "--dir", folder)
            code, said = run(cluster, "listeners", *listen, extra=older)
            assert code and words in said, said
        assert trex(cluster, "init", "new", "--seed", "older.backup")[0] == 0
    state = state_from(state_in((tmp_path / "new" / "life.seed").read_bytes()))
    assert (state.level, state.config["colour"].value) == (3, "grey")
