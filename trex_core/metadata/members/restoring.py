"""What becomes of marked members when their cluster is restored from a backup."""

from __future__ import annotations

from msgspec.structs import replace

from trex_paxos.core.metadata.commands import row_bytes
from trex_paxos.core.metadata.members.marks import marks_of, with_marks
from trex_paxos.core.metadata.state import MetadataState


def without_holders(state: MetadataState, time_ms: int) -> MetadataState:
    """``state`` with all marked members stopped at ``time_ms``: a backup cannot know who serves
    now. No mark names a lease of the old cluster. No quota counts, since a restore must not fail.
    """
    members, size = state.members, state.row_bytes
    for member in state.members.values():
        if marks := marks_of(member):
            stopped = replace(marks, lease=0, down="stopped", since_ms=time_ms, error="")
            attributes = dict(sorted(with_marks(member.attributes, stopped).items()))
            new = replace(
                member, state=stopped.state, attributes=attributes, updated_slot=state.slot
            )
            members = members.set(member.id, new)
            size += row_bytes(new) - row_bytes(member)
    return replace(state, members=members, row_bytes=size)
