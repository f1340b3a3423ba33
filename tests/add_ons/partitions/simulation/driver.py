"""A driver whose connection is simulated. It promises what the real one does, and no more.

Commands are applied in their order, at most once. One that was sent goes on after its deadline, its
cancellation or the death of its process, and reads may overtake it.
"""

from __future__ import annotations

import asyncio
import math
from collections import deque
from contextlib import suppress
from functools import partial
from types import SimpleNamespace

from trex_paxos.client.driver.driver import DEADLINE_S
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.queries import answer
from trex_paxos.core.request_errors import NoQuorum, OutcomeUnknown
from trex_paxos.core.wire.messages import Answer

CLUSTER = SimpleNamespace(timing=SimpleNamespace(lease_drift_ms=500), cluster_id_bytes=b"simulated")


class Request:
    """``serve`` runs at the leader, and gets a function that sends the reply."""

    def __init__(self, what, serve):
        self.what = what
        self.serve = serve
        self.is_command = what[0] == "submit"
        self.is_sent = False
        self.is_given_up = False
        self.reply = asyncio.get_running_loop().create_future()


class Driver:
    """The connection of ``process``."""

    cluster = CLUSTER
    deadline_s = DEADLINE_S

    def __init__(self, world, process):
        self.leader = 0
        self.connections = 1
        self.slot = 0
        self.cuts = 0
        self.stalled_until_s = 0.0
        """Until then its commands wait, as at an overloaded leader, but its reads are answered."""
        self._identity = SimpleNamespace(grant=Grant("simulated", "writer"), is_grant_known=True)
        self._world = world
        self._voters = world.voters
        self._process = process
        self._unsent = []
        self._commands = deque()
        self._held_up = []

    # --- what the client calls ----------------------------------------------------------------

    async def submit(self, command, deadline_s=None):
        def serve(reply):
            slot, body = self._voters.apply(self._process, command)
            if self._world.by_chance(0.01, "a session ends before its answer"):
                reply(OutcomeUnknown("the session expired", None, "read the state"))
            else:
                reply(SimpleNamespace(slot=slot, body=body))

        return await self._ask(("submit", command), serve, deadline_s)

    async def query(self, question, _linearizable, deadline_s, _at_least):
        def serve(reply):
            reply(Answer(0, self._voters.state.slot, answer(self._voters.state, question)))

        return await self._ask(("query", question), serve, deadline_s)

    async def renew(self, leases, deadline_s=None):
        def serve(reply):
            reply(self._voters.renew(leases))

        return await self._ask(("renew", leases), serve, deadline_s)

    async def changed(self, table, key, version, deadline_s=None):
        serve = partial(self._voters.wait, table, key, version)
        try:
            return await self._ask(("changed", table, key, version), serve, deadline_s)
        except NoQuorum:
            if not self._is_connected:
                raise
            return version

    async def statuses(self, _deadline_s, _patience_s):
        return {}  # no voter is known to be too old

    async def _leader_status(self):
        return await self._ask(
            ("status",), lambda reply: reply(SimpleNamespace(is_crowded=False, clients=0)), None
        )

    async def _reach_level(self, level, _what, _deadline_s):
        assert self._voters.state.level >= level

    def lose(self):
        pass

    async def _ask(self, what, serve, deadline_s):
        request = Request(what, serve)
        self._unsent.append(request)
        deadline_s = self.deadline_s if deadline_s is None else deadline_s
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(None if deadline_s == math.inf else deadline_s):
                    reply = await request.reply
                if isinstance(reply, OutcomeUnknown):
                    raise reply
                return reply
        finally:
            request.is_given_up = True
        if request.is_command and request.is_sent:
            self._world.seen["an outcome is unknown"] += 1
            raise OutcomeUnknown("no answer", None, "it may be applied later")
        raise NoQuorum("no leader has answered")

    # --- the network --------------------------------------------------------------------------

    @property
    def _is_connected(self):
        return self._voters.has_leader and not self.cuts

    def send(self):
        """Send the requests of this moment. They are of different tasks, so any order is right, and
        sorting them keeps a seed repeatable."""
        requests, self._unsent = self._unsent, []
        for request in sorted(requests, key=lambda each: each.what):
            if request.is_given_up:
                continue
            request.is_sent = self._is_connected
            if request.is_command:
                self._commands.append(request)
                leaves_s = max(self._world.clock.now_s, self.stalled_until_s)
                self._world.clock.at(leaves_s, partial(self._carry, self._serve_oldest_command))
            else:
                self._carry(partial(self._serve, request))

    def reconnect(self):
        """Try again with all messages that a cut or an outage has held up."""
        self.connections += 1
        held_up, self._held_up = self._held_up, []
        for arrive in held_up:
            self._carry(arrive)

    def _carry(self, arrive):
        def at_the_end():
            if self._is_connected:
                arrive()
            else:
                self._held_up.append(arrive)

        self._world.clock.after(self._world.delay_s(), at_the_end)

    def _serve_oldest_command(self):
        self._serve(self._commands.popleft())

    def _serve(self, request):
        if request.is_given_up:
            if not (request.is_command and request.is_sent):
                return
            self._world.seen["a command is applied after its caller gave up"] += 1
        request.is_sent = True
        request.serve(partial(self._reply, request))

    def _reply(self, request, reply):
        def arrive():
            if not request.reply.done():
                self.connections += self.leader != self._voters.leader
                self.leader = self._voters.leader
                self.slot = max(self.slot, getattr(reply, "slot", 0))
                request.reply.set_result(reply)
                self._process.run()

        if not request.is_given_up:
            self._carry(arrive)
