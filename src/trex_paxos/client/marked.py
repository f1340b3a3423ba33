"""Lets programs and operators update a member that has a health check or a grace period.

Such a member has ``trex.*`` attributes, called *marks*, which are maintained by the process that
keeps it registered. An update must preserve the marks, and must not change the member's address or
lease.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import ATTRIBUTES_MAX, Member, MemberUpdate, Reason
from trex_paxos.core.metadata.members.marks import (
    AGENT,
    NAMES,
    STRICT,
    UNLISTED,
    marks_of,
    own_attributes,
    unless_undone,
    with_marks,
)
from trex_paxos.core.request_errors import Rejected

LINGER_S: Final = 3.0
"""For how many seconds a program serves on after its member was unlisted, by default."""
CHECK_INTERVAL_S: Final = 1.0
CHECK_TIMEOUT_S: Final = 1.25
CHECK_FAILURES: Final = 3
"""With these three defaults, a hung program is down within 5 seconds."""
OWN_ATTRIBUTES_MAX: Final = ATTRIBUTES_MAX - len(NAMES - {STRICT, AGENT, UNLISTED})
"""A strict member has no grace period, so its mark takes the place of ``trex.lease``. An unlisted
member has no error, so its mark takes the place of ``trex.error``."""


def check_room(attributes: Mapping[str, str], agent: str = "") -> None:
    """Raises Rejected if ``attributes`` leave no room for the marks, and one for an ``agent``."""
    most = OWN_ATTRIBUTES_MAX - bool(agent)
    if len(own_attributes(attributes)) > most:
        raise Rejected(
            Reason.INVALID,
            f"a member with a check or a grace time can have at most {most} "
            "attributes, because TRex reserves the rest. Remove some",
        )


def _check_stays_with_holder(found: Member, update: MemberUpdate) -> None:
    """Raises Rejected if ``update`` would send requests to a server that nobody watches."""
    keeps_address = update.address in (None, found.address or "")
    if not keeps_address or update.lease not in (None, found.lease):
        raise Rejected(
            Reason.INVALID,
            f"member {found.id!r} has a check or a grace time, so only its own process sets its "
            "address and lease. Restart that process with the new address, or drain the member",
        )


def keeping_marks(found: Member, update: MemberUpdate) -> MemberUpdate | None:
    """``update`` with the marks of ``found``; None if that has none. A state in ``update`` lasts,
    and "up" gives the decision back to the holder."""
    marks = marks_of(found)
    if marks is None:
        return None
    _check_stays_with_holder(found, update)
    marks = unless_undone(marks, found)
    if update.state == "up":
        marks = replace(marks, set_state="", set_at_ms=0)
    elif update.state is not None:
        if update.state != marks.set_state:
            marks = replace(marks, set_state=update.state, set_at_ms=round(time.time() * 1000))
    elif found.state not in (marks.state, "up"):  # set by a writer that knows no marks
        marks = replace(marks, set_state=found.state)
    check_room(update.attributes or {}, marks.agent)
    attributes = found.attributes if update.attributes is None else update.attributes
    return replace(update, state=marks.state, attributes=with_marks(attributes, marks))


def why_state_ends(member: Member) -> str:
    """Why a drain of ``member`` will not last through a restart; "" if it will."""
    if not member.lease or member.node is not None:
        return ""
    return (
        f"member {member.id!r} has no grace time, so it will be up again after its process "
        "restarts. To keep its state across restarts, start that process with --grace or grace_s"
    )
