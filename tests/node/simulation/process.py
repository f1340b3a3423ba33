"""One run of a node's program: its listener, its leases, its work, its writes and its reads."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from dataclasses import dataclass
from functools import partial

from tests.node.simulation.cluster import KEYS, Cluster
from tests.node.simulation.tasks import until
from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.nodes import steps
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.node import Node
from trex_paxos.node.position import MemberGoneError, NodePosition, NotCurrent
from trex_paxos.node.work import NodeWork, StoreCalls
from trex_paxos.voters.driver.errors import Rejected

WRITE_ROUNDS = 3


@dataclass
class Lease:
    """The voters end a lease only after its holder's clock has: once it is no longer ``held``."""

    id: int
    held: bool = True


class Position(NodePosition):
    async def while_live(self, _member: c.Member, call: Callable[[], Awaitable]) -> object:
        """Needs no event loop. A call ends by itself, see :meth:`Process._reach`."""
        return await call()


async def take_step(cluster: Cluster, view: NodeRing) -> bool:
    """What a runner of plans does with ``view``. Returns False if there was nothing to do."""
    step = steps.next_step(view, cluster.now_ms)
    if step is None:
        return False
    if step.after_slot:
        await cluster.wait_applied(step.after_slot)
    await cluster.execute(step.txn)
    return True


class Process:
    """The program of the node ``name``. It also stands in for that node's listener."""

    def __init__(self, cluster: Cluster, name: str, zone: str | None = None) -> None:
        self.name = name
        self.position = Position(name, cluster.view)
        self.is_cut_off = False
        """Whether it gets no news and no new lease. It may still renew the one that it has."""
        self.is_removed = False
        self.lease = Lease(0, held=False)
        self._cluster = cluster
        self._zone = zone
        self._disk = cluster.disks[name]
        self._node = Node(cluster, self, self.position, None)
        cluster.running[name] = self
        cluster.tasks.start(self._listen(), self)
        cluster.tasks.start(self._register(), self)

    def kill(self) -> None:
        self.lease.held = False
        self._cluster.tasks.cancel_all(self)
        self._cluster.tasks.paused.discard(self)
        del self._cluster.running[self.name]

    def stop(self) -> None:
        """End as ``NodeRegistrar.leave`` does."""
        self.kill()
        if self.lease.id:
            own = c.MemberCompare(self.name, lease=self.lease.id)
            self._cluster.commit(c.Txn((own,), (c.NodeUpdate(self.name, "down"),)))

    # --- the listener -----------------------------------------------------------------------

    async def _listen(self) -> None:
        cluster, position = self._cluster, self.position
        while True:
            await until(lambda: position.view is not cluster.view and not self.is_cut_off)
            some = cluster.chance.randint(position.view.slot + 1, cluster.view.slot)
            position.view = cluster.views[cluster.chance.choice((some, -1))]
            cluster.reported[self.lease.id] = position.view.slot

    async def _caught_up(self, slot: int) -> None:
        await until(lambda: self.position.view.slot >= slot)

    async def barrier(self, _deadline_s: float) -> None:
        await self._caught_up(self._cluster.view.slot)

    # --- leases, as in NodeRegistrar --------------------------------------------------------

    async def _register(self) -> None:
        cluster, leases, has_owned = self._cluster, {0}, False
        while True:
            await until(lambda: self._may_register(leases))
            own = self._row()
            if own is None and has_owned:
                self.is_removed = True
                return
            has_owned = has_owned or (own is not None and own.state != "joining")
            lease = self.lease = Lease(cluster.commit(c.LeaseGrant(5000)).slot)
            leases.add(lease.id)
            cluster.tasks.start(_expire(cluster, lease))
            with suppress(Rejected):
                if (await cluster.execute(self._hold(own))).held:
                    self._disk.is_blank = False
                    await self._work_on(lease)
                    has_owned = has_owned or lease.held
            lease.held = False

    def _may_register(self, leases: set[int]) -> bool:
        row = self._row()
        return not self.is_cut_off and (row is None or row.lease in leases)

    def _row(self) -> c.Member | None:
        return self._cluster.view.members.get(self.name)

    def _hold(self, own: c.Member | None) -> c.Txn:
        hold = c.NodeHold(self.name, self.lease.id, not self._disk.is_blank, True, zone=self._zone)
        if own is None:
            return c.Txn((c.MemberCompare(self.name, exists=False),), (hold,))
        then = (c.NodeUpdate(self.name, "down"), hold) if own.lease else (hold,)
        return c.Txn((c.MemberCompare(self.name, lease=own.lease),), then)

    async def _work_on(self, lease: Lease) -> None:
        """Work until ``lease`` is lost, or the node is removed."""
        cluster, position = self._cluster, self.position
        position.lease = lease
        calls = StoreCalls(self._copy, self._delete)
        work = NodeWork(cluster, position, lease.id, calls, self._caught_up)
        turns = work._copy_or_delete, self._run_plans
        tasks = [cluster.tasks.start(self._repeat(turn), self) for turn in turns]
        await until(lambda: not lease.held or (self._row() is None and not self.is_cut_off))
        for task in tasks:
            cluster.tasks.cancel(task)
        position.lease = None

    async def _repeat(self, turn: Callable[[NodeRing], Awaitable[bool]]) -> None:
        position = self.position
        while True:
            view = position.view
            try:
                has_worked = position.row_in(view) is not None and await turn(view)
            except (Rejected, ConnectionError):
                has_worked = True
            await until(lambda again=has_worked, view=view: again or position.view is not view)

    async def _run_plans(self, view: NodeRing) -> bool:
        is_runner = self._cluster.runs_plans and view.runner == self.name
        if not is_runner or not await take_step(self._cluster, view):
            return False
        await self.barrier(0)
        return True

    # --- the store --------------------------------------------------------------------------

    async def _reach(self, member: c.Member) -> None:
        """Wait until some process answers at the address of ``member``. It may be a newer one."""
        cluster = self._cluster

        def is_paused() -> bool:
            return cluster.running.get(member.id) in cluster.tasks.paused

        await until(lambda: not is_paused() or not self.position.is_live(member))
        if is_paused():
            raise MemberGoneError(member.id)
        if member.id not in cluster.running:
            raise ConnectionRefusedError(member.id)

    async def _copy(self, source: c.Member, ranges: TokenRanges) -> None:
        await self._reach(source)
        theirs = self._cluster.disks[source.id].writes
        found = {key: set(theirs[key]) for key in KEYS if key in ranges}
        await until()
        for key, writes in found.items():
            self._disk.writes[key] |= writes
        self._cluster.note("copied", self.name, "from", source.id, *found)

    async def _delete(self, ranges: TokenRanges) -> None:
        await until()
        for key in KEYS:
            if key in ranges and self._disk.writes.pop(key, None):
                self._cluster.note("deleted", self.name, key)

    async def write(self, key: str, number: int) -> None:
        """As ``Node.write``, but it may ask for the acknowledgment before all have answered."""
        cluster, written = self._cluster, {}

        async def send(member: c.Member, ended: list[str]) -> None:
            with suppress(ConnectionError):
                await self._reach(member)
                cluster.disks[member.id].writes[key].add(number)
                cluster.note("stored", key, number, "at", member.id)
                written[member.id] = member
            ended.append(member.id)

        for rounds_left in reversed(range(WRITE_ROUNDS)):
            missing, ended = self.position.view.missing(key, written.values()), []
            for member in missing:
                cluster.tasks.start(send(member, ended), f"writes to {member.id}")
            is_hasty = rounds_left > 0 and cluster.chance.random() < 0.1
            wanted = len(missing) - 1 if is_hasty else len(missing)
            await until(partial(_has_length, ended, wanted))
            if await self._node.may_acknowledge(key, list(written.values())):
                cluster.acknowledged[key].add(number)
                cluster.note("acknowledged", key, number, self.name, self.position.view.slot)
                return

    async def read(self, key: str) -> None:
        """Answer a read, whoever has asked for it."""
        cluster = self._cluster
        before = set(cluster.acknowledged[key])
        with suppress(NotCurrent):
            async with self._node.reading(key):
                await until()
                found = set(self._disk.writes[key])
            cluster.seen["read"] += 1
            lacking = (before & cluster.acknowledged[key]) - found
            assert not lacking, f"a read of {key} at {self.name} lacks the writes {lacking}"


def _has_length(items: list[str], length: int) -> bool:
    return len(items) >= length


async def _expire(cluster: Cluster, lease: Lease) -> None:
    await until(lambda: not lease.held)
    cluster.commit(c.LeaseExpire(lease.id))
