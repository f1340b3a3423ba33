"""Rings of nodes on a real cluster, for tests that run in both forms.

Each node has its own thread and listener, so a test can hold back one of them.
"""

from __future__ import annotations

import threading
import zlib
from contextlib import ExitStack, contextmanager, nullcontext, suppress
from functools import partial

import anyio
from anyio.from_thread import start_blocking_portal

from tests.helpers.waiting import until, until_async
from trex_paxos.core.metadata.nodes import faults
from trex_paxos.core.metadata.nodes.view import holder_key
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.node import (
    NotCurrent,
    open_gateway,
    open_gateway_blocking,
    open_node,
    open_node_blocking,
)

SOON_S = 40
"""Less than the time that the test of a mutant has."""
REFUSED_S = 0.02
"""The deadline of a request that can never succeed."""
TTL_MS = 600_000
"""No lease is renewed or ends by itself during a test."""
KEYS = [f"key-{number}" for number in range(12)]
KEY = KEYS[0]


def soon(look):
    return until(look, SOON_S, every_s=0.01)


def ids(members):
    return {member.id for member in members}


def error_of(call):
    """The text of what ``call`` raises; "" if it returns."""
    try:
        call()
    except Exception as error:  # noqa: BLE001 - the test looks at it
        return f"{type(error).__name__}: {error}"
    return ""


def answers(node, key):
    """Whether ``node`` may answer a read of ``key`` by its lease."""
    with suppress(NotCurrent):
        with node.reading(key):
            pass
        return True
    return False


class Gate:
    """Stops each thread that calls it, until it is opened."""

    def __init__(self):
        self.reached, self._opened = threading.Event(), threading.Event()

    def __call__(self):
        self.reached.set()
        self._opened.wait(4 * SOON_S)

    def open(self):
        self._opened.set()


# --- the asynchronous form ---------------------------------------------------------------------


def in_thread(function):
    """``function`` for the asynchronous form. Cancelling it does not stop its thread."""
    if not callable(function):
        return function
    return partial(anyio.to_thread.run_sync, function, abandon_on_cancel=True)


def in_threads(options):
    return {name: in_thread(value) for name, value in options.items()}


class AsyncForm:
    """``open_node`` or ``open_gateway`` on a loop of its own, with the blocking form's methods."""

    def __init__(self, opener, name, /, **options):
        with ExitStack() as stack:
            self.portal = stack.enter_context(start_blocking_portal())
            block = self.portal.wrap_async_context_manager(opener(name, **in_threads(options)))
            self.inner = stack.enter_context(block)
            self.close = stack.pop_all().close

    def __getattr__(self, name):
        return getattr(self.inner, name)

    def _run(self, method, *arguments, **options):
        return self.portal.call(partial(method, *arguments, **in_threads(options)))

    def write(self, key, send, **options):
        return self._run(self.inner.write, key, send=send, **options)

    def read(self, key, ask, **options):
        return self._run(self.inner.read, key, ask=ask, **options)

    def step_down(self, why):
        self._run(self.inner.step_down, why)

    def lose_data(self):
        self._run(self.inner.lose_data)

    def wait_removed(self):
        self._run(self.inner.wait_removed)

    def reading(self, key):
        return self.portal.wrap_async_context_manager(self.inner.reading(key))

    def answering(self, stamp):
        return self.portal.wrap_async_context_manager(self.inner.answering(stamp))

    @contextmanager
    def paused(self):
        """A block in which its loop stands still, as in a process that was stopped."""
        gate = Gate()
        self.portal.start_task_soon(gate)
        assert gate.reached.wait(SOON_S)
        try:
            yield
        finally:
            gate.open()


# --- rings -------------------------------------------------------------------------------------


class Ring:
    """One ring of nodes in ``form``."""

    def __init__(self, cluster, client, form, stack, name):
        self.cluster, self.client, self.form, self.stack = cluster, client, form, stack
        self.name = name
        self.nodes = {}
        """Those that run, by name."""
        self.listeners = {}
        self.holds = {}
        """By name: while this is true of a listener, it applies nothing. A barrier ends that."""
        self.cut_off = set()
        """The names of the listeners that apply nothing."""
        self.gates = []

    def id(self, short):
        return f"{self.name}/{short}"

    def create(self, replicas=3):
        name = self.name
        self.client.rings.create(name, prefix=f"{name}/", replicas=replicas, tokens_per_weight=8)

    def open(self, name, **options):
        opener = partial(AsyncForm, open_node) if self.form == "async" else open_node_blocking
        node = opener(name, **{"ttl_ms": TTL_MS, "cluster": self.cluster.config_path, **options})
        self.stack.callback(node.close)
        self.nodes[name] = node
        return node

    def serve(self, shorts, replicas=3, **options):
        """A new ring with these nodes, all current. The first one runs the plans."""
        self.create(replicas)
        return self.join(shorts, **options)

    def join(self, shorts, **options):
        """Start these nodes, and wait until all that run know them as current."""
        nodes = [self.start(short, **options) for short in shorts]
        self.wait_current(*nodes)
        return nodes

    def wait_current(self, *nodes):
        soon(lambda: all(node.status == "current" for node in nodes))
        self.settle()

    def settle(self):
        """Wait until all running nodes have seen what has happened so far."""
        slot = self.client.put(f"settled/{self.name}", "").slot
        names = self.nodes.keys() - self.cut_off
        soon(lambda: all(replica_of(self.listeners[name]).published >= slot for name in names))

    def stop(self, *nodes):
        for node in nodes:
            self.nodes.pop(node.name).close()
        self.settle()

    def row(self, node):
        return self.client.member(node.name)

    def gate(self):
        """A gate that the end of the test opens."""
        self.gates.append(Gate())
        return self.gates[-1]

    def hold_at_the_plan(self, node):
        """Let ``node`` see the next plan start, but not its end, until it asks the voters."""
        self.holds[node.name] = lambda listener: any(
            plan.step == "started" for plan in listener.plans_of(self.name)
        )

    def watch_listeners(self, monkeypatch):
        """Make :attr:`holds` and :attr:`cut_off` work. No public call can hold a listener back."""
        running, barrier = Listener.running, Listener.barrier

        def running_unless_held(listener):
            source = replica_of(listener).source
            wait = source.wait

            def is_held():
                hold = self.holds.get(listener.name)
                return listener.name in self.cut_off or (hold is not None and hold(listener))

            async def wait_while_held(until_s):
                await wait(until_s)
                await until_async(lambda: not is_held(), 4 * SOON_S, every_s=0.02)

            source.wait = wait_while_held
            self.listeners[listener.name] = listener
            return running(listener)

        async def barrier_that_releases(listener, *arguments, **options):
            self.holds.pop(listener.name, None)
            return await barrier(listener, *arguments, **options)

        monkeypatch.setattr(Listener, "running", running_unless_held)
        monkeypatch.setattr(Listener, "barrier", barrier_that_releases)


class Disk:
    """``rows`` has (version, value) by key. A request of a kind in ``before`` calls that first."""

    def __init__(self, rows=(), label=None):
        self.rows, self.label, self.before = dict(rows), label, {}
        self._lock = threading.Lock()

    def copied(self):
        return Disk(self.rows, self.label)

    def save_label(self, text):
        self.label = text

    def wipe(self):
        self.rows, self.label = {}, None

    def begin(self, kind):
        self.before.get(kind, lambda: None)()

    def store(self, rows):
        with self._lock:
            for key, row in rows.items():
                self.rows[key] = max(row, self.rows.get(key, row))

    def delete(self, ranges):
        self.begin("delete")
        with self._lock:
            self.rows = {key: row for key, row in self.rows.items() if key not in ranges}

    def answer(self, kind, key, row):
        """For a copy, ``key`` is its ranges."""
        self.begin(kind)
        if kind == "write":
            return self.store({key: row})
        if kind == "copy":
            return {each: found for each, found in self.rows.copy().items() if each in key}
        version, value = self.rows.get(key, (None, None))
        return version if kind == "version" else value


class Store(Ring):
    """A ring whose nodes keep data. Unless a test says otherwise, nobody is reported."""

    def __init__(self, *arguments):
        super().__init__(*arguments)
        self.disks = {}
        self.calls = []
        """The kind of each request, and the node that it went to."""

    def create(self, replicas=3):
        super().create(replicas)
        self.report_after(600_000)

    def report_after(self, ms):
        self.client.put(f"ring/{self.name}/report_after_ms", str(ms))

    def start(self, short, *, on=None, **options):
        """Start a node on the disk ``on``, or on its last."""
        name = self.id(short)
        disk = self.disks[name] = on or self.disks.get(name) or Disk()

        def copy(source, ranges):
            disk.begin("fetch")
            disk.store(self.call(source, "copy", ranges))

        functions = {"copy": copy, "delete": disk.delete}
        functions |= {"load_label": lambda: disk.label, "save_label": disk.save_label}
        return self.open(name, **(functions | options))

    def gateway(self, **options):
        opener = partial(AsyncForm, open_gateway) if self.form == "async" else open_gateway_blocking
        credentials = self.cluster.credentials("listener")
        gateway = opener(
            options.pop("ring", self.name),
            cluster=self.cluster.config_path,
            credentials=credentials,
            **options,
        )
        self.stack.callback(gateway.close)
        return gateway

    def without_stamps(self, node):
        """Until its next start, ``node`` counts as an older one, and gets no stamps."""
        self.client.delete(holder_key(node.name))
        self.settle()

    def disk(self, node):
        return self.disks[node.name]

    def call(self, peer, kind, key, value=None, version=None):
        """A request from one node to another."""
        self.calls.append((kind, peer.id))
        node, disk = self.nodes[peer.id], self.disks[peer.id]
        if not peer.stamp:
            with node.reading(key) if kind == "read" else nullcontext():
                return disk.answer(kind, key, (version, value))
        with node.answering(peer.stamp) as request:
            result = disk.answer(kind, key, (version or request.version, value))
        peer.answered(request.answer_stamp)
        return result

    def put(self, at, key, value, version=None, **options):
        """``version`` is the program's own, as before a move to stamps."""
        usual = {
            "send": lambda peer: self.call(peer, "write", key, value, version),
            "version_of": lambda peer: self.call(peer, "version", key),
            "deadline_s": SOON_S,
        }
        return at.write(key, **(usual | options))

    def put_all(self, at, value):
        for key in KEYS:
            self.put(at, key, value)

    def get(self, at, key, deadline_s=SOON_S):
        return at.read(key, lambda peer: self.call(peer, "read", key), deadline_s=deadline_s)

    def called(self, kind):
        """The nodes that have got requests of ``kind``, in order."""
        return [name for each, name in self.calls.copy() if each == kind]

    def values(self, keys=KEYS):
        """The values of ``keys`` at all their owners; None for one that is missing."""
        return {
            self.disks[owner].rows.get(key, (None, None))[1]
            for key in keys
            for owner in self.client.owner(key, ring=self.name).replicas
        }

    def report_on(self, node):
        """The text of the report on ``node``; "" if there is none."""
        entry = self.client.get(faults.fault_key(node.name))
        return "" if entry is None else entry.value

    def wait_returned(self, node, lease):
        """Wait until ``node`` is current on a later lease."""
        soon(lambda: (row := self.row(node)).lease > lease and row.state == "up")
        self.settle()


@contextmanager
def opened(cluster, client, form, monkeypatch, test):
    # The name decides the tokens, so it must not depend on the tests that ran before.
    name = f"ring{zlib.crc32(test.encode())}"
    with ExitStack() as stack:
        made = Store(cluster, client, form, stack, name)
        made.watch_listeners(monkeypatch)
        try:
            yield made
        finally:
            made.holds.clear()
            made.cut_off.clear()
            for gate in made.gates:
                gate.open()
