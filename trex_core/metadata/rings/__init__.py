"""Rings, which decide which members hold which keys. Start reading at ``ring``, which implements
consistent hashing for one ring.

``balanced`` chooses the replicas for rings whose ``spread`` setting is "balanced". ``places`` lets
a transaction check that no member's position on the ring has changed.

Feature level 5 adds named rings. ``specs`` derives them from the state, and ``rules`` validates
changes to them. A named ring consists of the members whose ids begin with its prefix. All other
members form the default ring, whose name is "".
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
