"""How a node over HTTP answers another node: the node asks the listener once before touching the
data, and once after.

A stamp is the version of a sender's view of the ring. By ST10, a node remembers the newest stamp
that it has heard of. The node's own process keeps that stamp, because the node may change
listeners. TRex knows no clock of the node, so the node is never sure of its lease, and reads are
confirmed. Only a request without a stamp needs the voters.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Final

import msgspec
from anyio.abc import TaskGroup

from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.listeners.listener import ListenerStoppedError
from trex_paxos.listeners.writes.parameters import BeginAnswer, BeginReport, EndAnswer, EndReport
from trex_paxos.node.core.process import Begun, BegunRead, NodeProcess, RefusalError
from trex_paxos.node.core.reporting import step_for
from trex_paxos.node.core.stamps import Complaint
from trex_paxos.node.http.caller import NodeCaller, now_ms
from trex_paxos.node.http.tickets import bad_ticket, ticket_in, ticket_text
from trex_paxos.runtime.http.errors import RefusedError

NO_SURE_LEASE: Final = 0


class AnswerTicket(msgspec.Struct, omit_defaults=True):
    """What the node ``name`` on ``lease`` carries from the beginning of an answer to its end, so
    that the listener keeps nothing in between."""

    name: str
    lease: int
    begun: Begun | None = None
    """The state when the answer began. None if the request has no stamp (the version of the
    sender's view of the ring)."""
    read: tuple[int, int] | None = None
    """For a read without a stamp (the version of the sender's view): the key's token on the ring,
    and the node's epoch (the slot in which the node last began to copy)."""


class NodeAnswers:
    """Makes the checks before and after a node of a data store answers a request. Writers'
    complaints about failing nodes are passed on to the voters in ``tasks``. The methods raise
    :class:`RefusedError`."""

    def __init__(self, tasks: TaskGroup) -> None:
        self._tasks = tasks
        self._reporting: set[str] = set()
        """The nodes about which a complaint is being sent. Further complaints about these nodes are
        dropped, since writers repeat their complaints.
        """

    async def begin(self, node: NodeCaller, report: BeginReport) -> BeginAnswer:
        """Check that ``node`` may serve the request in ``report``, before the node touches its
        data. The result has the ticket that the node must pass to :meth:`end`. Raises
        :class:`RefusedError` (409) if the node must refuse the request."""
        await node.sender.watch.ready()
        if not report.stamp and report.named_lease:
            return await _begin_without_stamp(node, report)
        view = node.view()
        with _refusing():
            me = _process(node, view, report.lease)
            begun = me.begin(view, report.stamp, NO_SURE_LEASE)
        for complaint in me.complaints.values():
            is_of_ring = ring_name_of(view.specs, complaint.node) == view.name
            is_new = complaint.node in view.members and complaint.node not in self._reporting
            if is_of_ring and is_new:
                self._reporting.add(complaint.node)
                self._tasks.start_soon(self._pass_on, node, complaint, me.lease)
        ticket = ticket_text(AnswerTicket(node.name, report.lease, begun))
        return BeginAnswer(me.heard, begun.request.version, ticket)

    async def end(self, node: NodeCaller, report: EndReport) -> EndAnswer:
        """Check that ``node`` may still answer, after the node has stored or read. The result has
        the stamp (the version of the node's view of the ring) to send with the answer; "" if the
        request had none. Raises :class:`RefusedError`: 409 if the node must refuse the request, and
        400 for a bad ticket."""
        ticket = ticket_in(report.ticket, AnswerTicket)
        if ticket.name != node.name:
            raise bad_ticket("The ticket is of another node")
        await node.sender.watch.ready()
        if ticket.read is not None:
            await node.ask_voters()
        view = node.view()
        with _refusing():
            me = _process(node, view, ticket.lease, report.label)
            me.heard = report.heard
            if ticket.begun is not None:
                return EndAnswer(me.end(view, ticket.begun, report.label))
            me.end_reading(BegunRead(ticket.lease, me.deletions, asks_voters=False), report.label)
            # Within one epoch, the node cannot have given the key away, deleted the key, and got
            # the key back.
            if ticket.read is not None and _read(me, view, ticket.read[0]) != ticket.read:
                raise RefusalError(f"{me.name} has begun to copy during this read. Ask again")
        return EndAnswer("")

    async def _pass_on(self, node: NodeCaller, complaint: Complaint, lease: int) -> None:
        try:
            with suppress(RefusedError, ListenerStoppedError):
                if step := await node.aside(step_for, node.view(), complaint, lease, now_ms()):
                    await node.send(step.txn)
        finally:
            self._reporting.discard(complaint.node)


async def _begin_without_stamp(node: NodeCaller, report: BeginReport) -> BeginAnswer:
    """Check that ``node`` may serve a request without a stamp (the version of the sender's view of
    the ring). The sender can neither say how new its view is, nor wait for this node to catch up.
    So the listener asks the voters for the newest view. Returns the ticket for the check after the
    request. Raises :class:`RefusedError` if the node must refuse the request, or the voters do not
    answer."""
    await node.ask_voters()
    view, ticket = node.view(), AnswerTicket(node.name, report.lease)
    with _refusing():
        me = _process(node, view, report.lease)
        if report.named_lease != me.lease:
            raise RefusalError(f"{me.name} is no longer on the lease that the request names")
        if report.read_key is not None:
            ticket.read = _read(me, view, key_token(report.read_key))
    return BeginAnswer(view.stamp, "", ticket_text(ticket))


def _read(me: NodeProcess, view: NodeRing, token: int) -> tuple[int, int]:
    """Check that the node ``me`` may serve a read at ``token`` of the ring, in a ``view`` that the
    voters have just confirmed. Returns the token and the node's epoch (the slot in which the node
    last began to copy). Raises :class:`RefusalError` if the node may not serve the read."""
    me.begin_reading(view, token, sure_lease=me.lease)
    return token, state_of_node(view.members[me.name]).epoch


def _process(node: NodeCaller, view: NodeRing, lease: int, label: str = "") -> NodeProcess:
    if not node.is_held(view, lease) or not view.carries_stamps(view.members[node.name]):
        raise RefusalError(f"{node.name} is not held over HTTP with a label on lease {lease}")
    return node.process(view, lease, label)


@contextmanager
def _refusing() -> Iterator[None]:
    try:
        yield
    except RefusalError as error:
        raise RefusedError(409, "refused", str(error)) from None
