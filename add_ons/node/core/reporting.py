"""A node passes the complaints of writers on to the voters (ST14)."""

from __future__ import annotations

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import faults, words
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Action, Send, Wait
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.stamps import Complaint


class Reporting(Part):
    """The background task that passes writers' complaints about failing nodes on to the voters,
    each complaint once.

    A writer repeats a complaint for as long as the fault lasts. So a complaint that could not be
    sent is not kept: the accused node may work again by the time that the voters are back.
    """

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        while me.complaints:
            _, complaint = me.complaints.popitem()
            if (step := step_for(view, complaint, me.lease, now_ms)) is not None:
                return step
        return Wait()


def step_for(view: NodeRing, complaint: Complaint, own_lease: int, now_ms: int) -> Send | None:
    """The transaction with which a node on ``own_lease`` passes on a writer's ``complaint`` about
    another node; None if the complaint is out of date, or known already.

    The transaction takes the accused node out of the writes, reports it as failing, or only shows
    the complaint to operators.
    """
    member, lease = view.members.get(complaint.node), complaint.lease or complaint.lone_lease
    if member is None or member.node is None or not 0 < member.lease == lease:
        return None
    if complaint.word_slot is None:
        return _report(view, member, complaint, now_ms)
    if complaint.word_slot != words.slot_of(view, member.id):
        return None
    known = words.word_of(view, member.id)
    credit = 0 if known is None else known.credit
    if known is not None and not credit and not complaint.lone_lease:
        return _report(view, member, complaint, now_ms)  # the node stores nobody's writes
    by, why = faults.shortened(complaint.by), faults.shortened(complaint.why)
    word = faults.Fault(by, why, lease, time_ms=now_ms, is_word=True, credit=max(credit - 1, 0))
    event = "node.peer.reported" if known is None else ""
    return Send(
        words.showing(view, member, word, own_lease), event, faults.in_words(member.id, word)
    )


def _report(view: NodeRing, member: Member, complaint: Complaint, now_ms: int) -> Send | None:
    report = faults.report_on(view, member, complaint.by, complaint.why, now_ms)
    why = faults.in_words(member.id, report)
    # Only the accused node knows whether it stalls because it is the source of a copy.
    decides_itself = _may_be_source(view, member) or faults.may_rely_on_lease(view, member)
    if not decides_itself and faults.can_be_spared(view, member):
        return Send(faults.taking_out(view, member, report), "node.peer.taken_out", why)
    known = faults.fault_of(view, member.id)
    if known is not None and (known.is_held or known.lease == member.lease):
        return None
    return Send(faults.reporting(view, member, report), "node.peer.reported", why)


def _may_be_source(view: NodeRing, member: Member) -> bool:
    """True if ``member`` may be the source of a copy now.

    A returning node may be a source too, if that node was among the last to be current (ST5). A
    node over HTTP does not count, since such a node does not remember the copies that it gives.
    """
    if not faults.has_copies(view) or not state_of_node(member).listens:
        return False
    ranges = view.layout.ranges_of(member.id)
    return any(member in view.sources(each.replicas) for each in ranges)
