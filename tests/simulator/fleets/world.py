"""A fleet of holders on the shipped client, at voters whose handshakes and requests take time.

``just simulate fleets --seeds 100`` plays the scenes in turn. Times are the product's. Each holder
stands for 300 machines: it costs its voter that much, and four of them count as a fleet. Where a
scene needs the smallest fleet, each stands for 17.

Every run checks that no lease ends while its holder is sure of it, that commands are applied once
and in order, and that each answer belongs to its request. ``scenes`` adds what must not suffer.
"""

from __future__ import annotations

import asyncio
import itertools
import math
from collections import deque
from contextlib import ExitStack
from random import Random
from unittest.mock import patch

import anyio
from msgspec.structs import replace

from tests.simulator import process, tenant
from tests.simulator.fleets.tcp import SECOND_US, Connection, is_cut
from tests.simulator.judge import Hold, Violation
from tests.simulator.options import Options
from tests.simulator.voter import Voter
from tests.simulator.world import TENANTS_FROM, World
from trex_paxos.client import Client
from trex_paxos.client.driver import connection, dispatcher, fleet, spares
from trex_paxos.client.driver.driver import contact_of
from trex_paxos.client.driver.relayed import NoRelay
from trex_paxos.client.leases import LeaseKeeper
from trex_paxos.core.cluster import TimingConfig
from trex_paxos.core.paxos.state import Leader
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.messages import Renew, StatusRequest, Submit
from trex_paxos.runtime.net import progress
from trex_paxos.voters.net import crowds
from trex_paxos.voters.server import leadership
from trex_paxos.voters.server.admin import successors

HOLDERS, WRITERS, FLEET = 16, 2, 4
LATE_HOLDERS = 2
MACHINES, FEW_MACHINES = 300, 17
HANDSHAKE_US, REQUEST_US = 3_000, 50
"""What one machine costs its voter."""
TICK_US = 50_000
TTL_MS = 10_000


class QueueingVoter(Voter):
    """A voter that makes one handshake and takes one request at a time."""

    def _forget(self):
        super()._forget()
        fleet = self.world.fleet
        with patch.multiple(crowds, LATE_HOLDERS=LATE_HOLDERS, ASKERS=self.world.askers):
            self.crowds = crowds.Crowds(fleet, lambda: len(self.connections) >= fleet)
        self.queue, self.inbox = deque(), deque()
        self.busy_until = 0
        """Until then it serves no client, but still leads or follows."""
        self.strangers = 0
        """Connections that stand in its queue, and never complete a handshake."""

    def on_tick(self, life, _):
        self.crowds.note(len(self.queue) + self.strangers, self._clock_s())
        super().on_tick(life, _)

    def clients(self):
        return len(set(self.connections).difference(self.queue))

    @property
    def is_crowded(self):
        return self.crowds.is_reported(self._clock_s())

    def enqueue(self, caller):
        self.world.counts["connections"] += 1
        caller.number = next(self.world.numbers)
        self.connections.append(caller)
        self.queue.append(caller)
        if len(self.queue) == 1:
            self.world.push(self.world.handshake_us, self, self.on_handshake, self.life, None)

    def on_handshake(self, life, _):
        if life != self.life or not self.up:
            return
        if self.world.now >= self.busy_until:
            self.queue.popleft().back.send(b"")
        while self.queue and not self.queue[0].open:
            self.queue.popleft()
        if self.queue:
            self.world.push(self.world.handshake_us, self, self.on_handshake, life, None)

    def receive(self, caller, request):
        self.world.counts[type(request).__name__] += 1
        self.inbox.append((caller, request))
        if len(self.inbox) == 1:
            self.world.push(self.world.request_us, self, self.on_request, self.life, None)

    def on_request(self, life, _):
        if life != self.life or not self.up:
            return
        if self.world.now >= self.busy_until:
            self._serve(*self.inbox.popleft())
        if self.inbox:
            self.world.push(self.world.request_us, self, self.on_request, life, None)

    def _serve(self, caller, request):
        role = self.state.role
        if not caller.open:
            return
        if type(request) is Submit:
            self._submit([(caller, request)])
        elif type(request) is StatusRequest:
            crowd = {"clients": len(self.connections), "is_crowded": self.is_crowded}
            crowd["has_few_askers"] = self.crowds.is_one_of_few(caller.number, self._clock_s())
            caller.reply(replace(self._status(request.id), offers_relay=True, **crowd))
        else:
            if type(request) is Renew and isinstance(role, Leader):
                caller.rounds[request.id] = role.ballot, role.beat
            self._take_read(caller, request)

    def _expired_leases(self, leadership, role):
        return leadership.expired_leases(role, self.inbox, crowds=self.crowds)


class Holder(tenant.Tenant):
    """Keeps a lease as a member's holder does, and watches a key. Some also write and read."""

    def __init__(self, world, number):
        super().__init__(world, TENANTS_FROM + number)
        self.number = number
        self.lease = None
        self.lapses = self.failed_calls = 0
        self.slots = {}
        """The slot of each answered write, by its place in the order of beginning."""

    def turn(self):
        super().turn()
        if self.lease is not None:
            hold = Hold(self.lease.id, self.true_us(self.lease.sure_until_s), 1)
            self.world.observer.judge.on_hold(self, ("lease", str(self)), hold, self.world.now)

    def _count_lapse(self):
        self.lapses += 1

    async def _live(self):
        self.driver = driver = tenant.Told(self)
        keeper = LeaseKeeper(driver, contact_of(driver).fleet)
        async with driver.opened(keeper.run), anyio.create_task_group() as calls:
            client = Client(driver, keeper)
            ttl_ms = self.world.ttl_ms
            await anyio.sleep(self.world.random() * ttl_ms / 3000)
            sent_s = anyio.current_time()
            lease = (await client.grant(ttl_ms, deadline_s=120)).slot
            async with keeper.keep(lease, ttl_ms, sent_s, on_revival=self._count_lapse) as held:
                self.lease = held
                calls.start_soon(driver.changed, "config", "never written", 0, math.inf)
                for turn in itertools.count():
                    if self.stopping:
                        break
                    if self.number < WRITERS or self.world.healed:
                        calls.start_soon(self._write_and_read, client, turn)
                    await anyio.sleep(self.world.random() * 2)
            calls.cancel_scope.cancel()

    async def _write_and_read(self, client, turn):
        key = f"{self.number}/{turn}"
        try:
            self.slots[turn] = (await client.put(key, key, deadline_s=5)).slot
            entry = await client.get(key, deadline_s=5)
        except TrexError:
            self.failed_calls += 1
            return
        if entry is None or (entry.key, entry.slot) != (key, self.slots[turn]):
            raise Violation(f"{self} has written {key} in {self.slots[turn]}, and reads {entry}")
        if (slots := [slot for _, slot in sorted(self.slots.items())]) != sorted(slots):
            raise Violation(f"the writes of {self} have changed their order: {slots}")
        self.answered += 1


def _voter_at(loop, host):
    return loop.process.world.voters[int(host.rpartition(".")[2])]


async def _create_connection(loop, make, host, _port, **_tls):
    transport, protocol = Connection(loop.process, _voter_at(loop, host)), make()
    await transport.dial(protocol)
    return transport, protocol


async def _is_cut_off(host, _port):
    loop = asyncio.get_running_loop()
    voter = _voter_at(loop, host)
    is_lost = is_cut(voter.world, loop.process, voter)
    await asyncio.sleep(0.5 if is_lost else 0.001)
    return is_lost or not voter.up


async def _no_relay(*_):
    asyncio.get_running_loop().process.world.counts["relays_asked"] += 1
    raise NoRelay("only real voters relay")


class FleetWorld(World):
    """Plays ``scene`` once the holders have settled. ``fleet`` clients count as a fleet, and
    each holder stands for ``machines``. Fewer than ``askers`` holders are few (FL4)."""

    def __init__(self, seed, scene, fleet=FLEET, *, machines=MACHINES, ttl_ms=TTL_MS, askers=0):
        self.scene, self.fleet, self.machines, self.ttl_ms = scene, fleet, machines, ttl_ms
        self.askers = askers or math.ceil(crowds.ASKERS / machines)
        self.request_us = machines * REQUEST_US
        self.handshake_us = 1_000
        """Cheap until the scene begins, so that the start takes little time."""
        self.missed = {}
        self.numbers = itertools.count()
        options = Options(
            voters=Random(f"fleets {seed}").choice((3, 3, 5)),
            listeners=0,
            clients=0,
            heartbeat_ticks=2,
            election_ticks_min=10,
            election_ticks_max=20,
        )
        super().__init__(seed, options, voter_type=QueueingVoter)
        self.tenants += [Holder(self, number) for number in range(HOLDERS)]
        self.clients += self.tenants

    def _tick(self):
        return TICK_US

    def restart_later(self, voter):
        """The scenes restart their voters."""

    def run(self):
        cluster = replace(process.cluster_of(self), timing=TimingConfig())
        with ExitStack() as stack:
            for owner, name, ours in (
                (process.Loop, "create_connection", _create_connection),
                (tenant, "cluster_of", lambda _: cluster),
                (connection, "keep_alive", lambda _: None),
                (connection, "keep_socket_from_children", lambda _: None),
                (progress, "send_queue", Connection.send_queue),
                (dispatcher, "is_cut_off", _is_cut_off),
                (spares, "is_cut_off", _is_cut_off),
                (dispatcher, "link_through", _no_relay),
                (fleet, "FLEET", self.fleet),
                (fleet, "CLIENT_S", self.machines * fleet.CLIENT_S),
                (leadership, "FLEET", self.fleet),
                (successors, "FLEET", self.fleet),
            ):
                stack.enter_context(patch.object(owner, name, ours))
            return super().run()

    def run_safety(self):
        self.wait(2 * self.ttl_ms / 1000 + 4 * self.random())
        self.handshake_us = self.machines * HANDSHAKE_US
        self.counts.clear()
        self.scene(self)
        self.handshake_us = 1_000
        self.clients = [each for each in self.tenants if each.up]

    def run_liveness(self):
        """Each holder can write again, and no voter keeps a watch that nobody needs."""
        if not self.wait(60, lambda: all(each.answered for each in self.clients)):
            raise Violation(f"a holder cannot write after the healing: {self.describe()}")
        callers = [caller for caller, _ in self.leader().leadership.awaits.all()]
        if len(callers) != len(set(callers)):
            raise Violation("a connection that was used again has kept an old watch")

    def wait(self, seconds, until=lambda: False):
        """Let ``seconds`` pass. Returns True as soon as ``until()`` holds."""
        ends = self.now + seconds * SECOND_US
        while self.now < ends:
            if until():
                return True
            self.turn()
        return False

    def expect(self, figure, found, most):
        if found > most:
            self.missed[figure] = f"{self.scene.__name__}: {figure} is {found}, and not {most}"
