"""A real voter under a flood: what gets through, and what it reports."""

import asyncio
import itertools
from collections import Counter
from types import SimpleNamespace

import pytest

from tests.helpers.credentials import folder
from tests.voters.here import SOON_S, Here, no_archive, some_cluster
from trex_paxos.core.monitoring.alarms import OVERLOAD_S
from trex_paxos.core.wire.messages import FLEET, Overload, Query, Renew, StatusRequest
from trex_paxos.voters import NoQuorum, connect
from trex_paxos.voters.net.clients import ClientServer
from trex_paxos.voters.net.crowds import Crowds
from trex_paxos.voters.net.overload import OverloadRecord
from trex_paxos.voters.server import leadership, read_queue, requests
from trex_paxos.voters.server import voter as server
from trex_paxos.voters.server.sliced import applier

pytestmark = pytest.mark.anyio

IDS = range(1000, 1100)


@pytest.fixture
async def alone(tmp_path, monkeypatch):
    """A voter that leads, and a client of it."""
    monkeypatch.setattr(server.ArchiveChild, "run", no_archive)
    with some_cluster(voters=1) as cluster:
        async with Here(cluster, tmp_path) as here:
            await here.start()
            async with connect(cluster, folder(cluster), deadline_s=SOON_S) as client:
                yield await here.leader(), client


async def test_a_renewal_passes_the_reads_of_its_own_client(alone, monkeypatch):
    leader, client = alone
    async with client.lease(600_000) as lease:
        await client.driver.renew((lease.id,))
        monkeypatch.setattr(requests, "ANSWERS_S_PER_TURN", 0.0)  # one of each queue in a turn
        order, answer = [], leadership.Leadership._answer

        def noting(self, caller, request):
            order.append(type(request).__name__)
            answer(self, caller, request)

        monkeypatch.setattr(leadership.Leadership, "_answer", noting)
        reads = [client.get("a") for _ in range(600)]  # more than the client has permits
        await asyncio.gather(*reads, client.driver.renew((lease.id,)))
    assert order.index("Renew") < 20
    assert leader.status().overload is None


async def serve(leader, monkeypatch, batch, role="admin"):
    """Queue ``batch`` at once, for a client with that role. Returns (turn, reply) for each."""
    caller = next(each for each in leader._clients.connections if each.holder.grant.role == role)
    turns, replies, work, reply = [], [], leader._work, caller.reply
    ids = {request.id for request in batch}

    def count_turn(now_s):
        turns.append(now_s)
        work(now_s)

    def note(message):
        if message.id in ids:
            replies.append((len(turns), message))
        else:
            reply(message)

    with monkeypatch.context() as patch:
        patch.setattr(leader, "_work", count_turn)
        patch.setattr(caller, "reply", note)
        leader._clients.take_in(caller, batch)
        await leader.until(lambda: len(replies) == len(batch), SOON_S)
    return replies


async def test_a_renewal_passes_status_requests(alone, monkeypatch):
    leader, client = alone
    await client.get("a")
    monkeypatch.setattr(requests, "ANSWERS_S_PER_TURN", 0.0)
    batch = [*map(StatusRequest, IDS), Renew(IDS.stop, (1,))]
    replies = await serve(leader, monkeypatch, batch)
    assert [reply.id for _, reply in replies].index(IDS.stop) < 20


@pytest.mark.parametrize(("clients", "stretch"), [(1, 1), (4 * FLEET, 4), (60 * FLEET, 10)])
async def test_a_turn_answers_more_renewals_in_a_fleet_but_no_more_reads(
    alone, monkeypatch, clients, stretch
):
    leader, client = alone
    await client.get("a")
    monkeypatch.setattr(ClientServer, "clients", clients)
    # On this clock, each request takes a whole usual budget.
    monkeypatch.setattr(requests, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    monkeypatch.setattr(requests, "ANSWERS_S_PER_TURN", 1)

    async def most_in_a_turn(make):
        replies = await serve(leader, monkeypatch, [make(number) for number in IDS])
        return max(Counter(turn for turn, _ in replies).values())

    assert await most_in_a_turn(lambda number: Renew(number, (1,))) == stretch
    assert await most_in_a_turn(StatusRequest) == stretch
    assert await most_in_a_turn(lambda number: Query(number, b"", True)) == 1


def turn_times_ms(monkeypatch, clients, connecting, is_urgent):
    """The time that each queue gets in a turn, in their order, if all have endless work."""
    clock = SimpleNamespace(now_s=0.0)
    monkeypatch.setattr(requests, "time", SimpleNamespace(monotonic=lambda: clock.now_s))
    crowds = Crowds(FLEET, lambda: clients >= FLEET)
    crowds.note(connecting, clock.now_s)
    loop = SimpleNamespace(time=lambda: clock.now_s)
    port = SimpleNamespace(clients=clients, reply_bytes=0, crowds=crowds, loop=loop)
    budgets, times_ms = requests.Budgets(port), {}
    budgets.begin_turn()
    for queue in is_urgent:
        began_s = clock.now_s
        used_up = budgets.urgent() if is_urgent[queue] else budgets.usual()
        while not used_up():
            clock.now_s += 0.0001
        times_ms[queue] = round(1000 * (clock.now_s - began_s))
    return times_ms


@pytest.mark.parametrize(
    ("clients", "connecting", "time_ms"),
    [(FLEET, FLEET, 5), (5000, 0, 5), (5000, FLEET - 1, 5), (5000, FLEET, 50), (1024, 1000, 20)],
)
def test_reads_get_more_time_only_while_a_fleet_arrives(monkeypatch, clients, connecting, time_ms):
    assert turn_times_ms(monkeypatch, clients, connecting, {"reads": False}) == {"reads": time_ms}


def test_a_turn_stays_short_and_starves_no_queue_if_all_are_flooded(monkeypatch):
    urgent = dict.fromkeys(("renewals", "statuses", "renewals' answers"), True)
    others = dict.fromkeys(("deferred", "others", "local reads", "reads", "ring reads"), False)
    times_ms = turn_times_ms(monkeypatch, 16_000, 4000, urgent | others)
    assert sum(times_ms.values()) <= 270 and min(times_ms.values()) >= 5


async def test_a_turn_answers_more_reads_while_a_fleet_arrives(alone, monkeypatch):
    leader, client = alone
    await client.get("a")
    monkeypatch.setattr(ClientServer, "clients", 60 * FLEET)
    leader._clients.crowds.note(FLEET, leader._loop.time() + 3600)
    monkeypatch.setattr(requests, "time", SimpleNamespace(monotonic=itertools.count().__next__))
    monkeypatch.setattr(requests, "ANSWERS_S_PER_TURN", 1)
    for is_linearizable in (False, True):
        batch = [Query(number, b"", is_linearizable) for number in IDS]
        replies = await serve(leader, monkeypatch, batch)
        assert max(Counter(turn for turn, _ in replies).values()) > 1


async def test_many_expiries_leave_no_backlog_that_renewals_would_wait_for(alone, monkeypatch):
    leader, client = alone
    leases = [(await client.grant(600_000)).slot for _ in range(40)]
    await leader.until(lambda: leader._leadership.leases is not None, SOON_S)
    monkeypatch.setattr(leadership, "EXPIRIES_PER_TURN", 4)
    monkeypatch.setattr(applier, "SLICE_S", 0)  # a turn applies one slot
    backlogs, propose = [], leader._fold_proposal

    def noting(role, proposal):
        backlogs.append(len(leader._applying.applier.runs))
        return propose(role, proposal)

    monkeypatch.setattr(leader, "_fold_proposal", noting)
    ended_ms = leader._leadership._now_ms() - 700_000
    clock = leader._leadership.leases
    clock.reconcile({}, ended_ms)
    clock.reconcile(dict.fromkeys(leases, 600_000), ended_ms)
    await leader.until(lambda: not leader.replica.lease_times_ms(), SOON_S)
    assert len(backlogs) == 10 and not any(backlogs)


async def test_clients_share_the_status_of_one_turn_but_admins_get_their_own(alone, monkeypatch):
    leader, admin = alone
    cluster = admin.driver.cluster
    monkeypatch.setattr(requests, "ANSWERS_S_PER_TURN", SOON_S)
    async with connect(cluster, folder(cluster, "listener"), deadline_s=SOON_S) as client:
        await client.get("a")
        for role, built in (("listener", 1), ("admin", len(IDS)), ("listener", 1)):
            slot = (await admin.put("a", role)).slot
            replies = await serve(leader, monkeypatch, [*map(StatusRequest, IDS)], role)
            assert [status.id for _, status in replies] == list(IDS)
            assert all(status.applied >= slot for _, status in replies)
            assert len({id(status.counters) for _, status in replies}) == built


async def test_a_lease_lasts_while_its_renewal_waits_in_the_inbox(alone, monkeypatch):
    leader, client = alone
    port = leader._clients
    monkeypatch.setattr("trex_paxos.voters.server.lease_clock.LATE_MS", 0)
    monkeypatch.setattr(port, "inboxes", (port.urgent, port.others))
    slot = (await client.put("a", "b")).slot
    # Before the grant, so that a slow machine cannot make the renewal late.
    port.enqueue(next(iter(port.connections)), Renew(IDS.start, tuple(range(slot, slot + 10))))
    lease = (await client.grant(500)).slot

    def has_ended():
        return lease not in leader.replica.lease_times_ms()

    await leader.until(lambda: has_ended() or "lease.late" in leader.counters, SOON_S)
    assert not has_ended()


async def test_a_leader_that_sheds_reads_renews_and_names_their_source(alone, monkeypatch, caplog):
    leader, client = alone
    async with client.lease(600_000) as lease:
        with monkeypatch.context() as patch:
            patch.setattr(read_queue, "READS_BYTES_MAX", 20)  # a renewal fits, this read does not
            read = asyncio.ensure_future(client.get("a" * 30))
            await leader.until(lambda: leader.status().overload is not None, SOON_S)
            assert await client.driver.renew((lease.id,)) == (lease.id,)
            with pytest.raises(NoQuorum, match="leads, but is busy: too many reads"):
                await client.get("a" * 30, deadline_s=0.01)
        assert await read is None, "it was retried"
    found = (await client.driver.status(1)).overload
    assert (found.kind, found.source) == ("reads", "admin")
    assert caplog.text.count("voter.clients.overloaded") == 1


def test_the_largest_source_of_the_last_minute_is_reported():
    now_s = 0.0
    record = OverloadRecord(1, lambda: now_s)
    for source in ("a", "b", "b"):
        record.note("reads", source)
    seen = []
    for second in range(int(OVERLOAD_S) + 50):
        now_s = float(second)
        if second == 30:
            record.note("writes", "c")
        record.sum_up()
        if seen[-1:] != [record.latest]:
            seen.append(record.latest)
    assert seen == [
        Overload(3, "reads", "b"),
        Overload(4, "reads", "b"),
        Overload(1, "writes", "c"),
        None,
    ]
