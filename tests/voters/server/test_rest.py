"""A calm voter sleeps through ticks, and nothing comes earlier or later for that."""

# ruff: noqa: F811 - fixtures are imported
import asyncio
import math
import socket
from random import Random
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from tests.core.wire.fragments import fragments
from tests.helpers.waiting import until_async
from tests.simulator.options import draw
from tests.simulator.voter import Voter
from tests.simulator.world import World
from tests.voters.cut_clients import trio  # noqa: F401
from trex_paxos.core.paxos.algorithm import step
from trex_paxos.core.paxos.state import Ended, Tick
from trex_paxos.core.wire.frames import Channel, Identity
from trex_paxos.runtime.system.portable import IS_LINUX
from trex_paxos.voters.net.detail_filter import drop_most_details
from trex_paxos.voters.server.loop.rest import Rest, counting_ticks
from trex_paxos.voters.server.loop.scheduler import TurnScheduler

pytestmark = pytest.mark.anyio


class Sleeper:
    """A scheduler with a tick a second, on a clock of the test. Each turn asks for ``skips()``."""

    def __init__(self, skips):
        self.skips, self.now_s, self.ticks, self.timers = skips, 0.0, 0, 0
        self.turns = TurnScheduler(None, lambda _: None, tick_s=1, report_s=1, checks_s=1)
        self.turns._loop = self
        self.turns.tick(self.on_timer)

    def time(self):
        return self.now_s

    def call_at(self, at_s, _call):
        self.timer_s = at_s
        return SimpleNamespace(cancel=lambda: None)

    def on_timer(self):
        self.turns.tick(self.on_timer)
        self.ticks += 1
        self.timers += 1
        self.turn()

    def turn(self, until_s=1e9):
        self.turns.now_s = self.now_s
        self.ticks += self.turns.take_slept()
        self.turns.skip(self.skips(), until_s)


async def test_each_turn_has_counted_exactly_the_ticks_whose_time_has_come():
    rng = Random(1)
    sleeper = Sleeper(lambda: rng.randrange(-1, 7))
    for _ in range(2000):
        sleeper.now_s = min(sleeper.timer_s, sleeper.now_s + rng.uniform(0, 6))
        (sleeper.on_timer if sleeper.now_s == sleeper.timer_s else sleeper.turn)()
        assert sleeper.ticks == math.floor(sleeper.now_s)
    assert sleeper.timers < sleeper.ticks / 3


async def test_a_paused_process_counts_only_the_ticks_that_it_meant_to_sleep_through():
    sleeper = Sleeper(lambda: 5)
    sleeper.turn()
    sleeper.now_s = 1000
    for _ in range(20):
        sleeper.turn()
    sleeper.on_timer()
    assert (sleeper.ticks, sleeper.timer_s) == (6, 1006)


@pytest.mark.parametrize(("until_s", "wakes_s"), [(-5, 1), (2.5, 3), (3, 3), (50, 6)])
async def test_the_first_tick_after_something_is_due_is_not_skipped(until_s, wakes_s):
    sleeper = Sleeper(lambda: 5)
    sleeper.turn(until_s)
    assert sleeper.timer_s == wakes_s


def test_the_skipped_ticks_would_have_done_nothing():
    roles = set()

    class Checked(Voter):
        def _forget(self):
            super()._forget()
            self.rest = Rest()

        def step(self, event):
            super().step(event)
            state = self.state
            if self.rest.is_calm(state, state.tick / 3, has_work=False):
                for _ in range(counting_ticks(self.config, state)):
                    state, effects = step(self.config, state, Tick())
                    assert state.role == self.state.role and not effects.sends
                    roles.add(type(state.role).__name__)

    timing = {"heartbeat_ticks": 4, "election_ticks_min": 12, "election_ticks_max": 20}
    rare = {"submit_every_us": 300_000, "tenants": 0, "listeners": 0, "fault_every_us": 400_000}
    for seed in range(8):
        World(seed, replace(draw(seed), **timing, **rare), voter_type=Checked).run_safety()
    assert roles == {"Leader", "Follower"}


async def test_a_leader_is_awake_for_a_write_and_for_the_end_of_a_lease(trio, monkeypatch):
    leader, skipped_while_due = trio.leader, []
    await trio.client.put("a", "1")
    for voter in trio.voters.values():
        await until_async(lambda turns=voter._turns: turns.skipped)
    sleep = leader._sleep

    def watched(now_s):
        sleep(now_s)
        leases = leader._leadership.leases
        if leases is not None and leases.first_end_ms <= now_s * 1000:
            skipped_while_due.append(leader._turns.skipped)

    monkeypatch.setattr(leader, "_sleep", watched)
    async with asyncio.timeout(50):
        while not skipped_while_due:  # on a slow machine, the leader may not be calm in time
            lease = (await trio.client.grant(2000)).slot
            assert await trio.client.driver.changed("lease", str(lease), lease) == 0
    assert not any(skipped_while_due)


async def test_slept_ticks_come_before_the_event_that_ends_the_sleep(trio, monkeypatch):
    folded = []
    with monkeypatch.context() as patched:
        patched.setattr(trio.follower, "_fold", folded.append)
        trio.follower.inject(Ended(9))
        trio.follower._turns._slept += 2
        trio.follower._turn()
    assert [type(each) for each in folded[:2]] == [Tick, Tick] and Ended(9) in folded


@pytest.mark.skipif(not IS_LINUX, reason="only Linux has socket filters")
def test_the_filter_drops_most_datagrams_of_voters_and_no_other():
    def datagrams(sender):
        return [
            fragments(Identity(bytes(16), sender), Channel.STREAM, b"x", n)[0] for n in range(32)
        ]

    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        sock.bind(("127.0.0.1", 0))
        sock.settimeout(50)
        drop_most_details(sock)
        for data in (*datagrams(3), *datagrams(0), b"short"):
            sock.sendto(data, sock.getsockname())
        expected = [*datagrams(3)[::16], *datagrams(0), b"short"]
        assert sorted(sock.recv(200) for _ in expected) == sorted(expected)
