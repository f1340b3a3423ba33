"""The answer to a node's request for work when the voters do not answer.

By ST16, a node that cannot catch up with a peer's view of the ring says that it is down. The
node's program takes its status from these answers. So each answer has the program ask a peer, and
the next answer says "down" if that peer has a view that this listener could not catch up with.
"""

from __future__ import annotations

from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Copied, Copy
from trex_paxos.node.core.asking import question_to_peer, stamp_in
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.http.caller import now_ms
from trex_paxos.node.http.node_tickets import WorkTicket


def take_copies(ticket: WorkTicket, me: NodeProcess, copied: Copied) -> None:
    """Record in ``ticket`` the outcome ``copied`` of what the node's program was last asked to do:
    to copy ranges, or to find out how new a peer's view of the ring is."""
    offered, ticket.progress.offered = ticket.progress.offered, ()
    if ticket.is_asking:
        stamps = [stamp_in(copied.answers.get(each.source, ""), each) for each in offered]
        ticket.peer_stamp, ticket.is_asking = max([ticket.peer_stamp, *stamps]), False
    elif offered:
        ticket.transfers.done(me, Copy(offered), copied, now_ms())


def ask_peer(ticket: WorkTicket, me: NodeProcess, view: NodeRing) -> bool:
    """Put the node's status into ``ticket`` while the voters do not answer. The status is "down" if
    a peer has shown a newer view of the ring than ``view``. Otherwise it is "current" (in sync),
    and the program is to ask a peer again. Returns False if the program has nothing to learn: the
    node was not current, or has no peer to ask."""
    if view.slot < ticket.peer_stamp:
        ticket.status = "down"
        return True
    is_current = me.status_in(view) == "current"
    question = question_to_peer(me, view, ticket.questions) if is_current else None
    if question is None:
        return False
    ticket.status, ticket.progress.offered = "current", (question,)
    ticket.is_asking, ticket.questions = True, ticket.questions + 1
    return True
