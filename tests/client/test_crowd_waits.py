"""Joins that meet a crowded leader."""

import asyncio
import tempfile
from contextlib import AsyncExitStack, asynccontextmanager
from subprocess import PIPE

import pytest

from tests.helpers.command import TREX
from tests.helpers.waiting import until_async
from trex_paxos.client import crowd_waits
from trex_paxos.client.holding import holder, plain
from trex_paxos.core.request_errors import NoQuorum, Rejected
from trex_paxos.core.wire.messages import StatusRequest
from trex_paxos.testing import open_cluster
from trex_paxos.voters.net.crowds import Crowds

pytestmark = pytest.mark.anyio


class Crowd(Crowds):
    """Stands for the queue of ``port``."""

    def __init__(self, cluster):
        super().__init__(256, lambda: False)
        self.cluster, self.waits = cluster, True
        self.port = cluster._group.running[1]._clients
        self.port.crowds = self

    def keeps_leases(self, *_):
        return self.waits

    is_reported = keeps_leases

    def put_off(self):
        """Answer only status requests. The others wait in a crowd, or else are refused as busy."""

        def divert(caller, request):
            if type(request) is StatusRequest:
                return None
            if self.waits:
                self.kept.append((caller, request))
            return self.waits

        self.kept, self.port.hooks = [], self.port.hooks._replace(divert=divert)

    def serve(self):
        self.port.hooks = self.port.hooks._replace(divert=None)
        for each in self.kept:
            self.port.enqueue(*each)


@pytest.fixture
async def crowd():
    async with open_cluster(1, deadline_s=50) as cluster:
        yield Crowd(cluster)


@pytest.fixture
def asked(monkeypatch):
    """The answers that joins have got from the leader before they gave up."""
    answers, leader_status = [], crowd_waits.leader_status

    async def ask(driver):
        answers.append(await leader_status(driver))
        return answers[-1]

    monkeypatch.setattr(crowd_waits, "leader_status", ask)
    monkeypatch.setattr(crowd_waits, "ASK_AGAIN_S", 0.05)
    for module in (plain, holder):
        monkeypatch.setattr(module, "EXPIRY_S", 0.05)
    return answers


async def join(client, **options):
    async with client.registered("web", ttl_ms=60_000, **options) as member:
        return member.lease


@pytest.mark.parametrize("is_reported", [True, False])
@pytest.mark.parametrize("options", [{}, {"grace_s": 60, "linger_s": 0}])
async def test_a_join_waits_for_a_dead_holders_lease_that_a_crowd_keeps(
    crowd, asked, options, is_reported, monkeypatch
):
    crowd.is_reported = lambda _: is_reported and crowd.waits
    monkeypatch.setattr(crowd_waits, "EXPIRY_S", 50)
    client = await crowd.cluster.client(deadline_s=50)
    dead = (await client.grant(500)).slot
    await client.join("web", lease=dead)
    joining = asyncio.ensure_future(join(client, **options))
    await until_async(lambda: len(asked) >= 3 or joining.done())
    crowd.waits = False
    assert await joining > dead


@pytest.mark.usefixtures("asked")
@pytest.mark.parametrize("options", [{}, {"grace_s": 60, "linger_s": 0}])
async def test_a_join_goes_on_if_the_lease_ends_during_its_question(crowd, options, monkeypatch):
    client = await crowd.cluster.client(deadline_s=50)
    dead = (await client.grant(500)).slot
    await client.join("web", lease=dead)
    leader_status = crowd_waits.leader_status

    async def ask_late(driver):
        crowd.waits = False
        await driver.changed("lease", str(dead), dead, 50)
        return await leader_status(driver)

    monkeypatch.setattr(crowd_waits, "leader_status", ask_late)
    assert await join(client, **options) > dead

    overdue = crowd_waits.OverdueLease(client.driver)
    waits = [await overdue.further_wait_s(dead) > 0 for _ in range(3)]
    assert waits == [True, True, False], "an ended lease is no reason to wait for two minutes"


@pytest.mark.parametrize("limit", ["deadline", "two minutes"])
async def test_that_wait_has_an_end(crowd, asked, limit, monkeypatch):
    monkeypatch.setattr(crowd_waits, "CROWD_S_MAX", 0.2)
    monkeypatch.setattr(crowd_waits, "EXPIRY_S", 0.05)
    client = await crowd.cluster.client(deadline_s=50)
    await client.join("web", lease=(await client.grant(500)).slot)
    with pytest.raises(Rejected, match="web"):
        await join(client, deadline_s=3 if limit == "deadline" else None)
    assert bool(asked) == (limit != "deadline")


async def test_a_start_goes_on_only_for_a_crowd_and_not_for_ever(crowd, monkeypatch):
    async def goes_on(error=NoQuorum("late")):  # noqa: B008
        driver = (await crowd.cluster.client()).driver
        return await crowd_waits.CrowdedStart(driver, lambda: None).goes_on(error)

    assert await goes_on()
    assert not await goes_on(Rejected("exists", "taken"))
    crowd.waits = False
    assert not await goes_on()
    crowd.waits = True
    monkeypatch.setattr(crowd_waits, "CROWD_S_MAX", 0)
    assert not await goes_on()


@asynccontextmanager
async def running(crowd, *words):
    where = "--config", crowd.cluster.config_path, "--credentials", crowd.cluster.credentials()
    process = await asyncio.create_subprocess_exec(TREX, *where, *words, stdout=PIPE, stderr=PIPE)
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.communicate()


@pytest.mark.parametrize("sign", ["crowded", "busy"])
async def test_the_command_outwaits_a_crowd_unless_its_deadline_is_short(crowd, sign):
    client = await crowd.cluster.client(deadline_s=50)
    await client.rings.create("web", prefix="web/")
    crowd.waits = sign == "crowded"
    crowd.put_off()
    async with AsyncExitStack() as stack, asyncio.timeout(100):
        hurried, advised, *patient = [
            await stack.enter_async_context(
                running(crowd, "members", "join", "--keep", *words.split())
            )
            for words in (
                *("a --deadline 5", "a2 --deadline 300"),
                *("b", "c --grace 1m", "web/d --ring web"),
            )
        ]
        assert await hurried.wait() == 4
        for process in patient:
            assert b"busy with many clients" in await process.stderr.readline()
        crowd.serve()
        joined = ["a2", "b", "c", "web/d"]
        for member in joined:
            await client.driver.changed("member", member, 0, 100)
        assert [each.id for each in await client.members()] == joined
        assert advised.returncode is None


async def test_an_agent_outwaits_a_crowd_and_the_lease_of_its_last_life(
    crowd, tmp_path, monkeypatch
):
    client = await crowd.cluster.client(deadline_s=50)
    dead = (await client.grant(500)).slot
    await client.join("web", lease=dead)
    (tmp_path / "agent.toml").write_text('[members.web]\nid = "web"\n')
    crowd.put_off()
    with tempfile.TemporaryDirectory() as short:  # a socket's path has at most 107 bytes
        monkeypatch.setenv("TREX_AGENT_RUN_DIR", short)
        async with running(crowd, "agent", "run", tmp_path) as agent, asyncio.timeout(100):
            while b"member.waiting" not in (line := await agent.stderr.readline()):
                assert line
            crowd.serve()
            crowd.waits = False
            while not (found := await client.member("web")) or found.lease == dead:
                await client.driver.changed(
                    "member", "web", found.updated_slot if found else 0, 100
                )
