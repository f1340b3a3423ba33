"""A watch yields what a listener's subscription yields, whatever happens to its connections."""

from __future__ import annotations

import asyncio
import gc
import itertools
import socket

import pytest

from tests.add_ons.etcd.here import PATIENT_S
from tests.client.watch.ports import KINDS, following
from trex_paxos import connect, connect_blocking, listeners, voters
from trex_paxos.client.watch import etcd_port, follower, http_port, watches
from trex_paxos.client.watch.position import WatchPosition, WholeState
from trex_paxos.listeners.http import events
from trex_paxos.listeners.options import ListenerOptions
from trex_paxos.voters import (
    Change,
    CompactedError,
    ConfigEntry,
    ConfigError,
    Lagged,
    Progress,
    Reset,
    SlotChanges,
    Unavailable,
    do,
)

both = pytest.mark.parametrize("kind", KINDS)


def keys(delivery):
    return [change.key.rpartition("/")[2] for change in delivery.changes]


async def forgetful(ports, kind):
    """A port that has lost all earlier changes of the test's prefix."""
    address = await ports.serve(
        kind, follower=ListenerOptions(changes_kept_max=1), history_events=1
    )
    for number in range(3):
        await ports.admin.put("other", str(number))
    await ports.here.listener.barrier(PATIENT_S)
    return address


def test_clients_and_listeners_have_the_same_types():
    for name in ("Change", "CompactedError", "Lagged", "Progress", "Reset", "SlotChanges"):
        assert getattr(voters, name) is getattr(listeners, name)


@both
async def test_it_yields_what_a_subscription_yields(ports, kind):
    admin, p = ports.admin, ports.prefix + "é &+\n"
    client = await ports.client(ports.issue(read_prefixes=(ports.prefix,)))
    via = await ports.serve(kind)
    expected = ports.here.listener.changes(prefix=p, kind="config" if kind == "etcd" else None)
    async with client.watch(p, via=via) as watch:
        assert (watch.via, watch.keys_only) == (via, kind == "etcd")
        lease = (await admin.grant(3_600_000)).slot
        await admin.put(p + "a", "1\u2028\r\n")
        await admin.put("elsewhere", "1")
        await admin.put(p + "a", b"\xff")
        await admin.txn(then=[do.put(p + "c", ""), do.put(p + "b", "2", lease=lease)])
        await admin.join(p + "m", zone="z", attributes={"x": "y"}, tokens=[2**63 + 1], lease=lease)
        await admin.revoke(lease)
        last = (await admin.delete(p + "a")).slot
        while watch.slot < last:
            due = await following(expected)
            assert due.writer == "admin"
            if kind == "etcd":  # its events have no names
                due = SlotChanges(due.slot, due.changes)
            assert await following(watch) == due


@both
async def test_a_slot_of_the_future_is_warned_of(ports, kind, monkeypatch):
    logged = asyncio.Queue()
    monkeypatch.setattr(follower.AHEAD_LOG, "handle", logged.put_nowait)
    slot = (await ports.admin.put(ports.prefix + "a", "1")).slot
    via = await ports.serve(kind)
    await ports.here.listener.barrier(PATIENT_S)
    async with ports.admin.watch(ports.prefix, via=via, since=slot) as watch:
        await ports.admin.put(ports.prefix + "a", "2")
        await following(watch)
    assert logged.empty()
    async with ports.admin.watch(ports.prefix, via=via, since=10**10):
        record = await asyncio.wait_for(logged.get(), PATIENT_S)
    assert record.levelname == "WARNING" and "10000000000" in record.trex_fields["why"]


async def test_the_http_port_shows_leases_and_locks(ports):
    via = await ports.serve("http")
    expected = ports.here.listener.changes()
    async with (await ports.client()).watch(via=via) as watch:
        async with ports.admin.election("e", "me", ttl_ms=3_600_000):
            pass
        last, kinds = (await ports.admin.put("end", "")).slot, set()
        while watch.slot < last:
            delivery = await following(watch)
            assert delivery == await following(expected)
            kinds |= {change.kind for change in delivery.changes}
    assert kinds == {"config", "lease", "claim"}


@both
async def test_since(ports, kind, monkeypatch):
    monkeypatch.setattr(etcd_port, "PAGE_KEYS", 2)
    via, client, p = await ports.serve(kind, None), await ports.client(), ports.prefix
    slots = [(await ports.admin.put(p + key, key)).slot for key in "cba"]
    await ports.here.listener.barrier(PATIENT_S)
    async with client.watch(p, via=via, since=0, progress=True) as watch:
        assert watch.slot == 0
        whole = await following(watch)
        assert (type(whole), whole.from_slot, keys(whole)) == (Reset, 0, ["a", "b", "c"])
        assert await following(watch) == Progress(whole.to_slot) == Progress(watch.slot)
    async with client.watch(p, via=via, since=slots[0]) as watch:
        assert [(await following(watch)).slot for _ in "ba"] == slots[1:]
    ahead = ports.here.listener.applied + 2
    async with client.watch(p, via=via, since=ahead) as watch:
        slots = [(await ports.admin.put(p + "a", "")).slot for _ in range(3)]
        assert (await following(watch)).slot == min(each for each in slots if each > ahead)


@both
async def test_a_slot_that_is_no_longer_kept(ports, kind):
    first = (await ports.admin.put(ports.prefix, "1")).slot
    await ports.admin.put(ports.prefix, "2")
    via, client = await forgetful(ports, kind), await ports.client()
    with pytest.raises(CompactedError):
        await following(client.watch(ports.prefix, via=via, since=first))


@both
async def test_a_listener_without_the_history_gives_the_exact_difference(ports, kind):
    admin, p, client = ports.admin, ports.prefix, await ports.client()
    relay = await ports.relay(await ports.serve(kind))
    for key in ("gone", "same", "changed"):
        first = (await admin.put(p + key, "1")).slot
    await ports.here.listener.barrier(PATIENT_S)
    async with (
        client.watch(p, via=relay.address) as copied,
        client.watch(p, via=relay.address, since=first - 1) as resumed,
    ):
        await following(resumed)
        relay.cut()
        await admin.delete(p + "gone")
        await admin.put(p + "changed", "2")
        relay.cut(await forgetful(ports, kind))
        reset, lagged = await following(copied), await following(resumed)
        assert type(reset) is Reset and first <= reset.from_slot < reset.to_slot
        told = [(each.old.value, each.new and each.new.value) for each in reset.changes]
        assert (keys(reset), told) == (["changed", "gone"], [("1", "2"), ("1", None)])
        assert type(lagged) is Lagged and lagged.to_slot == resumed.slot
        await admin.put(p + "later", "")
        assert keys(await following(copied)) == keys(await following(resumed)) == ["later"]


@both
async def test_connections_that_break_anywhere_lose_and_repeat_nothing(ports, kind, monkeypatch):
    monkeypatch.setattr(watches, "AHEAD_MAX", 2)
    p, relay = ports.prefix, await ports.relay(await ports.serve(kind, None))
    relay.bytes_max = itertools.count(1500, 211)
    slots = []
    async with (await ports.client()).watch(p, via=relay.address) as watch:
        for number in range(25):
            puts = [do.put(f"{p}{number}{part}", "x" * 100) for part in "ab"]
            slots.append((await ports.admin.txn(then=puts)).slot)
            delivery = await following(watch)
            assert (delivery.slot, keys(delivery)) == (slots[-1], [f"{number}a", f"{number}b"])
        relay.bytes_max = itertools.repeat(1 << 60)
        slots = [(await ports.admin.put(p, "")).slot for _ in range(10)]  # while nobody reads
        assert [(await following(watch)).slot for _ in slots] == slots
    assert relay.connections > 3


@pytest.mark.parametrize("kinds", [("http", "etcd"), ("etcd", "http")])
async def test_it_fails_over_between_kinds_of_port(ports, kinds):
    p, client = ports.prefix, await ports.client()
    dead = ports.stack.enter_context(socket.socket())
    dead.bind(("127.0.0.1", 0))
    one, other = await ports.relay(await ports.serve(kinds[0])), await ports.serve(kinds[1])
    via = [f"https://127.0.0.1:{dead.getsockname()[1]}", f"{one.address}, {other}"]
    async with client.watch(p, via=via, kind="config" if kinds[0] == "http" else None) as watch:
        await ports.admin.put(p + "a", "")
        assert keys(await following(watch)) == ["a"] and watch.via == one.address
        one.cut()
        await ports.admin.join(p + "m")
        await ports.admin.put(p + "b", "")
        assert keys(await following(watch)) == ["b"] and watch.via == other


async def test_a_watch_of_members_never_goes_on_at_an_etcd_port(ports):
    client, etcd = await ports.client(), await ports.serve("etcd")
    relay = await ports.relay(await ports.serve("http"))
    async with client.watch(ports.prefix, via=relay.address) as watch:
        relay.cut(etcd)
        await ports.admin.put(ports.prefix, "")
        with pytest.raises(ConfigError, match="set the kind to config"):
            await following(watch)
    with pytest.raises(ConfigError, match="shows only keys"):
        await following(client.watch(via=etcd, kind="member"))
    with pytest.raises(ConfigError, match="hides the cluster's own keys"):
        await following(client.watch("ring/", via=etcd))


@both
async def test_a_silent_port_is_left(ports, kind, monkeypatch):
    monkeypatch.setattr(etcd_port if kind == "etcd" else http_port, "SILENCE_S", 0.1)
    relay = await ports.relay(await ports.serve(kind, None))
    async with (await ports.client()).watch(ports.prefix, via=relay.address) as watch:
        relay.muted |= relay.open
        await ports.admin.put(ports.prefix + "a", "")
        assert keys(await following(watch)) == ["a"]


@both
async def test_an_idle_watch_moves_on(ports, kind, monkeypatch):
    monkeypatch.setattr(events, "HEARTBEAT_S", 0.02)
    monkeypatch.setattr("trex_paxos.etcd.watch.streams.PROGRESS_NOTIFY_S", 0.02)
    via, client = await ports.serve(kind), await ports.client()
    async with client.watch(ports.prefix, via=via, progress=True) as watch:
        slot = (await ports.admin.put("other", "")).slot
        while watch.slot < slot:
            assert await following(watch) == Progress(watch.slot)


async def test_nobody_waits_for_ever(ports, monkeypatch):
    client = await ports.client()
    silent = await ports.server(lambda reader, _: reader.read())
    with pytest.raises(Unavailable, match=r"for 0\.05 s .*does not answer"):
        await following(client.watch(via=f"127.0.0.1:{silent}", deadline_s=0.05))
    monkeypatch.setattr(watches, "OUTAGE_S", 0.05)
    relay = await ports.relay(await ports.serve("http"))
    async with client.watch(ports.prefix, via=relay.address) as watch:
        relay.cut()
        with pytest.raises(Unavailable, match=r"for 0\.05 s"):
            await following(watch)


async def test_a_proxy_that_holds_events_back_is_given_up(ports, monkeypatch):
    async def handle(reader, writer):
        for status, body in ((404, b'{"error":"unknown_path"}'), (200, b"{}")):
            await reader.readuntil(b"\r\n\r\n")
            writer.write(
                b"HTTP/1.1 %d \r\ncontent-length: %d\r\n\r\n%s" % (status, len(body), body)
            )
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 \r\n\r\n")
        await reader.read()

    monkeypatch.setattr(http_port, "SILENCE_S", 0.01)
    monkeypatch.setattr(watches, "OUTAGE_S", 0.05)
    via = f"127.0.0.1:{await ports.server(handle)}"
    with pytest.raises(Unavailable, match=r"for 0\.05 s"):
        await following((await ports.client()).watch(via=via, since=1))


@pytest.mark.parametrize(
    "answer",
    [
        b"SSH-2.0\r\n\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\nhi",
        b"HTTP/1.1 404 No\r\ncontent-length: 2\r\n\r\n[]",
        b'HTTP/1.1 200 OK\r\ncontent-length: 12\r\n\r\n"etcdserver"',
    ],
)
async def test_another_program_is_no_listener(ports, answer):
    async def handle(reader, writer):
        while await reader.readuntil(b"\r\n\r\n"):
            writer.write(answer)

    via = f"http://127.0.0.1:{await ports.server(handle)}"
    with pytest.raises(ConfigError, match="does not respond like a listener"):
        await following((await ports.client()).watch(via=via))


async def test_a_watch_ends_with_its_client_and_when_it_is_dropped(ports):
    relay = await ports.relay(await ports.serve("http"))
    async with connect(ports.cluster.config_path, ports.issue(), deadline_s=PATIENT_S) as client:
        await following(client.watch(ports.prefix, via=relay.address, since=0))
        gc.collect()
        await asyncio.wait_for(relay.idle.wait(), PATIENT_S)
        watch = await client.watch(ports.prefix, via=relay.address).__aenter__()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.01)
        await ports.admin.put(ports.prefix + "a", "")
        assert keys(await following(watch)) == ["a"]
    with pytest.raises(StopAsyncIteration):
        await following(watch)
    await asyncio.wait_for(relay.idle.wait(), PATIENT_S)


async def test_blocking(ports, monkeypatch):
    p = ports.prefix
    monkeypatch.setenv("TREX_VIA", await ports.serve("http"))
    folder = ports.issue("writer", prefixes=(p,))

    def program():
        with connect_blocking(ports.cluster.config_path, folder, deadline_s=PATIENT_S) as client:
            with client.watch(p) as watch:
                slot = client.put(p, "1").slot
                change = Change("config", p, None, ConfigEntry(p, "1", slot))
                assert next(watch) == SlotChanges(slot, (change,), folder.name)
                assert watch.slot == slot
            assert list(watch) == []
            left = client.watch(p)
        assert list(left) == []

    await asyncio.to_thread(program)


@pytest.mark.parametrize(
    ("arguments", "error"),
    [
        ({"via": ""}, "TREX_VIA"),
        ({"via": "http://192.0.2.1:1"}, "requires TLS"),
        *(
            ({"via": via}, "is not the address")
            for via in ("h", "h:0", "h:x", "ftp://h:1", "unix:", "https://u@h:1", "[::1", "a b:1")
        ),
        ({"kind": "key"}, "no changes of kind"),
        ({"since": -1}, "must be a slot"),
        ({"deadline_s": float("nan")}, "above 0"),
    ],
)
async def test_bad_arguments_are_refused_before_anything_is_opened(shared, arguments, error):
    with pytest.raises((ConfigError, ValueError), match=error):
        shared[1].watch(**{"via": "unix:none"} | arguments)


def test_a_port_that_is_behind_repeats_nothing():
    position, row = WatchPosition(None), ConfigEntry("a", "1", 5)
    assert position.take(WholeState(5, {("config", "a"): row}, 6)) is None
    assert position.take(WholeState(3, {}, 4)) is None
    assert position.take(SlotChanges(5, (Change("config", "a", None, row),))) is None
    deleted = position.take(SlotChanges(6, (Change("config", "a", None, None),)))
    assert deleted == SlotChanges(6, (Change("config", "a", row, None),))
