"""Until when a client relies on a lease: the margin, and the revival of a node's lease."""

from __future__ import annotations

import sys
import threading
from types import SimpleNamespace

import anyio
import pytest

from tests.voters.held_clock import HeldClock
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.core.cluster import TimingConfig
from trex_paxos.testing import open_cluster
from trex_paxos.voters import Fenced, Unavailable

pytestmark = pytest.mark.anyio
TTL_MS = 60_000


class Voters:
    """The driver of a keeper. The voters have the leases ``alive``; with None they are silent."""

    def __init__(self):
        self.cluster = SimpleNamespace(cluster_id_bytes=b"cluster", timing=TimingConfig())
        self.alive, self.deadlines_s, self.losses = (7, 8), [], 0
        self.turns_s = []

    async def renew(self, _leases, deadline_s):
        self.deadlines_s.append(deadline_s)
        self.turns_s.append(sys.getswitchinterval())
        await anyio.lowlevel.checkpoint()
        if self.alive is None:
            raise Unavailable("no answer")
        return self.alive

    def lose(self):
        self.losses += 1


@pytest.fixture
def clock(monkeypatch):
    return HeldClock(monkeypatch)


@pytest.mark.parametrize(("ttl_ms", "margin_s"), [(1000, 0.5), (3000, 0.5), (60_000, 10)])
async def test_the_margin_is_a_sixth_of_a_lease_and_at_least_the_drift(clock, ttl_ms, margin_s):
    async with LeaseKeeper(Voters()).keep(7, ttl_ms, clock.now_s) as held:
        clock.now_s += ttl_ms / 1000 - margin_s - 0.001
        assert held.held
        clock.now_s += 0.002
        assert not held.held and held.lost.is_set()


async def test_only_a_lease_with_on_revival_outlasts_a_silence(clock):
    voters, revivals = Voters(), []
    keeper = LeaseKeeper(voters)
    async with (
        keeper.keep(7, TTL_MS, clock.now_s, on_revival=lambda: revivals.append(node.held)) as node,
        keeper.keep(8, TTL_MS, clock.now_s) as other,
    ):
        await keeper._renew(clock.now_s)
        voters.alive = None
        clock.now_s += TTL_MS
        await keeper._renew(keeper.drop_overdue())
        assert not node.held and not node.lost.is_set() and not revivals
        with pytest.raises(Fenced):
            node.ensure()
        assert voters.deadlines_s[-1] == TTL_MS / 3000, "a renewal still has time for an answer"
        voters.alive = (7, 8)
        await keeper._renew(clock.now_s)
        assert node.held and revivals == [True]
        assert not other.held and other.lost.is_set() and voters.losses == 1


async def test_a_lease_that_the_voters_have_ended_never_revives(clock):
    voters = Voters()
    keeper = LeaseKeeper(voters)
    async with keeper.keep(7, TTL_MS, clock.now_s, on_revival=list) as node:
        clock.now_s += TTL_MS
        voters.alive = ()
        await keeper._renew(clock.now_s)
        assert node.lost.is_set() and not node.held and not keeper._held


async def test_a_revival_counts_from_when_it_was_asked_for(clock):
    keeper = LeaseKeeper(Voters())
    async with keeper.keep(7, TTL_MS, clock.now_s, on_revival=lambda: None) as node:
        asked_s = clock.now_s + TTL_MS
        clock.now_s = asked_s + TTL_MS / 1000
        await keeper._renew(asked_s)
        assert not node.held and not node.lost.is_set()


async def test_a_lock_is_lost_for_good_although_the_voters_still_have_its_lease(clock):
    async with open_cluster(voters=1) as cluster:
        client = await cluster.client()
        with pytest.raises(Fenced):  # noqa: PT012 - the end of the block raises it
            async with client.lock("l", ttl_ms=TTL_MS) as lock:
                clock.now_s += TTL_MS / 1000 * 0.9
                assert lock.lost.is_set()
                assert await client.renew((lock._lease.id,)) and not lock.held


@pytest.mark.parametrize(
    ("thread_count", "late_s", "is_allowed", "is_hurried"),
    [(96, 0.1, True, True), (3, 0.1, True, False), (96, 0, True, False), (96, 0.1, False, False)],
)
@pytest.mark.parametrize("alive", [(7,), None])
async def test_many_threads_take_short_turns_only_during_a_late_renewal_that_allows_them(
    clock, monkeypatch, thread_count, late_s, is_allowed, is_hurried, alive
):
    monkeypatch.setattr(threading, "active_count", lambda: thread_count)
    voters, usual_s = Voters(), sys.getswitchinterval()
    voters.alive = alive
    keeper = LeaseKeeper(voters)
    async with keeper.keep(7, TTL_MS, clock.now_s) as lease, keeper.keep(8, TTL_MS, clock.now_s):
        if not is_allowed:
            lease.may_switch_faster = False
        clock.now_s = lease.renew_at_s + late_s
        await keeper._renew(clock.now_s)
    assert voters.turns_s == [0.001 if is_hurried else usual_s]
    assert sys.getswitchinterval() == usual_s


async def test_an_outage_shortens_the_turns_only_until_the_lease_has_lapsed(clock, monkeypatch):
    monkeypatch.setattr(threading, "active_count", lambda: 96)
    voters, usual_s = Voters(), sys.getswitchinterval()
    keeper = LeaseKeeper(voters)
    async with keeper.keep(7, TTL_MS, clock.now_s, on_revival=list):
        for pause_s, alive in [(21, None), (21, None), (21, None), (600, (7,)), (21, (7,))]:
            voters.alive = alive
            clock.now_s += pause_s
            await keeper._renew(clock.now_s)
    assert voters.turns_s == [0.001, 0.001, usual_s, usual_s, 0.001]


async def test_a_short_lease_is_lost_while_the_renewal_of_a_long_one_hangs():
    asked, lost = anyio.Event(), anyio.Event()

    async def renew(_leases, _deadline_s):
        asked.set()
        await anyio.sleep_forever()

    cluster = SimpleNamespace(timing=SimpleNamespace(lease_drift_ms=0), cluster_id_bytes=b"c")
    keeper = LeaseKeeper(SimpleNamespace(cluster=cluster, renew=renew, lose=lost.set))
    async with anyio.create_task_group() as group, keeper.keep(1, 3_600_000, clock_s()) as long:
        long.renew_at_s = clock_s()
        group.start_soon(keeper.run)
        await asked.wait()
        # Sent "later", so that even a slow machine does not renew it at once.
        async with keeper.keep(2, 100, clock_s() + 1):
            with anyio.fail_after(30):
                await lost.wait()
        assert long.held
        group.cancel_scope.cancel()
