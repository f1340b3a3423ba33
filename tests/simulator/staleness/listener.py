"""A listener: the shipped learner, age and unicast subscriber, on an event loop in virtual time.

Nobody answers repair requests, so every lost slot needs a catch-up.
"""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace
from unittest.mock import patch

from tests.add_ons.partitions.simulation.clock import Loop
from tests.simulator.staleness.network import Followers, LocalClock, Process
from trex_paxos.core.access import Grant, Holder
from trex_paxos.core.stream import learner
from trex_paxos.core.stream.freshness import ListenerFreshness
from trex_paxos.core.wire.messages import VOTER_ID_MAX, StreamTip
from trex_paxos.listeners.following.learning import Learning
from trex_paxos.listeners.source import unicast
from trex_paxos.listeners.source.catchup import ANSWER_DEADLINE_S
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.net import catchup_client
from trex_paxos.runtime.net.fanout import CONNECT_S, FollowerFeed
from trex_paxos.runtime.net.gate import Gate


@contextmanager
def installed(world):
    """A block in which the shipped subscriber has the clocks, chance and network of ``world``."""

    async def open_feed(_host, port, _context, _check, _identity, follow):
        feed = Feed(world.nodes[follow.instance - VOTER_ID_MAX])
        node = world.nodes[port]
        feed.path = await feed.listener.ask(node, partial(node.accept, feed), CONNECT_S)
        feed.listener.counters["feeds"] += 1
        return feed

    def clock_ms():
        return int(1000 * asyncio.get_running_loop().time())

    with patch.multiple(unicast, open_feed=open_feed, clock_ms=clock_ms, random=world.clock.chance):
        yield


async def _next_in(queue):
    item = await queue.get()
    if isinstance(item, ConnectionError):
        raise item
    return item


HOLDER = Holder(Grant("simulated", "listener"), "1", 0, 1 << 62)


class Feed(FollowerFeed):
    """A connection without a socket. The timeout for a silent feed is the shipped one."""

    holder = HOLDER
    is_overflow = False

    def __init__(self, listener):
        self.listener = listener
        self.path = ()
        self.is_closed = False
        self._arrived = asyncio.Queue()

    def write(self, item):
        self.listener.deliver(partial(self._arrived.put_nowait, item))

    async def _received(self):
        return await _next_in(self._arrived)

    def leave(self):
        self.is_closed = True

    async def aclose(self):
        self.leave()


class Listener(Process):
    """``way`` is the best that the network allows: "multicast", "unicast" from an archive,
    "relayed" by another listener, or "polling"."""

    def __init__(self, world, port, way):
        super().__init__(world, LocalClock(world.clock))
        self.port = port
        self.id = VOTER_ID_MAX + port
        self.way = way
        self.name = f"{way} listener {port}"
        self.counters = Counter()
        self.freshness = ListenerFreshness(world.timing, self.local.now_ms)
        self.followers = Followers(world.clock)
        config = learner.LearnerConfig(self.name, world.voter_ids, world.seed)
        self.learning = Learning(config, learner.first_state(world.cluster_id), self.counters)
        self._loop = Loop(self.local)
        self._loop.set_exception_handler(lambda _, context: world.errors.append(context))
        self._wake_s = math.inf
        self._tasks = set()
        self._connected_to = None
        self.run(self._start)

    def _start(self):
        credentials = SimpleNamespace(client=None, holder=HOLDER, why_invalid=lambda: "")
        self._subscriber = unicast.UnicastSubscriber(
            self.world.cluster,
            credentials,
            self.name,
            self.id,
            voters=lambda: Voters(self.world.cluster),
            take=self._take,
            moved=self._moved,
            wake=self._poll_earlier,
            joined=lambda: True,
            freshness=self.freshness,
            gate=Gate(credentials),
        )
        self._spawn(self._subscriber.run(revoked=frozenset))
        self._learn(learner.TimeIs(self.local.now_ms))

    def close(self):
        self.hangs = True
        for task in asyncio.all_tasks(self._loop):
            task.cancel()
        self._loop.run_until_idle()
        self._loop.close()

    # --- the event loop ---

    def run(self, action):
        self._loop.call_soon(action)
        wake_s = self._loop.run_until_idle()
        assert not self.world.errors, self.world.errors
        self.world.judge.check(self)
        wake_s = min(wake_s, self.learning.wake_ms / 1000)
        if wake_s < self._wake_s:
            self._wake_s = wake_s
            self.after(self.local.delay_until(wake_s), partial(self._wake, wake_s))

    def _wake(self, wake_s):
        if wake_s == self._wake_s:
            self._wake_s = math.inf
        if self.local.now_ms >= self.learning.wake_ms:
            self._learn(learner.TimeIs(self.local.now_ms))

    def _spawn(self, work):
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._reap)

    def _reap(self, task):
        self._tasks.remove(task)
        if not task.cancelled():
            task.result()

    async def ask(self, node, answer, timeout_s):
        """Have ``node`` call ``answer``. Returns the result, or raises ``ConnectionError``."""
        answers = asyncio.Queue()
        node.deliver(lambda: self.deliver(partial(answers.put_nowait, answer())))
        try:
            async with asyncio.timeout(timeout_s):
                return await _next_in(answers)
        except TimeoutError:
            raise ConnectionError("no answer") from None

    # --- the stream and the polls ---

    def hear_multicast(self, sender, message):
        if isinstance(message, StreamTip):
            counts = self.freshness.multicast_counts(message, self.local.now_ms)
            self._note_pause(message)
            self._subscriber.heard(leader=counts)
        self._hear(sender, message)

    def _take(self, datagrams):
        for sender, message in datagrams:
            self.followers.carry(sender, message)
            self._loop.call_soon(self._hear_carried, sender, message)
        return True

    def _hear_carried(self, sender, message):
        if isinstance(message, StreamTip):
            self._note_pause(message)
            self._subscriber.fed()
        self._hear(sender, message)

    def _poll_earlier(self):
        """As ``ListenerReplica._turn``."""
        if self.learning.state.pause_ms and self._subscriber.is_unfed:
            self._learn(learner.Unfed(self.local.now_ms))

    def _note_pause(self, tip):
        if tip.leading:
            self._subscriber.expect_pause(tip.digest.pause_ms / 1000)

    def _hear(self, sender, message):
        now_ms = self.local.now_ms
        if isinstance(message, StreamTip):
            self.freshness.hear_tip(sender, message, now_ms)
        is_stale = self.freshness.is_stream_stale(now_ms)
        self._learn(learner.StreamIn(sender, message, now_ms, is_stale))

    def _learn(self, event):
        effects = self.learning.step(event)
        self.learning.wake_ms = effects.wake_ms
        self.freshness.reached(self.learning.state.slot)
        for wanted in effects.catchup:
            self._spawn(self._poll(wanted.helper, wanted.first))

    async def _poll(self, voter, first):
        self.counters["polls"] += 1
        archive, asked_ms = self.world.nodes[voter], self.local.now_ms
        try:
            if voter != self._connected_to:
                await self.ask(archive, lambda: None, catchup_client.CONNECT_S)
                self._connected_to = voter
            answer = await self.ask(archive, partial(archive.entries, first), ANSWER_DEADLINE_S)
        except ConnectionError:
            self._connected_to = None
            self._learn(learner.HelperFailed(voter, self.local.now_ms))
            return
        is_stale = self.freshness.hear_answer(voter, answer.tip.slot, answer.age_ms, asked_ms)
        self._learn(learner.CatchupIn(voter, answer, self.local.now_ms, is_stale))

    # --- as a relay ---

    @property
    def path(self):
        return self._subscriber.path

    def accept(self, feed):
        """The path of ``feed`` to the voters, or the error."""
        if self.path is None:
            return ConnectionError("no stream")
        self.followers.add(feed)
        return self.path

    def _moved(self):
        if self.path is None:
            self.followers.dismiss()
