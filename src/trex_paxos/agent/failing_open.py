"""Finds the rings that start to fail open because members have been unlisted.

A ring *fails open* when so many of its members look unhealthy that requests are routed to unhealthy
members too. The check uses the agent's own copy of the state. Otherwise, when a whole fleet shuts
down, every machine would read its entire ring from the leader and overwhelm it.

The result is only a warning, and never changes the exit code of ``trex agent unlist``, because the
server is going to stop anyway.
"""

from __future__ import annotations

from collections.abc import Collection

from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.specs import members_of, ring_name_of
from trex_paxos.core.metadata.state import MetadataState


def rings_opened(before: MetadataState, after: MetadataState, ids: Collection[str]) -> list[str]:
    """The rings that did not fail open ``before`` the members ``ids`` were unlisted, and do so
    ``after``. That copy may still list those members."""
    were_up = [each for each in ids if (found := before.members.get(each)) and found.state == "up"]
    rings = sorted({ring_name_of(before.rings, each) for each in were_up})
    return [
        ring
        for ring in rings
        if _fails_open(after, ring, without=ids) and not _fails_open(before, ring, without=())
    ]


def _fails_open(state: MetadataState, ring: str, *, without: Collection[str]) -> bool:
    if ring and ring not in state.rings:
        return False  # it has just been deleted
    members = (each for each in members_of(state, ring) if each.id not in without)
    return serving_among(members).ignores_health
