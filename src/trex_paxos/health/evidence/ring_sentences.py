"""The sentences about a ring that the dashboard, ``trex ring`` and ``trex doctor`` share."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final, TypeAlias

from trex_paxos.core.metadata.nodes.health import ShortShares, kept_nodes
from trex_paxos.core.metadata.nodes.view import NAMES_SHOWN, NodeRing, named
from trex_paxos.core.metadata.plans import Plan
from trex_paxos.health.fmt import plural

PercentFormat: TypeAlias = Callable[[float], str]
"""Formats a share from 0 to 1 in the same way as the table beside the sentence."""
NOT_FORMED: Final = "no node has finished its join, so no key can be read or written"


def percent(share: float) -> str:
    """Format a share from 0 to 1. The result is "0%" or "100%" only for exactly 0 or 1."""
    if share in (0, 1):
        return f"{share:.0%}"
    if share < 0.001:
        return "<0.1%"
    return f"{min(share, 0.999):.1%}"


def copies_now(short: ShortShares, wanted: int, needed: int | None, percent: PercentFormat) -> str:
    """A sentence on how much of a ring has fewer than ``wanted`` current (in-sync) copies.

    ``needed`` is the number of copies that a write needs. Only the ring of a data store has that
    number. Without it the sentence speaks of owners, which may hold no data.
    """
    copies = plural(wanted, "current copy", "current copies")
    if needed is None:
        copies = plural(wanted, "owner that is up", "owners that are up")
    if not short.degraded:
        words = f"Every range has {copies}"
        return words if needed is None else f"{words}. A write needs {needed}"
    parts = [f"{percent(short.degraded)} of the ring has fewer than {copies}"]
    if needed is not None and short.unwritable:
        parts.append(f"{percent(short.unwritable)} too few for a write")
    if short.unreadable:
        parts.append(f"{percent(short.unreadable)} none")
    return ", ".join(parts)


def worst_zone(zones: dict[str, ShortShares], has_nodes: bool, percent: PercentFormat) -> str:
    """A sentence on what would be lost if the most critical of ``zones`` failed. ``zones`` has, for
    each zone, the shares of the ring that would lack copies without that zone. Writes count only
    with ``has_nodes``: in the ring of a data store."""
    zone = max(zones, key=lambda name: (zones[name].unreadable, zones[name].unwritable))
    lost, costs = zones[zone], []
    if has_nodes and lost.unwritable:
        costs.append(f"{percent(lost.unwritable)} could not be written")
    if lost.unreadable:
        what = "current copy" if has_nodes else "owner that is up"
        costs.append(f"{percent(lost.unreadable)} would have no {what}")
    if costs:
        return f"If zone {zone} failed, {' and '.join(costs)}"
    if has_nodes:
        return "If any one zone failed, every range could still be written"
    return "If any one zone failed, every range would still have an owner that is up"


def stops_requests(short: ShortShares, has_nodes: bool) -> bool:
    """True if some keys cannot be read or written. Writes count only with ``has_nodes``: in the
    ring of a data store."""
    return bool(short.unreadable or (has_nodes and short.unwritable))


def crowded_zone(crowded: float, has_nodes: bool, percent: PercentFormat) -> str:
    """A sentence saying that the share ``crowded`` of a ring is badly spread over zones."""
    what = "holds more copies" if has_nodes else "has more owners"
    return f"For {percent(crowded)} of the ring, one zone {what} than it must"


def kept(view: NodeRing, now_ms: int) -> Iterator[str]:
    """Sentences on why down nodes that are due for automatic removal are still in the ring."""
    for why, names in kept_nodes(view, now_ms).items():
        yield f"The automatic removal of {named(names)} is held back. {why}"


def in_other_zones(view: NodeRing, zones: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Sentences on nodes that run in another zone than the ring has recorded for them.

    ``zones`` has the zone in which each such node runs. Each sentence is paired with the first node
    named in that sentence.
    """
    names = list(zones)
    for name in names[:NAMES_SHOWN]:
        own = view.members[name].zone
        placed = f"in zone {own}" if own else "without a zone"
        yield f"{name} runs in zone {zones[name]}, but its copies are placed as if {placed}", name
    if others := names[NAMES_SHOWN:]:
        yield f"Also in another zone than their own: {named(others)}", others[0]


def plan_title(plan: Plan) -> str:
    """A title for a planned change of a ring: the kind, and the members or settings concerned."""
    if plan.change == "replace":
        return f"Replacement of {plan.member} by {plan.successor}"
    if plan.change == "join" and plan.places:
        return f"Join of {named(place.id for place in plan.places)}"
    if plan.settings is not None:
        copies, spread = plan.settings.replication_factor, plan.settings.spread
        tokens = plan.settings.tokens_per_weight
        return f"Change to replicas {copies}, spread {spread}, tokens per weight {tokens}"
    return f"{plan.change.capitalize()} of {named((plan.member, *plan.others))}"
