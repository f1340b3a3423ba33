"""Three voters of a service as processes, which a test restarts with other code."""

from __future__ import annotations

import re
import sys
from contextlib import asynccontextmanager

import anyio
import pytest

from tests.helpers.releases import ROOT, WITH_SERVICES, check_out, environment_of
from trex_paxos import connect_service
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.dashboard.local import LOGS_FOLDER, LocalCluster
from trex_paxos.voters.storage.snapshots import snapshot_name

DEADLINE_S = 90
BOOKING = ROOT / "examples" / "booking"
SHOP = """
from dataclasses import dataclass
from trex_paxos.service import command, query

@dataclass
class Item:
    name: str
    {field}

    def __post_init__(self) -> None:
        self.label = self.name.upper()

class Shop:
    level_known = {level}
    items: list[Item]

    def __init__(self) -> None:
        self.items = []

    @command
    def add(self, item: Item) -> str:
        self.items.append(item)
        return self.items[0].label + item.label

    @query
    def labels(self) -> list[str]:
        return [item.label for item in self.items]
"""


class Voters:
    """The three voters of ``cluster``, whose classes are in ``folder``."""

    def __init__(self, cluster, driver, folder):
        self.cluster, self.driver, self.folder = cluster, driver, folder

    async def start(self, service, *voters, release=None):
        """Start these voters, or all, in ``release`` or today's code. One that runs is stopped."""
        path = ":".join([*(release or {}).values(), str(self.folder)])
        voters = voters or self.cluster.voter_ids
        for voter in voters:
            if (child := self.cluster.children.get(f"voter-{voter}")) and child.running:
                assert await anyio.to_thread.run_sync(child.terminate, DEADLINE_S) == 0
        for voter in voters:
            words = ("trex_paxos.voters", "run", "--id", str(voter), "--service", service)
            self.cluster.start(f"voter-{voter}", *words, extra={"PYTHONPATH": path})
        for child in map(self.cluster.voter, voters):
            await anyio.to_thread.run_sync(child.wait_for_line, r"voter\.ready", DEADLINE_S)

    def connect(self, cls):
        return connect_service(cls, self.cluster.config_path, deadline_s=DEADLINE_S)

    async def trex(self, *words):
        command = (sys.executable, "-m", "trex_paxos.dashboard.cli", *map(str, words))
        options = ("--config", str(self.cluster.config_path), "--deadline", str(DEADLINE_S))
        ran = await anyio.run_process([*command, *options], check=False)
        assert ran.returncode == 0, (ran.stdout, ran.stderr)

    async def snapshots(self):
        """The different snapshots that the voters write at one slot."""
        ids = self.cluster.voter_ids
        with anyio.fail_after(DEADLINE_S):
            while len(slots := {await self.driver.snapshot_now(voter) for voter in ids}) > 1:
                pass
        name = snapshot_name(*slots)
        return {(self.cluster.directory / f"voter-{n}/snapshots" / name).read_bytes() for n in ids}

    async def answers(self, ask):
        """What ``ask()`` returns while each voter leads."""
        found = []
        for voter in self.cluster.voter_ids:
            if (await self.driver.find_leader()).voter != voter:
                await self.driver.hand_over(voter)
            found.append(await ask())
        return found

    def alarms(self):
        """The errors that any voter has logged so far."""
        logs = (self.cluster.directory / LOGS_FOLDER).iterdir()
        pattern = r'.*(?:"level": "ERROR"|divergence\.found|Traceback).*'
        return [line for log in logs for line in re.findall(pattern, log.read_text())]


@asynccontextmanager
async def three_voters(tmp_path, folder):
    with LocalCluster(tmp_path / "cluster", voters=3) as cluster:
        async with open_driver(cluster.config_path, deadline_s=DEADLINE_S) as driver:
            yield Voters(cluster, driver, folder)


@pytest.fixture(scope="module")
def earlier(tmp_path_factory):
    return environment_of(check_out(WITH_SERVICES, tmp_path_factory.mktemp("release")))


@pytest.fixture(scope="module")
def shops(tmp_path_factory):
    """A folder with two versions of a class."""
    folder = tmp_path_factory.mktemp("shops")
    (folder / "shop_1.py").write_text(SHOP.format(field="", level=1))
    (folder / "shop_2.py").write_text(SHOP.format(field="price: int = 0", level=2))
    return folder
