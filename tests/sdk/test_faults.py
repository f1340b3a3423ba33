"""Holders in Node and Go, through two agents, share a lock with Python while processes fail.

For each step of its work, a holder reads the clock first, and then checks that it still holds the
lock. So a stall between the two cannot forge an overlap.
"""

from __future__ import annotations

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from itertools import cycle, islice, pairwise, product

import pytest

from tests.helpers.waiting import SOON_S, until
from tests.listeners.writes.languages import open_site
from tests.listeners.writes.test_mixed_holders import frozen, leader_of
from tests.sdk.drivers import driving
from tests.sdk.servers import Agent
from trex_paxos.voters import TrexError

pytestmark = [pytest.mark.e2e, pytest.mark.full]
LOCK, TTL_MS, STEP_S = "web/job", 4000, 0.02


class Contest:
    """Each holder keeps acquiring the lock, in a thread of its own."""

    def __init__(self, pool: ThreadPoolExecutor):
        self.steps: list[tuple[float, int, str]] = []
        """The time, the token and the holder of each step."""
        self.is_over = threading.Event()
        self._pool, self._holders, self._staying = pool, {}, ""

    def add(self, who, hold_once):
        def keep_holding():
            while not self.is_over.is_set():
                hold_once(lambda token, is_held: self._work(who, token, is_held))

        self._holders[who] = self._pool.submit(keep_holding)

    def _work(self, who, token, is_held):
        step = 0
        while not self.is_over.wait(STEP_S) and ((step := step + 1) < 4 or self._staying == who):
            now = time.monotonic()
            if not is_held():
                return
            self.steps.append((now, token, who))

    def take_turns(self, without=""):
        """Wait until each holder has acquired the lock again, except those at one agent."""
        newest = max((token for _, token, _ in self.steps), default=0)
        wanted = {who for who in self._holders if not (without and who.endswith(without))}

        def have_all():
            for holder in self._holders.values():
                assert not holder.done(), holder.result()
            return wanted <= {who for _, token, who in self.steps if token > newest}

        until(have_all, 2 * SOON_S)

    @contextmanager
    def staying(self, who):
        """During the block, ``who`` keeps the lock for as long as it may."""
        self._staying, before = who, len(self.steps)
        until(lambda: [step[2] for step in self.steps[before:][-6:]] == [who] * 6)
        yield
        self._staying = ""


def through(driver):
    def hold_once(work):
        lock = driver.start("lock", LOCK, ttlMs=TTL_MS)
        event, token = lock.events.get(timeout=4 * SOON_S)
        assert event == "holds", token
        work(token, lambda: lock.tell("held"))
        assert lock.finish() in (("done", None), ("failed", "lost"))

    return hold_once


def in_python(client):
    def hold_once(work):
        with suppress(TrexError), client.lock(LOCK, ttl_ms=TTL_MS) as held:
            work(held.token, held.ensure)

    return hold_once


@pytest.mark.timeout(1800)
@pytest.mark.parametrize(
    ("rounds", "has_old_voters"),
    [(2, False), *(pytest.param(8, each, marks=pytest.mark.long) for each in (False, True))],
)
def test_no_two_hold_at_once_and_tokens_rise(node_driver, go_driver, rounds, has_old_voters):
    with open_site(3, has_old_voters=has_old_voters) as site, ExitStack() as stack:
        cluster, agents = site.cluster, {name: Agent(site, name) for name in ("east", "west")}
        commands = {"node": node_driver, "go": go_driver}
        drivers = {
            f"{language}-{name}": stack.enter_context(driving(commands[language])).open(
                each.address
            )
            for language, (name, each) in product(commands, agents.items())
        }
        contest = Contest(stack.enter_context(ThreadPoolExecutor(len(drivers) + 1)))
        stack.callback(contest.is_over.set)
        for who, driver in drivers.items():
            contest.add(who, through(driver))
        contest.add("python", in_python(site.client))
        contest.take_turns()

        for who in islice(cycle(("node-east", "go-west", "go-east", "node-west")), rounds):
            name = who.partition("-")[2]
            agent = agents[name]
            with contest.staying(who):
                agent.reload()
            contest.take_turns()
            # The lock must move on although its holder wants to stay.
            with contest.staying(who), frozen(agent.child.pid):
                contest.take_turns(without=name)
            with contest.staying(who):
                agent.child.kill()
                contest.take_turns(without=name)
            agent.start()
            with contest.staying(who):
                leader = leader_of(cluster)
                cluster.voter(leader).kill()
                leader_of(cluster)
            contest.take_turns()
            site.start_voter(leader)
            cluster.voter(leader).wait_for_line("voter.ready", SOON_S)

        for before, after in pairwise(sorted(contest.steps)):
            assert before[1] < after[1] or before[1:] == after[1:], (before, after)


@pytest.mark.long
def test_twenty_reloads_cost_no_lock(node_driver, go_driver, site, agent):
    """This needs an idle machine, where a reload takes less than half of the default lease."""
    with driving(node_driver) as node, driving(go_driver) as go:
        drivers = {"web/node": node, "web/go": go}
        locks = [each.open(agent.address).start("lock", name) for name, each in drivers.items()]
        tokens = [lock.expect("holds") for lock in locks]
        for _ in range(20):
            agent.reload()
            assert all(lock.tell("held") for lock in locks), node.log() + go.log()
        assert [each.token for name in drivers for each in site.client.locks(name)] == tokens
        assert [lock.finish() for lock in locks] == [("done", None)] * 2
