"""A large bucket leaves its group without one long turn of the voter's loop, which would cause an
election. These tests count the work of a turn."""

from __future__ import annotations

import threading
import tracemalloc
from dataclasses import dataclass
from queue import SimpleQueue

import msgspec
import pytest

from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.calls import (
    BucketPart,
    BucketRead,
    BucketStep,
    ShardsInit,
    decode_call_result,
    encode_request,
)
from trex_paxos.service import bucket_of, command
from trex_paxos.service.shards import machine as sharded
from trex_paxos.service.shards.buckets import PART_BYTES
from trex_paxos.service.snapshots import typed
from trex_paxos.service.snapshots.typed import PIECE_ITEMS

FREED_BY = SimpleQueue()


@dataclass
class Mortal:
    def __del__(self):
        FREED_BY.put(threading.get_ident())


class Attic:
    papers: dict[str, list[bytes]]
    named: dict[int, Mortal]
    listed: list[Mortal]

    def __init__(self):
        self.papers, self.named, self.listed = {}, {}, []

    @command(key="name")
    def touch(self, name: str) -> None:
        self.papers.update({key: [name.encode()] for key in self.papers})


def group_with(**attributes):
    """A machine whose bucket 0 has these attributes, and is frozen."""
    machine = sharded.ShardedMachine(Attic)
    machine.apply(1, encode_request(ShardsInit("a", ("a",))))
    vars(machine.instance_of(0)).update(attributes)
    take_step(machine, 2, "freeze")
    return machine


def take_step(machine, slot, step):
    machine.apply(slot, encode_request(BucketStep(step, machine.instance.table.set_id, 0, 1, "b")))


def test_a_query_copies_a_large_value_once_at_most_and_hashes_one_part(monkeypatch):
    monkeypatch.setattr(sharded, "SLICE_S", 0)
    size = 8 * PART_BYTES
    machine = group_with(papers={"ann": [bytes(PART_BYTES)] * 8})
    part, hashed = None, 0
    while part is None:
        tracemalloc.start()
        try:
            answer = machine.query(encode_request(BucketRead(0, 1, 0)))
            allocated = tracemalloc.get_traced_memory()[1]
        finally:
            tracemalloc.stop()
        before, hashed = hashed, len(machine.instance.exports[0].data)
        assert allocated < 1.9 * size  # an encoder's buffer has room to spare
        assert hashed - before <= PART_BYTES
        part = msgspec.msgpack.decode(decode_call_result(answer).value, type=BucketPart | None)
    assert part.size == hashed > size


def test_the_objects_of_a_dropped_bucket_are_freed_by_another_thread():
    numbers = range(2 * PIECE_ITEMS)
    machine = group_with(named={n: Mortal() for n in numbers}, listed=[Mortal() for _ in numbers])
    take_step(machine, 3, "drop")
    freed_by = {FREED_BY.get(timeout=60) for _ in range(2 * len(numbers))}
    assert threading.get_ident() not in freed_by


def test_a_snapshot_leaves_a_large_collection_to_another_process(monkeypatch):
    machine = group_with(papers={str(n): [] for n in range(5 * PIECE_ITEMS)})
    encode, sizes = typed.encode_unsorted, []
    monkeypatch.setattr(typed, "encode_unsorted", lambda it: sizes.append(len(it)) or encode(it))
    chunks = machine.snapshot()
    assert sum(len(chunk) > 4 * PIECE_ITEMS for chunk in chunks) == 5
    assert PIECE_ITEMS not in sizes


def serving(papers):
    """A machine that serves ``papers``, and a command that replaces each."""
    machine = sharded.ShardedMachine(Attic)
    machine.apply(1, encode_request(ShardsInit("a", ("a",))))
    machine.instance_of(bucket_of("ann")).papers = papers
    return machine, machine.service.methods["touch"].encode_call(["ann"], {})


@pytest.mark.compatibility
def test_snapshots_hold_the_state_of_their_slot_wherever_a_command_meets_their_readers():
    papers = {str(n): [b"x"] for n in range(3 * PIECE_ITEMS)}
    expected = list(filter(None, serving(dict(papers))[0].snapshot()))
    large = [at for at, chunk in enumerate(expected) if len(chunk) > PIECE_ITEMS * 5]
    assert len(large) >= 3
    for read_first in (0, *large, large[-1] + 1):
        machine, touch = serving(dict(papers))
        begun, untouched = filter(None, machine.snapshot()), filter(None, machine.snapshot())
        first = [next(begun) for _ in range(read_first)]
        machine.apply(2, touch)
        assert machine.instance_of(bucket_of("ann")).papers["0"] == [b"ann"]
        assert first + list(begun) == list(untouched) == expected


def test_what_cannot_be_encoded_fails_the_snapshot_and_not_the_command():
    machine, touch = serving({str(n): [object()] for n in range(2 * PIECE_ITEMS)})
    chunks = machine.snapshot()
    assert decode_call_result(machine.apply(2, touch)).value == msgspec.msgpack.encode(None)
    with pytest.raises(StateUnwritable, match=r"Attic\.papers"):
        list(chunks)
