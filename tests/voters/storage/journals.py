"""A small journal with records of each kind."""

from __future__ import annotations

import select
from collections.abc import Iterator

from trex_paxos.core.chain import chain_run
from trex_paxos.core.paxos.state import (
    AcceptRecord,
    FixedRecord,
    PromiseRecord,
    Record,
    State,
    first_state,
    replay,
)
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Ballot, Genesis, Kind, Value, encode_value
from trex_paxos.voters.storage.journal import Journal
from trex_paxos.voters.storage.segments import open_segment, place

CLUSTER = bytes(range(1, 17))
VOTER = 3
BALLOT = Ballot(0, 1, VOTER)
SEGMENT_BYTES = 1 << 16
GENESIS = Genesis((1, 2, 3), (7, 8, 9))


def value(number: int, size: int = 20) -> bytes:
    command = (b"%d " % number) * (size // 2)
    return encode_value(Value(Kind.COMMAND, BALLOT, 0, 1, number, number, command[:size]))


def fold(state: State, records: tuple[Record, ...] | list[Record]) -> State:
    for record in records:
        state, _ = replay(state, record)
    return state


def small_journal(
    last_size: int = 40,
) -> tuple[list[tuple[int, bytes]], list[tuple[Record, ...]], list[int]]:
    """Two segments in memory, batches of records, and where each batch of the last one ends. The
    value in the last batch has about ``last_size`` bytes."""
    identity = Identity(CLUSTER, VOTER, 77, 1)
    state = first_state(CLUSTER)
    files: dict[int, bytearray] = {}
    write, tail = open_segment(identity, 1, state, 0, 0)
    files[1] = bytearray(write.data)
    batches: list[tuple[Record, ...]] = []
    ends = []
    for slot in range(1, 9):
        values = (value(slot, 40 if slot < 8 else last_size),)
        chain = chain_run(state.chain, slot, values)[-1]
        batch = (
            PromiseRecord(BALLOT),
            AcceptRecord(BALLOT, slot, values),
            FixedRecord(slot, chain),
        )
        write, tail = place(identity, tail, batch, state, 1100 if slot < 8 else 4096)
        held = files.setdefault(write.number, bytearray())
        assert len(held) == write.offset
        held += write.data
        state = fold(state, batch)
        batches.append(batch)
        if write.number == 2:
            ends.append(tail.offset)
    assert sorted(files) == [1, 2], "the example must rotate once"
    return (
        [
            (n, bytes(d).ljust(2048 if last_size == 40 else 4096, b"\0"))
            for n, d in sorted(files.items())
        ],
        batches,
        ends,
    )


class Writer:
    """A voter that accepts and fixes one slot after the other in a real journal."""

    def __init__(self, journal: Journal) -> None:
        self.journal = journal
        state = first_state(CLUSTER)
        for after, _ in journal.replay(state):
            state = after
        self.state = self.recovered = state
        self.identity = journal.start(state)

    def records(self, slots: int, size: int = 20) -> tuple[Record, ...]:
        first = self.state.fixed + 1
        values = tuple(value(slot, size) for slot in range(first, first + slots))
        chain = chain_run(self.state.chain, first, values)[-1]
        return AcceptRecord(BALLOT, first, values), FixedRecord(first + slots - 1, chain)

    def submit(self, *records: Record) -> int:
        self.state = fold(self.state, records)
        self.journal.append(records)
        return self.journal.submit(self.state)

    def commit(self, *records: Record) -> None:
        """Submit and wait for the sync."""
        await_batch(self.journal, self.submit(*records))

    def fix(self, slots: int = 1, size: int = 20) -> None:
        self.commit(*self.records(slots, size))


def await_batch(journal: Journal, batch: int) -> None:
    while journal.completed() < batch:
        ready, _, _ = select.select([journal.wakeup_fd], [], [], 20)
        assert ready, f"batch {batch} was never reported"


def wait_for_spare(journal: Journal) -> None:
    """Wait for the keeper thread to have prepared the next segment."""
    with journal._changed:
        assert journal._changed.wait_for(lambda: journal._next_fd >= 0, 20)


def pieces(slot: int, size: int = 200_000) -> Iterator[bytes]:
    return encode_snapshot(slot, bytes([slot % 256]) * 32, GENESIS, NO_SESSIONS, [b"m" * size])
