"""The ticket of a node that works over HTTP: the state of the parts of the node's machine.

A ticket may cross an upgrade in either direction, so a new field needs a default.
"""

from __future__ import annotations

import msgspec

from trex_paxos.core.metadata.nodes.faults import shortened
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.listeners.http.parameters import SLOT_MAX
from trex_paxos.listeners.writes.parameters import WorkReport
from trex_paxos.node.core.actions import Copied, SourceCopy
from trex_paxos.node.core.runner import Informed
from trex_paxos.node.core.transfers import Transfers
from trex_paxos.node.http.tickets import bad_ticket, ticket_in


class Offer(msgspec.Struct, omit_defaults=True):
    """The copies of ranges from other nodes that the last answer has asked the node's program to
    make."""

    offered: tuple[SourceCopy, ...] = ()


class WorkTicket(msgspec.Struct, omit_defaults=True):
    """The state of the background work of the node ``name`` on ``lease``. The node's program gets
    this ticket with each answer, and sends it back with the next request."""

    name: str
    lease: int
    status: str = ""
    """The node's status in the last answer to the program."""
    progress: Offer = msgspec.field(default_factory=Offer)
    transfers: Transfers = msgspec.field(default_factory=Transfers)
    waits_for: str = ""
    """What the copying of ranges waits for, as text. Kept here because :attr:`transfers` does not
    repeat the reason during a pause."""
    informed: Informed = msgspec.field(default_factory=Informed)
    """The nodes that are known to have applied a step of a change of the ring
    (``Runner.informed``). The rest of ``Runner``'s state is a pause, which a new request may
    end."""
    watched: tuple[int, int] = (0, 0)
    """The slot of a standing report that this node is failing, and since when that report has been
    watched (``Fitness.watched``). The rest of ``Fitness``'s state is about a step down, which ends
    the lease."""
    words: dict[str, tuple[int, int]] = {}
    """For each node that a single writer has complained about: the slot of the complaint, and when
    the complaint was first seen (``Lapsing.watched``)."""
    asked: int = 0
    """The slot of the last request that the node show that it works (``Showing.asked``). A program
    that sends this value back has shown that it runs."""
    is_asking: bool = False
    """True if :attr:`progress` has no real copies, but a request that finds out how new a peer's
    view of the ring is."""
    questions: int = 0
    """How many requests the program was given to find out how new a peer's view of the ring is."""
    peer_stamp: int = 0
    """The slot of the newest view of the ring that a peer has shown in answer to such a request."""


def ticket_of(name: str, report: WorkReport) -> WorkTicket:
    """Decode the state of work that the program of the node ``name`` has sent back in ``report``,
    or make a new state if the program has sent none. Raises :class:`RefusedError` if that state is
    invalid, or belongs to another node or lease."""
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
    """Raise :class:`RefusedError` if ``ticket`` names, as the source of a copy, a member that is
    not a node of a data store."""
    for each in (*ticket.progress.offered, *ticket.transfers.progress.made):
        source = view.members.get(each.source)
        if source is not None and source.lease == each.lease and source.node is None:
            raise bad_ticket()


def copies_in(report: WorkReport, ticket: WorkTicket) -> Copied:
    """Which of the copies of ranges that ``ticket`` asked for have succeeded and which have failed,
    according to ``report``. A copy that is not reported has failed. Raises :class:`RefusedError` if
    ``report`` names a copy that was not asked for."""
    offered = [each.source for each in ticket.progress.offered]
    if not {each.id for each in report.answers}.issubset(offered):
        raise bad_ticket("A report may only have ids from the `copies` that came with this ticket")
    answers = {}
    errors = dict.fromkeys(offered, "the copy was not reported")
    for each in report.answers:
        if each.error:
            errors[each.id] = shortened(each.error)
        else:
            answers[each.id] = each.stamp
    failed = {source: f"{source}: {why}" for source, why in errors.items() if source not in answers}
    return Copied(answers, failed)
