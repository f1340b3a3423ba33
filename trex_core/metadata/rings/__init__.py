"""Rings: which members hold which keys. Start with ``ring``, the consistent hashing of one ring.

``balanced`` is the ring's walk for the spread "balanced". ``places`` lets a transaction check that
no member's place has changed.

Feature level 5 adds named rings. ``specs`` derives them from the state, and ``rules`` guards them.
The members whose ids begin with a named ring's prefix form that ring. All others form the default
ring, whose name is "".
"""

from trex_paxos.core.metadata.rings.specs import (
    NO_RINGS,
    RingSpec,
    RingSpecs,
    changes_by_ring,
    changes_of,
    members_of,
    ring_name_of,
    ring_of,
    ring_specs,
    settings_in,
)

__all__ = [
    "NO_RINGS",
    "RingSpec",
    "RingSpecs",
    "changes_by_ring",
    "changes_of",
    "members_of",
    "ring_name_of",
    "ring_of",
    "ring_specs",
    "settings_in",
]
