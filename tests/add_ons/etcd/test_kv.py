"""Range, Put, DeleteRange, Txn and Compact, where real etcd cannot judge (test_judge.py)."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from typing import Any

import pytest

from tests.add_ons.etcd.here import PATIENT_S, Here, endpoint_of, open_here
from tests.add_ons.etcd.lagging import late_outcome, paused, refusal
from tests.add_ons.service.testing.test_services import Dice
from tests.testing.test_cluster import Tally
from trex_paxos.admin.authority import read_authority
from trex_paxos.core import request_errors as errors
from trex_paxos.core.access import Grant
from trex_paxos.core.metadata import commands
from trex_paxos.core.metadata.kv.commands import KvGrant, KvRevoke
from trex_paxos.etcd.rpc import RpcCaller
from trex_paxos.etcd.store import history, ranges, slices
from trex_paxos.etcd.store.keyspace import error_of
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.testing.cluster import open_cluster

ALL = {"key": b"\0", "range_end": b"\0"}
TIMED_OUT = (14, "request timed out")
DENIED = (7, "permission denied")
COMPACTED = (11, "mvcc: required revision has been compacted")
ANYBODY = RpcCaller(None, "")


@pytest.fixture
async def here() -> AsyncIterator[Here]:
    async with open_here() as opened:
        yield opened


def put(key: bytes, value: bytes = b"", **fields: Any) -> dict[str, Any]:
    return {"request_put": {"key": key, "value": value, **fields}}


def get(**fields: Any) -> dict[str, Any]:
    return {"request_range": fields}


async def keys(here: Here, **fields: Any) -> list[bytes]:
    return [each.key for each in (await here.call("Range", **ALL, **fields)).kvs]


async def test_the_keys_are_those_of_the_native_client_without_the_clusters_own(here: Here) -> None:
    client = await here.cluster.client()
    await client.put("trex/note", "mine")
    await client.put("native", "é")
    revision = await here.put(b"etcd", b"green")
    await here.put(b"\xff", b"\xfe")
    entry = await client.get("etcd")
    assert (entry.value, entry.slot) == ("green", revision)
    assert await keys(here) == [b"etcd", b"native", b"\xff"]
    assert (await here.call("Range", key=b"native")).kvs[0].value == "é".encode()
    assert not (await here.call("Range", key=b"trex/note")).count
    assert await refusal(here.put(b"trex/note")) == DENIED
    assert (await here.call("DeleteRange", Grant("w", "writer"), **ALL)).deleted == 3
    assert (await client.get("trex/note")).value == "mine"
    await here.keyspace.serializable()
    changed = {event.key for each in here.history.since(0) for event in each.events}
    assert changed == {b"etcd", b"native", b"\xff"}


async def test_a_read_in_a_hole_gives_the_state_then(here: Here) -> None:
    first = await here.put(b"a", b"1")
    await here.keyspace.write(KvGrant(60), ANYBODY)
    hidden = await (await here.cluster.client()).put("trex/note", "")
    done = await here.call("Txn", success=[get(key=b"a"), put(b"a", b"2")])
    assert done.responses[0].response_range.header.revision == hidden.slot
    for revision in range(first, done.header.revision):
        assert (await here.call("Range", key=b"a", revision=revision)).kvs[0].value == b"1"


async def test_each_limit_of_a_request_is_named(here: Here) -> None:
    nested: dict[str, Any] = {"success": [put(b"deep")]}
    for _ in range(15):
        nested = {"success": [{"request_txn": nested}]}
    await here.call("Txn", **nested)
    await here.put(b"large", bytes((3 << 19) - 20))
    large = bytes(3 << 19)
    for call, text in (
        (here.put(b"a", large), "request is too large"),
        (here.call("Txn", success=[put(b"a", large)]), "request is too large"),
        (here.put(b"k" * 1025), "1024 bytes"),
        (here.call("Txn", success=[{"request_txn": nested}]), "at most 16 deep"),
        (here.call("Txn", success=[get(key=b"a")] * 2049), "at most 2048 operations"),
        (here.call("Txn", success=[put(b"a")] * 5000), "at most 2048 operations"),
        (here.call("Txn", compare=[{"key": b"a", "target": 9}]), "unknown target"),
        (here.call("Range", key=b"a", sort_order=3), "invalid sort option"),
        (here.call("Txn", failure=[get(key=b"a", sort_target=-1)]), "invalid sort option"),
    ):
        code, said = await refusal(call)
        assert (code, text in said) == (3, True), said
    assert await keys(here) == [b"deep", b"large"]


async def test_a_full_cluster_says_so_in_etcds_words_and_logs_why(
    here: Here, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(commands, "CONFIG_KEYS_MAX", 0)
    assert await refusal(here.put(b"a")) == (8, "mvcc: database space exceeded")
    logged = [vars(each)["trex_fields"] for each in caplog.records if each.name == "trex.etcd"]
    assert logged == [{"why": "over 0 configuration keys"}]


async def test_as_in_etcd_a_put_may_follow_a_deletion_without_an_end(here: Here) -> None:
    await here.put(b"a")
    await here.call("Txn", success=[{"request_delete_range": ALL}, put(b"b")])
    assert await keys(here) == [b"b"]


# --- long reads ---------------------------------------------------------------------------------


async def test_a_long_read_goes_in_slices_and_sees_one_state(
    here: Here, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ranges, "SLICE_ROWS", 16)
    monkeypatch.setattr(ranges, "_ROW_BYTES", 64)
    monkeypatch.setattr(history, "SLICE_ROWS", 16)
    monkeypatch.setattr(slices, "perf_counter", lambda: 0)  # no turn is ever used up
    values = {b"%03d" % number: b"%d" % (number * 7 % 10) for number in range(400)}
    done = await here.call("Txn", success=[put(*each) for each in values.items()])
    await here.call("DeleteRange", key=b"1", range_end=b"3")
    await here.keyspace.serializable()
    old = {"revision": done.header.revision, "serializable": True}
    by_value = sorted(values, key=values.__getitem__, reverse=True)
    for fields, wanted, least in (
        ({"limit": 1}, [b"000"], 20),  # undoing 200 deletions
        ({}, [*values], 20),
        ({"sort_target": 4, "sort_order": 2}, by_value, 40),
        ({"sort_target": 4, "sort_order": 2, "limit": 50}, by_value[:50], 20),
    ):
        reading, turns = asyncio.create_task(keys(here, **old, **fields)), 0
        while not reading.done():
            await asyncio.sleep(0)
            turns += 1
        assert (reading.result(), turns >= least) == (wanted, True)
    page = here.call("Range", key=b"200", range_end=b"\0", limit=3, **old)
    with pytest.raises(StopIteration) as ended:  # the state was kept, so a page is one slice
        page.send(None)
    assert (ended.value.value.count, ended.value.value.more) == (200, True)


async def test_a_request_is_limited_in_what_it_reads(
    here: Here, monkeypatch: pytest.MonkeyPatch
) -> None:
    await here.call("Txn", success=[put(b"%d" % each, bytes(100)) for each in range(100)])
    monkeypatch.setattr(ranges, "RESPONSE_BYTES_MAX", 15_000)
    monkeypatch.setattr(ranges, "READ_ROWS_MAX", 1000)
    assert len(await keys(here)) == 100
    code, text = await refusal(here.call("Txn", success=[get(**ALL)] * 2))
    assert (code, text.split(".")[0]) == (8, "a response has at most 15000 bytes")
    code, text = await refusal(here.call("Txn", success=[get(**ALL, min_mod_revision=999)] * 10))
    assert (code, text.split(".")[0]) == (8, "one request reads at most 1000 keys")
    code, text = await refusal(here.call("Txn", success=[put(b"a"), get(**ALL), get(**ALL)]))
    assert code == 13 and text.endswith("The writes of this request were applied")


# --- an endpoint that is behind or ahead ----------------------------------------------------------


async def test_an_endpoint_sees_its_own_writes_and_others_only_after_a_barrier(here: Here) -> None:
    await here.put(b"a", b"1")
    await here.keyspace.serializable()
    async with endpoint_of(here.cluster) as other:
        assert await keys(other, serializable=True) == [b"a"]  # not before it has caught up
        async with paused(here):
            told = await other.put(b"b")
            assert await keys(here, serializable=True) == [b"a"]
            in_txn = await here.call("Txn", success=[get(**ALL, serializable=True)])
            assert in_txn.responses[0].response_range.count == 1
            waiting = [
                asyncio.create_task(each)
                for each in (
                    here.call("Range", key=b"b"),
                    here.call("Range", key=b"b", serializable=True, revision=told),
                    here.call("Txn", compare=[{"key": b"b", "version": 1}]),
                )
            ]
            own = await here.put(b"c")  # it needs no keys, so it does not wait
            assert here.keyspace.header().revision == own > here.keyspace.state.revision
            waiting.append(asyncio.create_task(here.call("Range", key=b"c", serializable=True)))
            await other.put(b"d")
        await asyncio.wait(waiting)
    assert [each.exception() for each in waiting] == [None] * 4
    plain, old, compared, mine = (each.result() for each in waiting)
    assert (plain.count, old.count, compared.succeeded, mine.count) == (1, 1, True, 1)


@pytest.mark.parametrize("later", [6, 20])
async def test_an_answer_is_of_its_slot_however_many_later_ones_were_applied(later: int) -> None:
    async with open_here(history_events=6) as here:
        await here.keyspace.write(KvGrant(60, 77), ANYBODY)
        await here.put(b"a", b"before", lease=77)
        with late_outcome(here) as (came, passes):
            steps = [put(b"a", b"then", lease=77, prev_kv=True), get(**ALL)]
            compare = [{"key": b"a", "target": 4, "lease": 77}]
            call = asyncio.create_task(here.call("Txn", compare=compare, success=steps))
            await came.wait()
            await here.keyspace.write(KvRevoke(77), ANYBODY)
            await here.keyspace.write(KvGrant(60, 77), ANYBODY)
            for number in range(later):
                newest = await here.put(b"%d" % number, lease=77)
            await here.call("Compact", revision=newest)
            await here.keyspace.serializable()
            passes.set()
        if later > 12:  # more than may be kept for it
            assert await refusal(call) == TIMED_OUT
        else:
            await asyncio.wait([call])
            assert call.exception() is None
            written, read = call.result().responses
            found = (written.response_put.prev_kv, *read.response_range.kvs)
            assert [(each.value, each.lease) for each in found] == [(b"before", 77), (b"then", 77)]
        assert here.history.events == 6


async def test_a_large_deletion_is_answered_in_slices(
    here: Here, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = sorted([b"k%d" % n for n in range(20)] + [b"k1\xff", b"\xff"])
    await here.call("Txn", success=[put(name, name) for name in (b"a", *names)])
    monkeypatch.setattr(commands, "TXN_ROWS_MAX", 5)
    monkeypatch.setattr("trex_paxos.etcd.store.answers.SLICE_ROWS", 3)
    delete = {"request_delete_range": {"key": b"k", "range_end": b"\0", "prev_kv": True}}
    done = await here.call("Txn", success=[delete, delete, get(**ALL)])
    first, again = (each.response_delete_range for each in done.responses[:2])
    assert (first.deleted, [each.value for each in first.prev_kvs]) == (22, names)
    assert (again.deleted, len(again.prev_kvs)) == (0, 0)
    assert [each.key for each in done.responses[2].response_range.kvs] == [b"a"]


async def test_a_write_with_a_read_beyond_the_history_is_not_applied() -> None:
    async with open_here(history_events=2) as here:
        first, *_ = [await here.put(b"a") for _ in range(5)]
        await here.keyspace.serializable()
        steps = [put(b"b"), get(key=b"a", revision=first)]
        assert await refusal(here.call("Range", key=b"a", revision=first)) == COMPACTED
        assert await refusal(here.call("Txn", success=steps)) == COMPACTED
        assert await keys(here) == [b"a"]
        await here.call("Txn", success=[put(b"c")], failure=steps)
        assert await keys(here) == [b"a", b"c"]


# --- failures -----------------------------------------------------------------------------------


async def test_without_voters_only_serializable_reads_are_answered(here: Here) -> None:
    await here.put(b"a")
    await here.keyspace.linearizable()
    await here.cluster.stop(1)
    async with endpoint_of(here.cluster, request_s=0.05) as new:
        here.keyspace.request_s, here.keyspace.driver = 0.05, new.keyspace.driver
        assert await keys(here, serializable=True) == [b"a"]
        assert await refusal(keys(here)) == await refusal(keys(new, serializable=True)) == TIMED_OUT
        assert await refusal(here.put(b"b")) == await refusal(new.put(b"b")) == (14, "no leader")
        assert not new.keyspace.has_leader
        new.keyspace._started_s = time.monotonic()
        assert new.keyspace.may_have_leader(), "a watch that returns after a restart goes on"
        new.keyspace._started_s -= 3
        assert not new.keyspace.may_have_leader()


async def test_a_write_without_an_answer_has_timed_out(here: Here) -> None:
    await here.put(b"a")
    async with paused(here):
        here.keyspace.request_s = 0.05
        with pytest.MonkeyPatch.context() as patch:  # it gets the answer, but not the slot
            submit = here.keyspace.driver.submit
            patch.setattr(here.keyspace.driver, "submit", lambda data, _: submit(data, PATIENT_S))
            assert await refusal(here.put(b"b", prev_kv=True)) == TIMED_OUT
        assert await refusal(keys(here, serializable=True)) == TIMED_OUT
    here.keyspace.request_s = PATIENT_S
    assert await keys(here, serializable=True) == [b"a", b"b"]


async def test_an_endpoint_that_never_writes_hears_of_the_leader() -> None:
    async with open_here(driver=False) as here, asyncio.timeout(PATIENT_S):
        while not here.keyspace.has_leader:
            await here.keyspace.linearizable()


def test_only_what_surely_was_not_done_is_no_leader() -> None:
    unsure = (
        errors.OutcomeUnknown("", None, ""),
        errors.Compacted(),
        errors.Failed("failed"),
        errors.TrexError(),
    )
    assert {error_of(each).text for each in unsure} == {"etcdserver: request timed out"}
    sure = errors.NoQuorum(), errors.Unavailable()
    assert {error_of(each).text for each in sure} == {"etcdserver: no leader"}


async def test_cancelled_calls_disturb_no_others(here: Here) -> None:
    await here.put(b"first")
    calls = [asyncio.create_task(here.put(b"%03d" % each, prev_kv=True)) for each in range(300)]
    for call in calls[::-3]:
        await asyncio.sleep(0)
        call.cancel()
    await asyncio.wait(calls)
    done = {b"%03d" % at for at, call in enumerate(calls) if not call.cancelled() and call.result()}
    assert 200 <= len(done) < 300
    assert done <= set(await keys(here))
    assert {each.version for each in (await here.call("Range", **ALL)).kvs} == {1}


# --- rights -------------------------------------------------------------------------------------


async def test_a_caller_has_what_both_certificates_allow(here: Here) -> None:
    cluster, base = read_cluster(here.cluster.config_path)
    folder = here.cluster.credentials("limited")
    read_authority(base, cluster).issue(Grant("limited", "writer", ("a/", "b/")), folder)
    caller, reader = Grant("c", "writer", ("a/x", "c/")), Grant("r", "reader")
    async with endpoint_of(
        here.cluster, driver=await here.cluster.driver(credentials=folder)
    ) as to:
        await to.put(b"b/1")
        await to.put(b"a/x\xff", grant=caller)
        assert (await to.call("Txn", reader, success=[get(key=b"b/1")])).succeeded
        for call in (
            to.put(b"c/1", grant=caller),
            to.put(b"b/1", grant=caller),
            to.put(b"b/1", grant=reader),
            to.call("Txn", caller, failure=[{"request_txn": {"success": [put(b"a/y")]}}]),
            to.call("DeleteRange", **ALL),
            to.call("Compact", revision=1),
        ):
            assert await refusal(call) == DENIED
        await to.keyspace.write(KvGrant(60, 77), ANYBODY)
        await to.put(b"a/y", lease=77)
        for grant in (caller, reader, Grant("apart", "writer", ("z",))):
            assert await refusal(to.keyspace.write(KvRevoke(77), RpcCaller(grant, ""))) == DENIED
        await to.keyspace.write(KvRevoke(77), RpcCaller(Grant("wide", "writer", ("a",)), ""))
        assert await keys(to) == [b"a/x\xff", b"b/1"]


async def test_without_credentials_it_reads_and_says_how_to_write() -> None:
    async with open_here(driver=False) as here:
        assert (await here.call("Txn", success=[get(key=b"a")])).succeeded
        code, text = await refusal(here.put(b"a"))
        assert (code, "trex cert issue --role writer etcd" in text) == (7, True)


# --- other clusters -----------------------------------------------------------------------------


async def test_it_serves_the_cluster_of_a_service() -> None:
    async with open_cluster(service=Dice) as cluster, endpoint_of(cluster) as here:
        await here.put(b"a", b"1")
        await (await cluster.service(deadline_s=PATIENT_S)).roll()
        assert (await here.call("Put", key=b"a", prev_kv=True)).prev_kv.value == b"1"


async def test_a_cluster_of_an_own_machine_is_refused_and_gets_no_command() -> None:
    async with open_cluster(machine=Tally) as cluster, endpoint_of(cluster) as here:
        for call in (here.put(b"a"), keys(here), keys(here, serializable=True)):
            code, text = await refusal(call)
            assert (code, "runs a custom Machine" in text) == (9, True)


async def test_the_deletion_of_a_range_may_take_longer_the_more_keys_there_are(here, monkeypatch):
    await here.put(b"a")
    await here.keyspace.linearizable()
    driver, waits = here.keyspace.driver, []
    submit = driver.submit
    monkeypatch.setattr(driver, "submit", lambda data, s: waits.append(s) or submit(data, s))
    prefix = {"key": b"b", "range_end": b"c"}
    await here.call("DeleteRange", key=b"b")
    await here.call("DeleteRange", **prefix)
    await here.call(
        "Txn", failure=[{"request_txn": {"success": [{"request_delete_range": prefix}]}}]
    )
    assert here.keyspace.request_s == waits[0] < waits[1] == waits[2]
