"""Carrying out the background work of a node during one request for work.

The parts of ``node.core`` decide, and take turns. The program copies and deletes between two
requests, and what the parts must remember is in the program's ticket.
"""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Final, cast

import anyio

from trex_paxos.client import do
from trex_paxos.core.metadata.commands import LeaseRevoke
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.status import NodeStatus, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, concerns_nodes, named
from trex_paxos.core.metadata.plans import failure_key
from trex_paxos.listeners.writes.parameters import CopyWanted, WorkAnswer, WorkReport
from trex_paxos.listeners.writes.sender import no_lease
from trex_paxos.node.core import actions
from trex_paxos.node.core.asking import Asking
from trex_paxos.node.core.fitness import Fitness
from trex_paxos.node.core.labels import NEEDS_STAMPS
from trex_paxos.node.core.lapsing import Lapsing
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.runner import Runner
from trex_paxos.node.core.showing import Showing
from trex_paxos.node.core.transfers import Transfers
from trex_paxos.node.http.caller import NodeCaller, now_ms
from trex_paxos.node.http.node_tickets import WorkTicket, check_sources
from trex_paxos.node.http.tickets import ticket_text
from trex_paxos.node.http.without_voters import ask_peer, take_copies
from trex_paxos.runtime.http.errors import RefusedError

ASK_S: Final = 1.0
"""How long a voter waits for nodes that are behind, in seconds. Then the ring is read again."""


class WorkRequest:
    """One long poll in which ``node`` asks for ranges to copy or delete. The node has sent
    ``report`` with ``ticket`` (the state from the last answer), and waits up to ``wait_s`` seconds.
    The methods raise :class:`RefusedError`."""

    def __init__(
        self, node: NodeCaller, report: WorkReport, ticket: WorkTicket, wait_s: float
    ) -> None:
        self._node = node
        self._report = report
        self._ticket = ticket
        self._until_s = anyio.current_time() + wait_s
        # The node's listener is never stuck unnoticed: each request begins by asking the voters.
        self._fitness = Fitness(ttl_ms=0, watched=ticket.watched)
        self._runner = Runner(informed=ticket.informed)
        # The program got the ticket after the question ``ticket.asked``, and has read its label
        # since.
        self._showing = Showing(
            ticket.transfers, shows_copies_at_once=True, lease=ticket.lease, checked=ticket.asked
        )
        lapsing = Lapsing(watched=ticket.words)
        self._parts = self._fitness, lapsing, self._runner, ticket.transfers, self._showing
        self._waits_for: dict[type[Part], str] = {Transfers: ticket.waits_for}
        self._delete = TokenRanges()
        self._is_label_fresh = True
        self._needs_program = False

    async def answer(self, copied: actions.Copied) -> WorkAnswer:
        """Record the outcome of the last copies of ranges. Then run the node's state machines in
        turn until the node's program has work or a new status, or the wait is over. Returns that
        work and status. Raises :class:`RefusedError` if the node is no longer on its lease, or if
        the voters are needed and do not answer."""
        node, ticket = self._node, self._ticket
        try:
            await node.ask_voters()
        except RefusedError as error:
            return await self._without_voters(copied, error)
        view = await self._view()
        check_sources(ticket, view)
        me = self._process(view)
        await node.aside(take_copies, ticket, me, copied)
        while True:
            since_slot, waits = node.listener.applied, []
            for part in self._parts:
                view = await self._view()
                waits.append(await self._turn(part, me, view))
            self._is_label_fresh = False
            is_over = anyio.current_time() >= self._until_s
            has_news = self._needs_program or status_of(view.members[me.name]) != ticket.status
            if me.fault and is_over:
                why = f"{me.name} has not stepped down yet. Repeat the request. {self._why()}"
                raise RefusedError(503, "unavailable", why)
            if not me.fault and (has_news or is_over):
                await self._show_failure(view)
                ticket.status = status_of(view.members[me.name])
                answer: WorkAnswer = await node.aside(self._answer, view)
                return answer
            if all(waits):
                await self._sleep(since_slot, [each.ms for each in waits if each and each.ms])

    async def _without_voters(self, copied: actions.Copied, error: RefusedError) -> WorkAnswer:
        """The answer while the voters cannot be reached: whether the node is still current (in
        sync). Raises ``error`` if there is no way to find out."""
        node, ticket = self._node, self._ticket
        if error.reason != "behind" or ticket.status not in ("current", "down"):
            raise error
        view = node.view()
        if node.is_held(view, ticket.lease):
            check_sources(ticket, view)
            me = self._process(view)
            await node.aside(take_copies, ticket, me, copied)
            if not await node.aside(ask_peer, ticket, me, view):
                raise error
        else:  # the stream has brought the end of the node's lease
            ticket.status, ticket.progress.offered = "down", ()
        self._waits_for[Asking] = f"The listener does not reach the voters: {error}"
        answer: WorkAnswer = await node.aside(self._answer, view)
        return answer

    def _process(self, view: NodeRing) -> NodeProcess:
        report = self._report
        # A listener of 0.13.0 may have held it. Its missing label must not count as lost data.
        if not view.carries_stamps(view.members[self._node.name]):
            raise RefusedError(400, "invalid", NEEDS_STAMPS)
        me = self._node.process(view, report.lease, report.label)
        me.show_label(report.label, report.lease)
        if report.step_down:
            me.give_up(report.step_down)
        return me

    async def _sleep(self, since_slot: int, pauses_ms: list[int]) -> None:
        ends_s = [anyio.current_time() + each / 1000 for each in pauses_ms]
        until_s = min([self._until_s, *ends_s])
        await self._node.sender.watch.touched(since_slot, concerns_nodes, until_s)

    def _why(self) -> str:
        return ". ".join(filter(None, (*self._waits_for.values(), self._ticket.transfers.error)))

    def _answer(self, view: NodeRing) -> WorkAnswer:
        ticket = self._ticket
        ticket.watched, ticket.informed = self._fitness.watched, self._runner.informed
        ticket.waits_for = self._waits_for[Transfers]
        return WorkAnswer(
            as_of=view.slot,
            status=cast("NodeStatus", ticket.status),
            copies=tuple(_wanted(view, each) for each in ticket.progress.offered),
            delete=_as_text(self._delete),
            waits_for=self._why(),
            ticket=ticket_text(ticket),
            # The node may answer through a listener that is behind. The node's stamps must still
            # show the view by which the node deletes, or a reader with an older view would take a
            # key for absent.
            heard=view.stamp,
        )

    async def _show_failure(self, view: NodeRing) -> None:
        """Show operators why the node fails to copy, or that the failure is over. This is only an
        aid, so the node goes on if the write is refused."""
        key, why = failure_key(self._node.name), faults.shortened(self._ticket.transfers.error)
        shown = view.config.get(key)
        if why.encode() != (b"" if shown is None else shown.raw):
            with suppress(RefusedError):
                lease = self._ticket.lease
                await self._node.send(do.put(key, why, lease=lease) if why else do.delete(key))

    async def _view(self) -> NodeRing:
        """The current view of the ring. Raises :class:`RefusedError` unless the node is still run
        over HTTP on the same lease. If the node was taken down, that lease is revoked first."""
        node, name, lease = self._node, self._node.name, self._ticket.lease
        view = node.view()
        if lease not in node.listener.state.leases:
            raise no_lease(lease)
        if node.is_held(view, lease):
            return view
        fault = faults.fault_of(view, name)
        is_removed = name not in view.members and fault is None
        was_held = self._ticket.status or (fault is not None and fault.lease == lease)
        if was_held and not is_removed:
            # The node was taken down. Revoke the lease, so that a program has only one way to go
            # down, and sees the end at the next renewal too.
            with suppress(RefusedError):
                await node.send(LeaseRevoke(lease))
            why = f"{name} was taken down" if fault is None else faults.in_words(name, fault)
            raise RefusedError(404, "lease_not_found", f"{why}. Hold it again, with a new lease")
        if name not in view.members:
            why = f"There is no node {name!r}. A plan has removed it, or it was never held"
            raise RefusedError(404, "not_found", why)
        why = f"{name!r} is not held over HTTP on lease {lease}. Hold it first: PUT /v1/nodes/ID"
        raise RefusedError(409, "not_held", why)

    # --- actions ----------------------------------------------------------------------------

    async def _turn(self, part: Part, me: NodeProcess, view: NodeRing) -> actions.Wait | None:
        """Carry out the next action of ``part``, one of the node's state machines. Returns the
        action if that is a wait, and else None."""
        began_ms = now_ms()
        action: actions.Action = await self._node.aside(part.next, me, view, began_ms)
        is_pausing = began_ms < part.paused_at_ms + part.pause_ms
        if not is_pausing:
            self._waits_for[type(part)] = ""
        match action:
            case actions.Wait():
                if action.why:
                    self._waits_for[type(part)] = action.why
                return action
            case actions.Copy():
                self._ticket.progress.offered, self._needs_program = action.copies, True
            case actions.Delete():
                self._delete, self._needs_program = action.ranges, True
                # The ticket that records the deletion comes back only when the program has deleted.
                await self._node.aside(part.done, me, action, None, now_ms())
            case actions.LoadLabel() if part is self._showing:
                # An open request proves nothing: the program may have died or been paused since.
                self._ticket.asked, self._needs_program = self._showing.asked, True
            case actions.LoadLabel() if not self._is_label_fresh:
                self._needs_program = True  # the next request brings a freshly read label
            case actions.LoadLabel():
                part.done(me, action, self._report.label, now_ms())
            case actions.AskApplied():
                part.done(me, action, await self._behind(part, action), now_ms())
            case actions.Send():
                part.done(me, action, await self._send(part, action), now_ms())
            case _:
                raise AssertionError(f"a node over HTTP cannot carry out {action}")
        return None

    async def _behind(self, part: Part, question: actions.AskApplied) -> tuple[str, ...]:
        wait_s = min(ASK_S, max(0.0, self._until_s - anyio.current_time()))
        behind = await self._node.sender.behind(question.slot, question.members, wait_s)
        if behind:
            why = f"Waiting for {named(behind)} to apply slot {question.slot}"
            self._waits_for[type(part)] = why
        return behind

    async def _send(self, part: Part, step: actions.Send) -> actions.Sent | actions.Failed:
        try:
            return await self._node.send(step.txn)
        except RefusedError as error:
            if part is self._ticket.transfers:
                raise
            # The node's own return must go on without this step.
            what = "next step of the ring's plans" if part is self._runner else "node's own step"
            self._waits_for[type(part)] = f"The {what} has failed: {error}"
            return actions.Failed(str(error))


def _wanted(view: NodeRing, copy: actions.SourceCopy) -> CopyWanted:
    address = view.members[copy.source].address
    return CopyWanted(copy.source, address, copy.lease, _as_text(copy.ranges), copy.stamp)


def _as_text(ranges: Iterable[tuple[int, int]]) -> tuple[tuple[str, str], ...]:
    return tuple((str(first), str(last)) for first, last in ranges)
