"""Workers whose functions run in threads."""

from __future__ import annotations

import threading

import pytest

from tests.helpers.waiting import SOON_S, until
from trex_paxos.partitions.core import failures
from trex_paxos.voters import Behind


def test_a_partition_stays_until_its_thread_has_ended(trex_client):
    partitions, may_end, events = trex_client.partitions, threading.Event(), []

    def slow(partition):
        events.append("a begins")
        partition.stopping.wait(SOON_S)
        may_end.wait(SOON_S)
        events.append(f"a writes: {trex_client.txn(compare=[partition.fence]).held}")

    def quick(partition):
        events.append("b begins")
        partition.stopping.wait(SOON_S)

    partitions.add("mail", "acme")
    with partitions.worker("mail", slow, name="a", stop_s=0.05):
        until(lambda: events)
        with partitions.worker("mail", quick, name="b") as second:
            try:
                with pytest.raises(Behind, match="still owns 1 partitions"):
                    partitions.drain("mail", "a", deadline_s=0)
                until(lambda: partitions.info("mail").workers[0].troubles.overdue or events[1:])
            finally:
                may_end.set()
            until(lambda: "b begins" in events)
            assert list(second.partitions) == ["acme"]
    assert events == ["a begins", "a writes: True", "b begins"]


def test_a_thread_that_raises_or_exits_is_started_again(trex_client, monkeypatch):
    monkeypatch.setattr(failures, "PAUSE_S_MIN", 0.001)
    errors = [StopIteration(), SystemExit(1), OSError("disk")]
    works = threading.Event()

    def work(partition):
        if errors:
            raise errors.pop()
        works.set()
        partition.stopping.wait(SOON_S)

    with trex_client.partitions.worker("mail", work, count=1):
        assert works.wait(SOON_S)


def test_an_async_function_is_refused(trex_client):
    async def work(partition):
        pass

    with pytest.raises(TypeError, match="no thread would await"):
        trex_client.partitions.worker("mail", work, count=1)
