"""A node passes the complaints of writers on to the voters (rule 14)."""

from __future__ import annotations

from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.node.actions import Action, Send, Wait
from trex_paxos.core.node.part import Part
from trex_paxos.core.node.process import NodeProcess
from trex_paxos.core.node.stamps import Complaint


class Reporting(Part):
    """Sends each complaint once. A writer repeats it for as long as it is true, so one that has
    failed is not kept: the node may work again by the time that the voters are back."""

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:
        while me.complaints:
            _, complaint = me.complaints.popitem()
            if (step := step_for(view, complaint, now_ms)) is not None:
                return step
        return Wait()


def step_for(view: NodeRing, complaint: Complaint, now_ms: int) -> Send | None:
    """What ``complaint`` leads to; None if it is out of date, or known already."""
    member = view.members.get(complaint.node)
    if member is None or member.node is None or not 0 < member.lease == complaint.lease:
        return None
    report = faults.report_on(view, member, complaint.by, complaint.why, now_ms)
    why = faults.in_words(member.id, report)
    if not faults.may_rely_on_lease(view, member) and faults.can_be_spared(view, member):
        return Send(faults.taking_out(view, member, report), "node.peer.taken_out", why)
    known = faults.fault_of(view, member.id)
    if known is not None and (known.is_held or known.lease == member.lease):
        return None
    return Send(faults.reporting(view, member, report), "node.peer.reported", why)
