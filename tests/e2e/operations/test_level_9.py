"""A cluster of version 0.4.0 is upgraded and raised to level 9, with real processes of both."""

from __future__ import annotations

import json

import anyio
import pytest

from tests.e2e.harness import (
    DEADLINE_S,
    FORMAT,
    PATIENT,
    config_of,
    run,
    start,
    stop,
    stored_rows,
    trex,
)
from tests.e2e.stream.test_quiet import Monitor, listening, until
from tests.releases import FIFTH, check_out, environment_of
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.client import Rejected, connect

pytestmark = [pytest.mark.e2e, pytest.mark.anyio]
HELD = f"SELECT min(slot), count(*) = max(slot), ({FORMAT}) FROM commits"


@pytest.mark.full
async def test_a_listener_of_0_4_0_gets_every_tip_until_the_raise(tmp_path, tmp_path_factory):
    older = environment_of(check_out(FIFTH, tmp_path_factory.mktemp("release")))
    with LocalCluster(tmp_path, voters=2) as cluster:
        for name in ("voter-1", "voter-2", "l"):
            await start(cluster, name, older)
        config, monitor = config_of(cluster), Monitor()
        async with connect(config, cluster.credentials(), deadline_s=DEADLINE_S) as client:
            await client.put("before", "the upgrade")
            code, said = trex(cluster, "upgrade", "raise", *PATIENT)
            assert code == 1 and "Nothing was raised" in said, said
            await stop(cluster, "voter-1")
            await start(cluster, "voter-1", None)
            assert trex(cluster, "leader", "handover", "--to", "2", *PATIENT)[0] == 0
            with pytest.raises(Rejected, match=r"Voter 2"):
                await client.raise_level()
            await stop(cluster, "voter-2")
            await start(cluster, "voter-2", None)
            slot = (await client.put("after", "the upgrade")).slot
            assert await stored_rows(cluster, HELD, slot) == [(1, True, 9)]
            async with listening(cluster, "new", observer=monitor) as new:
                await until(new, lambda: new.counters["datagrams"] > 100)
                assert not monitor.details.total()
                assert json.loads((tmp_path / "l" / "status.json").read_text())["ready"]
                with pytest.raises(Rejected, match=r"(?i)listener"):
                    await client.raise_level(9)

                await stop(cluster, "l")
                await start(cluster, "l", None)
                cluster.children["l"].wait_for_line("listener.history.unlimited", DEADLINE_S)
                with anyio.fail_after(DEADLINE_S):  # until the leader has heard of the upgrade
                    while trex(cluster, "upgrade", "raise", "9", *PATIENT)[0]:
                        await anyio.lowlevel.checkpoint()
                await until(new, lambda: monitor.details.total() > 0)
                await until(new, lambda: new.state.level == 9)
            slot = (await client.put("after", "the raise")).slot
        assert await stored_rows(cluster, HELD, slot) == [(1, True, 10)]
        await stop(cluster, "l")
        code, said = run(cluster, "listeners", "run", "--name", "l", "--dir", "l", extra=older)
        assert code and "has format 10" in said, said
