"""Remembers each member's last valid *marks* (its ``trex.*`` attributes), so that they can be
restored.

Any client that may write a member can erase or corrupt its marks, and the state then no longer says
which process holds the member. Every voter therefore remembers the marks as it applies the log.
This memory is not part of the replicated state: after a snapshot is loaded, it starts from the
marks in that snapshot.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Container, Iterable

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import Change, Member
from trex_paxos.core.metadata.members.marks import (
    DOWN,
    GRACE,
    LEASE,
    SET_AT,
    SET_STATE,
    Marks,
    marks_of,
    with_marks,
)
from trex_paxos.core.metadata.members.restoring import MISSED_MS, not_missed
from trex_paxos.core.metadata.members.silence import RingSilence, Standing, is_silent
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.metadata.state import EMPTY, MetadataState


class MarkMemory:
    """The last sound marks of each marked member, and the silence of each ring, from ``state``
    on."""

    def __init__(self, state: MetadataState = EMPTY) -> None:
        self._rows: dict[str, Member] = {}
        """Rows, not marks: reading all marks of a snapshot would hold up the voter."""
        self._by_lease: dict[str, set[str]] = {}
        self._rings = state.rings
        self._silences: defaultdict[str, RingSilence] = defaultdict(RingSilence)
        self._up_slots: dict[str, int] = {}
        """For each ring, the last slot that has written a member as up. A member without marks
        stays up in a restore, but its slot is not later than those of the missed members."""
        self._missed: defaultdict[str, list[str]] = defaultdict(list)
        """By ring, the members that RB4 may concern. Only a snapshot brings such members."""
        for member in state.members.values():
            self._remember(member)
            if member.state == "up":
                self._note_up(member)
            elif member.attributes.get(GRACE) == str(MISSED_MS):
                self._missed[ring_name_of(self._rings, member.id)].append(member.id)
            self.silence_around(member.id).note(member.id, self._standing(member))

    @property
    def ids(self) -> Collection[str]:
        """The ids of all marked members."""
        return self._rows.keys()

    def marks(self, member_id: str) -> Marks | None:
        """The marks that the member should have; None if it is gone or was never marked."""
        row = self._rows.get(member_id)
        if row is None or (marks := marks_of(row)) is None:
            return None
        up_slot = self._up_slots.get(ring_name_of(self._rings, member_id), 0)
        return not_missed(marks) if up_slot > row.updated_slot else marks  # RB4

    def held_by(self, lease: int) -> list[str]:
        """The ids of the kept members whose marks name ``lease``, ascending."""
        return sorted(self._by_lease.get(str(lease), ()))

    def silence_around(self, member_id: str) -> RingSilence:
        """The silence of the member's ring."""
        return self._silences[ring_name_of(self._rings, member_id)]

    def note(self, changes: Iterable[Change], state: MetadataState) -> list[str]:
        """Follow the ``changes`` of one slot, which have led to ``state``. Returns the ids of the
        marked members that were changed, or whose lease was, or whose ring's silence was, or
        that are no longer missed."""
        concerned: list[str] = []
        changed: list[str] = []
        for change in changes:
            if change.kind == "lease":
                concerned += self.held_by(int(change.key))
            elif change.kind == "member":
                was_marked = change.key in self._rows
                self._follow(change, state.leases)
                changed.append(change.key)
                if was_marked or change.key in self._rows:
                    concerned.append(change.key)
        return concerned + self._follow_rings(changed, state)

    def _follow_rings(self, changed: list[str], state: MetadataState) -> list[str]:
        concerned: list[str] = []
        if state.rings is not self._rings:
            # No member changes its ring, but one slot may remove a member and then its ring.
            for member_id in changed:
                if ring_name_of(state.rings, member_id) != ring_name_of(self._rings, member_id):
                    concerned += self.silence_around(member_id).note(member_id, "gone")
            for deleted in self._rings.keys() - state.rings.keys():
                self._silences.pop(deleted, None)
                self._up_slots.pop(deleted, None)
            self._rings = state.rings
        for member_id in changed:
            standing = self._standing(state.members.get(member_id))
            concerned += self.silence_around(member_id).note(member_id, standing)
            if standing == "up":  # RB4
                self._note_up(state.members[member_id])
                concerned += self._missed.pop(ring_name_of(self._rings, member_id), ())
        return concerned

    def _note_up(self, member: Member) -> None:
        ring = ring_name_of(self._rings, member.id)
        self._up_slots[ring] = max(self._up_slots.get(ring, 0), member.updated_slot)

    def _standing(self, member: Member | None) -> Standing:
        """By the remembered marks, so that damage to one member does not remove all others."""
        if member is None:
            return "gone"
        row = self._rows.get(member.id, member)
        if member.state == "up" and DOWN not in row.attributes:
            return "up"
        return "silent" if is_silent(row) else "other"

    def _follow(self, change: Change, leases: Container[int]) -> None:
        member, known = change.new, self._rows.get(change.key)
        if not isinstance(member, Member):
            self._forget(change.key)
        elif known is None or _is_another(member, known) or _is_sound(member, known, leases):
            self._forget(change.key)
            self._remember(member)
        else:
            self._rows[member.id] = _with_drain_of(member, known)

    def _remember(self, member: Member) -> None:
        if GRACE in member.attributes and member.node is None:
            is_undone = member.state == "up" and SET_STATE in member.attributes
            self._rows[member.id] = _with_drain_of(member, member) if is_undone else member
            if lease := member.attributes.get(LEASE):
                self._by_lease.setdefault(lease, set()).add(member.id)

    def _forget(self, member_id: str) -> None:
        row = self._rows.pop(member_id, None)
        if row is not None and (lease := row.attributes.get(LEASE)):
            self._by_lease[lease].remove(member_id)
            if not self._by_lease[lease]:
                del self._by_lease[lease]


def _is_another(member: Member, known: Member) -> bool:
    """True if ``member`` has joined again, or a process has taken it onto a lease of its own."""
    return member.joined_slot != known.joined_slot or member.lease not in (0, known.lease)


def _with_drain_of(damaged: Member, known: Member) -> Member:
    """``known`` after an operator has drained the ``damaged`` member, or has undone that. A write
    of attributes leaves the state alone, so the state tells even while the marks are damaged."""
    attributes = dict(known.attributes)
    lacks_drain = attributes.get(SET_STATE) == "draining" and SET_STATE not in damaged.attributes
    if damaged.state == "draining":
        attributes[SET_STATE] = "draining"
    elif damaged.state == "up" or lacks_drain:
        attributes.pop(SET_STATE, None)
        attributes.pop(SET_AT, None)
    return replace(known, attributes=attributes)


def _is_sound(member: Member, known: Member, leases: Container[int]) -> bool:
    """True if a writer that knows the marks can have made ``member`` out of ``known``."""
    marks, before = marks_of(member), marks_of(known)
    if marks is None or before is None or member.state != marks.state:
        return False
    if member.attributes != with_marks(member.attributes, marks):
        return False
    if not marks.grace_ms:
        return bool(member.lease)
    if before.lease in leases and marks.lease not in leases:
        return False  # an outdated copy of the marks: even a stop leaves the lease in them
    return bool(marks.lease or marks.down)
