"""What voters, read replicas and the test clusters say of a clock or chance in a command."""

import re
import time
import uuid

import pytest

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S
from tests.voters.server.test_replay import running
from trex_paxos import connect_service
from trex_paxos.service import command, current, query
from trex_paxos.service.shards.machine import machine_for
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Failed
from trex_paxos.voters.config import StartError

pytestmark = pytest.mark.anyio

PLACE = r"at test_in_clusters\.py:\d+ "


class Logins:
    ends: dict[str, int]

    def __init__(self) -> None:
        self.ends = {}

    @command
    def enter(self, name: str) -> None:
        if name not in self.ends:
            self.ends[name] = time.time_ns()

    @command
    def token(self) -> str:
        return uuid.uuid4().hex

    @command
    def timed(self, name: str) -> int:
        time.perf_counter()
        self.ends[name] = int(current.time) + current.random.randrange(10**9)
        return self.ends[name]

    @query
    def count(self) -> int:
        return len(self.ends)


class Rooms:
    ends: dict[str, int]

    def __init__(self) -> None:
        self.ends = {}

    @command(key="name")
    def enter(self, name: str) -> None:
        self.ends[name] = time.time_ns()


def warnings_in(caplog, event):
    return [each for each in caplog.messages if each.startswith(f"{event}.service.warning")]


async def test_a_voter_says_it_at_the_first_call_and_after_a_crash(tmp_path, caplog):
    async with running(tmp_path, code=lambda: machine_for(Logins)) as here:
        admin = folder(here.cluster, "admin")
        async with connect_service(Logins, here.cluster, admin, deadline_s=SOON_S) as logins:
            await logins.enter("ann")
            await logins.enter("bob")
            (text,) = here.running[1].status().service_warnings
            assert re.match(f"Logins.enter reads the clock {PLACE}", text)
            assert warnings_in(caplog, "voter") == [f"voter.service.warning voter=1 why={text}"]
            await here.crash()
            await here.start()
            again, replayed = here.running[1].status().service_warnings
            assert again == text and re.search(f"has replayed .*Logins.enter .*{PLACE}", replayed)
            await logins.token()
        await here.crash()
        with pytest.raises(StartError, match=rf"`token` in slot .*Logins.token draws .*{PLACE}"):
            await here.start()


async def test_a_test_cluster_fails_a_call_only_if_the_use_matters(caplog):
    async with open_cluster(voters=3, service=Logins, deadline_s=SOON_S) as cluster:
        logins, replica = await cluster.service(), await cluster.replica()
        await logins.timed("ann")
        await replica.barrier()
        assert "Logins.timed reads the clock" in warnings_in(caplog, "listener")[0]
        await logins.enter("ann")
        with pytest.raises(Failed, match=f"Logins.enter reads the clock {PLACE}.*different states"):
            await logins.enter("bob")
        with pytest.raises(Failed, match=r"uuid.uuid4.*different results") as caught:
            await logins.token()
        assert caught.value.detail == "NotDeterministic" and await logins.count() == 2


async def test_so_does_that_of_a_sharded_class_unless_the_check_is_off():
    async with open_cluster(service=Rooms, deadline_s=SOON_S) as cluster:
        with pytest.raises(Failed, match="different states"):
            await (await cluster.service()).enter("ann")
    async with open_cluster(service=Rooms, deadline_s=SOON_S, check_state=False) as cluster:
        await (await cluster.service()).enter("ann")
