"""An operator's commands while disks stall, through a relay, and while the leader changes."""

import asyncio
from contextlib import contextmanager

import pytest

from tests.helpers.credentials import folder
from tests.helpers.waiting import until_async
from tests.voters.asker import Asker
from tests.voters.cut_clients import close_client_port
from tests.voters.hanging import Hang
from tests.voters.here import SOON_S, Here, some_cluster
from tests.voters.server.test_stalled_disks import stalled
from trex_paxos.core.access import REVOKED_KEY
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.paxos.state import Receive
from trex_paxos.core.stream import roster
from trex_paxos.core.wire import messages as m
from trex_paxos.listeners.writes.snapshots import written
from trex_paxos.voters import OutcomeUnknown, Rejected, Unavailable, connect
from trex_paxos.voters.server.admin import disk_trial, feature_levels, reconfiguration
from trex_paxos.voters.storage.snapshots import Snapshots

pytestmark = pytest.mark.anyio


@pytest.fixture
async def here(tmp_path, monkeypatch):
    """Three idle voters at feature level 1: ``first`` leads ``second`` and ``third``."""
    monkeypatch.setattr(feature_levels.LevelRaiser, "common", lambda _: 0)
    monkeypatch.setattr(roster, "SILENT_INTERVALS", 0)  # all listeners were heard
    monkeypatch.setattr(reconfiguration, "MOVED_S", 1e9)
    patient = {"heartbeat_ticks": 20, "election_ticks_min": 150, "election_ticks_max": 200}
    with some_cluster(timing=patient) as cluster:
        async with (
            Here(cluster, tmp_path) as made,
            connect(cluster, folder(cluster), deadline_s=SOON_S) as made.client,
        ):
            await made.start()
            await made.client.put("a", "1")
            made.first = await made.leader()
            made.second, made.third = (v for v in made.running.values() if v is not made.first)
            await until_async(lambda: all(map(is_idle, made.running.values())))
            yield made


def is_idle(voter):
    return not (voter.state.accepted or voter._gate.records or voter._gate.oldest_write)


def depose(leader, by):
    """Let the voter ``by`` start an election at once."""
    me = leader.identity
    by.inject(Receive(me.sender, me.incarnation, me.boot, m.HandOver(leader.state.role.ballot)))


@contextmanager
def without_votes(leader):
    """Lose the votes on their way to ``leader``, once it has proposed more than no-ops. Yields what
    says whether it has."""
    drain, fold, proposed = leader._transport.drain, leader._fold, []

    def noting(event):
        values = getattr(event, "values", ())
        proposed.extend(each for each in values if m.decode_value(each).kind != m.Kind.NOOP)
        fold(event)

    def losing(count):
        return [e for e in drain(count) if not (proposed and type(e.message) is m.Accepted)]

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(leader, "_fold", noting)
        patch.setattr(leader._transport, "drain", losing)
        yield lambda: bool(proposed)


@pytest.mark.parametrize("sick", [pytest.param("first", marks=pytest.mark.full), "second"])
async def test_beside_a_stalled_disk_only_that_voter_can_be_removed(here, sick):
    voter = getattr(here, sick).config.voter
    with stalled(here.running[voter]):
        with pytest.raises(Rejected, match=f"stored by voter {voter} in .* stalled"):
            await here.client.change_voters(remove=[here.third.config.voter])
        await here.client.change_voters(remove=[voter])
        await here.client.put("a", "2")


@pytest.mark.full
async def test_a_hand_over_avoids_a_stalled_disk(here):
    ballot, sick = here.first.state.role.ballot, here.second.config.voter
    with stalled(here.second):
        with pytest.raises(Rejected, match=f"voter {sick} has a stalled disk"):
            await here.client.hand_over(sick)
        assert here.first.state.role.ballot == ballot
        assert await here.client.hand_over() == here.third.config.voter


@pytest.mark.full
async def test_without_the_disks_of_a_majority_each_command_names_the_cause(here, monkeypatch):
    client, ballot = here.client, here.first.state.role.ballot
    cause = f"Its disk has stalled. No vote is arriving from voter {here.second.config.voter}"
    with stalled(here.first, here.second), Hang(monkeypatch, Snapshots, "save"):
        with pytest.raises(Rejected, match=r"still leads\. No test write .* stalled"):
            await client.hand_over(here.third.config.voter)
        level, revocation, snapshot = await asyncio.gather(
            client.raise_level(deadline_s=5),
            client.put(REVOKED_KEY, '["a"]', deadline_s=5),
            written(client.driver, 0, 5),
            return_exceptions=True,
        )
        for error in (level, revocation):
            assert isinstance(error, OutcomeUnknown) and cause in str(error), error
        assert isinstance(snapshot, Unavailable) and "has stalled" in str(snapshot), snapshot
        assert snapshot.ran is None
        assert (await client.get("a")).value == "1" and here.first.state.role.ballot == ballot


@pytest.mark.full
async def test_each_command_works_through_a_relay(here):
    client, leader = here.client, here.first.config.voter
    await until_async(lambda: here.second._relays.is_offered and here.third._relays.is_offered)
    await close_client_port(here.first)
    assert await client.raise_level() == LEVEL
    slot = (await client.put(REVOKED_KEY, '["a"]')).slot
    assert (await written(client.driver, 0, SOON_S))[2] >= slot
    await client.change_voters(remove=[here.third.config.voter])
    assert await client.hand_over(leader) == leader
    assert await client.hand_over() == here.second.config.voter


@pytest.mark.parametrize("change", ["voters", "level"])
async def test_a_deposed_leader_does_not_deny_its_proposal(here, change):
    old = here.first
    request = {
        "voters": m.VoterRequest(1, old.state.eras.now.slot, (), (here.third.config.voter,), ()),
        "level": m.LevelRequest(1, LEVEL),
    }[change]
    async with Asker(here.cluster, old.config.voter) as admin:
        with without_votes(old) as has_proposed:
            reply = admin.begin(lambda _: request)
            await until_async(has_proposed)
            depose(old, here.second)
            refusal = await asyncio.wait_for(reply, SOON_S)
    assert refusal.reason == m.RefusalReason.LEADERSHIP_LOST


@pytest.mark.full
async def test_a_proposed_raise_is_not_refused_when_a_voter_falls_silent(here, monkeypatch):
    monkeypatch.setattr(feature_levels, "SILENT_MS", 0)
    with without_votes(here.first) as has_proposed:
        raising = asyncio.create_task(here.client.raise_level())
        await until_async(has_proposed)
        await here.stop(here.third.config.voter)
        await here.until(lambda: not here.first._admin.is_heard(here.third.config.voter))
        await here.client.get("a")  # a further turn
    assert await raising == LEVEL


@pytest.mark.full
async def test_a_hand_over_goes_on_at_the_next_leader(here, monkeypatch):
    monkeypatch.setattr(disk_trial, "TRIAL_MS", 1000 * SOON_S)
    monkeypatch.setattr(here.first._report.stalls, "heard", lambda *_: None)  # its trial hangs
    handing = asyncio.create_task(here.client.hand_over(here.third.config.voter))
    await until_async(lambda: here.first._admin.handover_requests.waiting)
    depose(here.first, here.second)
    assert await handing == here.third.config.voter
