"""An endpoint that starts from a snapshot gets the history before it back."""

from __future__ import annotations

import asyncio
import random
from contextlib import asynccontextmanager

import pytest

from tests.add_ons.etcd.here import PATIENT_S, endpoint_of, open_here
from tests.add_ons.etcd.lagging import refusal
from tests.add_ons.etcd.test_history import a_command
from trex_paxos.core.metadata.commands import LevelRaise, encode_command
from trex_paxos.core.metadata.kv.commands import KvCompact
from trex_paxos.core.wire.messages import AskOther, CatchupRequest
from trex_paxos.etcd.store import refill
from trex_paxos.listeners.listener import replica_of
from trex_paxos.voters.archive.answers import Archive

pytestmark = pytest.mark.compatibility

COMPACTED = 11, "mvcc: required revision has been compacted"


@pytest.fixture
async def old():
    async with open_here() as here:
        yield here


@asynccontextmanager
async def restarted(old, *, wait=True, **options):
    """An endpoint that has loaded a snapshot of all that ``old`` has written."""
    await old.keyspace.driver.snapshot_now(1)
    async with endpoint_of(old.cluster, **options) as new:
        await new.keyspace.linearizable()
        assert replica_of(new.listener).counters["resets"] == 1
        if wait:
            await asyncio.wait_for(new.history.refilled.wait(), PATIENT_S)
        yield new


def revisions(history, first=0):
    return [
        (each.revision, each.previous, [history.encoded(event, True) for event in each.events])
        for each in history.since(first)
    ]


@pytest.mark.parametrize("events_max", [1000, 20])
async def test_it_has_what_an_endpoint_has_that_never_stopped(old, events_max):
    choose = random.Random(events_max)
    commands = [a_command(choose) for _ in range(150)]
    for command in commands:
        if not isinstance(command, KvCompact | LevelRaise):
            await old.keyspace.driver.submit(encode_command(command))
    await old.keyspace.linearizable()
    async with restarted(old, history_events=events_max) as new:
        first = new.history.first
        assert revisions(new.history) == revisions(old.history, first)
        assert first == 0 if events_max == 1000 else 10 < new.history.events <= events_max
        everything = {"key": b"\0", "range_end": b"\0"}
        for revision in range(max(first - 1, 1), new.history.revision, 3):
            found = await new.call("Range", revision=revision, **everything)
            assert found.kvs == (await old.call("Range", revision=revision, **everything)).kvs


async def test_without_the_start_of_the_log_it_begins_at_the_oldest_snapshot(old, monkeypatch):
    gone, base = await old.put(b"a", b"1"), await old.put(b"a", b"2")
    await old.keyspace.driver.snapshot_now(1)
    later = [await old.put(b"a", b"3"), await old.put(b"a", b"4")]
    entries = Archive._entries

    async def from_a_short_log(self, request, cursor):
        if request.past and request.first <= base:
            return await self._offer(request.first, oldest=True), None
        return await entries(self, request, cursor)

    monkeypatch.setattr(Archive, "_entries", from_a_short_log)
    async with restarted(old) as new:
        assert [each.revision for each in new.history.since(0)] == later
        assert (await new.call("Range", key=b"a", revision=base)).kvs[0].value == b"2"
        assert await refusal(new.call("Range", key=b"a", revision=gone)) == COMPACTED
        assert new.history.oldest == base + 1


@pytest.fixture
def log_is_sent(monkeypatch):
    """Archives refuse requests for history until this event is set."""
    event, past = asyncio.Event(), Archive._past

    async def perhaps(self, request: CatchupRequest, cursor):
        return await past(self, request, cursor) if event.is_set() else (AskOther(0, "no"), None)

    monkeypatch.setattr(Archive, "_past", perhaps)
    monkeypatch.setattr(refill, "PAUSE_S", 0.01)
    return event


async def test_it_serves_the_present_while_old_revisions_wait(old, log_is_sent):
    written = [await old.put(b"a", value) for value in (b"1", b"2", b"3")]
    read = {"key": b"a", "revision": written[0]}
    async with restarted(old, wait=False) as new, new.stream("Watch") as stream:
        stream.ask(create_request={"key": b"a", "start_revision": written[0]})
        stream.ask(progress_request={})
        stream.ask(create_request={"key": b"a"})
        assert (await stream.answer()).created and (await stream.answer()).created
        written.append(await new.put(b"a", b"4"))
        present = await stream.answer()
        assert (present.watch_id, present.events[0].kv.value) == (1, b"4")
        both = [{"request_put": {"key": b"b"}}, {"request_range": read}]
        new.keyspace.request_s = 0.01
        assert await refusal(new.call("Txn", success=both)) == (14, "request timed out")
        late = new.call("Range", serializable=True, **read)
        assert await refusal(late) == (14, "request timed out")
        new.keyspace.request_s = PATIENT_S
        reading = asyncio.create_task(new.call("Range", **read))
        assert not (await new.call("Range", key=b"b")).kvs
        log_is_sent.set()
        assert (await reading).kvs[0].value == b"1"
        assert [each.kv.mod_revision for each in (await stream.answer()).events] == written
        assert (await stream.answer()).watch_id == -1


@pytest.mark.parametrize("limit", ["GIVE_UP_S", "REPLAY_SLOTS_MAX"])
async def test_a_watcher_is_told_when_its_revision_will_not_come(
    old, log_is_sent, monkeypatch, limit
):
    first, last = await old.put(b"a"), await old.put(b"a")
    monkeypatch.setattr(refill, limit, 0.2)
    async with restarted(old, wait=False) as new, new.stream("Watch") as stream:
        stream.ask(create_request={"key": b"a", "start_revision": first})
        assert (await stream.answer()).created
        if limit == "REPLAY_SLOTS_MAX":
            log_is_sent.set()
        assert (await stream.answer()).compact_revision == last
