"""A client in a fleet, with real voters. One client counts as a fleet here."""

# ruff: noqa: F811 - fixtures are imported
import math
import shutil
import socket
from contextlib import ExitStack, asynccontextmanager
from types import SimpleNamespace

import pytest

from tests.helpers.waiting import until_async
from tests.voters.cut_clients import SOON_S, close_client_port, trio  # noqa: F401
from trex_paxos.client import leases
from trex_paxos.client.driver import fleet, spares
from trex_paxos.client.driver.connection import VoterFull, _LinkLost
from trex_paxos.client.driver.deadlines import Span
from trex_paxos.core.access import Grant
from trex_paxos.core.wire.messages import Query, Refusal, RefusalReason
from trex_paxos.health.gather.replies import evidence_of
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.voters import connect
from trex_paxos.voters.net.crowds import Crowds

pytestmark = pytest.mark.anyio


@pytest.fixture
def clock(monkeypatch):
    clock = SimpleNamespace(now_s=0.0)
    for module in (fleet, spares):
        monkeypatch.setattr(module, "loop_time", lambda: clock.now_s)
    return clock


def hear(view, clients, role="leader", *, few=False, crowded=False):
    view.hear(SimpleNamespace(clients=clients, role=role, is_crowded=crowded, has_few_askers=few))
    return view


def test_a_fleet_begins_at_256_and_ends_after_a_minute_below_128(clock):
    view = hear(fleet.Fleet(), 255)
    assert (view.is_large, view.patience_s()) == (False, 0)
    for clients, role in ((256, "leader"), (128, "leader"), (0, "follower")):
        hear(view, clients, role)
        clock.now_s += 100
        assert view.is_large
    for is_large in (True, False):
        hear(view, 127)
        clock.now_s += 31
        assert view.is_large == is_large
    assert not hear(view, 200).is_large


@pytest.mark.usefixtures("clock")
def test_patience_is_limited_by_the_fleet_the_leases_and_the_calls():
    view = hear(fleet.Fleet(), 5000)
    assert hear(view, 0, "follower").patience_s() == 3
    assert hear(view, 0).patience_s() == 2.5
    view.note_leases(5)
    assert view.patience_s() == 1.5
    view.calls = lambda: [Span(-1, 1), Span()]
    assert (view.patience_s(), view.hold_back_s()) == (1.2, 0.6)


@pytest.mark.parametrize(("clients", "most_s"), [(255, 0), (270, 1.8), (3000, 20), (9000, 20)])
def test_a_larger_fleet_explains_a_longer_silence(clock, clients, most_s):
    view = hear(fleet.Fleet(), clients)
    assert not view.explains_silence(clock.now_s - most_s - 0.01)
    assert view.explains_silence(clock.now_s - most_s + 0.01) == (most_s > 0)


def test_a_fleet_explains_no_silence_during_which_few_have_asked_a_follower(clock):
    view = hear(fleet.Fleet(), 5000)
    clock.now_s = 3
    assert hear(view, 5000, few=True).explains_silence(0), "a leader's askers show nothing"
    assert not hear(view, 5000, "follower", few=True).explains_silence(0)
    assert view.explains_silence(3.5), "the report is older than this silence"
    assert hear(view, 5000, "follower").explains_silence(0)


def test_askers_are_few_unless_32_connections_have_asked_in_5_s():
    crowds = Crowds(256, lambda: True)
    assert all(crowds.is_one_of_few(asker, 0) for asker in [*range(31)] * 2)
    assert not any(crowds.is_one_of_few(asker, 4.9) for asker in range(31, 40))
    assert not any(crowds.is_one_of_few(39, 4.9) for _ in range(3)), "also if one asks again"
    assert crowds.is_one_of_few(40, 5)


def test_spares_are_wanted_from_the_second_renewal_until_a_minute_after_the_last_lease(clock):
    view = hear(fleet.Fleet(), 5000)
    view.note_leases(10)
    for is_wanted in (False, True):
        view.note_renewal()
        assert view.wants_spares == is_wanted
    view.note_leases(math.inf)
    for is_wanted in (True, False):
        clock.now_s += 31
        assert view.wants_spares == is_wanted
    view.note_leases(10)
    assert not view.wants_spares


@pytest.mark.parametrize(
    ("clients", "crowded", "kept_s"), [(5000, True, 60), (5000, False, 0), (200, True, 0)]
)
def test_in_a_crowd_a_client_without_a_lease_keeps_what_its_search_has_opened(
    clock, clients, crowded, kept_s
):
    view = hear(fleet.Fleet(), clients, "follower", crowded=crowded)
    kept = spares.Spares(view, SimpleNamespace(holder="me"), None, None)
    link = SimpleNamespace(is_writable=True, is_relayed=False, shown="me", has_ended=False)
    link.close = lambda: setattr(link, "has_ended", True)
    kept.release("follower", link)
    kept.end_search()
    while not link.has_ended and clock.now_s < 100:
        clock.now_s += 1
        kept.tend(["follower", "another"])  # it has no task group, so it cannot open a spare
    assert clock.now_s == kept_s


@pytest.mark.parametrize(("error", "attempts"), [(VoterFull, 6), (_LinkLost, 75)])
async def test_spares_back_off_from_a_full_voter_but_not_from_a_dead_one(clock, error, attempts):
    tried, begun = [], []

    async def greet(_place):
        tried.append(clock.now_s)
        raise error

    kept = spares.Spares(SimpleNamespace(wants_spares=True), None, greet, lambda pause_s: pause_s)
    kept.group = SimpleNamespace(start_soon=lambda call, place: begun.append(call(place)))
    for clock.now_s in range(300):
        kept.tend(["follower"])
        while begun:
            await begun.pop()
    assert len(tried) == attempts


@pytest.fixture
def holding(trio, monkeypatch):
    """Opens a client whose lease is renewed often, and waits for its spares."""
    monkeypatch.setattr(fleet, "FLEET", 1)
    monkeypatch.setattr(spares, "TEND_S", 0.01)
    monkeypatch.setattr(spares, "ANSWERED_S", 1000)  # this machine may be slow
    monkeypatch.setattr(leases, "RENEW_AT", 1 / 600)

    @asynccontextmanager
    async def opened():
        folder = trio.issued(Grant("holder", "writer"))
        async with (
            connect(trio.config, folder, deadline_s=SOON_S) as client,
            client.lease(120_000) as held,
        ):
            kept = client.driver._dispatcher._spares
            await until_async(lambda: len(kept._links) == 2)
            yield SimpleNamespace(client=client, held=held, spares=kept, folder=folder)

    return opened


def connections(*voters):
    found = (each for voter in voters for each in voter._clients.connections)
    return {each for each in found if each.holder.grant.name == "holder"}


async def test_a_holder_follows_the_leader_there_and_back_without_a_handshake(trio, holding):
    async with holding() as holder:
        before = connections(*trio.voters.values())
        for leader in (trio.follower_id, trio.leader_id):
            await trio.client.driver.hand_over(leader)
            await holder.client.put("a", "1")
            assert holder.client.driver._dispatcher._connection._voter == leader
        assert connections(*trio.voters.values()) == before and len(before) == 3


async def test_a_holder_that_is_cut_from_the_leader_is_relayed_on_a_spare(trio, holding):
    async with holding() as holder:
        before = connections(*trio.followers)
        await close_client_port(trio.leader)
        await holder.client.put("a", "1")
        assert any(each.relayed_to for each in before)
        await until_async(lambda: len(holder.spares._links) == 2)
        assert holder.held.held


@pytest.mark.full
async def test_a_spare_that_is_acknowledged_but_never_answered_is_replaced(
    trio, holding, monkeypatch
):
    async with holding() as holder:
        monkeypatch.setattr(spares, "ANSWERED_S", 0)
        (dead,) = connections(trio.follower)
        dead.reply = lambda _reply: None
        await trio.client.driver.hand_over(trio.follower_id)
        await holder.client.put("a", "1")
        await until_async(lambda: not dead.open)
        assert holder.held.held


async def test_a_follower_says_whether_few_clients_ask_it(trio):
    assert (await trio.client.status(trio.follower_id)).has_few_askers
    for asker in range(32):
        trio.follower._clients.crowds.is_one_of_few(asker, math.inf)
    assert not (await trio.client.status(trio.follower_id)).has_few_askers


async def test_the_doctor_says_that_the_leader_waits_for_late_holders(trio, monkeypatch):
    async def findings():
        found = evidence_of(trio.config, await trio.client.driver.statuses())
        return [each for each in apply_rules(found) if each.code == "holders_late"]

    monkeypatch.setattr("trex_paxos.voters.net.crowds.CROWDED_S", 100)
    monkeypatch.setattr("trex_paxos.voters.server.lease_clock.LATE_RENEWAL_SHARE", -1)
    for fleet_size, witnesses, count in ((256, 1, 0), (1, 2, 0), (1, 1, 1)):
        monkeypatch.setattr("trex_paxos.voters.net.clients.FLEET", fleet_size)
        # All leases are renewed on one connection, which is one witness.
        monkeypatch.setattr(trio.leader._clients.crowds._late_holders, "_count", witnesses)
        granted = [(await trio.client.grant(120_000)).slot for _ in range(16)]
        await until_async(lambda: trio.leader._leadership.leases)
        await trio.client.driver.renew(tuple(granted))
        assert len(found := await findings()) == count
    assert (found[0].level, found[0].subject) == ("warn", f"voter {trio.leader_id}")
    assert "up to 60 s late" in found[0].words


async def test_a_new_certificate_replaces_the_spares(trio, holding):
    async with holding() as holder:
        renewed = trio.issued(Grant("holder", "writer"))
        shutil.copytree(renewed, holder.folder, dirs_exist_ok=True)
        serial = trio.held(renewed).holder.serial

        def are_replaced():
            holder.client.driver._dispatcher.confirm_leader()  # as it does every 10 s
            return [each.holder.serial for each in connections(*trio.followers)] == [serial] * 2

        await until_async(are_replaced, 30)


async def test_a_revoked_spare_is_not_served(trio, holding):
    async with holding() as holder:
        link = await holder.spares.take(trio.config.voter(trio.follower_id))
        port = trio.follower._clients
        port.revoke(frozenset({link.shown.serial}))
        port.revoke = port.sweep = lambda *_: None  # before the sweep closes the connection
        reply = await link.ask(Query(1000, b"", False))
        link.close()
        assert isinstance(reply, Refusal) and reply.reason == RefusalReason.UNAUTHORIZED


async def test_a_spare_that_a_full_voter_closes_counts_as_refused(trio, holding):
    async with holding() as holder:
        (guest,) = connections(trio.follower)
        trio.follower._clients._refuse_guest(guest, 0)
        guest.flush()
        guest.dismiss("too_many_guests")
        await until_async(lambda: holder.spares._refused)
        assert [each.id for each in holder.spares._refused] == [trio.follower_id]


@pytest.mark.parametrize(("who", "level"), [("leader", "warn"), ("follower", "note")])
async def test_no_voter_may_stop_while_a_fleet_connects(trio, who, level, monkeypatch):
    async def evidence():
        return evidence_of(trio.config, await trio.client.driver.statuses())

    monkeypatch.setattr("trex_paxos.voters.net.crowds.CROWDED_S", 100)
    voter = getattr(trio, who)
    place = trio.config.voter(voter.config.voter)
    assert not (await evidence()).health.is_crowded
    with ExitStack() as stack:
        for _ in range(300):
            stack.enter_context(socket.create_connection((place.host, place.client_port)))
        await until_async(lambda: voter.status().is_crowded)
        assert voter.status().clients >= 256
    found = await evidence()
    assert not found.health.may_stop and "still connecting" in found.health.advice
    (finding,) = (each for each in apply_rules(found) if each.code == "voter_crowded")
    assert (finding.level, "up to 60 s late" in finding.words) == (level, who == "leader")

    await trio.cluster._group.crash(trio.other_id)
    assert (await evidence()).health.may_stop == {trio.other_id}


@pytest.mark.parametrize("every_s", [1, 10.5])
def test_a_flood_is_reported_for_two_minutes_in_a_row_at_most(every_s):
    crowds = Crowds(256, lambda: True)
    for step in range(200):
        crowds.note(256, now_s := step * every_s)
        assert crowds.is_reported(now_s) == (now_s < 120)
    crowds.note(256, now_s + 12)
    assert crowds.is_reported(now_s + 22) and not crowds.is_reported(now_s + 23)
