"""Maps ring names to DNS labels, so that a DNS name can refer to a ring.

A ring's label is its name in lower case, with hyphens in place of dots. A ring can be missing from
DNS if its label exceeds 63 characters or collides with another ring's. ``trex agent status`` warns
about such rings.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Final

DEFAULT: Final = "default"
LABEL_BYTES_MAX: Final = 63


def rings_by_label(named: Iterable[str]) -> dict[str, str]:
    """The default ring and the ``named`` ones, without those that get no label.

    If several want one label, only a ring of exactly that name gets it. Any other choice would be
    a guess, which could send requests to the wrong service."""
    claims: dict[str, list[str]] = {}
    for ring in (DEFAULT, *named):
        if len(ring) <= LABEL_BYTES_MAX:
            claims.setdefault(ring.lower().replace(".", "-"), []).append(ring)
    return {
        label: ring
        for label, rings in claims.items()
        for ring in rings
        if ring == label or len(rings) == 1
    }


def why_label_is_taken(new: str, others: Collection[str]) -> str:
    """Says which of the ``others`` would lose its label to the ring ``new``; empty if none."""
    after = rings_by_label([*others, new])
    for label, ring in rings_by_label(others).items():
        if after.get(label) != ring:
            meaning = f"the ring {new}" if label in after else "no ring"
            return (
                f"the DNS label {label} refers to the ring {ring}, but would then refer to "
                f"{meaning}, because both ring names map to that label"
            )
    return ""
