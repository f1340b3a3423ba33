"""What the routes of a data store share: the view of a ring, and responses that are not cached."""

from __future__ import annotations

from starlette.responses import Response

from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.listeners.http.parameters import OfRing
from trex_paxos.listeners.http.resources import ring_asked, ring_needs
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError
from trex_paxos.runtime.http.read_access import ReadAccess


async def build_ring(listener: Listener, name: str, access: ReadAccess) -> None:
    """Do the slow part of :func:`nodes_asked`, while the listener serves other requests."""
    ring, nodes = OfRing(ring=name), replica_of(listener).nodes
    prefix, _ = ring_needs(listener, ring)
    if not access.has(prefix):  # `nodes_asked` refuses
        return
    await nodes.used_rings.build(ring.name)
    if ring.name in ("", *listener.state.rings):
        nodes.node_ring(ring.name)  # so that `ring_asked` builds no second copy


def nodes_asked(listener: Listener, name: str, key: str, access: ReadAccess) -> NodeRing:
    """The view of the ring ``name``, with its nodes. Raises :class:`RefusedError` if ``access``
    does not allow reading the ring, the ring does not exist, or an owner of ``key`` is not a node
    of a data store."""
    ring = OfRing(ring=name)
    access.need(*ring_needs(listener, ring))
    owners = ring_asked(listener, ring).replicas(key)
    view = replica_of(listener).nodes.node_ring(ring.name)
    if not all(view.members[owner].node for owner in owners):
        why = (
            f"The members of the ring {name!r} are not nodes of a store, so it is not known "
            "who is current. Name another ring, or use /v1/ring/owner"
        )
        raise RefusedError(409, "no_nodes", why)
    return view


def uncached(body: bytes, slot: int, status: int = 200) -> Response:
    """A response that reflects ``slot``, and must not be cached."""
    headers = {**PLAIN, "cache-control": "no-store", "x-trex-slot": str(slot)}
    return Response(body, status, headers, JSON)
