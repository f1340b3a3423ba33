"""Keeps a cluster that was restored from a backup from routing requests to the original cluster's
servers, and tracks which members have yet to come back.

This applies to members with a health check or a grace period. They are called *marked*, because
their status is recorded in ``trex.*`` attributes (see ``marks``). The restore records all of them
as stopped. Those that were receiving requests at the time of the backup are expected to return, and
are called *missed*. There is no attribute for that, so it is encoded as a combination of marks that
cannot otherwise occur. A member's *holder* is the process that renews its lease.

- RB1. All marked members are stopped, because a restored copy must not route to the servers of
  another site. No mark names a lease of the old cluster.
- RB2. A member that served at the backup is *missed*: it is on no lease, and its grace time is
  MISSED_MS. No holder leaves such marks, because even a stop leaves the holder's lease in them.
- RB3. A member that its holder has taken over is still missed while it is starting. Only a process
  that has seen the earlier marks knows that.
- RB4. Once a member of a ring has come up, the leader marks the others as no longer missed. So the
  ring can later be stopped on purpose.
"""

from __future__ import annotations

from collections import defaultdict
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import Member, row_bytes
from trex_paxos.core.metadata.members.marks import Cause, Marks, marks_of, with_marks
from trex_paxos.core.metadata.members.serving import serving_among
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.metadata.transitions import detached

MISSED_MS: Final = 24 * 3_600_000


def without_holders(state: MetadataState, time_ms: int) -> MetadataState:
    """``state`` as a restore at ``time_ms`` leaves it. No quota counts, since a restore must not
    fail."""
    members, held, size = state.members, state.held, state.row_bytes
    served = _serving_ids(state)
    for member in state.members.values():
        if marks := marks_of(member):
            stopped = replace(marks, lease=0, down="stopped", since_ms=time_ms, error="")  # RB1
            # The backup may itself be of a restored cluster, whose members were not back yet.
            if member.id in served or is_missed(member):  # RB2
                stopped, lease = replace(stopped, grace_ms=MISSED_MS), 0
                held = detached(held, member.lease, member.id)
            else:
                stopped, lease = not_missed(stopped), member.lease
            new = replace(
                member,
                state=stopped.state,
                attributes=dict(sorted(with_marks(member.attributes, stopped).items())),
                lease=lease,
                updated_slot=state.slot,
            )
            members = members.set(member.id, new)
            size += row_bytes(new) - row_bytes(member)
    return replace(state, members=members, held=held, row_bytes=size)


def _serving_ids(state: MetadataState) -> set[str]:
    rings = defaultdict(list)
    for member in state.members.values():
        rings[ring_name_of(state.rings, member.id)].append(member)
    return {member.id for ring in rings.values() for member in serving_among(ring).members}


def _say_missed(marks: Marks) -> bool:
    return marks.down == "stopped" and not marks.lease and marks.grace_ms == MISSED_MS


def not_missed(marks: Marks) -> Marks:
    """``marks`` that do not fit RB2. A millisecond less of grace time changes nothing else."""
    return replace(marks, grace_ms=MISSED_MS - 1) if _say_missed(marks) else marks


def is_missed(member: Member, before: Member | None = None) -> bool:
    """True if ``member`` served at the backup, and is neither back nor set aside by an operator.
    ``before`` is the member as the caller has last seen it, if it was missed then."""
    marks = marks_of(member) if member.state == "down" else None
    if marks is None or marks.set_state:
        return False
    earlier = marks_of(before) if before else None
    if earlier and (member.lease or marks.lease):  # RB3
        # A holder keeps the time of the restore until its first check has ended.
        is_unchecked = marks.down == "stopped" and marks.since_ms == earlier.since_ms
        return is_unchecked or marks.cause is Cause.STARTING
    return _say_missed(marks)
