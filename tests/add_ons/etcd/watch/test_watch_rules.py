"""Each rule of etcd's ``Watch``, and what a watcher may cost."""

from __future__ import annotations

import asyncio
import itertools

import pytest

from tests.add_ons.etcd.watch.scripted import read, scripted
from tests.core.metadata.key_ranges import is_within
from tests.helpers.work import Work
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata.commands import ConfigPut
from trex_paxos.core.metadata.kv.commands import KvCompact, KvDelete, KvGrant, KvPut, KvTxn
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.store import history
from trex_paxos.etcd.watch import hub, streams
from trex_paxos.etcd.watch.index import RangeIndex

MIB = 1 << 20
ALL = {"range_end": b"\0"}


@pytest.fixture
async def at():
    async with scripted() as made:
        yield made


def revisions(responses):
    return [event.kv.mod_revision for response in responses for event in response.events]


def progress(responses):
    return [
        (each.watch_id, each.header.revision)
        for each in responses
        if not (each.events or each.created or each.canceled)
    ]


# --- requests -----------------------------------------------------------------------------------


async def test_a_diverged_endpoint_ends_its_watches_and_refuses_reads(at):
    stream = await at.stream()
    await at.watch(stream, b"a")
    at.script.differences.why = "differs from the voters"
    at.history.moved(plans_changed=False)
    await at.settle()
    assert stream.task.done() and at.hub.watchers == 0
    assert at.keyspace.serializable_now() is None
    for refused in (stream.answer, at.keyspace.serializable):
        with pytest.raises(RpcError) as raised:
            await refused()
        assert raised.value.code == Code.UNAVAILABLE

    at.script.differences.why = ""
    at.history.moved(plans_changed=False)
    stream = await at.stream()
    await at.watch(stream, b"a")
    revision = at.put(b"a")
    assert revisions(await at.answers(stream)) == [revision]


async def test_ids_count_from_0_on_each_stream_and_skip_given_ones(at):
    revision = at.put(b"a")
    for stream in (await at.stream(), await at.stream()):
        made = [(await at.watch(stream, b"a", watch_id=given))[0] for given in (0, 1, 0, 7, 0)]
        assert [each.watch_id for each in made] == [0, 1, 2, 7, 3]
        assert {(each.created, each.header.revision) for each in made} == {(True, revision)}


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"range_end": b"b"}, "mvcc: watcher range is empty"),
        ({"range_end": b"a", "watch_id": 5}, "mvcc: watcher range is empty"),
        ({"watch_id": 5}, "mvcc: duplicate watch ID provided on the WatchStream"),
    ],
)
async def test_a_refusal_leaves_the_stream_as_it_was(at, fields, reason):
    stream = await at.stream()
    await at.watch(stream, b"b", watch_id=5)
    (no,) = await at.watch(stream, b"b", **fields)
    assert (no.watch_id, no.created, no.canceled, no.cancel_reason) == (-1, True, True, reason)
    at.put(b"b")
    assert [each.watch_id for each in await at.answers(stream)] == [5]


async def test_a_caller_with_all_watchers_leaves_a_share_for_another(at, monkeypatch):
    monkeypatch.setattr(streams, "WATCHERS_MAX", 32)
    for name, allowed in (("greedy", 32), ("other", 1)):
        stream = await at.stream(Grant(name, "reader"))
        refused = [(await at.watch(stream, b"a"))[0].canceled for _ in range(allowed + 1)]
        assert refused == allowed * [False] + [True]


async def test_the_limits_refuse_by_name_and_places_come_back(at, monkeypatch):
    monkeypatch.setattr(streams, "STREAM_WATCHERS_MAX", 2)
    monkeypatch.setattr(streams, "WATCHERS_MAX", 3)
    one, other = await at.stream(), await at.stream()
    said = [(await at.watch(each, b"a"))[0] for each in (one, one, one, other, other)]
    assert [each.canceled for each in said] == [False, False, True, False, True]
    assert "a stream may have 2 (STREAM_WATCHERS_MAX)" in said[2].cancel_reason
    assert "an endpoint may have 3 (WATCHERS_MAX)" in said[4].cancel_reason
    one.task.cancel()
    await at.settle()
    assert not (await at.watch(other, b"a"))[0].canceled
    assert at.hub.watchers == len(at.hub.live.items[b"a", b""]) == 2


async def test_a_cancel_is_answered_once_and_frees_the_id(at):
    stream = await at.stream()
    await at.watch(stream, b"a", watch_id=4)
    stream.block()
    at.put(b"a")
    for number in (4, 4, 9):
        stream.ask(cancel_request={"watch_id": number})
    stream.ask()
    (ended,) = await at.answers(stream)
    assert (ended.watch_id, ended.canceled, ended.compact_revision) == (4, True, 0)
    stream.block(False)
    at.put(b"a")
    assert [each.watch_id for each in await at.watch(stream, b"b", watch_id=4)] == [4]


async def test_it_goes_on_after_the_client_has_closed_its_half(at):
    stream = await at.stream()
    await at.watch(stream, b"a")
    stream.close_half()
    await at.settle()
    revision = at.put(b"a")
    assert revisions(await at.answers(stream)) == [revision]


async def test_a_client_that_does_not_read_gets_few_answers(at):
    stream = await at.stream()
    stream.block()
    for _ in range(1000):
        stream.ask(create_request={"key": b"b", "range_end": b"a"})
    assert len(await at.answers(stream)) == streams.UNREAD_ANSWERS_MAX
    stream.block(False)
    assert len(await at.answers(stream)) == 1000 - streams.UNREAD_ANSWERS_MAX


# --- where a watcher starts ---------------------------------------------------------------------


async def test_starts_in_the_past_in_a_hole_and_in_the_future(at):
    first = at.put(b"a")
    second = at.write(KvGrant(5), KvGrant(5), KvPut(b"a", b""))
    starts = {0: 2, 1: 0, first: 0, first + 1: 1, second: 1, second + 1: 2, second + 2: 3}
    opened = {start: await at.stream() for start in starts}
    said = {start: await at.watch(opened[start], b"a", start_revision=start) for start in starts}
    written = [first, second, at.put(b"a"), at.put(b"a")]
    for start, skipped in starts.items():
        assert said[start][0].created and not said[start][0].events
        assert revisions(said[start] + await at.answers(opened[start])) == written[skipped:]


async def test_a_watcher_without_a_start_begins_after_what_was_told(at):
    stream = await at.stream()
    told = at.keyspace._told = at.history.revision + 1  # answered, and not applied here yet
    (created,) = await at.watch(stream, b"a")
    stream.ask(progress_request={})
    assert created.header.revision == told and not await at.answers(stream)
    assert at.put(b"a") == told
    said = await at.answers(stream)
    assert (revisions(said), progress(said)) == ([], [(-1, told)])


@pytest.mark.parametrize("below", [1, 1000])
async def test_below_the_compaction_mark_it_is_created_and_then_cancelled(at, below):
    at.put(b"a")
    mark = at.put(b"a")
    at.write(KvCompact(mark))
    stream = await at.stream()
    created, ended = await at.watch(stream, b"a", start_revision=mark - below)
    assert created.created and not created.canceled
    assert (ended.watch_id, ended.canceled, ended.compact_revision) == (0, True, mark)
    assert revisions(await at.watch(stream, b"a", start_revision=mark)) == [mark]
    stream.ask(cancel_request={"watch_id": 0})
    assert [(each.watch_id, each.canceled) for each in await at.answers(stream)] == [(0, True)]


async def test_a_start_in_the_hole_before_the_compaction_mark_misses_nothing(at):
    seen = at.put(b"a")
    mark = at.write(KvGrant(5), ConfigPut("trex/hidden", "x"), KvGrant(5), KvPut(b"a", b""))
    at.write(KvCompact(mark))
    for start in range(seen + 1, mark + 1):
        said = await at.watch(await at.stream(), b"a", start_revision=start)
        assert revisions(said) == [mark] and not any(each.canceled for each in said)
    _, ended = await at.watch(await at.stream(), b"a", start_revision=seen)
    assert ended.compact_revision == mark


async def test_the_revision_of_the_empty_store_is_no_hole(at):
    empty = at.history.revision
    mark = at.write(KvGrant(5), KvPut(b"a", b""))
    at.write(KvCompact(mark))
    _, ended = await at.watch(await at.stream(), b"a", start_revision=empty)
    assert ended.compact_revision == mark
    assert revisions(await at.watch(await at.stream(), b"a", start_revision=empty + 1)) == [mark]


async def test_a_jump_cancels_only_those_that_miss_events(at):
    stream = await at.stream()
    await at.watch(stream, b"a")
    await at.watch(stream, b"a", start_revision=at.history.revision + 2)
    last = at.write(KvPut(b"a", b"1"), KvPut(b"a", b"2"), by_snapshot=True)
    ended, served = await at.answers(stream)
    assert (ended.watch_id, ended.compact_revision) == (0, last)
    assert (served.watch_id, revisions([served])) == (1, [last])


async def test_after_a_snapshot_it_may_start_at_the_revision_of_a_read(at):
    at.put(b"gone")
    last = at.write(KvTxn(then=(KvPut(b"a", b"1"), KvDelete(b"gone"))), by_snapshot=True)
    _, found = await at.watch(await at.stream(), b"", start_revision=last, prev_kv=True, **ALL)
    events = [(each.type, each.kv.key, each.HasField("prev_kv")) for each in found.events]
    assert events == [(0, b"a", False), (1, b"gone", False)]


# --- events -------------------------------------------------------------------------------------


async def test_filters_prev_kv_and_hidden_keys(at):
    stream = await at.stream()
    for fields in ({}, {"prev_kv": True}, {"filters": [0]}, {"filters": [1]}, {"filters": [0, 1]}):
        await at.watch(stream, b"", **ALL, **fields)
    at.write(KvPut(b"a", b"1"), ConfigPut("trex/x", "1"), KvPut(b"a", b"2"), KvDelete(b"a"))
    said = {
        each.watch_id: [(event.type, event.kv.value, event.prev_kv.value) for event in each.events]
        for each in await at.answers(stream)
    }
    assert said == {
        0: [(0, b"1", b""), (0, b"2", b""), (1, b"", b"")],
        1: [(0, b"1", b""), (0, b"2", b"1"), (1, b"", b"2")],
        2: [(1, b"", b"")],
        3: [(0, b"1", b""), (0, b"2", b"")],
    }


async def test_bounds_that_are_longer_than_any_key(at):
    stream, longest = await at.stream(), b"k" * 1024
    await at.watch(stream, longest + b"k" * 5000)
    await at.watch(stream, longest, range_end=longest + b"\0" * 5000)
    at.put(longest)
    assert [each.watch_id for each in await at.answers(stream)] == [1]


async def test_at_most_a_mebibyte_of_whole_revisions_goes_together(at):
    live, late = await at.stream(), await at.stream()
    await at.watch(live, b"", prev_kv=True, **ALL)
    both = KvTxn(then=(KvPut(b"a", bytes(100_000)), KvPut(b"b", bytes(100_000))))
    last = at.write(*[both] * 9)
    caught_up = await at.watch(late, b"", start_revision=1, prev_kv=True, **ALL)
    for said in (caught_up[1:], read(live)):
        assert revisions(said) == sorted([*range(last - 8, last + 1)] * 2)
        assert len(said) < 9 and max(each.ByteSize() for each in said) <= MIB
        assert all(len(each.events) % 2 == 0 for each in said)
        assert all(each.header.revision == revisions([each])[-1] for each in said)


async def test_a_large_revision_is_split_only_with_fragment(at):
    at.write(*[KvPut(b"%d" % number, bytes(900_000)) for number in range(5)])
    stream = await at.stream()
    for fragment in (False, True):
        await at.watch(stream, b"", prev_kv=True, fragment=fragment, **ALL)
    at.write(KvDelete(b"\0", b"\0"))
    said = [(each.watch_id, len(each.events), each.fragment) for each in await at.answers(stream)]
    assert said == [(0, 5, False), (1, 2, True), (1, 2, True), (1, 1, False)]


async def test_a_watcher_that_is_not_read_keeps_its_place_until_the_history_drops_it():
    async with scripted(history_events=4) as at:
        slow, quick = await at.stream(), await at.stream()
        for stream, key in ((slow, b"a"), (slow, b"quiet"), (quick, b"a")):
            await at.watch(stream, key)
        for count in (4, 9):
            slow.block()
            last = at.write(*[KvPut(b"a", b"")] * count)
            written = [*range(last - count + 1, last + 1)]
            assert revisions(await at.answers(quick)) == written, "more than the history keeps"
            assert not read(slow)
            slow.block(False)
            said = await at.answers(slow)
            assert revisions(said) == (written if count == 4 else [])
        assert [(each.watch_id, each.compact_revision) for each in said] == [(0, last - 3)]
        assert revisions(await at.watch(slow, b"a", start_revision=last - 3)) == written[-4:]


async def test_the_hub_keeps_only_so_much_for_itself(at, monkeypatch):
    monkeypatch.setattr(hub, "UNSENT_BYTES_MAX", 1000)
    stream = await at.stream()
    await at.watch(stream, b"a")
    written = [at.put(b"a", bytes(600)) for _ in range(20)]
    assert len(at.hub._unsent) == 2
    assert revisions(await at.answers(stream)) == written


# --- progress -----------------------------------------------------------------------------------


async def test_progress_comes_after_all_events_and_once_for_each_request(at):
    stream = await at.stream()
    await at.watch(stream, b"a")
    stream.block()
    at.put(b"a")
    last = at.put(b"other")
    stream.ask(progress_request={})
    stream.ask(progress_request={})
    assert not await at.answers(stream)
    stream.block(False)
    event, *rest = await at.answers(stream)
    assert event.events and progress(rest) == [(-1, last)] * 2


async def test_progress_is_never_before_the_start_of_a_watcher(at):
    stream, now = await at.stream(), at.put(b"a")
    await at.watch(stream, b"a", start_revision=now + 1)
    stream.ask(progress_request={})
    assert progress(await at.answers(stream)) == [(-1, now)]
    await at.watch(stream, b"a", start_revision=now + 2)
    stream.ask(progress_request={})
    assert not await at.answers(stream)
    stream.ask(cancel_request={"watch_id": 1})
    assert progress(await at.answers(stream)) == [(-1, now)]


async def test_progress_notify_is_for_quiet_watchers_every_five_seconds(at, monkeypatch):
    loop, timers = asyncio.get_running_loop(), []

    def call_later(seconds, callback):
        timers.append((seconds, callback))
        return asyncio.Handle(callback, (), loop)

    async def after_five_seconds():
        ((seconds, callback),) = timers
        assert seconds == 5
        timers.clear()
        callback()
        return sorted(progress(await at.answers(stream)))

    monkeypatch.setattr(loop, "call_later", call_later)
    stream = await at.stream()
    await at.watch(stream, b"a", progress_notify=True)
    await at.watch(stream, b"b", progress_notify=True)
    await at.watch(stream, b"b")
    await at.watch(stream, b"b", progress_notify=True, start_revision=1000)
    last = at.put(b"a")
    await at.settle()
    assert await after_five_seconds() == [(1, last)]
    assert await after_five_seconds() == [(0, last), (1, last)]
    monkeypatch.undo()


# --- costs --------------------------------------------------------------------------------------


def test_the_index_finds_exactly_the_ranges_that_hold_a_key():
    letters = (b"\0", b"\1", b"a", b"\xff")
    keys = [b"".join(each) for n in (1, 2, 3) for each in itertools.product(letters, repeat=n)]
    ranges = [(key, end) for key in keys for end in (b"", *keys) if end in b"\0" or key < end]
    index = RangeIndex()
    for bounds in ranges:
        index.add(bounds, 1)
    for key in keys:
        assert sorted(index.holding(key)[0]) == sorted(b for b in ranges if is_within(key, *b))
    for bounds in ranges:
        index.remove(bounds, 1)
    assert not any(vars(index).values())


async def lines_of_a_put(at, key):
    with Work() as work:
        at.put(key)
        await at.settle()
    return work.lines


async def test_watchers_of_other_keys_and_ranges_cost_an_event_nothing(at):
    stream = await at.stream()
    await at.watch(stream, b"k/0000/", range_end=b"k/00000")
    alone = await lines_of_a_put(at, b"k/0000/a")
    for number in range(1, 3000):
        key = b"k/%04d" % number
        stream.ask(create_request={"key": key + b"/", "range_end": key + b"0"})
        stream.ask(create_request={"key": key})
    await at.settle()
    assert at.hub.watchers == 5999
    assert await lines_of_a_put(at, b"k/0000/b") < 1.2 * alone


async def test_an_event_is_encoded_once_and_costs_each_watcher_little(at, monkeypatch):
    encoded, message = [], history.leased_key_value
    monkeypatch.setattr(history, "leased_key_value", lambda *of: encoded.append(1) or message(*of))
    opened = [await at.stream() for _ in range(20)]
    for stream in opened * 50:
        stream.ask(create_request={"key": b"a"})
    await at.settle()
    sent = []
    for stream in opened:
        stream.send = sent.append
    assert await lines_of_a_put(at, b"a") < 25 * 1000
    assert (len(sent), len(encoded)) == (1000, 1)


async def test_catching_up_leaves_turns_to_others(at):
    for first in range(0, 4000, 1000):
        at.write(KvTxn(then=tuple(KvPut(b"%d" % key, b"") for key in range(first, first + 1000))))
    opened = [await at.stream() for _ in range(8)]
    for stream in opened:
        stream.ask(create_request={"start_revision": 1, **ALL})
    longest = 0
    while any(stream.responses.qsize() < 5 for stream in opened):
        with Work() as work:
            await asyncio.sleep(0)
        longest = max(longest, work.lines)
    assert longest < 60_000
    assert {len(revisions(read(stream))) for stream in opened} == {4000}
