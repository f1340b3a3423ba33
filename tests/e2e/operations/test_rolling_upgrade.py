"""A cluster of the first release is upgraded, node by node, and taken back, under writes."""

from __future__ import annotations

import io
import subprocess
import tarfile
from functools import partial
from pathlib import Path

import anyio
import pytest

from tests.e2e.harness import Ledger, all_config, config_of, missing, write_for_ever
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.voters.driver.driver import Driver

pytestmark = [pytest.mark.e2e, pytest.mark.slow, pytest.mark.anyio]
ROOT = Path(__file__).parents[3]
FIRST_RELEASE = "f5d6e4b"
DEADLINE_S = 90


@pytest.fixture(scope="module")
def first_release(tmp_path_factory):
    """The programs of that release, as what is in the environment to run them."""
    command = ("git", "archive", FIRST_RELEASE, "trex_core", "voters", "listeners")
    archive = subprocess.run(command, cwd=ROOT, capture_output=True)
    if archive.returncode:
        pytest.skip(f"this clone has no commit {FIRST_RELEASE}: git fetch --unshallow")
    folder = tmp_path_factory.mktemp("first-release")
    with tarfile.open(fileobj=io.BytesIO(archive.stdout)) as files:
        files.extractall(folder, filter="data")
    return {"PYTHONPATH": str(folder)}


async def start(cluster, name, release):
    """Start a voter or the listener ``l`` in the first release, or (None) in this one."""
    package = "listeners" if name == "l" else "voters"
    own = ("--name", "l", "--dir", cluster.directory / "l") if name == "l" else ("--id", name[-1])
    module = package if release else f"trex_paxos.{package}"
    child = cluster.start(name, module, "run", *own, extra=release)
    line = r"listener\.started" if name == "l" else r"voter\.ready"
    await anyio.to_thread.run_sync(child.wait_for_line, line, DEADLINE_S)


async def test_all_nodes_are_upgraded_and_taken_back_without_a_failed_write(
    tmp_path, first_release
):
    ledger = Ledger()
    with LocalCluster(tmp_path, voters=3) as cluster:
        names = ["l", *(f"voter-{voter}" for voter in cluster.voter_ids)]
        for name in reversed(names):
            await start(cluster, name, first_release)
        driver = Driver(config_of(cluster), cluster.credentials(), DEADLINE_S)
        async with driver.opened():
            async with anyio.create_task_group() as writers:
                for name in ("a", "b"):
                    writers.start_soon(partial(write_for_ever, driver, ledger, name))
                for release in (None, first_release):
                    for name in names:
                        await ledger.more(20, DEADLINE_S)
                        code = await anyio.to_thread.run_sync(cluster.children[name].terminate)
                        assert code == 0, name
                        await start(cluster, name, release)
                await ledger.more(20, DEADLINE_S)
                writers.cancel_scope.cancel()
            assert missing(ledger, await all_config(driver)) == {}
        child = cluster.children["l"]
        child.wait_for_line(r"listener\.ready", DEADLINE_S)
        assert child.terminate() == 0
        stopped = child.wait_for_line(r'"stored": (\d+)', DEADLINE_S)
        assert int(stopped[1]) >= ledger.slot
