"""The node of a store on a ring: :func:`open_node`, and :func:`open_node_blocking` for threads.

A node needs both a client and a listener, so it is a part of its own. The rules that it follows are
in ``trex_paxos.core.metadata.nodes``.
"""

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.node.blocking import BlockingNode, open_node_blocking
from trex_paxos.node.node import Node, open_node
from trex_paxos.node.position import NotAcknowledged, NotCurrent

__all__ = [
    "BlockingNode",
    "Member",
    "Node",
    "NotAcknowledged",
    "NotCurrent",
    "TokenRanges",
    "open_node",
    "open_node_blocking",
]
