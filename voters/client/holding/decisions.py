"""What the holder of a member writes. These functions are pure.

- H1. A member comes up after one pass, and goes down after three failures in a row. It is stopped
  until its process has passed once.
- H2. A write compares the member's slot, that the holder's lease lives, and that the lease of the
  holder before has ended. So two processes never hold one id.
- H3. A holder never changes a state that an operator has set.
- H4. While a member is down for one reason, its first error stays. So nothing is written at rest.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import (
    LeaseCompare,
    Member,
    MemberCompare,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.members.marks import Marks, Why, marks_of, with_marks

FAILURES: Final = 3


class Health(NamedTuple):
    """What the checks of one process have shown."""

    down: Why | None = None
    error: str = ""
    failures: int = 0

    def after(self, error: str) -> Health:
        """The health after a check that ended with ``error``, or passed with "" (H1)."""
        if not error:
            return Health()
        if self.failures + 1 < FAILURES:
            return self._replace(failures=self.failures + 1)
        return Health(self.down or "failing", error, FAILURES)


STOPPED: Final = Health("stopped")


def holder_of(member: Member) -> int:
    """The lease that ``member`` is on, or that its marks name; 0 if none."""
    marks = marks_of(member)
    return member.lease or (marks.lease if marks else 0)


def can_be_taken_over(member: Member) -> bool:
    """True if ``member`` is kept, and its marks say who holds it, or why nobody does."""
    marks = marks_of(member)
    if marks is None or member.lease or not marks.grace_ms:
        return False
    if member.state == "up" and marks.down:
        return False  # an outdated copy of the marks hides the holder
    return bool(marks.lease or marks.down)


def marks_to_keep(found: Member, remembered: Marks | None, lease: int, *, serves: bool) -> Marks:
    """The marks that ``found`` had before any damage, with the state that an operator has set (H3).
    ``remembered`` is None unless the process with ``lease`` holds the member."""
    marks = marks_of(found)
    is_own = marks is not None and holder_of(found) == lease
    if remembered and not is_own:
        marks = remembered
        if marks.set_state == "draining" and found.state == "up":
            marks = replace(marks, set_state="", set_at_ms=0)  # undone since the damage
    marks = marks or Marks(grace_ms=0)
    if remembered and marks.state != found.state == remembered.state:
        return remembered  # the state is as before, so the marks are an outdated copy
    if found.state in (marks.state, "up"):
        return marks
    if found.state == "down" and not is_own and not (remembered and serves):
        return marks  # the leader or a holder may have written that
    return replace(marks, set_state=found.state)  # by a writer that knows no marks


def with_health(marks: Marks, health: Health, time_ms: int) -> Marks:
    """``marks`` of a member whose process has ``health`` at the time of day ``time_ms``."""
    if health.down is None:
        return replace(marks, down=None, since_ms=0, error="")
    if health.down == marks.down:  # H4
        return replace(marks, error=health.error and (marks.error or health.error))
    return replace(marks, down=health.down, since_ms=time_ms, error=health.error)


def fields_of(member: Member) -> MemberJoin:
    """The join that would make ``member`` again."""
    return MemberJoin(
        member.id,
        address=member.address,
        zone=member.zone,
        weight=member.weight,
        attributes=member.attributes,
        tokens=member.tokens,
    )


def comparisons(
    member_id: str, found: Member | None, lease: int
) -> list[MemberCompare | LeaseCompare]:
    """What must hold for a write by the process with ``lease``, which has read ``found`` (H2)."""
    compare: list[MemberCompare | LeaseCompare] = [
        MemberCompare(member_id, slot=found.updated_slot if found else 0),
        LeaseCompare(lease, alive=True),
    ]
    if found and holder_of(found) not in (0, lease):
        compare.append(LeaseCompare(holder_of(found), alive=False))
    return compare


def write_for(
    found: Member | None, fields: MemberJoin, marks: Marks, lease: int
) -> MemberJoin | MemberUpdate | None:
    """The write that gives ``found`` these ``fields`` and ``marks``; None if it has them."""
    attributes = with_marks(fields.attributes, marks)
    on_lease = 0 if marks.grace_ms else lease
    wanted = replace(fields, state=marks.state, attributes=attributes, lease=on_lease)
    if found is None:
        return wanted
    if wanted == replace(fields_of(found), state=found.state, lease=found.lease):
        return None
    return MemberUpdate(
        found.id,
        address=fields.address or "",
        zone=fields.zone or "",
        weight=fields.weight,
        state=marks.state,
        attributes=attributes,
        tokens=fields.tokens or (),
        lease=on_lease,
    )


def release_of(found: Member, marks: Marks, time_ms: int) -> MemberUpdate | MemberLeave:
    """The last write of the holder of ``found``. The id is free once the lease has ended."""
    if found.lease:
        return MemberLeave(found.id)
    marks = with_health(marks, STOPPED, time_ms)
    return MemberUpdate(found.id, state=marks.state, attributes=with_marks(found.attributes, marks))
