"""Remembers the members that have just been removed because their leases expired.

In an outage, the leases of a ring expire one by one, and a rendered file follows each removal. The
ring's last members would then be only the server whose lease expired last, and that server would
get all requests. So they also include the members that expired shortly before. A strict member is
never included, because it may be a primary that has been replaced since.
"""

from __future__ import annotations

from collections import OrderedDict, defaultdict
from typing import Final, NamedTuple

from trex_paxos.agent.render.empty_rings import Rings
from trex_paxos.agent.render.template import Facts
from trex_paxos.client.deliveries import Reset, SlotChanges
from trex_paxos.core.metadata.commands import Lease, Member
from trex_paxos.core.metadata.members.marks import STRICT
from trex_paxos.core.metadata.rings.specs import RingSpecs, ring_name_of

RECENT_MS_MAX: Final = 60_000


class _Expiry(NamedTuple):
    member: Member
    recent_until_s: float


class ExpiredMembers:
    """The members that were up when their leases expired. Each counts as recent for the time of its
    lease, but for at most RECENT_MS_MAX."""

    def __init__(self) -> None:
        self._specs, self._sees_leases = RingSpecs(), True
        self._rings: defaultdict[str, OrderedDict[str, _Expiry]] = defaultdict(OrderedDict)
        self._changed_s: dict[str, float] = {}
        """By ring, when a member last changed or left, if the file does not show that yet."""

    def read_rings(self, facts: Facts) -> None:
        """Take the rings' prefixes from ``facts``."""
        self._specs, self._sees_leases = facts.rings, not facts.is_limited

    def note(self, delivery: SlotChanges | Reset, now_s: float) -> None:
        """Follow the changes of ``delivery``."""
        # Only the leader expires leases, and its commands have no writer. A Reset names no writer.
        may_be_expiry = isinstance(delivery, Reset) or delivery.writer is None
        ttls_ms = {
            change.old.id: change.old.ttl_ms
            for change in delivery.changes
            if isinstance(change.old, Lease) and change.new is None
        }
        for change in delivery.changes:
            if change.kind != "member":
                continue
            name = ring_name_of(self._specs, change.key)
            ring = self._rings[name]
            ring.pop(change.key, None)
            if not isinstance(old := change.old, Member):
                continue
            self._changed_s[name] = now_s
            while ring and next(iter(ring.values())).recent_until_s < now_s:
                ring.popitem(last=False)
            has_lost_lease = old.lease in ttls_ms if self._sees_leases else bool(old.lease)
            may_serve = old.state == "up" and STRICT not in old.attributes
            if may_be_expiry and has_lost_lease and may_serve and change.new is None:
                recent_ms = min(ttls_ms.get(old.lease, RECENT_MS_MAX), RECENT_MS_MAX)
                ring[old.id] = _Expiry(old, now_s + recent_ms / 1000)

    def recent(self, now_s: float) -> Rings:
        """By ring, the members that were recent at the ring's last change. The write for that
        change may come much later, for example after a pause."""
        return {
            name: [
                each.member
                for each in ring.values()
                if each.recent_until_s >= self._changed_s.get(name, now_s)
            ]
            for name, ring in self._rings.items()
        }

    def written(self, until_s: float) -> None:
        """Note that the file shows all changes before ``until_s``."""
        self._changed_s = {name: at_s for name, at_s in self._changed_s.items() if at_s >= until_s}


def with_expired(last: Rings, expired: Rings) -> Rings:
    """The ``last`` members of each ring, with its ``expired`` ones."""
    rings = {}
    for name, members in last.items():
        others = expired.get("" if name == "default" else name, ())
        rings[name] = list({each.id: each for each in (*members, *others)}.values())
    return rings
