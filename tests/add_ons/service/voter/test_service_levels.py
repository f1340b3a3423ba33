"""The level of a service: raised on request, once all voters and read replicas know it."""

from contextlib import suppress

import pytest
from msgspec.structs import replace

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S
from tests.voters.server.test_feature_levels import client_of, here  # noqa: F401 - a fixture
from trex_paxos import connect_service
from trex_paxos.core.metadata.commands import LEVEL
from trex_paxos.core.wire.messages import ListenerReport
from trex_paxos.service import command, query
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters import Rejected

# ruff: noqa: F811 - the fixture
pytestmark = [pytest.mark.anyio, pytest.mark.compatibility]


class First:
    service_name = "Tally"
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


class Second(First):
    @command(level=2)
    def reset(self) -> None:
        self.total = 0

    @query(level=2)
    def read(self) -> int:
        return self.total


def first():
    return ServiceMachine(First)


def second():
    return ServiceMachine(Second)


def older_trex():
    machine = first()
    machine.level_known = 1
    return machine


def levels(here):
    return {(each.replica.level, each.replica.service_level) for each in here.running.values()}


async def let_lead(client, voter):
    while (await client.driver.find_leader()).voter != voter:
        with suppress(Rejected):  # after a pause of this process
            await client.hand_over(voter)


async def refusal(client):
    """Why the level is not raised. After a pause of this process, all voters seem silent."""
    for _ in range(20):
        with pytest.raises(Rejected) as refused:
            await client.raise_level()
        if "t answer" not in refused.value.detail:
            break
    return refused.value.detail


async def raised(client):
    for _ in range(20):
        try:
            return await client.raise_level()
        except Rejected as error:
            if "t answer" not in error.detail:
                raise
    return 0


@pytest.mark.parametrize("machines", [[second, second, first, second]])
async def test_it_waits_for_all_voters_and_read_replicas(here):
    await here.start()
    opened = connect_service(Second, here.cluster, folder(here.cluster), deadline_s=SOON_S)
    async with client_of(here) as client, opened as tally:
        assert await tally.add() == 1
        for leader in (3, 1):
            await let_lead(client, leader)
            assert await refusal(client) == (
                "Voter 3 runs an older version of the service's class, which would stop at level "
                "2. Upgrade it first"
            )
            for method in (tally.reset, tally.read):
                with pytest.raises(Rejected, match=r"needs level 2 .* `trex upgrade raise`"):
                    await method()
        await here.stop(3)
        await here.start(3)
        voters = here.running.values()
        await here.until(lambda: all(each._seats.service_levels.get(3) == 2 for each in voters))

        def hear(report):
            for each in voters:
                each._roster.heard(report, int(each._loop.time() * 1000))

        plain = ListenerReport("plain", 1, 3, 3, 3, 0, True, 0, 0, 0, 0, 1, "0", level_known=LEVEL)
        old = replace(plain, name="web-7", instance=2, service_level_known=1)
        hear(plain)
        hear(old)
        assert (await refusal(client)).startswith("Read replica web-7 runs an older version of")
        seen = (await client.driver.levels(1)).listeners
        assert [each.service_level_known for each in seen] == [1, 0], "the oldest first"
        hear(replace(old, service_level_known=2))
        assert await client.raise_level(LEVEL) == LEVEL
        assert (await client.driver.find_leader()).service_level == 1, "it was not asked for"
        assert await raised(client) == LEVEL
        assert (await tally.read(), await tally.reset(), await tally.read()) == (1, None, 0)
    await here.until(lambda: levels(here) == {(LEVEL, 2)})


@pytest.mark.parametrize("machines", [[second]])
async def test_a_voter_that_does_not_answer_may_have_an_older_class(here, monkeypatch):
    monkeypatch.setattr("trex_paxos.voters.server.admin.feature_levels.SILENT_MS", 0)
    await here.start()
    await here.leader()
    await here.stop(3)
    await here.until(lambda: not any(each._admin.is_heard(3) for each in here.running.values()))
    async with client_of(here) as client:
        with pytest.raises(Rejected, match=r"3 do(es)?n't answer"):
            await client.raise_level()


@pytest.mark.parametrize("machines", [[second, second, older_trex, first, second]])
async def test_both_levels_are_raised_or_neither(here):
    await here.start()
    async with client_of(here) as client:
        await let_lead(client, 1)  # as the leader, the old voter refuses in other words
        assert (await refusal(client)).startswith("Voter 3 runs an older version")
        voters = here.running.values()
        for known in (1, 2):
            await here.stop(3)
            await here.start(3)
            await here.until(
                lambda known=known: all(
                    (each._seats.levels.get(3), each._seats.service_levels.get(3)) == (LEVEL, known)
                    for each in voters
                )
            )
            if known == 1:
                assert "of the service's class" in await refusal(client)
                assert levels(here) == {(1, 1)}
        assert await raised(client) == LEVEL
        await here.until(lambda: levels(here) == {(LEVEL, 2)})
        status = await client.status(3)
        assert (status.service_level, status.service_level_known) == (2, 2)


class Careless(First):
    @command
    def add(self, by: int = 1) -> int:
        self.total += by
        return self.total

    @command
    def reset(self) -> None:
        self.total = 0


def careless():
    return ServiceMachine(Careless)


@pytest.mark.parametrize("machines", [[careless, careless, first, careless]])
async def test_a_leader_refuses_a_call_that_would_stop_an_older_voter(here):
    await here.start()
    opened = connect_service(Careless, here.cluster, folder(here.cluster), deadline_s=SOON_S)
    async with opened as tally:
        assert await tally.add() == 1
        await here.until(lambda: all(3 in here.running[each]._seats.levels for each in (1, 2)))
        await here.stop(3)  # so that a newer one leads
        for call, name in ((tally.reset, "reset"), (lambda: tally.add(2), r"add\(by\)")):
            with pytest.raises(Rejected, match=f"voter 3 runs a version of Tally without {name},"):
                await call()
        assert await tally.add() == 2
        await here.start(3)
        await here.until(lambda: not any(each._seats.lacking for each in here.running.values()))
        assert await tally.add(2) == 4
