"""Protects a data store when its cluster is restored from a backup, which may be older than the
nodes' disks.

After the restore, all nodes are down, and none counts as having the newest writes. A configuration
key also keeps the nodes from deleting data that they do not own.
"""

from __future__ import annotations

from msgspec.structs import replace

from trex_paxos.core.errors import quoted
from trex_paxos.core.metadata.commands import entry_of, row_bytes, with_node
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import FETCHED_PREFIX, KeptPlans
from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of
from trex_paxos.core.metadata.rows import without_keys, without_lease
from trex_paxos.core.metadata.state import MetadataState


def restored_key(specs: RingSpecs, ring: str) -> str:
    """The configuration key that keeps the nodes of ``ring`` from deleting data after a restore.
    The ring of a backup may be older than their disks. A node may then have the only copy of data
    that it does not own."""
    return f"{FETCHED_PREFIX}{specs[ring].prefix if ring else ''}@restored"


def why_not_deleting(view: NodeRing) -> str:
    """Why the nodes keep the keys that they do not own; "" if they delete them."""
    key = restored_key(view.specs, view.name)
    if key not in view.config:
        return ""
    return (
        "The cluster was restored from a backup, so the nodes delete nothing. When you have "
        f"checked that all keys can be read, end that: `trex config delete {quoted(key)}`"
    )


def without_sources(state: MetadataState, time_ms: int) -> MetadataState:
    """``state`` as a restore from a backup leaves it: all nodes are down, none counts as having the
    newest writes, and the plans of nodes are deleted. A node that the backup shows as current may
    have missed writes since, so nothing goes on until an operator accepts the loss (ST6). Each
    ring of nodes gets a :func:`restored_key`, which stops deletions. ``time_ms`` is the time of the
    restore."""
    for lease in sorted({state.members[name].lease for name in state.nodes} - {0}):
        state, _ = without_lease(state, lease)
    members = state.members
    for name in state.nodes:
        node = state_of_node(members[name])
        node = replace(node, has_data=False, since_ms=node.since_ms or time_ms)
        members = members.set(name, with_node(members[name], node))
    plans = tuple(state.config[plan.key] for plan in KeptPlans().of(state) if plan.of_nodes)
    state, _ = without_keys(replace(state, members=members), plans)
    for ring in sorted({ring_name_of(state.rings, name) for name in state.nodes}):
        state = _with_mark(state, restored_key(state.rings, ring))
    return state


def _with_mark(state: MetadataState, key: str) -> MetadataState:
    """``state`` with the empty ``key``. No quota counts, since a restore must not fail."""
    if key in state.config:
        return state
    entry = entry_of(key, "", state.slot)
    config, keys = state.config.set(key, entry), state.keys.edited((), (key,))
    return replace(state, config=config, keys=keys, row_bytes=state.row_bytes + row_bytes(entry))
