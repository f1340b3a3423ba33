"""Decides what a process writes to the cluster to keep a member registered, and when it is safe to
write.

That process is the member's *holder*: it renews the member's lease and runs its health check. It
records the results in the member's ``trex.*`` attributes, which are called *marks*.

Two processes may try to register the same member id, but only one may hold it at a time. A new
holder therefore waits until the previous holder's lease is gone. Each write is a transaction that
takes effect only if its conditions still hold. One condition is the *member's slot*, at which the
member was last updated, so the write fails if the member has changed since the holder read it.

The functions here are pure, and follow these rules:

- H1. The marks say what the checks of the holder's own process have shown (``health``).
- H2. A write compares the member's slot, that the holder's lease lives, and that the lease of the
  holder before has ended. So two processes never hold one id.
- H3. A holder never changes a state that an operator has set. Any writer's "up" ends that state.
- H4. A wait for the id counts only unbroken time with one leader, because a new leader gives each
  lease its full time to live. That leader may be the same voter, after a restart.
"""

from __future__ import annotations

import enum
import shlex
from collections.abc import Iterator
from typing import NamedTuple

from msgspec.structs import replace

from trex_paxos.client.holding.health import STOPPED, Health
from trex_paxos.core.metadata.commands import (
    LeaseCompare,
    Member,
    MemberCompare,
    MemberJoin,
    MemberLeave,
    MemberUpdate,
)
from trex_paxos.core.metadata.members.marks import Cause, Marks, marks_of, unless_undone, with_marks


class Id(enum.Enum):
    """The states of an id that a process waits for."""

    EXPIRING = enum.auto()
    """Another process has the id, but may be dead. After its lease's time, the id is IN_USE."""
    IN_USE = enum.auto()
    """The other process lives, or the member is on no lease. An awaited first join gives up."""
    UNMARKED = enum.auto()
    """This process has held the member, whose marks are erased. If no other holder puts them back
    in time, the id is FREE."""
    FREE = enum.auto()


class Sighting(NamedTuple):
    """What a process has read of a member that it may not write."""

    lease: int
    """The lease of the member's holder; 0 if it names none."""
    is_own_unmarked: bool
    connection: int
    """The number of the connection to the leader."""


class Wait(NamedTuple):
    """A wait for an id. Its first state lasts until ``ends_s``."""

    state: Id
    seen: Sighting
    ends_s: float


def wait_after(before: Wait | None, seen: Sighting, *, asked_s: float, ends_s: float) -> Wait:
    """The wait after a read that began at ``asked_s``. A new wait would last until ``ends_s``."""
    if before is None or before.seen != seen:  # H4
        return Wait(Id.UNMARKED if seen.is_own_unmarked else Id.EXPIRING, seen, ends_s)
    if asked_s < before.ends_s:
        return before
    return before._replace(state=Id.FREE if seen.is_own_unmarked else Id.IN_USE)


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
    elif marks and not is_own:
        marks = replace(marks, agent="")  # it was the previous holder's
    marks = unless_undone(marks or Marks(grace_ms=0), found)
    if remembered and marks.state != found.state == remembered.state:
        return remembered  # the state is as before, so the marks are an outdated copy
    if found.state in (marks.state, "up"):
        return marks
    if found.state == "down" and not is_own and not (remembered and serves):
        return marks  # the leader or a holder may have written that
    return replace(marks, set_state=found.state)  # by a writer that knows no marks


def with_health(marks: Marks, health: Health, time_ms: int) -> Marks:
    """``marks`` of a member whose process has ``health`` at the time of day ``time_ms``."""
    marks = replace(marks, unlisted=False)
    if health.down is None:
        return replace(marks, down=None, since_ms=0, error="")
    new = replace(marks, down=health.down, error=health.error)  # H1
    is_same_start = (marks.cause, new.cause) == (Cause.STARTING, Cause.OVERDUE)
    if is_same_start or (marks.down, marks.cause) == (new.down, new.cause):
        return new
    return replace(new, since_ms=time_ms)


def surprises(found: Member, fields: MemberJoin, marks: Marks) -> Iterator[str]:
    """The warnings of a new process that has given ``found`` these ``fields`` and ``marks``."""
    name, word = f"member {found.id!r}", shlex.quote(found.id)
    if marks.set_state == "draining":
        yield (
            f"{name} starts drained, so it gets no requests. To undo that, run `trex members "
            f"drain {word} --undo`"
        )
    elif marks.set_state:
        yield (
            f"{name} was set to {marks.set_state}, so it gets no requests. To undo that, run "
            f"`trex members update {word} --state up`"
        )
    places = {
        "weight": (found.weight, fields.weight),
        "zone": (found.zone or None, fields.zone or None),
        "tokens": (sorted(found.tokens or ()), sorted(fields.tokens or ())),
    }
    for field, (old, new) in places.items():
        if old != new:
            yield (
                f"this process has changed the {field} of {name} from {old!r:.60} to {new!r:.60}. "
                "To keep the old value, start the process with it"
            )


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
