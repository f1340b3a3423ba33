"""The node of a user's data store on a ring, and a gateway to that store: :func:`open_node` and
:func:`open_gateway`, and their ``_blocking`` variants for threads.

The state machine in ``core`` makes all decisions, and the modules of this folder carry out that
machine's actions. Start reading with ``node.py``, then ``gateway.py``.
"""

lazy from trex_paxos.core.metadata.commands import Member
lazy from trex_paxos.core.metadata.nodes.ranges import TokenRanges
lazy from trex_paxos.node.blocking import (
    BlockingGateway,
    BlockingNode,
    open_gateway_blocking,
    open_node_blocking,
)
lazy from trex_paxos.node.gateway import Gateway, open_gateway
lazy from trex_paxos.node.node import Node, open_node
lazy from trex_paxos.node.peers import Peer, PeerRequest
lazy from trex_paxos.node.position import NotAcknowledged, NotCurrent

__all__ = [
    "BlockingGateway",
    "BlockingNode",
    "Gateway",
    "Member",
    "Node",
    "NotAcknowledged",
    "NotCurrent",
    "Peer",
    "PeerRequest",
    "TokenRanges",
    "open_gateway",
    "open_gateway_blocking",
    "open_node",
    "open_node_blocking",
]
