"""A trial of etcd endpoints: writers, readers and watchers at three of them, under the nemesis.

A native listener in this process records which events happened. A watcher moves to another endpoint
when its own fails or is silent, and sometimes at random.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import os
import random
import signal
import time
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack, closing
from dataclasses import dataclass, field
from functools import partial

import anyio
import anyio.to_thread
import grpc

from tests.add_ons.etcd.here import method_named
from tests.e2e.harness import config_of, wait_until_gone
from tests.linear import nemesis
from tests.linear.checker import judge
from tests.linear.history import ABSENT, Op
from tests.linear.machines import Machines
from tests.linear.nemesis import WAIT_S, Field, Harm
from tests.linear.promises import Broken
from tests.linear.workload import Load
from trex_paxos import open_listener
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client.driver.driver import open_driver
from trex_paxos.core.access import Grant
from trex_paxos.dashboard.local import LocalCluster
from trex_paxos.etcd.wire import messages
from trex_paxos.listeners.changes import SlotChanges

NAMES = ("one", "two", "three")
CLIENTS, WATCHERS = 9, 6
CALL_S = 10.0
SILENT_S = 1.0
RANGES = ((b"k/", b"k0"), (b"k/2", b"k/6"), (b"\0", b"\0"))
_CHANNEL = (
    ("grpc.enable_http_proxy", 0),
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 200),
)

Event = tuple[int, str, str | None, str | None]
"""Revision, key, new value, old value."""


class Endpoint:
    """A ``trex-listener run --etcd`` and a channel to it."""

    def __init__(self, cluster: LocalCluster, name: str, port: int) -> None:
        self.cluster, self.name, self.address = cluster, name, f"127.0.0.1:{port}"
        self.channel = grpc.aio.insecure_channel(self.address, _CHANNEL)
        self.pid = 0
        """Of the process that serves, a child of the listener."""
        self.answered = 0

    def start(self) -> None:
        name, place = self.name, self.cluster.directory / self.name
        options = "--name", name, "--dir", place, "--etcd", self.address, "--etcd-insecure"
        self.cluster.start(name, "trex_paxos.listeners", "run", *options)

    async def started(self, since: int = 0) -> None:
        wait = self.cluster.children[self.name].wait_for_line
        line = await anyio.to_thread.run_sync(wait, '.*"listener.etcd.ready".*', WAIT_S, since)
        self.pid = json.loads(line[0])["pid"]

    async def call(self, name: str, **fields):
        method = method_named(name)
        request = method.request(**fields).SerializeToString()
        call = self.channel.unary_unary(method.path, None, method.response.FromString)
        return await call(request, timeout=CALL_S, wait_for_ready=True)

    def watch(self):
        method = method_named("Watch")
        coders = method.request.SerializeToString, method.response.FromString
        return self.channel.stream_stream(method.path, *coders)()

    async def serves(self, load: Load) -> None:
        wanted = self.answered + 10
        with anyio.fail_after(WAIT_S):
            while self.answered < wanted:
                await load.more(10)


@dataclass
class Grounds(Field):
    """A :class:`Field` with endpoints."""

    endpoints: Sequence[Endpoint] = ()

    def next_endpoint(self) -> Endpoint:
        return self.load.draw.choice(self.endpoints)


async def kill_endpoint(f: Grounds) -> None:
    """Its listener starts it again."""
    endpoint = f.next_endpoint()
    since = f.machines.children[endpoint.name].line_count
    os.kill(endpoint.pid, signal.SIGKILL)
    f.faults["kill -9 of an endpoint"] += 1
    await endpoint.started(since)
    await endpoint.serves(f.load)


async def kill_its_listener(f: Grounds) -> None:
    endpoint = f.next_endpoint()
    f.machines.children[endpoint.name].kill()
    f.faults["kill -9 of an endpoint's listener"] += 1
    assert not await anyio.to_thread.run_sync(wait_until_gone, [endpoint.pid], WAIT_S)
    endpoint.start()
    await endpoint.started()
    await endpoint.serves(f.load)


async def stop_endpoint(f: Grounds) -> None:
    """It wakes far behind, with requests to answer."""
    endpoint = f.next_endpoint()
    os.kill(endpoint.pid, signal.SIGSTOP)
    f.faults["SIGSTOP of an endpoint"] += 1
    try:
        await f.load.more(300)
    finally:
        os.kill(endpoint.pid, signal.SIGCONT)
    await endpoint.serves(f.load)


SHORT: tuple[Harm, ...] = (nemesis.kill_leader, stop_endpoint, kill_endpoint)
ALL: tuple[Harm, ...] = (
    *SHORT,
    nemesis.stop_leader,
    kill_its_listener,
    nemesis.kill_followers,
    nemesis.kill_all,
)


async def _work(load: Load, endpoint: Endpoint, name: str) -> None:
    history = load.history
    while True:
        key, kind = load.key(), load.draw.choice(("put", "cas", "get") * 3 + ("delete",))
        value = load.value(name) if kind in ("put", "cas") else None
        op = history.begin(name, kind, key, value, expected=load.known.get(key, (None, ABSENT)))
        try:
            await _carry_out(load, endpoint, op)
        except grpc.aio.AioRpcError as error:
            load.trouble[f"error {error.code().name}"] += 1
            if error.code().name not in ("UNAVAILABLE", "DEADLINE_EXCEEDED"):
                raise
            if error.details() == "etcdserver: no leader":
                history.end(op, "not_done")
            await anyio.sleep(0.1)  # as a client does before it tries again
        else:
            endpoint.answered += 1
            load.note_answer()


async def _carry_out(load: Load, endpoint: Endpoint, op: Op) -> None:
    def found(kvs) -> tuple[str | None, int]:
        known = (kvs[0].value.decode(), kvs[0].mod_revision) if kvs else (None, ABSENT)
        load.known[op.key] = known
        return known

    key, end = op.key.encode(), load.history.end
    put = {"key": key, "value": (op.value or "").encode()}
    if op.kind == "get":
        answer = await endpoint.call("Range", key=key)
        value, slot = found(answer.kvs)
        end(op, "done", slot, read=value, at=answer.header.revision)
        return
    if op.kind == "put":
        answer = await endpoint.call("Put", **put)
    elif op.kind == "delete":
        answer = await endpoint.call("DeleteRange", key=key)
        if not answer.deleted:
            end(op, "refused", ABSENT)
            return
    else:
        answer = await endpoint.call(
            "Txn",
            compare=[{"key": key, "target": "MOD", "mod_revision": op.expected[1]}],
            success=[{"request_put": put}],
            failure=[{"request_range": {"key": key}}],
        )
        if not answer.succeeded:
            end(op, "refused", found(answer.responses[0].response_range.kvs)[1])
            return
    end(op, "done", answer.header.revision)
    load.known[op.key] = op.value, answer.header.revision if op.value else ABSENT


@dataclass
class Watching:
    """What one watcher received, from all endpoints that it used."""

    bounds: tuple[bytes, bytes]
    through: int
    """It was told that it has all events up to this revision."""
    events: list[Event] = field(default_factory=list)
    gaps: list[range] = field(default_factory=list)
    """The revisions that it was told are compacted."""
    starts: set[int] = field(default_factory=set)
    counts: Counter[str] = field(default_factory=Counter)
    moved: asyncio.Event = field(default_factory=asyncio.Event)

    async def run(self, endpoints: Sequence[Endpoint], draw: random.Random) -> None:
        for endpoint in itertools.cycle(draw.sample(endpoints, len(endpoints))):
            call = endpoint.watch()
            try:
                await self._follow(call, draw)
            except grpc.aio.AioRpcError, asyncio.InvalidStateError, TimeoutError:
                self.counts["watches resumed after a failure"] += 1
                await anyio.sleep(0.05)
            finally:
                call.cancel()

    async def _follow(self, call, draw: random.Random) -> None:
        key, end = self.bounds
        create = {"key": key, "range_end": end, "start_revision": self.through + 1, "prev_kv": True}
        request = messages.WatchRequest(create_request=create)
        self.starts.add(self.through + 1)
        is_asking = False
        for _ in range(draw.randrange(10, 600)):
            async with asyncio.timeout(SILENT_S):  # grpc replaces anyio's cancellation with its own
                if request is not None:
                    await call.write(request)
                response, request = await call.read(), None
            assert response is not grpc.aio.EOF, "a watch does not end by itself"
            if response.canceled:
                assert response.compact_revision > self.through + 1, response
                self.gaps.append(range(self.through + 1, response.compact_revision))
                self.through = response.compact_revision - 1
                self.counts["watches compacted"] += 1
                return
            if not response.created:
                self._take(response)
            is_asking &= response.watch_id != -1
            if not is_asking and (response.created or draw.random() < 0.2):
                request, is_asking = messages.WatchRequest(progress_request={}), True
        self.counts["watches moved"] += 1

    def _take(self, response) -> None:
        for each in response.events:
            if each.kv.mod_revision <= self.through:
                raise Broken(f"an event came after the revision {self.through}: {each}")
            new = None if each.type else each.kv.value.decode()
            old = each.prev_kv.value.decode() if each.HasField("prev_kv") else None
            self.events.append((each.kv.mod_revision, each.kv.key.decode(), new, old))
        if response.header.revision < self.through:
            raise Broken(f"a watch went back from the revision {self.through}: {response}")
        self.through = response.header.revision
        self.counts["watch events"] += len(response.events)
        self.counts["progress answers"] += not response.events
        self.moved.set()

    def check(self, events: Sequence[Event]) -> None:
        """It has exactly those of ``events`` that are in its range."""
        key, end = (bound.decode() for bound in self.bounds)
        wanted = [
            each
            for each in events
            if key <= each[1] and (end == "\0" or each[1] < end)
            if each[0] <= self.through and not any(each[0] in gap for gap in self.gaps)
        ]
        for got, due in itertools.zip_longest(self.events, wanted):
            # The revision that a snapshot ends with has no old values. A watch may begin there.
            is_bare = got and due and got == (*due[:3], None)
            if got != due and not (is_bare and got[0] in self.starts):
                raise Broken(f"a watcher of {self.bounds} got {got}, not {due}")


def _events_of(slot) -> list[Event]:
    assert isinstance(slot, SlotChanges), slot
    return [
        (slot.slot, each.key, each.new and each.new.value, each.old and each.old.value)
        for each in slot.changes
    ]


async def _note_events(changes, events: list[Event]) -> None:
    async for slot in changes:
        events += _events_of(slot)


async def run_etcd_trial(
    machines: Machines, harms: Sequence[Harm], *, seed: int = 0, until_s: float = 0.0
) -> Counter[str]:
    """As ``run_trial``. Returns counts of the operations, the events and the faults."""
    machines.authority.issue(Grant("etcd", "writer"), machines.credentials("etcd"))
    machines.start_voters()
    config = config_of(machines)
    load = Load(machines, config, None, random.Random(seed), None)
    events: list[Event] = []
    async with AsyncExitStack() as stack:
        ports = stack.enter_context(closing(PortBlock())).ports
        endpoints = list(map(partial(Endpoint, machines), NAMES, ports, strict=False))
        for endpoint in endpoints:
            stack.push_async_callback(endpoint.channel.close)
            endpoint.start()
        opened = open_listener(config, machines.credentials("listener"), name="judge")
        native = await stack.enter_async_context(opened)
        driver = await stack.enter_async_context(open_driver(config, load.folder, deadline_s=30))
        grounds = Grounds(machines, load, driver, None, endpoints=endpoints)
        first = await grounds.write("first")
        await native.wait_applied(first, WAIT_S)
        changes = native.changes(since=first, kind="config", prefix="k/")
        watchers = [Watching(RANGES[number % len(RANGES)], first) for number in range(WATCHERS)]
        for endpoint in endpoints:
            await endpoint.started()
        async with anyio.create_task_group() as watching:
            watching.start_soon(_note_events, changes, events)
            for number, watcher in enumerate(watchers):
                watching.start_soon(watcher.run, endpoints, random.Random(f"{seed}/{number}"))
            async with anyio.create_task_group() as working:
                for number in range(CLIENTS):
                    working.start_soon(_work, load, endpoints[number % len(NAMES)], f"c{number}")
                for endpoint in endpoints:
                    await endpoint.serves(load)
                for count, harm in enumerate(itertools.cycle(harms)):
                    if count >= len(harms) and time.monotonic() >= until_s:
                        break
                    await harm(grounds)
                working.cancel_scope.cancel()  # what is under way stays pending
            last = await grounds.write("k/3 last")
            with anyio.fail_after(WAIT_S):
                for watcher in watchers:
                    while watcher.through < last:
                        watcher.moved.clear()
                        await watcher.moved.wait()
            watching.cancel_scope.cancel()
        assert all(watcher.through >= last for watcher in watchers), "the trial was cut short"
        await native.barrier(WAIT_S)
        for slot in iter(changes.take, None):
            events += _events_of(slot)
    for ops in load.history.register().values():
        judge(ops)
    written = {each[:3] for each in events}
    for op in load.history.ops:
        if op.kind != "get" and op.outcome == "done" and op.slot > first:
            assert (op.slot, op.key, op.value) in written, op
    counts = grounds.faults + load.trouble
    for watcher in watchers:
        watcher.check(events)
        counts += watcher.counts
    return counts + Counter(f"{op.kind} {op.outcome}" for op in load.history.ops)
