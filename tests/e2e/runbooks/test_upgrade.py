"""The steps of docs/operations.md from the last release, and the way back, with the dashboard open.
The cluster has a listener, three nodes of a store, and a worker."""

from __future__ import annotations

import sys
from contextlib import asynccontextmanager, closing

import pytest

from tests.e2e.runbooks.operating import SOON_S, blocks_in, operating, quoted_in, section
from tests.helpers.releases import LAST, check_out, environment_of
from tests.helpers.waiting import until_async
from trex_paxos.admin.ports import PortBlock

pytestmark = [pytest.mark.full, pytest.mark.timeout(1200)]
NODES = ("node1", "node2", "node3")
WORKER = "trex partitions run cameras --count 2 -- sleep 3600"


@asynccontextmanager
async def on_the_older_release(folder):
    """Yields the operator, and the command that installs the last release."""
    (folder / "release").mkdir()
    checkout = check_out(LAST, folder / "release")
    release = environment_of(checkout)
    with closing(PortBlock()) as block:
        async with operating(folder, release=release) as operator:
            store = f"{sys.executable} {checkout}/examples/ring_store.py"
            for name, port in zip(NODES, block.ports, strict=False):
                await operator.start(name, f"{store} {name} {port} --zone {name} --file {name}.db")
            await operator.start("worker", WORKER)
            await until_async(
                lambda: operator.shell.log.count("serves on") == 3, SOON_S, every_s=0.2
            )
            await operator.type(f"curl -fsS -X PUT -d ripe 127.0.0.1:{block.ports[0]}/apple")
            yield operator, f"export PYTHONPATH={release['PYTHONPATH']}"
            assert "ripe" in await operator.type(f"curl -fsS 127.0.0.1:{block.ports[2]}/apple")


async def restart_nodes(operator):
    """Run the manual's script. Its `restart` waits until the node serves again."""
    (script,) = blocks_in(section("operations.md", "Restart the nodes of a store"))
    for name in NODES:
        served = operator.shell.log.count(f"{name} serves on")
        again = f"kill ${name}; wait ${name} || true; {operator.jobs[name]} >&2 & {name}=$!"
        await operator.type(f"restart() {{ {again}; }}\nset -- {name}\n{script}")
        await until_async(
            lambda name=name, served=served: operator.shell.log.count(f"{name} serves on") > served,
            SOON_S,
            every_s=0.2,
        )


async def restart_worker(operator):
    await operator.type("kill $worker; wait $worker || [ $? = 143 ]")
    await operator.start("worker")


async def upgrade(operator):
    """Steps 2 to 5."""
    await operator.type("unset PYTHONPATH")
    await operator.restart("listener")
    await restart_nodes(operator)
    await restart_worker(operator)
    await operator.restart_voters()


async def test_a_cluster_is_upgraded_and_taken_back(tmp_path):
    before = quoted_in(section("operations.md", "Steps"))[0]
    after = quoted_in(section("operations.md", "Downgrade"))[-1]
    async with on_the_older_release(tmp_path) as (operator, install_old):
        await operator.type(before)
        await upgrade(operator)
        await operator.all_agree()

        await operator.type(install_old)
        await operator.restart_voters()
        await restart_worker(operator)
        await restart_nodes(operator)
        await operator.restart("listener")
        await operator.type(after)
        await operator.all_agree()
