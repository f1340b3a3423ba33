"""The leader's queue of reads: who is served next, who still gets in, and what is shed."""

from types import SimpleNamespace

import pytest

from trex_paxos.core.paxos.reads import ReadIndex
from trex_paxos.core.wire.messages import AwaitEnd, Query
from trex_paxos.voters.server import read_queue
from trex_paxos.voters.server.read_queue import READY_S_MAX, QueuedRead, ReadQueue


class Caller:
    def __init__(self, serial):
        self.holder = SimpleNamespace(serial=serial)


def add(queue, caller, count=1, size=1):
    """Add ready queries, and return how many got in."""
    reads = (QueuedRead(caller, Query(n, bytes(size), True), ReadIndex(0, 0)) for n in range(count))
    added = sum(queue.add(read) for read in reads)
    queue.confirm(1, 0, 0.0)
    return added


@pytest.mark.parametrize(
    ("beat_acked", "applied", "is_ready"), [(3, 7, False), (4, 6, False), (4, 7, True)]
)
def test_a_read_needs_a_later_round_and_its_slot(beat_acked, applied, is_ready):
    queue = ReadQueue()
    queue.add(QueuedRead(Caller("a"), Query(1, b"", True), ReadIndex(3, 7)))
    queue.confirm(beat_acked, applied, 0.0)
    assert queue.has_ready == is_ready


def test_certificates_take_turns_and_so_do_the_connections_of_each():
    queue, flood = ReadQueue(), [Caller("flood") for _ in range(3)]
    for caller in flood:
        add(queue, caller, 100)
    same, other = Caller("flood"), Caller("other")
    add(queue, same)
    add(queue, other)
    served = [queue.take(0.0)[0].caller for _ in range(6)]
    assert served == [flood[0], other, flood[1], flood[2], same, flood[0]]


def test_a_full_queue_has_a_bounded_reserve_for_those_with_few_reads(monkeypatch):
    monkeypatch.setattr(read_queue, "READS_MAX", 10)
    monkeypatch.setattr(read_queue, "FEW_READS", 2)
    queue, flood = ReadQueue(), Caller("flood")
    assert [add(queue, flood) for _ in range(12)] == [1] * 10 + [0, 0]
    same, other = Caller("flood"), Caller("other")
    assert [add(queue, same) for _ in range(2)] == [1, 0]
    assert [add(queue, other) for _ in range(3)] == [1, 1, 0]
    assert not add(queue, Caller("large"), size=2 << 20)
    assert sum(add(queue, Caller("flood")) for _ in range(20)) == 7


def test_queries_that_have_waited_long_are_shed_but_each_connection_gets_an_answer():
    queue, flood, other = ReadQueue(), Caller("flood"), Caller("other")
    add(queue, flood, 5)
    queue.add(QueuedRead(flood, AwaitEnd(9), ReadIndex(0, 0)))
    add(queue, other)
    assert queue.take(READY_S_MAX)[1] == []
    taken = [queue.take(READY_S_MAX + 0.1) for _ in range(3)]
    assert [(read.caller, read.request.id, len(shed)) for read, shed in taken] == [
        (other, 0, 0),
        (flood, 1, 3),
        (flood, 9, 0),  # its watch would stay for ever
    ]
    assert (len(queue), queue.bytes, queue.has_ready) == (0, 0, False)
