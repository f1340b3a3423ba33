"""The guide's store as real processes, with three voters behind a network that can be cut."""

from __future__ import annotations

import itertools
import random
import re
import signal
import sqlite3
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager, suppress
from functools import partial

from anyio.from_thread import start_blocking_portal

from tests.add_ons.node.e2e.ledger import SOON_S, Balancer, StoreLedger, use
from tests.client.watch.ports import Relay
from tests.conftest import ROOT
from tests.e2e.harness import Child, LocalCluster, config_of
from tests.helpers.stream_server import StreamServer
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.client.plans.view import look_at_ring
from trex_paxos.core.metadata.nodes import health
from trex_paxos.core.metadata.nodes.status import status_of

PROGRAM = ROOT / "examples" / "ring_store.py"
RING = "store"
ZONES = ("a", "b", "c")
TTL_MS = 3000
"""A lease is renewed after a third of this, so it outlasts a stall of nearly two seconds."""
USERS = 4
PROBES = [f"probe-{number}" for number in range(40)]
"""Keys that only the test's own thread writes, and never while a plan runs."""
THROUGH_RELAYS = """
import runpy, socket, sys
sys.modules["uvloop"] = None  # it connects without the module socket
relays, connect = {relays}, socket.socket.connect
socket.socket.connect = lambda self, to: connect(self, (to[0], relays.get(to[1], to[1])))
sys.argv.pop(0)
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a program whose connections to the voters pass through relays. Other ports in its cluster
file would not do, since a client learns the voters' addresses from the log."""


def edited(program, edits, path):
    """Write ``program`` to ``path``, with each old text in ``edits`` replaced by the new one."""
    text = program.read_text()
    for old, new in edits.items():
        assert text.count(old) == 1, old
        text = text.replace(old, new)
    path.write_text(text)
    return path


@asynccontextmanager
async def served(relay):
    """Serve ``relay`` on a port of its own, and yield that."""
    async with StreamServer(relay.handle) as server:
        yield server.port


class Network:
    """Relays between the nodes and the voters. To pause the voters would not do as a cut: their
    lease clock stands still meanwhile, so no lease would end."""

    def __init__(self, cluster, stack):
        self._portal = stack.enter_context(start_blocking_portal())
        self._targets, relays = {}, {}
        text = cluster.config_path.read_text()
        text = re.sub(r"(?m)^\[stream\]$", '[stream]\nmode = "unicast"', text)
        for voter in config_of(cluster).voters:
            for port in (voter.client_port, voter.archive_port):
                relay = Relay(f"tcp://127.0.0.1:{port}")
                self._targets[relay] = relay.target
                serving = self._portal.wrap_async_context_manager(served(relay))
                relays[port] = stack.enter_context(serving)
        self.python = [sys.executable, "-P", "-c", THROUGH_RELAYS.format(relays=relays)]
        self.cluster_file = cluster.directory / "unicast.toml"  # multicast would pass the cut
        self.cluster_file.write_text(text)

    @contextmanager
    def cut(self):
        for relay in self._targets:
            self._portal.call(relay.cut)
        yield
        for relay, target in self._targets.items():
            self._portal.call(relay.cut, target)


class Store:
    """The nodes, what an operator does to them, and the checks of their files."""

    def __init__(self, cluster, client, network, ports, program, release, seed):
        self.cluster = cluster
        self.client = client
        self.network = network
        self.rng = random.Random(seed)
        self.ledger = StoreLedger(self._is_stored)
        self.balancer = Balancer()
        self.ports = {}
        """Of the nodes that are meant to be in the ring, by name."""
        self.program = program
        self.release = release
        """The environment of the version of TRex that voters and nodes start with from now on."""
        self._all_ports = ports
        self._numbers = itertools.count(1)

    def new_node(self, zone):
        """The name of a node that is not started yet. It may get the port of a removed one."""
        name = f"{RING}-{zone}-{next(self._numbers)}"
        self.ports[name] = min(set(self._all_ports) - set(self.ports.values()))
        return name

    def zone_of(self, name):
        return name.split("-")[1]

    def in_zone(self, zone):
        return [name for name in self.ports if self.zone_of(name) == zone]

    def any_node(self):
        return self.rng.choice(list(self.ports))

    def file(self, name):
        return self.cluster.directory / f"{name}.sqlite"

    def process(self, name):
        return self.cluster.children[name]

    def start_voter(self, voter):
        words = ("trex_paxos.voters", "run", "--id", str(voter))
        return self.cluster.start(f"voter-{voter}", *words, extra=self.release)

    def start(self, *names, options=()):
        for name in names:
            port = self.ports[name]

            def on_line(line, port=port):
                if b" serves on port " in line:
                    self.balancer.add(port)

            command = [*self.network.python, self.program, name, str(port)]
            command += ["--zone", self.zone_of(name), "--file", self.file(name)]
            command += ["--ttl-ms", str(TTL_MS), *options]
            log = self.cluster.directory / "logs" / f"{name}.log"
            environment = {"TREX_CONFIG": str(self.network.cluster_file)} | self.release
            self.cluster.children[name] = Child(name, command, log, environment, on_line=on_line)

    def stop(self, *names):
        for name in names:
            self.process(name).send(signal.SIGTERM)
        for name in names:
            assert self.process(name).wait(SOON_S) == 0, self.process(name).output

    def restart(self, name, options=()):
        """Only ``why_not_stop`` says when the node may stop."""
        self.process(name).wait_for_line(" serves on port ", SOON_S)
        self.balancer.drain(self.ports[name])
        ends_s = time.monotonic() + SOON_S
        while why := self.client.plans.why_not_stop(name):
            assert time.monotonic() < ends_s, why
            self.ledger.wait_for_more(1)
        self.stop(name)
        self.start(name, options=options)

    def erase(self, name):
        for path in self.cluster.directory.glob(f"{self.file(name).name}*"):
            path.unlink()

    def forget(self, name):
        """Note that a plan has removed ``name``."""
        self.balancer.remove(self.ports.pop(name))

    def view(self):
        return self.client.run(partial(look_at_ring, self.client.client, RING)).nodes

    def owners(self):
        return list(self.view().layout.ring.ranges())

    def wait_status(self, status, *names):
        """Wait until the voters have all ``names`` in ``status``."""
        ends_s = time.monotonic() + SOON_S
        while True:
            rows = {row.id: row for row in self.client.members(ring=RING)}
            late = [name for name in names if name not in rows or status_of(rows[name]) != status]
            if not late:
                return
            assert time.monotonic() < ends_s, f"not {status}: {late}. {self._waits()}"
            version = rows[late[0]].updated_slot if late[0] in rows else 0
            self.client.wait_changed(late[0], version, table="member", deadline_s=5)

    def _waits(self):
        view = self.view()
        return health.node_waits(view, health.plan_waits(view))

    def wait_whole(self):
        for name in self.ports:
            self.process(name).wait_for_line(" serves on port ", SOON_S)
        self.wait_status("current", *self.ports)

    def write_probes(self, without=()):
        """Write all probes through nodes other than those ``without``, which then miss them."""
        ports = [port for name, port in self.ports.items() if name not in without]
        for key in PROBES:
            assert self.ledger.write(self.rng.choice(ports), key), self.ledger.failed_writes[-1]

    def rows(self, name):
        with closing(sqlite3.connect(self.file(name), timeout=SOON_S)) as database:
            return {
                key: int(value) for key, value in database.execute("SELECT key, value FROM data")
            }

    def _is_stored(self, key, value):
        """A file that is locked or gone does not count."""
        query = "SELECT 1 FROM data WHERE key = ? AND CAST(value AS INTEGER) = ?"
        for name in list(self.ports):
            with suppress(sqlite3.Error):
                uri = f"{self.file(name).as_uri()}?mode=ro"
                with closing(sqlite3.connect(uri, timeout=0, uri=True)) as database:
                    if database.execute(query, (key, value)).fetchall():
                        return True
        return False

    @contextmanager
    def without_failures(self):
        """A block in which no request may fail. What was held up before it is not counted."""
        ledger = self.ledger
        with self.balancer.paused():
            writes, reads = len(ledger.failed_writes), len(ledger.failed_reads)
        yield
        with self.balancer.paused():
            assert ledger.failed_writes[writes:] + ledger.failed_reads[reads:] == []

    def check(self):
        """Wait until all nodes are current. Each owner must then have each acknowledged write."""
        self.wait_whole()
        acknowledged = dict(self.ledger.acknowledged)
        view = self.view()
        assert {each.id for each in view.nodes} == set(self.ports)
        files = {name: self.rows(name) for name in self.ports}
        lost = []
        for key, value in acknowledged.items():
            owners = view.layout.ring.replicas(key)
            assert sorted(map(self.zone_of, owners)) == list(ZONES)
            lost += [
                f"{name} has {files[name].get(key)} for {key}, after write {value}"
                for name in filter(view.is_current, owners)
                if not self.ledger.allows(key, files[name].get(key), value)
            ]
        assert not lost, f"{len(lost)} acknowledged writes are missing: {lost[:5]}"
        assert not self.ledger.wrong_reads, f"stale reads: {self.ledger.wrong_reads[:5]}"

    @contextmanager
    def moving(self):
        """A block that changes the owners. Afterwards the keys that moved must get deleted. Those
        that are written meanwhile do not count: such a write may arrive after the deletion."""
        before, written = self.view().layout.ring, dict(self.ledger.acknowledged)
        yield
        self.wait_whole()
        after = self.view().layout.ring
        moved = [key for key in written if before.replicas(key) != after.replicas(key)]
        assert moved, "no key has moved"
        quiet = {key for key in moved if "often" not in key}
        ends_s = time.monotonic() + SOON_S
        for name in self.ports:
            gone = {key for key in quiet if name not in after.replicas(key)}
            while left := gone & self.rows(name).keys():
                assert time.monotonic() < ends_s, f"{name} has not deleted {sorted(left)[:5]}"
                self.ledger.wait_for_more(USERS)


@contextmanager
def running_store(directory, seed, program=PROGRAM, *, release=None, per_zone=3):
    """Nodes in three zones, under writes and reads. ``release`` is the environment of an earlier
    version of TRex."""
    with ExitStack() as stack:
        users = stack.enter_context(ThreadPoolExecutor(USERS))  # they end once the nodes are gone
        ports = stack.enter_context(closing(PortBlock())).ports
        cluster = stack.enter_context(LocalCluster(directory, 3))
        network = Network(cluster, stack)
        client = stack.enter_context(connect_blocking(cluster.config_path, deadline_s=SOON_S))
        store = Store(cluster, client, network, ports, program, release or {}, seed)
        for voter in cluster.voter_ids:
            store.start_voter(voter)
        client.rings.create(RING, prefix=f"{RING}-", replicas=3, spread="balanced")
        store.start(*[store.new_node(zone) for zone in ZONES * per_zone])
        store.wait_whole()
        store.write_probes()
        stop = threading.Event()
        stack.callback(stop.set)
        running = [
            users.submit(use, store.ledger, store.balancer, f"user{number}", stop)
            for number in range(USERS)
        ]
        yield store
        stop.set()
        for each in running:
            each.result()
        store.check()
