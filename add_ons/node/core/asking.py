"""An idle node without the stream asks a peer how new the peer's view of the ring is (ST16).

Only the user's program can reach a peer, and ``copy`` is the only such function of the program that
TRex may call at any time. So the question is a request to copy a single token, which in practice no
key has.
"""

from __future__ import annotations

import zlib
from typing import Final

from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.node.core.actions import Action, AskPeer, Outcome, Pairs, SourceCopy, Wait
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess
from trex_paxos.node.core.stamps import StampedRequest, StampError, answer_in, request_text

ONE_TOKEN: Final[Pairs] = ((0, 0),)
"""The ring tokens of a copy request that only serves to learn how new a peer's view is.

With no range, a program that sends a request for each range would send nothing.
"""
IDLE_MS_MIN: Final = 5000


class Asking(Part):
    """The background task that asks a peer how new the peer's view of the ring is.

    The task asks whenever the node has heard neither the stream nor a peer for one lease time
    (``ttl_ms``), but at least for ``IDLE_MS_MIN``.
    """

    ttl_ms: int
    asked: int = 0
    """How many questions the node has sent."""
    slot: int = 0
    """The slot of the view at the last question."""

    def _next(self, me: NodeProcess, view: NodeRing, now_ms: int) -> Action:  # noqa: ARG002
        is_idle = me.freshness.idle_ms >= max(self.ttl_ms, IDLE_MS_MIN)
        if not is_idle or me.is_deleting or me.status_in(view) != "current":
            return Wait()
        question = question_to_peer(me, view, self.asked)
        if question is None:
            return Wait()
        self.asked, self.slot = self.asked + 1, view.slot
        me.copies += 1  # ST15: no deletion begins meanwhile
        return AskPeer(question)

    def _done(self, me: NodeProcess, action: Action, outcome: Outcome, now_ms: int) -> None:  # noqa: ARG002
        if isinstance(action, AskPeer):  # after a failure, the next peer is asked soon
            me.copies -= 1
            if isinstance(outcome, str):
                me.freshness.hear(stamp_in(outcome, action.question), self.slot)


def question_to_peer(me: NodeProcess, view: NodeRing, turn: int) -> SourceCopy | None:
    """A request to copy a single ring token, whose answer shows how new a peer's view of the ring
    is; None if no peer can answer.

    ``turn`` counts the requests, and the peers take turns. Other zones come first, since a whole
    zone may be cut off. Each node asks the peers in a different order.
    """
    zone = view.members[me.name].zone
    peers = [each for each in view.nodes if each.id != me.name and view.carries_stamps(each)]
    if not peers:
        return None
    peers.sort(key=lambda each: (each.zone == zone, zlib.crc32(f"{each.id} {me.name}".encode())))
    peer = peers[turn % len(peers)]
    request = StampedRequest("copy", peer.id, peer.lease, view.stamp, f"{me.salt}-ask-{turn}")
    return SourceCopy(peer.id, peer.lease, ONE_TOKEN, request_text(request, me.cluster))


def stamp_in(answer: str, question: SourceCopy) -> int:
    """The slot of the newest change of the nodes that a peer knows, decoded from its ``answer``; 0
    if that text is no answer to ``question``.
    """
    try:
        return answer_in(answer, question.stamp).stamp
    except StampError:
        return 0
