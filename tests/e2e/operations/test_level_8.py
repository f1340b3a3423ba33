"""A cluster of version 0.3.0 is upgraded and raised to level 8, with real processes of both."""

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
from tests.releases import FOURTH, check_out, environment_of
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.client import Rejected, connect

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]
SETTING = f"SELECT value, ({FORMAT}) FROM config WHERE key LIKE 'ring/store/%after%' ORDER BY key"


@pytest.mark.full
async def test_version_0_3_0_works_beside_this_one_until_the_raise(tmp_path, tmp_path_factory):
    older = environment_of(check_out(FOURTH, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=2) as cluster:
        await start(cluster, "voter-1", None)
        for name in ("voter-2", "l"):
            await start(cluster, name, older)
        config = config_of(cluster)
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            await client.raise_level(7)
            await client.hand_over(1)
            with pytest.raises(Rejected, match=r"(?i)voter 2|up to 7"):
                await client.raise_level(8)
            with pytest.raises(Rejected, match="report_after_ms needs feature level 8"):
                await client.rings.create("store", prefix="store/", report_after_ms=500)
            slot = (await client.rings.create("store", prefix="store/", remove_after_s=60)).slot
            assert await stored_rows(cluster, SETTING, slot) == [("60", 8)]
            save = ("snapshot", "save", "older.backup", *PATIENT)
            assert run(cluster, "dashboard.cli", *save, extra=older)[0] == 0

            await stop(cluster, "l")
            shutil.copytree(tmp_path / "l", tmp_path / "older" / "l")
            await stop(cluster, "voter-2")
            for name in ("voter-2", "l"):
                await start(cluster, name, None)
            with anyio.fail_after(DEADLINE_S):  # until the leader has heard of both upgrades
                while trex(cluster, "upgrade", "raise", "8", *PATIENT)[0]:
                    await anyio.lowlevel.checkpoint()
            slot = (await client.put("ring/store/report_after_ms", "500")).slot
        assert await stored_rows(cluster, SETTING, slot) == [("60", 9), ("500", 9)]
        await stop(cluster, "l")

        for folder, words in (("l", "has format 9"), ("older/l", "feature level 8")):
            listen = ("run", "--name", "l", "--dir", folder)
            code, said = run(cluster, "listeners", *listen, extra=older)
            assert code and words in said, said
        assert trex(cluster, "init", "new", "--seed", "older.backup")[0] == 0
    state = state_from(state_in((tmp_path / "new" / "life.seed").read_bytes()))
    assert (state.level, state.config["ring/store/remove_after_s"].value) == (7, "60")
