"""Reading a journal whose segments are in memory."""

from collections.abc import Sequence

from trex_paxos.core.paxos.state import Record
from trex_paxos.voters.storage.segments import Survey, records_of, survey


def recover(
    segments: Sequence[tuple[int, bytes]], cluster_id: bytes, voter: int, base_slot: int = 0
) -> tuple[Survey, tuple[Record, ...]]:
    """Survey and records of a journal that is held in memory (the simulator's disk). The next
    boot opens segment ``survey.last.number + 1`` with ``open_segment``. Pure.
    Raises :class:`JournalError`."""
    held = dict(segments)
    found = survey(sorted(held), held.__getitem__, cluster_id, voter, snapshot_slot=base_slot)
    return found, tuple(r for _, _, r in records_of(found, held.__getitem__, base_slot))
