"""Decides what the leader must write to keep a member's status correct. For example, if a member
has a grace period, the leader marks it as down when its lease expires, and removes it once that
period is over.

This module applies to members with a health check or a grace period. The rules below use these
words:

- *Marks* are the ``trex.*`` attributes that record such a member's status.
- A member's *holder* is the process that renews its lease.
- A *kept* member has a grace period (*grace time*), so it outlives its holder. It is *silent* if it
  is down because the holder's lease has ended, and *stopped* if the holder has taken it out of
  service, for example at a clean stop.
- A *step* is one command that the leader proposes. It is conditional on the *member's slot*, which
  is the slot in which the member was last written.

- K1. A kept member whose holder's lease has ended is silent. A stopped member stays stopped.
- K2. A kept member that has had no holder for its grace time is removed, unless an operator has
  drained it or set it down. The rules of ``silence`` can delay that. A delay is noted in the marks,
  so that a new leader does not give a dead fleet another grace time.
- K3. Marks that were erased or damaged are put back, and a member is up only if its marks say so.
- K4. A step compares the member's slot, and that the lease has ended. So a step that comes late, or
  twice, does nothing.
- K5. A step that the state machine would reject is not proposed. If the marks do not fit, less is
  written: at the least, that the member is not up.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.levels import TXN_LEVEL
from trex_paxos.core.metadata.commands import (
    Command,
    LeaseCompare,
    Member,
    MemberCompare,
    MemberLeave,
    MemberUpdate,
    Txn,
    encode_command,
)
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.metadata.transitions import apply

DELAYED: Final = "its grace time is over, but its removal waits, because its whole ring fell silent"
"""The error of such a member. Later leaders read this text, so it must not change."""


def is_abandoned(state: MetadataState, marks: Marks) -> bool:
    """True if a member with ``marks`` is kept, and no process holds it."""
    return marks.grace_ms > 0 and marks.lease not in state.leases


def is_in_grace(state: MetadataState, marks: Marks) -> bool:
    """True if the grace time of a member with ``marks`` runs (K2)."""
    return is_abandoned(state, marks) and marks.set_state not in ("draining", "down")


def absent_before_ms(marks: Marks) -> int:
    """For how long the grace time is known to have run under earlier leaders (K2)."""
    return marks.grace_ms if marks.error == DELAYED and not marks.lease else 0


def steps_for(
    state: MetadataState,
    member: Member,
    marks: Marks,
    *,
    absent_ms: int,
    delay_ms: int,
    time_ms: int,
) -> list[Command]:
    """The commands of which one should be applied to ``member``, the best first; none if the member
    is as it should be. ``marks`` are the remembered marks, ``absent_ms`` is for how long the grace
    time has run, ``delay_ms`` is how much longer a removal waits, and ``time_ms`` is the time of
    day."""
    compare: list[MemberCompare | LeaseCompare] = [
        MemberCompare(member.id, slot=member.updated_slot)  # K4
    ]
    writes: list[MemberLeave | MemberUpdate] = []
    if is_in_grace(state, marks) and absent_ms >= marks.grace_ms + delay_ms:  # K2
        writes.append(MemberLeave(member.id))
    if is_abandoned(state, marks):
        compare.append(LeaseCompare(marks.lease, alive=False))  # K4
        marks = _without_holder(marks, time_ms)
    if delay_ms and absent_ms >= marks.grace_ms:  # K2
        marks = replace(marks, error=DELAYED)
    writes += _updates(member, marks)
    steps: list[Command] = [Txn(tuple(compare), (write,)) for write in writes]
    if state.level < TXN_LEVEL and _is_wrongly_up(member, marks):
        # K5. Without transactions there is no holder either, whose write this one could undo.
        steps.append(MemberUpdate(member.id, state=marks.state))
    return steps


def first_accepted(state: MetadataState, steps: list[Command]) -> bytes | None:
    """The first of ``steps`` that would change ``state``, encoded; None if none would (K5)."""
    for command in map(encode_command, steps):
        _, _, changes = apply(state, state.slot + 1, command)
        if changes:
            return command
    return None


def _without_holder(marks: Marks, time_ms: int) -> Marks:
    """K1."""
    if marks.down == "stopped":
        return marks  # so a clean stop needs no further write
    since_ms = marks.since_ms if marks.down else time_ms
    return replace(marks, lease=0, down="silent", since_ms=since_ms, error="")


def _is_wrongly_up(member: Member, marks: Marks) -> bool:
    return member.state == "up" and marks.state != "up"


def _updates(member: Member, marks: Marks) -> Iterator[MemberUpdate]:
    """The updates that give ``member`` its ``marks`` (K3), each smaller than the last (K5)."""
    for written in (marks, replace(marks, since_ms=0, error="")):
        attributes = with_marks(member.attributes, written)
        if attributes == member.attributes:
            break
        yield MemberUpdate(member.id, state=marks.state, attributes=attributes)
    if _is_wrongly_up(member, marks):
        yield MemberUpdate(member.id, state=marks.state)
