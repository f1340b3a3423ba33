"""Commands that change a ring, and a simple second way to find what moves."""

from __future__ import annotations

from trex_paxos.core.metadata.commands import Change, ConfigEntry
from trex_paxos.core.metadata.rings.ring import TOKEN_MAX, Move


def change(old, new):
    return Change("member", (new or old).id, old, new)


def setting(key, value):
    return Change("config", key, None, None if value is None else ConfigEntry(key, value, 9))


def dumb_moves(before, after):
    """Cell by cell between all boundaries of both."""
    bounds = sorted({r.start for r in before} | {r.start for r in after})
    found = []
    for start, following in zip(bounds, [*bounds[1:], TOKEN_MAX + 1], strict=True):
        old = next(r.replicas for r in before if r.start <= start <= r.end)
        new = next(r.replicas for r in after if r.start <= start <= r.end)
        if set(old) == set(new):
            continue
        if found and (found[-1].end + 1, found[-1].before, found[-1].after) == (start, old, new):
            found[-1] = Move(found[-1].start, following - 1, old, new)
        else:
            found.append(Move(start, following - 1, old, new))
    return found
