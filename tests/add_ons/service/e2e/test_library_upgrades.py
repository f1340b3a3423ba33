"""A library is upgraded on three voters under calls, and back, as the guide to services says."""

from __future__ import annotations

import json
import os
import sys
from contextlib import asynccontextmanager
from functools import partial

import anyio
import pytest

from tests.add_ons.service.e2e import libraries
from tests.add_ons.service.e2e.service_voters import DEADLINE_S, three_voters
from tests.e2e.harness import Ledger
from tests.helpers.command import TREX
from tests.helpers.readme import blocks, run_block

pytestmark = [pytest.mark.anyio, pytest.mark.compatibility]
INSTALL, FIRST, SECOND, BACK = (
    line
    for block in blocks("sh", libraries.GUIDE)
    if "Placement" in block
    for line in block.splitlines()
)
READ_REPLICA = """
import placement, trex_paxos
with trex_paxos.open_replica_blocking(placement.Placement) as replica:
    replica.wait_ready(60)
"""


class Deployment:
    """The ``voters`` of the service of ``upgrade``. Its library is in ``lib-VERSION``."""

    def __init__(self, voters, upgrade):
        self.voters, self.upgrade, self.folder = voters, upgrade, voters.folder
        self.ledger = Ledger()

    async def start(self, version, *ids):
        library = {"PYTHONPATH": str(self.folder / f"lib-{version}")}
        await self.voters.start("placement:Placement", *ids, release=library)

    async def rehearse(self, line):
        """The exit code and the JSON of a line of the guide."""
        line = line.replace("2.4", "OLD").replace("2.5", self.upgrade.new)
        line = line.replace("OLD", self.upgrade.old)
        run = partial(
            run_block,
            f"{line} --json >found && echo 0 || echo $?",
            self.folder,
            PATH=f"{TREX.parent}:{os.defpath}",
            TREX_CONFIG=str(self.voters.cluster.config_path),
            TREX_DEADLINE=str(DEADLINE_S),
        )
        output = await anyio.to_thread.run_sync(run)
        found = (self.folder / "found").read_text()
        assert found, output
        return int(output.split()[-1]), json.loads(found)

    @asynccontextmanager
    async def calls(self):
        """Calls go on during the block. Afterwards, all voters are equal, and have each once."""
        is_enough = False

        async def call():
            while not is_enough:
                number = len(self.ledger.acknowledged)
                self.ledger.note(str(number), await placement.add(number), 0)
                await anyio.sleep(0.05)  # a caller's pace, which keeps the state small

        async with self.voters.connect(libraries.Placement) as placement:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(call)
                await self.ledger.more(3, DEADLINE_S)
                yield
                is_enough = True
            numbers = list(range(len(self.ledger.acknowledged)))
            assert await placement.numbers() == numbers
        assert len(await self.voters.snapshots()) == 1, "the voters' states differ"
        assert self.voters.alarms() == []

    async def roll(self, version):
        async with self.calls():
            for voter in self.voters.cluster.voter_ids:
                await self.start(version, voter)
                await self.ledger.more(3, DEADLINE_S)

    async def upgraded(self):
        """Follow the guide from the old version to the new one."""
        upgrade = self.upgrade
        upgrade.write(self.folder)
        await self.start(upgrade.old)
        async with self.voters.connect(libraries.Placement) as placement:
            for number in range(3):
                self.ledger.note(str(number), await placement.add(number), 0)
        code, refused = await self.rehearse(FIRST)
        (fault,) = refused["faults"]
        assert (code, refused["starts"]) == (1, False)
        (versions,) = refused["versions"]
        assert versions["old"] == upgrade.old and versions["new"].startswith(upgrade.new)
        assert f"with {upgrade.package} {upgrade.old}, and" in fault and "@migration" in fault
        assert f"has {upgrade.package} {versions['new']}" in fault

        upgrade.write(self.folder, upgrade.hook)
        code, found = await self.rehearse(SECOND)
        assert (code, found["way_back"]) == (0, "no"), found
        assert found["verdict"] == "changed" and upgrade.package in found["edited_code"]
        of_edits, of_library, of_data = found["unchecked"]
        assert "keep the meaning" in of_edits
        assert f"both versions of {upgrade.package}" in of_library
        assert "inside plain dicts" in of_data
        assert {f"{it['class']}.{it['attribute']}" for it in found["changes"]} == upgrade.changed
        await self.roll(upgrade.new)

    async def refusal(self, version, *words):
        """What a program of Python prints that must fail with this version of the library."""
        path = f"{self.folder}/lib-{version}:{self.folder}"
        environment = {**os.environ, **self.voters.cluster.environment, "PYTHONPATH": path}
        with anyio.fail_after(DEADLINE_S):
            ran = await anyio.run_process(
                [sys.executable, *words], cwd=self.folder, env=environment, check=False
            )
        assert ran.returncode, ran
        return ran.stderr.decode()

    async def returned(self):
        """Follow the guide back to the old version."""
        self.upgrade.write(self.folder)
        assert (await self.rehearse(BACK))[0] == 1
        self.upgrade.write(self.folder, self.upgrade.back)
        code, found = await self.rehearse(BACK)
        assert code == 0, found
        await self.roll(self.upgrade.old)


@asynccontextmanager
async def deployed(tmp_path, upgrade):
    async with three_voters(tmp_path, tmp_path) as voters:
        yield Deployment(voters, upgrade)


@pytest.fixture
def stand_in(tmp_path):
    for version in ("2.4", "2.5"):
        libraries.install_stand_in(tmp_path / f"lib-{version}", version)


@pytest.mark.usefixtures("stand_in")
async def test_a_stand_in_is_upgraded(tmp_path):
    async with deployed(tmp_path, libraries.KETAMA) as deployment:
        await deployment.upgraded()


@pytest.mark.long
@pytest.mark.usefixtures("stand_in")
async def test_a_stand_in_is_refused_goes_back_and_loses_a_command_by_a_stop(tmp_path):
    upgrade = libraries.UHASHRING
    async with deployed(tmp_path, upgrade) as deployment:
        await deployment.upgraded()
        await check_refusals(deployment)
        await deployment.returned()

        upgrade.write(tmp_path, upgrade.hook, has_ping=False)
        code, found = await deployment.rehearse(FIRST)
        assert (code, found["calls"]) == (1, ["Placement has no command ping any more"])
        assert (await deployment.rehearse(f"{FIRST} --after-stop"))[0] == 0
        await deployment.start(upgrade.new)  # it stops all three first
        async with deployment.calls():
            pass
        await check_journal_of_a_crash(deployment)


async def check_refusals(deployment):
    """Each kind of start names both versions, if the old code gets a new snapshot."""
    voters, service = deployment.voters, ("--service", "placement:Placement")
    deployment.upgrade.write(deployment.folder)
    assert await anyio.to_thread.run_sync(voters.cluster.voter(1).terminate, DEADLINE_S) == 0
    for words in (
        ("-m", "trex_paxos.voters", "run", "--id", "1", *service),
        ("-m", "trex_paxos.dashboard.cli", "init", "new", "--seed", "upgraded.backup", *service),
        ("-c", READ_REPLICA),
    ):
        said = await deployment.refusal("2.4", *words)
        assert "with uhashring 2.5, and this program has uhashring 2.4" in said, said
        assert "@migration" in said and "`trex service rehearse`" in said


async def check_journal_of_a_crash(deployment):
    """The salvaged file of a voter shows what its backup cannot."""
    voters, source = deployment.voters, deployment.folder / "placement.py"
    async with voters.connect(libraries.Placement) as placement:
        await placement.add(len(deployment.ledger.acknowledged))
        await placement.numbers()  # by now the leader has recorded the result
    leader = (await voters.driver.find_leader()).voter
    voters.cluster.voter(leader).kill()
    salvage = ("trex_paxos.voters", "salvage", "--id", str(leader), "--out", "salvaged")
    environment = {**os.environ, **voters.cluster.environment}
    await anyio.run_process([sys.executable, "-m", *salvage], cwd=source.parent, env=environment)
    source.write_text(source.read_text().replace("return owner +", "return 'x' + owner +"))
    code, found = await deployment.rehearse(f"{FIRST} --from salvaged")
    assert code == 1 and "other results: `add` in slot" in found["faults"][0], found
    metadata = source.parent / "lib-2.5/uhashring-2.5.dist-info/METADATA"
    metadata.write_text(metadata.read_text().replace("2.5", "2.6"))
    words = ("-m", "trex_paxos.voters", "run", "--id", str(leader), "--service")
    said = await deployment.refusal("2.5", *words, "placement:Placement")
    assert "different results" in said and "uhashring was 2.5 then, and is 2.6 now" in said, said


@pytest.mark.long
@pytest.mark.parametrize("name", ["SCHEDULE", "UHASHRING", "KETAMA", "TRANSITIONS"])
async def test_a_real_library_is_upgraded(tmp_path, name):
    upgrade = getattr(libraries, name)
    for version in (upgrade.old, upgrade.new):
        wanted = f"{upgrade.package}=={version}" if version else upgrade.package
        line = INSTALL.replace("uhashring==2.5", wanted).replace("lib-2.5", f"lib-{version}")
        run_block(f"{sys.executable} -m {line}", tmp_path)
    async with deployed(tmp_path, upgrade) as deployment:
        await deployment.upgraded()
        if upgrade.back:
            await deployment.returned()
