"""*Marks*: the ``trex.*`` attributes in which TRex records the status of a member that has a health
check or a grace period.

The member's ``state`` is derived from its marks and written together with them, so programs that
know nothing about marks can still see whether the member is up.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from typing import Final, Literal, TypeAlias, get_args

import msgspec

from trex_paxos.core.metadata.commands import Member

Why: TypeAlias = Literal["stopped", "silent", "failing"]

GRACE: Final = "trex.grace_ms"
"""Every marked member has this attribute."""
LEASE: Final = "trex.lease"
DOWN: Final = "trex.down"
SINCE: Final = "trex.since_ms"
ERROR: Final = "trex.error"
SET_STATE: Final = "trex.set_state"
SET_AT: Final = "trex.set_at_ms"
STRICT: Final = "trex.strict"
AGENT: Final = "trex.agent"
UNLISTED: Final = "trex.unlisted"
NAMES: Final = frozenset(
    {GRACE, LEASE, DOWN, SINCE, ERROR, SET_STATE, SET_AT, STRICT, AGENT, UNLISTED}
)

_WHYS: Final[Mapping[str, Why]] = {why: why for why in get_args(Why)}
_SET_STATES: Final = ("joining", "draining", "down")
_DIGITS_MAX: Final = 18


class Cause(enum.Enum):
    """Why a check keeps its member *stopped*, which gets no requests from any listener. The value
    begins the member's error, so the cause takes none of the user's attributes."""

    OVERDUE = "has never passed: "
    """As STARTING, but the check has failed for minutes."""
    STANDBY = "on standby: "
    """A strict check says no."""
    BROKEN = "out of order: "
    """The member's port is closed, or a strict check gets no answer."""
    STARTING = ""
    """The check of this process has not passed yet. This comes last, because it fits any error."""


class Marks(msgspec.Struct, frozen=True, kw_only=True):
    """The marks of one member."""

    grace_ms: int
    """For how long the member outlives its process. With 0, the member is on its holder's lease,
    and ends with that lease. Otherwise the member is *kept*, and is on no lease."""
    lease: int = 0
    """The lease of the process that holds a kept member. If none does: 0, or an ended lease."""
    down: Why | None = None
    """Why the member's process does not serve; None if the process serves."""
    since_ms: int = 0
    """When the member went down, in milliseconds since 1970 by the writer's clock. Only shown."""
    error: str = ""
    """The error of the check."""
    set_state: str = ""
    """The state that an operator has set, such as "draining"; "" if none."""
    set_at_ms: int = 0
    """When the operator has set that state, like ``since_ms``; 0 if unknown."""
    strict: bool = False
    """True for a strict member. In 0.15.0, only a registration over HTTP writes this mark."""
    agent: str = ""
    """The name of the agent at whose socket the member is registered; "" if there is none."""
    unlisted: bool = False
    """True if that agent has stopped the member, while the member's own process still reports."""

    @property
    def state(self) -> str:
        """The state of a member with these marks."""
        if self.set_state:
            return self.set_state
        return "down" if self.down else "up"

    @property
    def cause(self) -> Cause | None:
        """None unless the member is stopped by its check."""
        if self.down != "stopped" or not self.error:
            return None
        fitting = [cause for cause in Cause if self.error.startswith(cause.value)]
        return fitting[0]


def marks_of(member: Member) -> Marks | None:
    """The marks of ``member``; None if it has neither a check nor a grace time. Any writer can
    change attributes, so a mark that cannot be read counts as missing."""
    attributes = member.attributes
    if GRACE not in attributes or member.node is not None:
        return None
    set_state = attributes.get(SET_STATE, "")
    return Marks(
        grace_ms=_number(attributes[GRACE]),
        lease=_number(attributes.get(LEASE, "")),
        down=_WHYS.get(attributes.get(DOWN, "")),
        since_ms=_number(attributes.get(SINCE, "")),
        error=attributes.get(ERROR, ""),
        set_state=set_state if set_state in _SET_STATES else "",
        set_at_ms=_number(attributes.get(SET_AT, "")),
        strict=STRICT in attributes,
        agent=attributes.get(AGENT, ""),
        unlisted=UNLISTED in attributes,
    )


def unless_undone(marks: Marks, member: Member) -> Marks:
    """``marks``, but without an operator's state if ``member`` is up. That is how a writer that
    knows no marks ends a drain."""
    if member.state != "up":
        return marks
    return msgspec.structs.replace(marks, set_state="", set_at_ms=0)


def _number(text: str) -> int:
    is_number = text.isascii() and text.isdigit() and len(text) <= _DIGITS_MAX
    return int(text) if is_number else 0


def own_attributes(attributes: Mapping[str, str]) -> dict[str, str]:
    """The user's part of ``attributes``."""
    return {name: value for name, value in attributes.items() if name not in NAMES}


def with_marks(attributes: Mapping[str, str], marks: Marks) -> dict[str, str]:
    """``attributes`` with ``marks`` in place of any earlier marks."""
    optional = {
        LEASE: marks.lease,
        DOWN: marks.down,
        SINCE: marks.since_ms,
        ERROR: marks.error,
        SET_STATE: marks.set_state,
        SET_AT: marks.set_at_ms,
        STRICT: int(marks.strict),
        AGENT: marks.agent,
        UNLISTED: int(marks.unlisted),
    }
    written = {name: str(value) for name, value in optional.items() if value}
    return own_attributes(attributes) | {GRACE: str(marks.grace_ms)} | written
