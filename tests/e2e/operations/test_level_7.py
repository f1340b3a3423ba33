"""A cluster of version 0.2.0 is upgraded and raised to level 7, with real processes of both."""

from __future__ import annotations

import shutil

import anyio
import pytest

from tests.e2e.harness import (
    DEADLINE_S,
    FORMAT,
    PATIENT,
    config_of,
    run,
    start,
    state_in,
    stop,
    stored_rows,
    trex,
)
from tests.listeners.web import Web, becomes
from tests.releases import THIRD, check_out, environment_of
from trex_paxos.core.metadata.commands import NodeHold, Txn, encode_command
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.dashboard.admin.backup import take_stored
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.client import Rejected, connect

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]


@pytest.mark.full
async def test_version_0_2_0_works_beside_this_one_until_the_raise(tmp_path, tmp_path_factory):
    older = environment_of(check_out(THIRD, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=3) as cluster:
        for name in ("voter-1", "voter-2", "voter-3", "l"):
            await start(cluster, name, older)
        config = config_of(cluster)
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            await client.raise_level(6)
            await client.rings.create("cache", prefix="cache/")
            slot = (await client.join("cache/1")).slot
            assert await stored_rows(cluster, FORMAT, slot) == [(7,)]
            save = ("snapshot", "save", "older.backup", *PATIENT)
            assert run(cluster, "dashboard.cli", *save, extra=older)[0] == 0
            for name in ("voter-1", "voter-2"):
                await stop(cluster, name)
                await start(cluster, name, None)
            await client.hand_over(1)
            for count, release in enumerate((None, older), 2):  # each opens the other's store
                await stop(cluster, "l")
                await start(cluster, "l", release)
                slot = (await client.join(f"cache/{count}")).slot
                sql = f"SELECT count(*), ({FORMAT}) FROM ring_shares WHERE ring = 'cache'"
                assert await stored_rows(cluster, sql, slot) == [(count, 7)]
            await stop(cluster, "l")
            shutil.copytree(tmp_path / "l", tmp_path / "older" / "l")
            health = tmp_path / "l" / "health"
            listen = ("run", "--name", "l", "--dir", tmp_path / "l", "--health", f"unix:{health}")
            cluster.start("l", "trex_paxos.listeners", *listen)
            await becomes(Web(health), 200)

            lease = (await client.grant(3_600_000)).slot
            hold = encode_command(Txn((), (NodeHold("node", lease, False, listens=False),)))
            with pytest.raises(Rejected, match=r"(?i)voter 3|up to 6"):
                await client.raise_level(7)
            with pytest.raises(Rejected, match="feature level 7"):
                await client.txn(then=[NodeHold("node", lease, False, listens=False)])
            await stop(cluster, "voter-3")
            await start(cluster, "voter-3", None)
            with anyio.fail_after(DEADLINE_S):  # until the leader has heard of both upgrades
                while trex(cluster, "upgrade", "raise", "7", *PATIENT)[0]:
                    await anyio.lowlevel.checkpoint()
            slot = (await client.driver.submit(hold)).slot
        nodes = await stored_rows(cluster, "SELECT id, status FROM ring_nodes", slot)
        assert nodes == [("node", "joining")]
        joining = b'trex_ring_nodes{ring="default",status="joining"} 1.0'
        with anyio.fail_after(DEADLINE_S):
            while joining not in (await Web(health).ask("/metrics")).body:
                await anyio.lowlevel.checkpoint()
        await stop(cluster, "l")
        assert trex(cluster, "snapshot", "save", "backup", *PATIENT)[0] == 0
        saved = state_in((tmp_path / "backup").read_bytes())
        assert state_in(take_stored(config, tmp_path / "l", "l")) == saved

        for folder, words in (("l", "has format 8"), ("older/l", "feature level 7")):
            listen = ("run", "--name", "l", "--dir", folder)
            code, said = run(cluster, "listeners", *listen, extra=older)
            assert code and words in said, said
        assert trex(cluster, "init", "new", "--seed", "older.backup")[0] == 0
    state = state_from(state_in((tmp_path / "new" / "life.seed").read_bytes()))
    assert (state.level, list(state.members)) == (6, ["cache/1"])
