"""Other people's objects as the state of a service, and states that version 0.2.0 has written."""

from __future__ import annotations

import inspect
import os
import re
import subprocess
import sys

import anyio
import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.libraries import Everything
from tests.add_ons.service.oracle import seen
from tests.add_ons.service.programs import Program
from tests.e2e.harness import DEADLINE_S, trex
from tests.helpers.releases import ROOT, VERSIONS, check_out, environment_of
from trex_paxos import connect_service, open_driver, open_replica
from trex_paxos.dashboard.local import LOGS_FOLDER, LocalCluster
from trex_paxos.testing import set_current

pytestmark = [pytest.mark.e2e, pytest.mark.anyio, pytest.mark.compatibility]
SERVICE = f"{Everything.__module__}:Everything"
VOTERS = (1, 2, 3)
ALARM = r'.*(?:"level": "ERROR"|"level": "WARNING".*(?:service|snapshot|diverg)|Traceback).*'


async def start(cluster, config, seeds):
    """Start the voters that ``seeds`` has a hash seed for."""
    for voter, seed in seeds.items():
        words = ("trex_paxos.voters", "run", "--id", str(voter), "--service", SERVICE)
        extra = {"PYTHONPATH": str(ROOT), "PYTHONHASHSEED": str(seed), "TREX_CONFIG": str(config)}
        cluster.start(f"voter-{voter}", *words, extra=extra)
    for child in map(cluster.voter, seeds):
        await anyio.to_thread.run_sync(child.wait_for_line, r"voter\.ready", DEADLINE_S)


async def add(proxy, plain, count):
    """Make the same calls at the cluster and at a ``plain`` instance, and ask only the leader."""
    for number in range(len(plain.scores), len(plain.scores) + count):
        arguments = f"name {number}", f"name {number // 2 - 1}", number
        with set_current(time=1.0):
            assert await proxy.add(*arguments) == plain.add(*arguments)
    assert await proxy.shown() == plain.shown()


async def compare(driver):
    """Wait until each voter has found a new snapshot equal to that of another, without a warning.
    Any difference between two of them would be an alarm."""
    with anyio.fail_after(DEADLINE_S):
        while len(slots := {await driver.snapshot_now(voter) for voter in VOTERS}) > 1:
            pass
        for voter in VOTERS:
            while (status := await driver.status(voter)).compared.states < min(slots):
                assert not (status.divergence or status.compared.apart or status.compared.why_not)
                await anyio.lowlevel.checkpoint()
            assert not (status.divergence or status.snapshot_error or status.service_warnings)
    return min(slots)


async def test_libraries_survive_a_crash_a_snapshot_a_backup_and_reach_a_read_replica(tmp_path):
    plain = Everything()
    with LocalCluster(tmp_path / "old", voters=3) as cluster:
        config = cluster.config_path
        await start(cluster, config, {1: 1, 2: 2, 3: 3})
        async with (
            open_driver(config, deadline_s=DEADLINE_S) as driver,
            connect_service(Everything, config, deadline_s=DEADLINE_S) as proxy,
        ):
            await add(proxy, plain, 20)
            await compare(driver)
            await add(proxy, plain, 5)  # these are only in the journals
            leader = (await driver.find_leader()).voter
            cluster.voter(leader).kill()
            await start(cluster, config, {leader: 4})
            await add(proxy, plain, 5)
            await compare(driver)
        assert trex(cluster, "snapshot", "save", "backup", "--deadline", str(DEADLINE_S))[0] == 0
        for voter in VOTERS:
            cluster.voter(voter).kill()

        new = ("init", tmp_path / "new", "--seed", "backup", "--like", ".", "--format")
        code, said = trex(cluster, *new)
        assert code == 0, said
        config = tmp_path / "new" / "cluster.toml"
        await start(cluster, config, {1: 5, 2: 6, 3: 7})
        async with (
            open_driver(config, deadline_s=DEADLINE_S) as driver,
            connect_service(Everything, config, deadline_s=DEADLINE_S) as proxy,
            open_replica(Everything, config, deadline_s=DEADLINE_S) as replica,
        ):
            await replica.wait_ready()
            await add(proxy, plain, 5)
            await replica.wait_applied(await compare(driver))
            assert replica.local.shown() == plain.shown()
    logs = (cluster.directory / LOGS_FOLDER).iterdir()
    assert [line for log in logs for line in re.findall(ALARM, log.read_text())] == []


def random_service(seed):
    """A replica at feature level 6 of a random class, with a random state."""
    program = Program(seed)
    live = Local(program.module().Shop, level=6)
    for at, shape in enumerate(program.shapes):
        live("run", f"self.a{at} = {shape.value()}")
    return live


WRITING = f"""
import inspect
from tests.add_ons.service.local import Local
from tests.add_ons.service.programs import Program
print(inspect.getfile(type(Local(Program(0).module().Shop).machine)))
{inspect.getsource(random_service)}
for seed in range(40):
    print(random_service(seed).snapshot().hex())
"""


@pytest.mark.full
def test_snapshots_of_version_0_2_0_load_as_they_did(tmp_path):
    path = environment_of(check_out(VERSIONS["0.2.0"], tmp_path))["PYTHONPATH"]
    # That release looks for a class's annotations where only older Pythons keep them.
    reading = tmp_path / "src/trex_paxos/service/values/reading.py"
    old, new = 'vars(cls).get("__annotations__", ())', 'getattr(cls, "__annotations__", ())'
    reading.write_text(reading.read_text().replace(old, new))
    environment = os.environ | {"PYTHONPATH": f"{path}:{ROOT}"}
    command = (sys.executable, "-P", "-c", WRITING)
    source, *snapshots = subprocess.check_output(command, env=environment, text=True).split()
    assert source.startswith(str(tmp_path)) and snapshots
    for seed, data in enumerate(map(bytes.fromhex, snapshots)):
        live = random_service(seed)
        back = Local(live.machine.service.cls)
        back.machine.restore(data)
        assert seen(back.machine.instance) == seen(live.machine.instance), seed
        assert back.snapshot() == live.snapshot() == data, seed
