"""A cluster of a release that knows level 3 is stopped, upgraded and raised beyond it."""

from __future__ import annotations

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
from tests.helpers.releases import SECOND, check_out, environment_of
from trex_paxos.admin.backup import take_stored
from trex_paxos.client import Rejected, TooLarge, connect
from trex_paxos.core.metadata.commands import encode_command
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.kv.commands import TTL_S_MAX, KvDelete, KvGrant, KvPut
from trex_paxos.core.seed import LIFE_SLOTS
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.listeners import open_listener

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
            assert [each.raw for each in await client.list()] == [b"red", LARGE, b"64", b"binary"]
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
    assert state.slot >= LIFE_SLOTS
    assert (state.rings["cache"].prefix, dict(state.ring_weights)) == ("cache/", {"cache": 1})


@pytest.mark.long
async def test_the_files_and_a_backup_of_level_3_stay_usable(tmp_path, tmp_path_factory):
    older = environment_of(check_out(SECOND, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=3) as cluster:
        names = ("voter-1", "voter-2", "voter-3", "l")
        for name in names:
            await start(cluster, name, older)
        for words in (("config", "put", "colour", "grey"), ("snapshot", "save", "older.backup")):
            assert run(cluster, "dashboard.cli", *words, *PATIENT, extra=older)[0] == 0
        for name in names:
            await stop(cluster, name)
        for name in names:
            await start(cluster, name, None)
        config = config_of(cluster)
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            created = (await client.put("colour", "green")).slot
            assert await stored_rows(cluster, "SELECT value FROM config", created) == [("green",)]
            with pytest.raises((Rejected, TooLarge), match=r"feature level 4|limit is 1048576"):
                await client.driver.submit(encode_command(KvPut(b"large", LARGE)))
            with anyio.fail_after(DEADLINE_S):  # until the leader has heard from every node
                while trex(cluster, "upgrade", "raise", *PATIENT)[0]:
                    await anyio.lowlevel.checkpoint()
            slots = await write_all(client)
        sql = "SELECT created, version FROM config WHERE key = 'colour'"
        assert await stored_rows(cluster, sql, slots[-1]) == [(created, 2)]
        await stop(cluster, "l")
        assert trex(cluster, "snapshot", "save", "backup", *PATIENT)[0] == 0
        saved = state_in((tmp_path / "backup").read_bytes())
        assert state_in(take_stored(config, tmp_path / "l", "l")) == saved
        assert trex(cluster, "init", "new", "--seed", "older.backup")[0] == 0
    state = state_from(state_in((tmp_path / "new" / "life.seed").read_bytes()))
    assert (state.level, state.config["colour"].value) == (3, "grey")
