"""Feature levels: a new cluster raises its own, any other waits for an admin."""

import asyncio
import functools
import itertools

import msgspec
import pytest

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.client import Failed, Rejected, connect
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata.commands import LEVEL, ConfigCompare, ConfigPut, Txn
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.stream import roster
from trex_paxos.core.wire.messages import ListenerReport
from trex_paxos.voters.server import voter as server
from trex_paxos.voters.server.admin.feature_levels import LevelRaiser

pytestmark = pytest.mark.anyio


class Older(MetadataMachine):
    """That of a program which knows level 1 only."""

    level_known = 1


class Counter:
    """A user's machine, without levels."""

    total = 0

    def apply(self, _slot, command):
        self.total += int(command)
        return b"%d" % self.total

    def query(self, _query):
        return b"%d" % self.total

    def snapshot(self):
        return [b"%d" % self.total]

    def restore(self, data):
        self.total = int(data)


class Leveled(Counter):
    """A user's machine that can subtract from level 3 on."""

    level_known = 3
    level = 1

    def level_command(self, level):
        return b"level %d" % level

    def apply(self, slot, command):
        if command.startswith(b"level "):
            level = int(command.split()[1])
            if level > self.level_known:
                raise TooOld(f"level {level}")
            self.level = max(self.level, level)
            return b""
        return super().apply(slot, command)


@pytest.fixture
def machines():
    """What the voters replicate, in the order of their starts; the last is that of all others."""
    return [MetadataMachine]


@pytest.fixture
async def here(tmp_path, monkeypatch, machines):
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    monkeypatch.setattr(roster, "SILENT_INTERVALS", 0)  # all listeners were heard
    patient = {"election_ticks_min": 100, "election_ticks_max": 150}  # who is slow is still heard
    with some_cluster(timing=patient) as cluster:
        *first, others = machines
        made = (each() for each in itertools.chain(first, itertools.repeat(others)))
        async with Here(cluster, tmp_path, functools.partial(next, made)) as voters:
            yield voters


def client_of(here):
    return connect(here.cluster, folder(here.cluster), deadline_s=SOON_S)


def levels(here):
    return [each.replica.level for each in here.running.values()]


async def test_a_new_cluster_raises_itself_before_the_first_write(here):
    await here.start()
    async with client_of(here) as client:
        done = await client.execute(
            Txn((ConfigCompare("a", exists=False),), (ConfigPut("a", "1"),))
        )
        assert (done.held, (await client.get("a")).value) == (True, "1")
        assert await client.raise_level() == LEVEL, "it is there, so this does nothing"
    await here.until(lambda: levels(here) == [LEVEL] * 3)


async def test_whoever_leads_raises_a_new_cluster_if_the_first_leader_died_before(
    here, monkeypatch
):
    with monkeypatch.context() as patched:
        patched.setattr(LevelRaiser, "go_on", lambda *_: None)
        await here.start()
        async with client_of(here) as client:
            await client.put("a", "1")
            with pytest.raises(Rejected, match=r"at level 1\. An admin can raise it"):
                await client.execute(Txn())
        await here.until(lambda: all("a" in v.replica.machine.state.config for v in running(here)))
        assert levels(here) == [1, 1, 1]
        for voter in (1, 2, 3):
            await here.stop(voter)
    await here.start(2, 3)
    async with client_of(here) as client:
        await client.put("b", "1")
        assert (await client.driver.find_leader()).level == LEVEL, "before any other command"


def running(here):
    return list(here.running.values())


@pytest.mark.parametrize("machines", [[MetadataMachine, MetadataMachine, Older, MetadataMachine]])
async def test_an_older_cluster_waits_until_all_can_follow_and_an_admin_asks(here):
    await here.start()
    leader = await here.leader()
    async with client_of(here) as client:
        await client.put("a", "1")
        before = b"".join(leader.replica.machine.snapshot())
        assert before[4:].startswith(msgspec.msgpack.encode((1, 3))), "as an older version reads it"
        if leader.config.voter == 3:
            await client.hand_over(1)
        with pytest.raises(Rejected) as refused:
            await client.driver.raise_level()
        assert refused.value.detail == (
            "Voter 3 runs an older version, which would stop at feature level "
            f"{LEVEL}. Upgrade it first"
        )
        await here.stop(3)
        await here.until(lambda: not any(v._admin.is_heard(3) for v in running(here)))
        for _ in range(10):  # after a pause of this process the leader has not heard any voter
            with pytest.raises(Rejected) as refused:
                await client.driver.raise_level()
            if not refused.value.detail.startswith("Voters "):
                break
        refused.match(r"Voter 3 doesn't answer.* Start it, or replace it")
        await here.start(3)
        await here.until(
            lambda: all(v._admin.is_heard(3) for v in running(here) if v.config.voter != 3)
        )
        assert levels(here) == [1, 1, 1], "it never raises itself"
        leader = await here.leader()
        now_ms = int(leader._loop.time() * 1000)
        report = ListenerReport("old", 1, 3, 3, 3, 0, True, 0, 0, 0, 0, 1, "0.1")
        leader._roster.heard(report, now_ms)
        with pytest.raises(
            Rejected, match=r"^refused: Listener old runs an older version.* stop it"
        ):
            await client.driver.raise_level()
        seen = await client.driver.levels(leader.config.voter)
        assert (seen.level, seen.listeners[0].name, seen.listeners[0].level_known) == (1, "old", 1)
        leader._roster.heard(msgspec.structs.replace(report, leaving=True), now_ms)
        with pytest.raises(Rejected, match=f"supports feature levels only up to {LEVEL}"):
            await client.driver.raise_level(LEVEL + 1)
        assert await client.driver.raise_level() == LEVEL
        assert (await client.execute(Txn())).held


@pytest.mark.parametrize("machines", [[MetadataMachine, MetadataMachine, Older, MetadataMachine]])
async def test_a_voter_that_is_just_starting_is_waited_for(here, monkeypatch):
    monkeypatch.setattr("trex_paxos.voters.server.admin.feature_levels.SILENT_MS", 1000 * SOON_S)
    await here.start()
    await here.leader()
    await here.stop(3)
    leader = await here.leader()
    await here.until(lambda: not leader._admin.is_heard(3))
    async with client_of(here) as client:
        raising = asyncio.create_task(client.driver.raise_level())
        await here.until(lambda: raising.done() or bool(leader._admin.levels._asked))
        await here.start(3)
        assert await raising == LEVEL


async def unraised(here, monkeypatch):
    """Start a cluster that stays at level 1 until it is asked. Returns its leader."""
    monkeypatch.setattr(LevelRaiser, "common", lambda _: 0)
    await here.start()
    return await here.leader()


def hear(here, count, level=LEVEL, name="new"):
    """Let every voter hear of ``count`` listeners. Returns whether all are listed."""
    one = ListenerReport(name, 0, 3, 3, 3, 0, True, 0, 0, 0, 0, 1, "1", level_known=level)
    reports = [msgspec.structs.replace(one, instance=number) for number in range(count)]
    now_ms = int(asyncio.get_running_loop().time() * 1000)
    listed = [voter._roster.heard(each, now_ms) for voter in running(here) for each in reports]
    return all(listed)


async def test_a_raise_is_refused_while_listeners_are_left_out(here, monkeypatch):
    await unraised(here, monkeypatch)
    monkeypatch.setattr(roster, "LISTENERS_MAX", 2)
    monkeypatch.setattr(roster._KnownListener, "silent", lambda *_: False)
    assert hear(here, 2) and not hear(here, 1, level=1, name="old")
    async with client_of(here) as client:
        with pytest.raises(
            Rejected, match=r"More listeners are running than the 16,384 .* 17 minutes"
        ):
            await client.driver.raise_level()
        assert levels(here) == [1, 1, 1]
        monkeypatch.setattr(roster, "LEFT_OUT_MS", -1)
        assert await client.driver.raise_level() == LEVEL


@pytest.fixture
def scans(monkeypatch):
    """The rosters that were gone through, once for each time."""
    seen, entries = [], roster.Roster.entries
    monkeypatch.setattr(roster.Roster, "entries", lambda it, ms: seen.append(it) or entries(it, ms))
    return seen


async def test_a_waiting_raise_scans_no_roster_and_notices_an_old_listener(
    here, monkeypatch, scans
):
    await unraised(here, monkeypatch)
    looks = []
    monkeypatch.setattr(LevelRaiser, "_knows_listeners", lambda _: bool(looks.append(1)))
    hear(here, 10)
    async with client_of(here) as client:
        raising = asyncio.create_task(client.driver.raise_level())
        while len(looks) < 20 and not raising.done():
            await client.put("a", "1")
        assert not scans
        hear(here, 1, level=1, name="old")
        with pytest.raises(Rejected, match="Listener old runs an older version"):
            await raising


async def test_the_view_of_many_listeners_is_made_once_a_second(here, monkeypatch, scans):
    raiser = (await unraised(here, monkeypatch))._admin.levels
    now_ms = raiser._now_ms()
    monkeypatch.setattr(raiser, "_now_ms", lambda: now_ms)
    assert raiser.view().listeners_known == 0
    hear(here, 1001)
    assert {raiser.view().listeners_known for _ in range(5)} == {1001}
    assert len(scans) == 2
    hear(here, 1, name="further")
    now_ms += 1000
    assert raiser.view().listeners_known == 1002


@pytest.mark.parametrize(("machines", "level"), [([Counter], 1), ([Leveled], 3)])
async def test_a_machine_of_a_user_is_raised_only_if_it_has_levels(here, level):
    await here.start()
    async with open_driver(here.cluster, folder(here.cluster), deadline_s=SOON_S) as driver:
        assert (await driver.submit(b"7")).body == b"7"
        assert levels(here)[(await driver.find_leader()).voter - 1] == level
        if level == 1:
            with pytest.raises(Rejected, match="has no feature levels"):
                await driver.raise_level(2)
        else:
            assert await driver.raise_level() == level


@pytest.mark.parametrize("machines", [[Leveled]])
async def test_no_client_can_stop_the_voters_by_a_level_that_nobody_knows(here):
    """It sends what the leader would send, to raise a machine of the user's."""
    await here.start()
    async with client_of(here) as client:
        with pytest.raises(Failed, match="LevelNotReached"):
            await client.driver.submit(b"level 99")
        assert (await client.driver.submit(b"2")).body == b"2"
    await here.until(lambda: all(each.replica.machine.total == 2 for each in here.running.values()))
