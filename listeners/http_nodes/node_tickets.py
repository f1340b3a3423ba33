"""The ticket of a node that works over HTTP: the state of the parts of the node's machine.

Listeners of 0.3.0 know only the fields ``name``, ``lease``, ``status`` and ``progress``. So a
ticket that crosses an upgrade, in either direction, is valid and has no progress.
"""

from __future__ import annotations

import msgspec

from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.node.actions import Copied, SourceCopy
from trex_paxos.core.node.runner import Informed
from trex_paxos.core.node.transfers import Transfers
from trex_paxos.listeners.http.parameters import SLOT_MAX
from trex_paxos.listeners.http_nodes.tickets import bad_ticket, ticket_in
from trex_paxos.listeners.writes.parameters import WorkReport


class Offer(msgspec.Struct, omit_defaults=True):
    """The copies that the last answer has asked for."""

    offered: tuple[SourceCopy, ...] = ()


class WorkTicket(msgspec.Struct, omit_defaults=True):
    """The ticket of the node ``name`` on ``lease``."""

    name: str
    lease: int
    status: str = ""
    """The status that the program was told last."""
    progress: Offer = msgspec.field(default_factory=Offer)
    transfers: Transfers = msgspec.field(default_factory=Transfers)
    waits_for: str = ""
    """What :attr:`transfers` waits for, kept here because that part does not repeat the reason
    during a pause.
    """
    informed: Informed = msgspec.field(default_factory=Informed)
    """``Runner.informed``. The rest of that part is a pause, which a new request may end."""
    watched: tuple[int, int] = (0, 0)
    """``Fitness.watched``. The rest of that part is about a step down, which ends the lease."""
    words: dict[str, tuple[int, int]] = {}
    """``Lapsing.watched``."""
    asked: int = 0
    """``Showing.asked``. A program that sends this value back has shown that the program runs."""
    is_asking: bool = False
    """True if :attr:`progress` has a question to a peer, in place of copies."""
    questions: int = 0
    """How many such questions the program was given."""
    peer_stamp: int = 0
    """The newest stamp in the answers to those questions."""


def ticket_of(name: str, report: WorkReport) -> WorkTicket:
    """The ticket of ``report``, or a new ticket. Raises :class:`RefusedError`."""
    if not report.ticket:
        return WorkTicket(name, report.lease)
    ticket = ticket_in(report.ticket, WorkTicket)
    if (ticket.name, ticket.lease) != (name, report.lease):
        why = "The ticket is of another node or lease. After each hold, begin without one"
        raise bad_ticket(why)
    transfers = ticket.transfers
    if transfers.failures < 0 or transfers.progress.probe_slot > SLOT_MAX:
        raise bad_ticket()
    return ticket


def check_sources(ticket: WorkTicket, view: NodeRing) -> None:
    """Raise :class:`RefusedError` if ``ticket`` has a copy from a member that is no node."""
    for each in (*ticket.progress.offered, *ticket.transfers.progress.made):
        source = view.members.get(each.source)
        if source is not None and source.lease == each.lease and source.node is None:
            raise bad_ticket()


def copies_in(report: WorkReport, ticket: WorkTicket) -> Copied:
    """How the copies that came with ``ticket`` have ended. Raises :class:`RefusedError`."""
    offered = [each.source for each in ticket.progress.offered]
    if not {*report.copied, *(each.id for each in report.answers)}.issubset(offered):
        raise bad_ticket("A report may only have ids from the `copies` that came with this ticket")
    answers = dict.fromkeys(report.copied, "")
    errors = dict.fromkeys(offered, "the copy was not reported")
    for each in report.answers:
        if each.error:
            errors[each.id] = shortened(each.error)
        else:
            answers[each.id] = each.stamp
    failed = {source: f"{source}: {why}" for source, why in errors.items() if source not in answers}
    return Copied(answers, failed)
