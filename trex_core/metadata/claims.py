"""Implements locks and elections. A *claim* is one client's place in the queue for a lock or an
election, as either a holder or a waiter.

The claims on one name are granted in order of their ids, so the holders are always at the front of
the queue, and the waiters come after the newest granted claim. An operation therefore visits only
the claims that it removes or grants, however many are waiting.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import msgspec

from trex_paxos.core.maps import Map
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import Change, Claim, ClaimList, ClaimPut, Reason, Rejection
from trex_paxos.core.metadata.ordered import NOTHING, Ordered, grouped, ungrouped


class _Queue(msgspec.Struct, frozen=True):
    """The claims of one name. Never empty."""

    ids: Ordered[int]
    permits: int
    holders: int
    """The number of granted claims."""
    shared: bool
    """True if the granted claims are shared, so that their number has no limit."""
    newest: int
    """The id of the newest granted claim, which may have ended since. Later claims are waiting."""

    def fits(self, claim: Claim) -> bool:
        """True if ``claim`` is compatible with the current holders."""
        return self.holders < self.permits or (self.shared and claim.shared)

    def granted(self, claim: Claim) -> _Queue:
        """The queue after ``claim`` is granted."""
        return _Queue(self.ids, self.permits, self.holders + 1, claim.shared, claim.id)


class Claims(msgspec.Struct, frozen=True):
    """All claims by id (``rows``), with derived indexes: the queue of each (kind, name), the sorted
    (kind, name) pairs, and the claims on each lease."""

    rows: Map[int, Claim]
    queues: Map[tuple[str, str], _Queue]
    names: Ordered[tuple[str, str]]
    on_lease: Map[int, Ordered[int]]


NO_CLAIMS: Final = Claims(Map(), Map(), NOTHING, Map())


def claimed(claims: Claims, slot: int, put: ClaimPut) -> tuple[Claims, Claim]:
    """Add the claim that ``put`` requests in ``slot``, and return all claims and the new one. The
    claim is granted if it is compatible with the holders and no other claim is waiting; else the
    claim waits. ``put`` must be valid and name a live lease. Raises :class:`Rejection` if a limit
    on claims is reached, or the other claims of the name have a different number of permits."""
    place = put.kind, put.name
    names = claims.names
    queue = claims.queues.get(place)
    if queue is None:
        names = names.edited((), (place,))
        queue = _Queue(NOTHING, put.permits, 0, False, 0)
    if queue.permits != put.permits:
        raise Rejection(
            Reason.INVALID,
            f"permits: must be {queue.permits}, as the other claims of this name say",
        )
    for what, held, most in (
        ("claims", len(claims.rows), limits.CLAIMS_MAX),
        ("claims of one name", len(queue.ids), limits.NAME_CLAIMS_MAX),
        ("claims on one lease", len(claims.on_lease.get(put.lease, ())), limits.LEASE_CLAIMS_MAX),
    ):
        if held >= most:
            raise Rejection(Reason.QUOTA, f"over {most} {what}")
    claim = Claim(put.kind, put.name, slot, put.lease, put.shared, put.permits, put.value, token=0)
    waiting = queue.holders < len(queue.ids)
    queue = msgspec.structs.replace(queue, ids=queue.ids.edited((), (slot,)))
    if not waiting and queue.fits(claim):
        claim = msgspec.structs.replace(claim, token=slot)
        queue = queue.granted(claim)
    after = Claims(
        claims.rows.set(slot, claim),
        claims.queues.set(place, queue),
        names,
        grouped(claims.on_lease, put.lease, slot),
    )
    return after, claim


def ended(claims: Claims, slot: int, gone: Sequence[Claim]) -> tuple[Claims, list[Change]]:
    """Remove the claims ``gone``, which must share one lease, and grant in ``slot`` the claims that
    now fit. Returns the remaining claims and the changes, which list the ended claims first, then
    the granted ones."""
    rows, queues = claims.rows, claims.queues
    by_place: dict[tuple[str, str], list[Claim]] = {}
    changes = []
    for claim in gone:
        rows = rows.delete(claim.id)
        by_place.setdefault((claim.kind, claim.name), []).append(claim)
        changes.append(Change("claim", str(claim.id), claim, None))
    empty = []
    for place, parted in by_place.items():
        queue = queues[place]
        queue = msgspec.structs.replace(
            queue,
            ids=queue.ids.edited([claim.id for claim in parted], ()),
            holders=queue.holders - sum(claim.token > 0 for claim in parted),
        )
        if not queue.ids:
            queues = queues.delete(place)
            empty.append(place)
            continue
        for id_ in queue.ids.since(queue.newest + 1):
            old = rows[id_]
            if not queue.fits(old):
                break
            new = msgspec.structs.replace(old, token=slot)
            rows = rows.set(id_, new)
            queue = queue.granted(new)
            changes.append(Change("claim", str(id_), old, new))
        queues = queues.set(place, queue)
    after = Claims(
        rows,
        queues,
        claims.names.edited(empty, ()) if empty else claims.names,
        ungrouped(claims.on_lease, gone[0].lease, [claim.id for claim in gone]),
    )
    return after, changes


def listed(claims: Claims, asked: ClaimList) -> Iterator[Claim]:
    """The claims that match ``asked``, in order, ignoring ``asked.limit``."""
    name, last = asked.after
    for place in claims.names.since((asked.kind, max(asked.prefix, name))):
        if place[0] != asked.kind or not place[1].startswith(asked.prefix):
            return
        for id_ in claims.queues[place].ids.since(last + 1 if place[1] == name else 0):
            yield claims.rows[id_]


def claims_of(rows: Iterable[Claim]) -> Claims:
    """Build the claims and their indexes from rows in any order."""
    by_id = {claim.id: claim for claim in rows}
    queues: dict[tuple[str, str], list[Claim]] = {}
    on_lease: dict[int, list[int]] = {}
    for id_ in sorted(by_id):
        claim = by_id[id_]
        queues.setdefault((claim.kind, claim.name), []).append(claim)
        on_lease.setdefault(claim.lease, []).append(id_)
    return Claims(
        Map(by_id),
        Map({place: _queue_of(queue) for place, queue in queues.items()}),
        Ordered.of(sorted(queues)),
        Map({lease: Ordered.of(ids) for lease, ids in on_lease.items()}),
    )


def _queue_of(claims: list[Claim]) -> _Queue:
    holding = [claim for claim in claims if claim.token]
    newest = holding[-1] if holding else None
    return _Queue(
        Ordered.of(claim.id for claim in claims),
        claims[0].permits,
        len(holding),
        newest is not None and newest.shared,
        newest.id if newest is not None else 0,
    )
