"""Describes a change to a member, such as joining or going down, as a line for the event log.

Live changes and changes that are read from the history get the same wording.
"""

from __future__ import annotations

from typing import Final, NamedTuple

import msgspec

from trex_paxos.core.metadata.commands import Member, Row
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import marks_of, own_attributes
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.health import fmt
from trex_paxos.health.evidence.heard import LogLine, shortened

_EXPIRY: Final = "lease_expire"
_LEASE_ENDS: Final = {
    _EXPIRY: "because the lease expired",
    "lease_revoke": "because the lease was revoked",
    "etcd_lease_revoke": "because the lease was revoked",
}
"""The reason for each kind of command that ends a lease."""
_FAULTS: Final = {"silent": "because the lease ended", "failing": "because the check failed"}
_WAITS: Final = {"starting": "began to start", "standby": "went on standby"}
"""The reasons for being down that nobody has asked for."""


class MemberMoved(msgspec.Struct, frozen=True, tag=True):
    """A member joined, changed or left in ``slot``. The fields from ``words`` to ``is_gone`` are
    those of :class:`LogLine`."""

    at_ms: int
    slot: int
    member: str
    words: str
    summary: str = "changed"
    level: str = "info"
    zone: str = ""
    is_gone: bool = False
    slot_ms: int = 0
    """The time of the slot, by its proposer's clock; 0 if unknown."""

    def line(self, earliest_ms: int) -> LogLine:
        """The line for the event log, at the slot's time. The proposer's clock may be wrong, so
        that time is kept between ``earliest_ms`` and the arrival of the event."""
        at_ms = min(max(self.slot_ms or self.at_ms, earliest_ms), self.at_ms)
        words = f"{shortened(self.words)} (slot {fmt.count(self.slot)})"
        if not self.member:
            return LogLine(at_ms, self.level, "", words)
        subject = f"member {self.member}"
        return LogLine(at_ms, self.level, subject, words, self.summary, self.zone, self.is_gone)


class Cause(NamedTuple):
    """The slot that has changed a member. ``kind`` is as in the table ``commits``. The time and the
    kind are unknown for slots that a snapshot has replaced."""

    slot: int
    time_ms: int = 0
    kind: str = ""


class _Text(NamedTuple):
    summary: str
    words: str = ""
    """Only needed if one member's line says more than the summary."""
    level: str = "info"


def moved(at_ms: int, cause: Cause, old: Row | None, new: Row | None) -> MemberMoved | None:
    """The event for a member whose row was ``old`` and is ``new``. None for other rows, and for an
    internal step, such as a node's new epoch."""
    member = new or old
    if not isinstance(member, Member):
        return None
    text: _Text | None
    if new is None:
        text = _left(member, cause)
    elif not isinstance(old, Member) or old.joined_slot != member.joined_slot:
        text = _joined(member)
    elif member.node and status_of(old) != status_of(member):
        text = _new_status(member, cause)
    else:
        text = _changed(old, member)
    if text is None:
        return None
    return MemberMoved(
        at_ms,
        cause.slot,
        member.id,
        words=text.words or text.summary,
        summary=text.summary,
        level=text.level,
        zone=member.zone or "",
        is_gone=new is None,
        slot_ms=cause.time_ms,
    )


def _left(member: Member, cause: Cause) -> _Text:
    if reason := _LEASE_ENDS.get(cause.kind):
        return _Text(f"left {reason}", level="warn" if cause.kind == _EXPIRY else "info")
    if not cause.kind:
        return _Text("left for an unknown reason")
    if why := condition_of(member).why:
        return _Text(f"left while marked as {why}", level="warn" if why in _FAULTS else "info")
    return _Text("left on request")


def _joined(member: Member) -> _Text:
    zone = f" in zone {member.zone}" if member.zone else ""
    if member.node and member.state == "joining":
        words = f"is joining{zone} as a node of a store, with weight {member.weight}"
        return _Text("began to join a store", words)
    return _Text("joined", f"joined{zone} with weight {member.weight} and is {member.state}")


def _new_status(node: Member, cause: Cause) -> _Text:
    match status_of(node):
        case "down":
            reason = _LEASE_ENDS.get(cause.kind)
            summary = f"went down {reason}" if reason else "went down"
            return _Text(summary, f"{summary}. It keeps its ranges", "warn")
        case "returning":
            return _Text("began to return", "is returning: it copies its ranges again")
        case "current":
            return _Text("became current", "is current: it has all writes of its ranges", "good")
        case "joining":  # only after a jump over slots
            return _Text("began to join a store", "is joining again")


def _new_condition(member: Member) -> _Text:
    why, _, error = condition_of(member)
    if member.state == "up":
        return _Text("came up", "came up", "good")
    if member.state != "down":
        return _Text(f"began {member.state}", f"began {member.state}")
    reason = _FAULTS.get(why or "", f"(reason: {why})")
    summary = _WAITS.get(why or "", f"went down {reason}")
    words = f"{summary}: {error}" if error else summary
    return _Text(summary, words, "warn" if why in _FAULTS else "info")


def _changed(old: Member, new: Member) -> _Text | None:
    details = ", ".join(_differences(old, new))
    if (old.state, condition_of(old).why) != (new.state, condition_of(new).why):
        text = _new_condition(new)
        return text._replace(words=f"{text.words}, and changed {details}") if details else text
    if details:
        return _Text("changed", f"changed {details}")
    if new.node or marks_of(old) != marks_of(new):
        return None
    return _Text("changed", "was written again, unchanged")


def _differences(old: Member, new: Member) -> list[str]:
    with_values = [
        f"its {name} from {_or_none(before)} to {_or_none(after)}"
        for name, before, after in (
            ("zone", old.zone, new.zone),
            ("weight", old.weight, new.weight),
            ("address", old.address, new.address),
        )
        if before != after
    ]
    return with_values + [
        what
        for what, before, after in (
            ("its attributes", own_attributes(old.attributes), own_attributes(new.attributes)),
            ("its tokens", old.tokens, new.tokens),
            ("its lease", old.lease, new.lease),
        )
        if before != after
    ]


def _or_none(value: object) -> str:
    return "none" if value is None else str(value)
