"""Which nodes are current for a key, for programs that have no listener of their own.

Nobody waits until such a program has seen a change. So each answer is linearizable, and has no
``ETag`` by which a cache could serve the answer again.
"""

from __future__ import annotations

from typing import Final

import anyio
from starlette.requests import Request
from starlette.responses import Response

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.status import state_of_node
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.rings.ring import key_token
from trex_paxos.listeners.http.openapi import Operation
from trex_paxos.listeners.http.parameters import OfKeyNodes, OfRing, asked
from trex_paxos.listeners.http.resources import ring_asked, ring_needs
from trex_paxos.listeners.http.responses import KeyNodesAnswer, NodeContact, encode
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError
from trex_paxos.runtime.http.read_access import ReadAccess


async def key_nodes(watch: Watch, request: Request) -> Response:
    """Find the nodes of a store that are current for a key, and those that must get its writes.

    A program without stamps asks before and after each write. It acknowledges only if the second
    answer has `enough`, and no writer that the first lacked in that `epoch`. An owner asks before
    and after each read, and answers only if both have it as a reader, with its own `lease` and the
    same `epoch`.
    """
    listener, about = watch.listener, asked(request, OfKeyNodes)
    await watch.reach(about, anyio.current_time() + about.wait_s)
    key, access = about.key, ReadAccess(request.scope)
    await build_ring(listener, about.ring, access)
    view = nodes_asked(listener, about.ring, key, access)
    too_few = view.why_too_few(key)
    answer = KeyNodesAnswer(
        as_of=listener.applied,
        key=key,
        token=str(key_token(key)),
        readers=tuple(map(_contact, view.readers(key))),
        writers=tuple(map(_contact, view.writers(key))),
        min_current=view.min_current,
        enough=not too_few,
        why_too_few=too_few,
    )
    return uncached(encode(answer), answer.as_of)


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


def _contact(member: Member) -> NodeContact:
    return NodeContact(member.id, member.address, member.lease, state_of_node(member).epoch)


KEY_NODES: Final = Operation("GET", "/v1/ring/nodes", key_nodes.__doc__, OfKeyNodes, KeyNodesAnswer)
