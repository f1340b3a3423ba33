"""Tells operators why a member is not up, and since when."""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.marks import Cause, Marks, marks_of

LATEST_MS: Final = 10**14
"""A later time is damage. Calendars cannot show every number that a writer may store."""
BY_STATE: Final = {"draining": "drained", "down": "set down"}
"""The reason for a state that no check and no lease has caused."""
BY_CAUSE: Final = {
    Cause.OVERDUE: "starting",
    Cause.STANDBY: "standby",
    Cause.BROKEN: "failing",
    Cause.STARTING: "starting",
}
"""The reason for a member that its check has stopped."""


class Condition(NamedTuple):
    """Why a member is not up. The SQL view ``member_health`` has the same rule."""

    why: str | None = None
    """"stopped", "starting", "standby", "silent", "failing", "drained" or "set down"; None if up or
    joining. Not every failing member is suspect: ``serving.is_suspect`` says that."""
    since_ms: int | None = None
    """When an operator has set the state, or else when the member went down, if that is known."""
    error: str | None = None
    """The error of the check. This is users' text."""


def withholds_copies(member: Member) -> bool:
    """True if ``member`` is down, and may hold data. A member with a check or a grace time is down
    at each restart, and others take its keys, so nobody misses a copy."""
    return member.state == "down" and marks_of(member) is None


def cause_of(member: Member) -> Cause | None:
    """Why its check has stopped ``member``; None if it has not, or an operator has set a state."""
    marks = marks_of(member) if member.state == "down" else None
    return marks.cause if marks and not marks.set_state else None


def why_down(marks: Marks) -> str | None:
    """The word for why a member's process does not serve; None if it serves."""
    return BY_CAUSE[marks.cause] if marks.cause else marks.down


def condition_of(member: Member) -> Condition:
    """The condition of ``member``. A node of a data store has a status instead."""
    why = BY_STATE.get(member.state)
    if why is None or member.node is not None:
        return Condition()
    marks = marks_of(member)
    if marks is None:
        return Condition(why)
    if member.state == "down" and marks.down and not marks.set_state:
        why = why_down(marks)
    since_ms = marks.set_at_ms or marks.since_ms
    return Condition(why, since_ms if 0 < since_ms < LATEST_MS else None, marks.error or None)
