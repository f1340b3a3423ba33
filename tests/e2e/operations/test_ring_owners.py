"""Only a new cluster gets more tokens. One of 0.14.0 keeps its owners, whatever happens to it."""

import shutil

import pytest

from tests.e2e.harness import DEADLINE_S, run, start, stop, trex
from tests.helpers.releases import VERSIONS, check_out, environment_of
from trex_paxos import connect
from trex_paxos.dashboard.local import LocalCluster

pytestmark = [pytest.mark.anyio, pytest.mark.full]
PATIENT = ("--deadline", str(DEADLINE_S))


async def owners(config_path, joining=""):
    async with connect(config_path, deadline_s=DEADLINE_S) as client:
        for member in joining:
            await client.join(member)
        assert not await client.list("ring/")
        return [(await client.owner(f"key-{number}")).replicas for number in range(50)]


def succeeds(ran):
    code, output = ran
    assert code == 0, output


async def test_an_upgraded_a_recovered_and_a_seeded_cluster_keep_their_owners(tmp_path):
    old = environment_of(check_out(VERSIONS["0.14.0"], tmp_path / "release"))
    with LocalCluster(tmp_path / "rex", 1) as cluster:
        await start(cluster, "voter-1", old)
        before = await owners(cluster.config_path, joining="abc")
        cluster.voter(1).kill()  # without a snapshot, the next start replays the first slot

        await start(cluster, "voter-1", None)
        assert await owners(cluster.config_path) == before
        succeeds(trex(cluster, "snapshot", "save", "backup", *PATIENT))
        await stop(cluster, "voter-1")

        shutil.rmtree(cluster.directory / "voter-1")
        (cluster.directory / "revoked.json").write_text("[]")
        sources = ("--seed", "backup", "--revoked", "revoked.json", "--accept-loss")
        succeeds(run(cluster, "trex_paxos.voters", "recover", "--id", "1", *sources))
        await start(cluster, "voter-1", None)
        succeeds(trex(cluster, "voters", "add", cluster.client_address(1), *PATIENT))
        assert await owners(cluster.config_path) == before
        await stop(cluster, "voter-1")

        succeeds(trex(cluster, "init", "../new", "--like", ".", "--seed", "backup", "--format"))
        seeded = tmp_path / "new" / "cluster.toml"
        cluster.start("seeded", "trex_paxos.voters", "run", "--id", "1", "--config", seeded)
        assert await owners(seeded) == before
