"""What becomes of the nodes of a store when their cluster is restored from a backup."""

from __future__ import annotations

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import with_node
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.plans import KeptPlans
from trex_paxos.core.metadata.rows import without_keys, without_lease
from trex_paxos.core.metadata.state import MetadataState


def without_sources(state: MetadataState, time_ms: int) -> MetadataState:
    """``state`` with all nodes down, none of them a source, and no plans of nodes. A node that the
    backup shows as current may have missed writes since, so an operator has to decide (rule 6).
    ``time_ms`` is the time of the restore."""
    for lease in sorted({state.members[name].lease for name in state.nodes} - {0}):
        state, _ = without_lease(state, lease)
    members = state.members
    for name in state.nodes:
        node = state_of_node(members[name])
        node = replace(node, has_data=False, since_ms=node.since_ms or time_ms)
        members = members.set(name, with_node(members[name], node))
    plans = tuple(state.config[plan.key] for plan in KeptPlans().of(state) if plan.of_nodes)
    return without_keys(replace(state, members=members), plans)[0]
