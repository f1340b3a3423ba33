"""A small journal with records of each kind."""

from __future__ import annotations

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
from trex_paxos.core.wire.frames import Identity
from trex_paxos.core.wire.messages import Ballot, Kind, Value, encode_value
from trex_paxos.voters.storage.segments import open_segment, place

CLUSTER = bytes(range(1, 17))
VOTER = 3
BALLOT = Ballot(0, 1, VOTER)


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
