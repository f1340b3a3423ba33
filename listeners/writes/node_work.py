"""The steps that the service takes for a node during one request for work.

They are those of ``trex_paxos.node.work``, decided by the same rules. But the program copies and
deletes between two requests, and what a node must remember is in its ticket.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable, Iterable
from typing import Any, Final, TypeAlias

import anyio
import msgspec

from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import Change, Command, Member, Txn
from trex_paxos.core.metadata.nodes import copying, steps
from trex_paxos.core.metadata.nodes.copying import CopyTask
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import changes_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, PLAN_PREFIX, probe_key
from trex_paxos.core.metadata.ring import SETTING_PREFIX
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.listeners.http.parameters import Level, OfRing
from trex_paxos.listeners.http.resources import ring_needs
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.listeners.writes.node_tickets import CopyProgress, SourceCopy, WorkTicket, digest_of
from trex_paxos.listeners.writes.orders import Order
from trex_paxos.listeners.writes.parameters import REQUEST_S, CopyWanted, WorkAnswer
from trex_paxos.listeners.writes.sender import WriteSender, no_lease
from trex_paxos.runtime.http.errors import Failure, RefusedError
from trex_paxos.runtime.http.read_access import ReadAccess
from trex_paxos.voters import do

ASK_S: Final = 1.0
"""How long a voter waits for nodes that are behind, in seconds. Then the ring is read again."""
PAUSE_S: Final = 0.1
"""Seconds before the next voter is asked, unless the ring changes earlier."""

Aside: TypeAlias = Callable[..., Awaitable[Any]]
"""Calls a function with its arguments in a thread, so that the service still renews leases."""


def ring_of(listener: Listener, name: str, access: ReadAccess) -> NodeRing:
    """The ring of the node ``name``. Raises :class:`RefusedError` unless all of it is readable."""
    ring = ring_name_of(listener.state.rings, name)
    prefix, _ = ring_needs(listener, OfRing(ring=ring))
    access.need(prefix, f"the whole ring of {name!r}")
    return replica_of(listener).node_ring(ring)


class WorkRequest:
    """One request of the node that has ``ticket``, sent by ``caller``. Its methods raise
    :class:`RefusedError`."""

    def __init__(
        self,
        sender: WriteSender,
        aside: Aside,
        caller: Grant | None,
        access: ReadAccess,
        ticket: WorkTicket,
        wait_s: float,
    ) -> None:
        self._sender = sender
        self._aside = aside
        self._caller = caller
        self._access = access
        self._ticket = ticket
        self._name = ticket.name
        self._until_s = anyio.current_time() + wait_s
        self._step_s = max(wait_s, REQUEST_S)
        """The deadline of each step. A short wait for work must not make a step fail."""
        self._delete = TokenRanges()
        self._waits_for: list[str] = []
        self._is_awaiting = False
        """Whether this turn waits for the reports of listeners, which are no change of the ring."""

    async def answer(self) -> WorkAnswer:
        """Take turns until the program has work or a new status, or the wait is over."""
        ticket, watch = self._ticket, self._sender.watch
        await self._reach(Level(read="linearizable"))
        while True:
            self._waits_for, self._is_awaiting = [], False
            view = self._view()
            has_worked = await self._run_plans(view)
            has_worked |= await self._copy_or_delete(view)
            status = status_of(view.members[self._name])
            has_news = ticket.progress.offered or self._delete or status != ticket.status
            if has_news or anyio.current_time() >= self._until_s:
                ticket.status = status
                answer: WorkAnswer = await self._aside(self._answer, view)
                return answer
            if not has_worked:
                until_s = self._until_s
                if self._is_awaiting:
                    until_s = min(until_s, anyio.current_time() + PAUSE_S)
                await watch.touched(view.slot, _concerns_nodes, until_s)

    def _answer(self, view: NodeRing) -> WorkAnswer:
        copies = tuple(
            CopyWanted(source, view.members[source].address, lease, _as_text(ranges))
            for source, lease, ranges in map(msgspec.structs.astuple, self._ticket.progress.offered)
        )
        status, waits_for = status_of(view.members[self._name]), ". ".join(self._waits_for)
        delete = _as_text(self._delete)
        return WorkAnswer(view.slot, status, copies, delete, waits_for, self._ticket.text())

    def _view(self) -> NodeRing:
        """The ring now, in which the node is held over HTTP on the lease of the ticket."""
        listener, name, lease = self._sender.watch.listener, self._name, self._ticket.lease
        view = ring_of(listener, name, self._access)
        row = view.members.get(name)
        if lease not in listener.state.leases:
            raise no_lease(lease)
        if row is None:
            why = f"There is no node {name!r}. A plan has removed it, or it was never held"
            raise RefusedError(404, "not_found", why)
        if row.node is None or row.node.listens or row.lease != lease:
            why = (
                f"{name!r} is not held over HTTP on lease {lease}. Hold it first: PUT /v1/nodes/ID"
            )
            raise RefusedError(409, "not_held", why)
        return view

    async def _reach(self, level: Level) -> None:
        await self._sender.watch.reach(level, anyio.current_time() + self._step_s)

    async def _send(self, command: Command) -> int:
        """Send ``command``, and wait until the listener has its slot, which it returns."""
        receipt = await self._sender.send(Order(command), self._caller, self._step_s, has_key=False)
        if receipt.status != 200:
            failure = msgspec.json.decode(receipt.body, type=Failure)
            raise RefusedError(receipt.status, failure.error, failure.message)
        await self._reach(Level(at_least=receipt.slot))
        return receipt.slot

    async def _have_applied(self, slot: int, members: Iterable[Member]) -> bool:
        """Whether all ``members`` that listen have applied ``slot``. They must be of a view that
        has that slot."""
        wait_s = min(ASK_S, max(0.0, self._until_s - anyio.current_time()))
        if behind := await self._sender.behind(slot, members, wait_s):
            self._waits_for.append(f"Waiting for {named(behind)} to apply slot {slot}")
            self._is_awaiting = True
        return not behind

    # --- turns: each returns whether it has taken a step --------------------------------------

    async def _run_plans(self, view: NodeRing) -> bool:
        if view.runner != self._name:
            return False
        step = await self._aside(steps.next_step, view, time.time_ns() // 1_000_000)
        if step is None:
            return False
        if step.after_slot and not await self._have_applied(step.after_slot, step.awaited):
            return False
        try:
            await self._send(step.txn)
        except RefusedError as error:  # the node's own return must go on without it
            self._waits_for.append(f"The next step of the ring's plans has failed: {error}")
            return False
        return True

    async def _copy_or_delete(self, view: NodeRing) -> bool:
        ticket = self._ticket
        if view.started is not None:
            ticket.deleted = b""  # a plan that is cancelled leaves writes behind
        task: CopyTask | None = await self._aside(copying.task_of, view, self._name)
        if task is None:
            ticket.progress = CopyProgress()
            await self._aside(self._find_deletable, view)
            return False
        if task.ticket != ticket.progress.task:
            ticket.progress = CopyProgress(await self._begin(task))
            return True
        progress = ticket.progress
        if not progress.is_seen:
            progress.is_seen = await self._have_applied(task.ticket[0], view.own_members)
            return progress.is_seen
        if progress.made:
            return await self._confirm(view, progress)
        return await self._copy(view, task, progress)

    async def _begin(self, task: CopyTask) -> tuple[int, int]:
        """The ticket under which the node copies for ``task``. For a plan it begins an epoch, even
        if ``task.needs_epoch`` is False: a request that the program has given up may have begun the
        last one while the program was still deleting."""
        if task.plan is None:
            return task.ticket
        return await self._send(copying.new_epoch(task.member)), task.plan.slot

    async def _copy(self, view: NodeRing, task: CopyTask, progress: CopyProgress) -> bool:
        have = await self._aside(TokenRanges, progress.have)
        copies, obstacle = await self._aside(
            copying.copies_of, view, task, have, dict.fromkeys(progress.failed, 1)
        )
        progress.offered = tuple(
            SourceCopy(name, view.members[name].lease, tuple(ranges))
            for name, ranges in copies.items()
        )
        if obstacle is not None:
            self._waits_for.append(obstacle.why)
        if copies or obstacle is not None:
            return False
        await self._send(copying.report_of(task))
        return True

    async def _confirm(self, view: NodeRing, progress: CopyProgress) -> bool:
        """Count the copies whose sources have outlived them. Else a process that was just started
        with an empty disk could have answered at the address of one. A source that listens shows it
        by applying a probe. Any other has compared the lease in the program's request."""
        sources = [view.members[each.source] for each in _of_live(view, progress.made)]
        if any(row.node and row.node.listens for row in sources):
            put = do.put(probe_key(self._name), "", lease=self._ticket.lease)
            if not progress.probe_slot:
                progress.probe_slot = await self._send(put)
                return True
            if not await self._have_applied(progress.probe_slot, sources):
                return False
            await self._send(Txn((), (do.delete_all(put.key),)))
        proven = _of_live(self._view(), progress.made)  # a successor may have applied the probe
        progress.have += tuple(pair for each in proven for pair in each.ranges)
        progress.made = ()
        return True

    def _find_deletable(self, view: NodeRing) -> None:
        # It is not known since when the node has owned these ranges, so any return holds it up.
        ranges = copying.deletable(view, self._name, view.slot)
        if ranges is not None and (digest := digest_of(ranges)) != self._ticket.deleted:
            self._delete, self._ticket.deleted = ranges, digest


def _of_live(view: NodeRing, copies: Iterable[SourceCopy]) -> list[SourceCopy]:
    """Those of ``copies`` whose sources are still on the same lease."""
    rows = ((each, view.members.get(each.source)) for each in copies)
    return [each for each, row in rows if row is not None and row.lease == each.lease]


def _concerns_nodes(change: Change) -> bool:
    is_of_ring = change.key.startswith((PLAN_PREFIX, FETCHED_PREFIX, SETTING_PREFIX))
    return is_of_ring or changes_node(change)


def _as_text(ranges: Iterable[tuple[int, int]]) -> tuple[tuple[str, str], ...]:
    return tuple((str(first), str(last)) for first, last in ranges)
