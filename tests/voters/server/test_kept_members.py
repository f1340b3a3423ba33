"""What a leader does for kept members: its steps, the guard of their leases, and its log."""

import logging
from types import SimpleNamespace

import anyio
import pytest

from tests.client.clients import client_of, here  # noqa: F401 - a fixture
from tests.core.metadata.members.controlled import joining, kept
from tests.helpers.credentials import issue
from tests.voters.here import SOON_S, some_cluster
from tests.voters.server.test_leadership import Timekeeper, caller
from trex_paxos.core.access import Grant
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.metadata.kv.commands import KvGrant, KvRevoke
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.request_errors import Unauthorized
from trex_paxos.core.seed import LIFE_SLOTS, decode_seed
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.messages import Kind, RefusalReason, Submit
from trex_paxos.voters import connect
from trex_paxos.voters.recovery.restore import encode_life
from trex_paxos.voters.server import member_watch
from trex_paxos.voters.server.members.lease_guard import LeaseGuard

LONG_MS = 600_000


async def after(client, name, slot):
    """The member, once it has changed after ``slot``."""
    with anyio.fail_after(SOON_S):
        await client.driver.changed("member", name, slot)
    return await client.member(name)


@pytest.mark.anyio
async def test_a_leader_removes_a_member_although_no_lease_exists(here):  # noqa: F811
    async with client_of(here) as client:
        joined = await client.execute(joining("a", kept(grace_ms=100, down="stopped")))
        assert await after(client, "a", joined.slot) is None


@pytest.mark.anyio
async def test_only_a_writer_of_the_member_makes_it_silent(here):  # noqa: F811
    def writer(name):
        grant = Grant(name, "writer", (f"{name}/",))
        return connect(here.cluster, issue(here.cluster, grant), deadline_s=SOON_S)

    async with writer("web") as web, writer("other") as other:
        lease = (await web.grant(LONG_MS)).slot
        marks = kept(lease, grace_ms=LONG_MS)
        await web.execute(joining("web/1", marks))
        erased = await web.driver.submit(c.encode_command(c.MemberUpdate("web/1", attributes={})))
        with pytest.raises(Unauthorized, match="holds a member"):
            await other.revoke(lease)
        for command in (c.LeaseExpire(lease), c.Txn(then=(c.LeaseRevoke(lease),)), KvRevoke(lease)):
            with pytest.raises(Unauthorized):
                await other.driver.submit(c.encode_command(command))
        await other.revoke((await other.grant(LONG_MS)).slot)
        member = await after(web, "web/1", erased.slot)
        assert marks_of(member) == marks
        await web.revoke(lease)
        assert marks_of(await after(web, "web/1", member.updated_slot)).down == "silent"


@pytest.fixture
def leader():
    made = Timekeeper(1)
    made.apply(c.LevelRaise(LEVEL))
    return made


def refusals(leader, *commands):
    leader.refused.clear()
    leader.role.next_slot = leader.replica.applied + 1
    submits = [Submit(1, Kind.COMMAND, 0, 1, 1, c.encode_command(each)) for each in commands]
    leader.leadership.propose(leader.role, (), [(caller("w"), each) for each in submits])
    return leader.refused


def test_a_revocation_waits_for_a_mark_that_is_on_its_way(leader):
    revoke = KvRevoke(1, ("other/",))
    assert refusals(leader, revoke) == []
    assert refusals(leader, joining("a", kept(1)), revoke) == [RefusalReason.BUSY]
    leader.leadership.each_second()
    assert refusals(leader, revoke) == [RefusalReason.BUSY]
    new_leaders = LeaseGuard(leader.replica, barrier=leader.replica.applied + 1)
    assert new_leaders.refusal(c.encode_command(revoke)) is not None


def test_the_guard_knows_aliases_and_snapshots(leader):
    lease = leader.apply(KvGrant(600, 777))
    leader.apply(joining("a", kept(lease)), joining("b", kept(lease)))
    new = Timekeeper(0)
    new.replica.restore(decode_snapshot(b"".join(leader.replica.capture().encode())))
    assert refusals(new, KvRevoke(777, ("a",))) == [RefusalReason.UNAUTHORIZED]
    assert refusals(new, KvRevoke(777, ("a", "b")), KvRevoke(777)) == []


@pytest.mark.parametrize("level", [2, LEVEL])
def test_the_members_of_a_backup_are_stopped(level):
    old = Timekeeper(1)
    old.apply(c.LevelRaise(level), joining("a", kept(1)))
    with some_cluster(1) as cluster:
        seed = b"".join(encode_life(old.replica, LIFE_SLOTS, cluster))
    member = state_from(decode_seed("life", seed).snapshot.machine).members["a"]
    assert (member.state, marks_of(member).down, marks_of(member).lease) == ("down", "stopped", 0)


@pytest.mark.parametrize("is_kept", [False, True])
def test_each_mass_expiry_is_logged_once(leader, caplog, monkeypatch, is_kept):
    def join(name):
        lease = leader.apply(c.LeaseGrant(LONG_MS))
        joins = joining(name, kept(lease)) if is_kept else c.MemberJoin(name, lease=lease)
        leader.apply(c.MemberLeave(name), joins)
        return lease

    def lose(*leases):
        steps = leader.leadership.member_steps(leases, slots=100, size=1 << 20)
        leader.apply(*map(c.LeaseExpire, leases), *map(c.decode_command, steps))
        leader.now_s += 1
        leader.leadership.each_second()
        lines = [each for each in caplog.records if "voter.members.expired" in each.getMessage()]
        return [each.trex_fields["lost_so_far"] for each in lines]

    clock = SimpleNamespace(time=lambda: leader.now_s, monotonic=lambda: leader.now_s)
    monkeypatch.setattr(member_watch, "time", clock)
    caplog.set_level(logging.WARNING)
    for before in ([], [4]):
        leases = [join(f"m{number}") for number in range(8)]
        assert lose(leases[0]) == before
        assert lose(*leases[1:4]) == lose(*leases[4:]) == [*before, 4]
