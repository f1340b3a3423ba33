"""Stores checksums of command results, so that replaying the log can detect that the state
machine's ``apply`` has changed (guarantee P10 in ``__init__``).

A slot's checksum is the same one that voters compare with each other (``OwnHashes``). It is stored
in the record that commits the slot, so it needs no extra write. The checksums are in a field at the
end of the record. ``trex-voter`` uses the same record classes for its journal, whose format must
not change, so this module adds the field in subclasses.
"""

import struct
from collections.abc import Collection, Iterable, Sequence
from typing import Final

from trex_paxos.core.paxos.state import FixedRecord, LearnedRecord, Record

REPLAY_DIFFERS: Final = "The replay of the log gave other results than before"
SLOTS_NAMED: Final = 10
_CHECKSUM_BYTES: Final = 4


class CheckedFixed(FixedRecord, frozen=True, tag=3):
    """``checksums`` are those of the slots that this record commits; empty up to 0.9.0."""

    checksums: bytes = b""


class CheckedLearned(LearnedRecord, frozen=True, tag=4):
    """``checksums`` are those of the slots with ``values``; empty up to 0.9.0."""

    checksums: bytes = b""

    @property
    def last(self) -> int:
        """The slot of the last value."""
        return self.first + len(self.values) - 1


def packed(checksums: Sequence[int]) -> bytes:
    """``checksums`` as the field of a record."""
    return struct.pack(f">{len(checksums)}I", *checksums)


def stored_checksums(records: Iterable[Record]) -> dict[int, int]:
    """The checksums in ``records``, by slot."""
    found: dict[int, int] = {}
    for record in records:
        if isinstance(record, CheckedFixed | CheckedLearned):
            count = len(record.checksums) // _CHECKSUM_BYTES
            checksums = struct.unpack_from(f">{count}I", record.checksums)
            found.update(enumerate(checksums, record.last + 1 - count))
    return found


def replay_differs(slots: Collection[int]) -> str:
    """What has happened, and why, if the results of ``slots`` have changed."""
    named = ", ".join(map(str, sorted(slots)[:SLOTS_NAMED]))
    if len(slots) > SLOTS_NAMED:
        named += f" and {len(slots) - SLOTS_NAMED:,} more up to {max(slots)}"
    return (
        f"{REPLAY_DIFFERS}, in {'slot' if len(slots) == 1 else 'slots'} {named}. Either the code "
        "has changed what a command does, or apply is not deterministic, or restore is incomplete. "
        "Results from pickle are not deterministic, since equal values can have different bytes. "
        "trex_paxos.testing.check_machine finds such mistakes"
    )
