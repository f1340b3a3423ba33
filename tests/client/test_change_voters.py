"""Changing voters: how a client finds the current ones, and how it requests a change."""

from __future__ import annotations

import pickle

import anyio
import msgspec
import pytest
import typer

from tests.helpers.credentials import folder
from tests.voters.fake_gateway import FakeCluster
from trex_paxos.cli.common import exit_if_expected
from trex_paxos.client import (
    Client,
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    Unavailable,
    change_voters,
    connect,
)
from trex_paxos.client.change_voters import Copied, address_of
from trex_paxos.client.driver import driver
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.eras import ERA_SLOTS
from trex_paxos.core.wire.messages import Era, Eras, Refusal, RefusalReason, Status, Waits

pytestmark = pytest.mark.anyio


def naming(fake: FakeCluster, *voters: int) -> ClusterConfig:
    """The cluster file of a time when these were the voters."""
    config = fake.config
    named = tuple(entry for entry in config.voters if entry.id in voters)
    return msgspec.structs.replace(config, voters=named)


def place(fake: FakeCluster, voter: int) -> str:
    """Its client port, as an operator types it."""
    return f"127.0.0.1:{fake.config.voter(voter).client_port}"


# --- finding the voters of today ----------------------------------------------------------------


async def test_the_leader_of_a_new_cluster_is_found_once_it_knows_who_votes(monkeypatch):
    """Until then its status looks like that of an older version."""
    async with FakeCluster(3) as fake:
        status, asked = fake.status, []

        def young(voter, number):
            asked.append(voter)
            if asked.count(fake.leader) == 3:
                fake.vote(1, 2, 3)
            return msgspec.structs.replace(status(voter, number), level_known=2)

        monkeypatch.setattr(fake, "status", young)
        async with connect(fake.config, folder(fake.config)) as client:
            assert (await client.driver.find_leader()).eras == fake.eras is not None


async def test_one_old_voter_that_lives_leads_to_all_of_today():
    async with FakeCluster(6) as fake:
        fake.vote(4, 5, 6, number=3)
        fake.leader = 5
        await fake.stop(1)
        await fake.stop(3)
        old = naming(fake, 1, 2, 3)
        async with connect(old, folder(fake.config)) as client:
            await client.put("k", "v")
            assert client.driver.leader == 5
            assert client.driver.cluster.voter_ids == (4, 5, 6)
        async with connect(old, folder(fake.config)) as client:
            assert set(await client.driver.statuses(5.0)) == {4, 5, 6}
        async with connect(old, folder(fake.config)) as client:
            assert (await client.status(6, deadline_s=10)).voter == 6
            with pytest.raises(ConfigError, match="there is no voter 7"):
                await client.status(7)
        async with connect(old, folder(fake.config)) as client:
            assert await client.hand_over(6, deadline_s=10) == 6


async def test_a_moved_voter_that_is_down_is_named_with_its_address_of_today():
    async with FakeCluster(4) as fake:
        fake.seats[3] = msgspec.structs.replace(fake.seat(4), id=3)
        fake.vote(1, 2, 3)
        file = naming(fake, 1, 2, 3)
        await fake.stop(3)
        await fake.stop(4)
        async with connect(file, folder(fake.config)) as client:
            for _ in range(2):  # the first time it is learnt only then
                found = await client.driver.statuses(5.0)
                assert str(found[3]).startswith(f"voter 3 at {place(fake, 4)} cannot be reached")


async def test_a_client_goes_on_when_all_voters_of_its_file_are_replaced(monkeypatch):
    monkeypatch.setattr(driver, "LOOK_S", 0.05)
    async with FakeCluster(6) as fake:
        fake.vote(1, 2, 3)
        async with connect(naming(fake, 1, 2, 3), folder(fake.config)) as client:
            await client.put("k", "0")
            steps = [(2, (1, 3, 4)), (3, (1, 4, 5)), (1, (4, 5, 6))]
            for number, (old, today) in enumerate(steps, 1):
                fake.vote(*today, number=number)
                fake.leader = today[0]
                with anyio.fail_after(50):
                    while client.driver.cluster.voter_ids != today:
                        await client.put("k", str(number))
                await fake.stop(old)
            assert (await client.put("k", "end")).slot == fake.slot


async def test_an_idle_client_finds_out_after_its_connection_ended(monkeypatch):
    monkeypatch.setattr(driver, "LOOK_S", 0.05)
    async with FakeCluster(4) as fake:
        fake.vote(1)
        async with connect(naming(fake, 1), folder(fake.config)) as client:
            await client.put("k", "v")
            fake.vote(4, number=1)
            fake.leader = 4
            fake.cut(1)  # as a voter does that has no seat any more
            with anyio.fail_after(50):
                while client.driver.cluster.voter_ids != (4,):
                    await anyio.sleep(0.01)
            await fake.stop(1)
            await client.put("k", "w")


async def test_an_idle_client_asks_now_and_then(monkeypatch):
    monkeypatch.setattr(driver, "LOOK_S", 0.05)
    monkeypatch.setattr(driver, "LOOK_IDLE_S", 0.2)
    async with FakeCluster(4) as fake:
        fake.vote(1, 2, 3)
        # An idle connection wakes after half the time for which a voter may be silent: here 10 s.
        timing = msgspec.structs.replace(fake.config.timing, election_ticks_max=1000)
        config = msgspec.structs.replace(naming(fake, 1, 2, 3), timing=timing)
        async with connect(config, folder(fake.config)) as client:
            await client.put("k", "v")
            made = fake.connections
            fake.vote(1, 3, 4, number=1)
            with anyio.fail_after(50):
                while client.driver.cluster.voter_ids != (1, 3, 4):
                    await anyio.sleep(0.01)
            assert fake.connections == made


async def test_a_voter_is_also_sought_where_the_file_has_it():
    async with FakeCluster(3) as fake:
        fake.vote(1, 2, 3)
        for voter, seat in list(fake.seats.items()):
            fake.seats[voter] = msgspec.structs.replace(
                seat, client_port=9 + voter
            )  # where they were
        fake.vote(1, 2, 3, number=1)
        async with connect(fake.config, folder(fake.config)) as client:
            await client.put("k", "v")
            assert client.driver.cluster.voter(1).client_port == 10
            assert (await client.status(2, deadline_s=2)).voter == 2
            assert await client.hand_over(2, deadline_s=4) == 2
            await client.put("k", "w")


async def test_a_voter_that_moved_is_found_although_nobody_is_where_it_was():
    async with FakeCluster(3) as fake:
        fake.vote(1, 2, 3, number=1)
        old = fake.config
        moved = msgspec.structs.replace(old.voters[2], client_port=9)
        old = msgspec.structs.replace(old, voters=(*old.voters[:2], moved))
        async with connect(old, folder(fake.config)) as client:
            found = await client.driver.statuses(10.0)
        assert isinstance(found[3], Status)


async def test_a_voter_that_is_removed_while_all_are_asked_is_left_out(monkeypatch):
    async with FakeCluster(3) as fake:
        fake.vote(1, 2, 3)
        async with connect(naming(fake, 1, 3), folder(fake.config)) as client:
            driver, status = client.driver, client.driver._admin.status
            await driver.find_leader()
            fake.vote(1, 3, number=1)

            async def asked(voter, deadline_s):
                if voter == 2:
                    driver._topology.update(fake.status(1, 1))
                return await status(voter, deadline_s)

            monkeypatch.setattr(driver._admin, "status", asked)
            assert set(await driver.statuses(10.0)) == {1, 3}


async def test_the_machine_that_was_replaced_does_not_speak_for_the_new_one():
    async with FakeCluster(4) as fake:
        fake.vote(1, 2, 3)
        old = fake.seats[3]
        moved = msgspec.structs.replace(fake.seat(4), id=3)
        fake.eras = Eras(Era(1, 1_001, 1, (*fake.eras.now.seats[:2], moved)))
        assert old.incarnation != moved.incarnation
        async with connect(naming(fake, 1, 2, 3), folder(fake.config)) as client:
            found = await client.driver.statuses(10.0)
        assert isinstance(found[3], Unavailable), "voter 4 is there, in this test"
        assert str(moved.client_port) in str(found[3])


# --- asking for others --------------------------------------------------------------------------


class Changed:
    """A cluster of 1, 2 and 3, with 4 and 5 beside it, and a client that changes its voters."""

    def __init__(self, fake: FakeCluster, client: Client) -> None:
        self.fake = fake
        self.client = client
        self.copied: list[Copied] = []

    async def change(self, add=(), remove=(), deadline_s=60.0):
        places = [place(self.fake, each) for each in add]
        eras = await self.client.change_voters(
            add=places, remove=remove, copied=self.copied.append, deadline_s=deadline_s
        )
        return eras.now.voters


@pytest.fixture
async def cluster(monkeypatch):
    monkeypatch.setattr(change_voters, "LOOK_S", 0.02)
    async with FakeCluster(5) as fake:
        fake.vote(1, 2, 3)
        fake.seats |= {each: fake.seat(each) for each in (4, 5)}
        fake.slot = 10_000
        fake.change = fake.reseat
        async with connect(naming(fake, 1, 2, 3), folder(fake.config)) as client:
            await client.driver.settled_slot(60)  # to connect is not part of a test's deadline
            yield Changed(fake, client)


async def test_a_voter_that_came_since_the_client_last_looked_can_be_asked(cluster):
    await cluster.change(add=(4,), deadline_s=60)
    assert (await cluster.client.status(4, deadline_s=60)).voter == 4
    cluster.fake.vote(1, 2, 3, 4, 5, number=9)  # another client's change
    assert (await cluster.client.status(5, deadline_s=60)).voter == 5


async def test_new_voters_say_themselves_who_they_are(cluster):
    assert await cluster.change(add=(4, 5)) == (1, 2, 3, 4, 5)
    (request,) = cluster.fake.changes
    assert request.add == (cluster.fake.seats[4], cluster.fake.seats[5])
    assert request.learned == (10_000, 10_000)
    assert await cluster.change(add=(4, 5)) == (1, 2, 3, 4, 5)
    assert len(cluster.fake.changes) == 1, "what is done is not done twice"


async def test_a_change_waits_until_the_new_voter_has_copied_the_log(cluster):
    fake = cluster.fake
    fake.fixed[4] = 100
    async with anyio.create_task_group() as group:
        group.start_soon(cluster.change, (4,), (3,))
        with anyio.fail_after(50):
            while not cluster.copied:
                await anyio.sleep(0.01)
            assert cluster.copied[-1] == Copied(4, 100, 10_000, False)
            fake.fixed[4] = 10_000 - ERA_SLOTS - 1
            while cluster.copied[-1].slot == 100:
                await anyio.sleep(0.01)
            assert not fake.changes
            fake.fixed[4] = 10_000 - ERA_SLOTS
    assert fake.changes[0].learned == (10_000 - ERA_SLOTS,)
    assert fake.eras.now.voters == (1, 2, 4)


async def test_a_new_voter_that_copies_nothing_is_not_waited_for_for_ever(cluster):
    cluster.fake.fixed[4] = 9_999  # near, but perhaps of another history
    with pytest.raises(Unavailable, match=r"copied no slot for 2 s\. It has 9999 of 10000 slots"):
        await cluster.change(add=(4,), deadline_s=2)
    assert not cluster.fake.changes


async def test_a_lost_disk_is_replaced_under_its_id(cluster):
    fake = cluster.fake
    fake.seats[3] = fake.seat(3, incarnation=7)
    assert await cluster.change(add=(3,), remove=(3,)) == (1, 2, 3)
    assert fake.changes[0].add[0].incarnation == 7
    assert cluster.copied[-1].is_known
    assert await cluster.change(add=(3,), remove=(3,)) == (1, 2, 3), "it is not removed"
    assert len(fake.changes) == 1


@pytest.mark.parametrize(
    ("prepare", "add", "remove", "why"),
    [
        (lambda fake: fake.chains.update({4: b"x"}), (4,), (), "data of another cluster"),
        (
            lambda fake: fake.seats.update({3: fake.seat(3, incarnation=7)}),
            (3,),
            (),
            "trex voters replace 3 --by 127.0.0.1:",
        ),
        (
            lambda fake: fake.seats.update({4: msgspec.structs.replace(fake.seat(4), peer_port=1)}),
            (4, 4),
            (),
            "Two of the new voters have the id 4",
        ),
        (
            lambda fake: fake.seats.update(
                {4: msgspec.structs.replace(fake.seat(4), client_port=1)}
            ),
            (4,),
            (),
            "but not at 127.0.0.1:1, where the others would look for it",
        ),
        (lambda _: None, (2,), (3,), "Voter 2, which you are adding, is already a voter"),
        (lambda _: None, (4,), (33,), "There is no voter 33. The voters are 1, 2, 3"),
    ],
)
async def test_what_cannot_be_is_refused_before_anybody_is_asked(
    cluster, prepare, add, remove, why
):
    prepare(cluster.fake)
    with pytest.raises(Rejected, match=why):
        await cluster.change(add=add, remove=remove)
    assert not cluster.fake.changes


async def test_the_leader_says_what_to_do_first(cluster):
    why = "Voter 2 doesn't answer. Start voter 2 first."
    cluster.fake.change = lambda request: Refusal(request.id, RefusalReason.MALFORMED, 1, why)
    with pytest.raises(Rejected) as refused:
        await cluster.change(remove=(3,))
    assert refused.value.detail == why


async def test_addresses_written_meanwhile_are_no_other_change(cluster):
    """The leader writes them by itself, and only then is the change made."""
    fake, change = cluster.fake, cluster.fake.change
    why = "The voters were changed meanwhile, in slot 7. `trex voters` shows the current voters"

    def meanwhile(number):
        def written(request):
            now = msgspec.structs.replace(fake.eras.now, slot=7, number=number)
            fake.eras, fake.change = Eras(now), change
            return Refusal(request.id, RefusalReason.MALFORMED, 1, why)

        return written

    fake.change = meanwhile(fake.eras.now.number)
    assert await cluster.change(remove=(3,)) == (1, 2)
    assert [request.after for request in fake.changes] == [0, 7]
    fake.change = meanwhile(fake.eras.now.number + 1)
    with pytest.raises(Rejected, match="changed meanwhile"):
        await cluster.change(remove=(2,))


async def test_who_gets_no_answer_is_told_whether_it_was_asked(cluster):
    fake, asked = cluster.fake, cluster.client.driver
    fake.change = lambda _: None
    await cluster.client.put("k", "connected")
    with pytest.raises(OutcomeUnknown, match="The voters may still change"):
        await asked.change_seats((), (3,), 0, deadline_s=1)
    fake.leader = 0
    fake.cut(1)
    with anyio.fail_after(50):
        while asked._contact.has_leader:
            await anyio.lowlevel.checkpoint()
    with pytest.raises(NoQuorum, match="definitely was not proposed"):
        await asked.change_seats((), (2,), 0, deadline_s=2)


async def test_a_refusal_after_a_proposal_leaves_the_outcome_unknown(cluster):
    reasons = [RefusalReason.MALFORMED, RefusalReason.LEADERSHIP_LOST]
    cluster.fake.change = lambda request: Refusal(request.id, reasons.pop(), 1, "Start voter 2")
    with pytest.raises(OutcomeUnknown, match=r"\(Start voter 2\)\. The voters may still change"):
        await cluster.change(remove=(3,))


async def test_a_committed_change_gets_more_time(cluster):
    fake, change = cluster.fake, cluster.fake.change

    def commit_only(_):
        now, fake.change = fake.eras.now, change
        fake.eras = Eras(now, msgspec.structs.replace(now, number=now.number + 1))

    fake.change = commit_only
    assert await cluster.change(remove=(3,), deadline_s=2) == (1, 2)


async def test_a_new_voter_with_a_stalled_disk_gets_no_vote(cluster, monkeypatch):
    status_at = driver.Driver.status_at

    async def stalled(*arguments):
        return msgspec.structs.replace(await status_at(*arguments), waits=Waits(sync_ms=9000))

    monkeypatch.setattr(driver.Driver, "status_at", stalled)
    with pytest.raises(Unavailable, match="the disk of voter 4 has stalled"):
        await cluster.change(add=(4,), deadline_s=2)
    assert not cluster.fake.changes


async def test_a_hand_over_without_a_successor_in_time_has_an_unknown_outcome(cluster, monkeypatch):
    admin = cluster.client.driver._admin
    ask_voter = admin._ask_voter

    async def without_successor(voter, request, deadline_s):
        reply = await ask_voter(voter, request, deadline_s)
        if not isinstance(reply, Status):
            cluster.fake.leader = 0
        return reply

    monkeypatch.setattr(admin, "_ask_voter", without_successor)
    with pytest.raises(OutcomeUnknown, match="The leader may still change") as raised:
        await cluster.client.hand_over(2, deadline_s=2)
    for error in (raised.value, pickle.loads(pickle.dumps(raised.value))):
        assert (error.retry_safe, error.ran) == (False, None)
    with pytest.raises(typer.Exit) as ended:
        exit_if_expected(raised.value)
    assert ended.value.exit_code == 5


async def test_a_lost_answer_is_asked_for_again(cluster):
    fake, change = cluster.fake, cluster.fake.change

    def cut(_):
        fake.change = change
        fake.cut(1)

    fake.change = cut
    assert await cluster.change(remove=(3,)) == (1, 2)
    assert len(fake.changes) == 2 and fake.changes[0].after == fake.changes[1].after


@pytest.mark.parametrize("text", ["", "4", "host", "host:", ":1", "host:0", "host:65536", "h:x",
                                  "a b:1", "::1:7402", "host:१"])  # fmt: skip
def test_what_is_no_address_is_refused(text):
    with pytest.raises(ConfigError):
        address_of(text)
    assert address_of("db-4.example:7402") == ("db-4.example", 7402)
