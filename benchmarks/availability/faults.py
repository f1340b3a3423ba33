"""The faults. Each starts the store of a trial, and harms it under load."""

from __future__ import annotations

import re
import resource
import signal
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial

from anyio.from_thread import start_blocking_portal

from benchmarks.availability.load import figures_of, open_load
from benchmarks.availability.store import JOINER, NODES, SERVES, Store
from benchmarks.nodes.fleet import RING
from tests.e2e.harness import config_of, kill_all
from tests.e2e.ring_store.store import served
from tests.voters.client.watch.ports import Relay
from trex_paxos import connect_blocking

VICTIM, NEIGHBOUR = NODES[:2]
"""Two nodes of one zone, so that no key has both as its owners."""
LIFE_S = 1.0
"""For how long a node in a crash loop serves."""
STALL_S = 3.0


class Trial:
    """One fault of ``store`` that lasts ``seconds``, under ``rate`` requests a second."""

    def __init__(self, store: Store, seconds: float, rate: float) -> None:
        self.store = store
        self.seconds = seconds
        self.lease_s = store.ttl_ms / 1000
        self.figures: dict[str, object] = {}
        self._rate = rate

    @contextmanager
    def measuring(self, *unusable: str) -> Iterator[None]:
        """Start the store. During the block, send requests to the nodes that are not ``unusable``,
        as a load balancer with a health check would."""
        store = self.store
        store.start_all()
        with open_load(store.ports_without(unusable), self._rate) as samples:
            yield
        copies = {"copies": len(store.copiers), "copied_by": sorted(set(store.copiers))}
        self.figures = figures_of(samples) | copies | self.figures


def voters_killed(trial: Trial) -> None:
    """The load goes on for three leases after their restart, since copies would begin then."""
    cluster = trial.store.cluster
    with trial.measuring():
        kill_all([cluster.voter(voter) for voter in cluster.voter_ids])
        time.sleep(trial.seconds)
        trial.store.start_voters()
        time.sleep(3 * trial.lease_s)


def full_disk(trial: Trial) -> None:
    """The node can read its file, and cannot write it."""
    with trial.measuring(VICTIM):
        resource.prlimit(trial.store.process(VICTIM).pid, resource.RLIMIT_FSIZE, (0, 0))
        time.sleep(trial.seconds)


def cut_from_peers(trial: Trial, *, hangs: bool) -> None:
    """In both directions. The node still reaches the voters."""
    store = trial.store
    dead = store.dead_port(hangs=hangs)
    with trial.measuring(VICTIM):
        store.set_detours(VICTIM, dict.fromkeys(store.ports_without([VICTIM]), dead))
        for name in set(NODES) - {VICTIM}:
            store.set_detours(name, {store.ports[VICTIM]: dead})
        time.sleep(trial.seconds)


def unreachable_joiner(trial: Trial, *, hangs: bool) -> None:
    """A tenth node reaches all others, and none reaches it."""
    store = trial.store
    dead = store.dead_port(hangs=hangs)
    for name in NODES:
        store.set_detours(name, {store.ports[JOINER]: dead})
    with trial.measuring():
        store.start(JOINER)
        time.sleep(trial.seconds)


def crash_loop(trial: Trial) -> None:
    """The node is killed soon after each return, and is started again at once."""
    store, crashes = trial.store, 0
    with trial.measuring(VICTIM):
        ends_s = time.monotonic() + trial.seconds
        while time.monotonic() < ends_s:
            store.process(VICTIM).kill()
            crashes += 1
            with suppress(TimeoutError):
                store.start(VICTIM).wait_for_line(SERVES, ends_s - time.monotonic())
                time.sleep(LIFE_S)
    trial.figures["crashes"] = crashes


def no_stream(trial: Trial) -> None:
    """The node renews its lease, but its connections to the archives go silent. Then another node
    restarts. ``return_s`` is the time until that one serves, or null."""
    store, cluster = trial.store, trial.store.cluster
    portal = store.stack.enter_context(start_blocking_portal())
    archives = [voter.archive_port for voter in config_of(cluster).voters]
    relays = {port: Relay(f"tcp://127.0.0.1:{port}") for port in archives}
    detours = {
        port: store.stack.enter_context(portal.wrap_async_context_manager(served(relay)))
        for port, relay in relays.items()
    }
    store.set_detours(VICTIM, detours)
    unicast = store.cluster_files[VICTIM] = cluster.directory / "unicast.toml"
    text = cluster.config_path.read_text()
    unicast.write_text(re.sub(r"(?m)^\[stream\]$", '[stream]\nmode = "unicast"', text))
    with trial.measuring(VICTIM, NEIGHBOUR):
        ends_s = time.monotonic() + trial.seconds
        store.set_detours(VICTIM, dict.fromkeys(archives, store.dead_port(hangs=True)))
        for relay in relays.values():
            portal.call(relay.muted.update, relay.open)
        store.process(NEIGHBOUR).terminate()
        started_s, trial.figures["return_s"] = time.monotonic(), None
        with suppress(TimeoutError):
            store.start(NEIGHBOUR).wait_for_line(SERVES, ends_s - started_s)
            trial.figures["return_s"] = time.monotonic() - started_s
        time.sleep(max(0, ends_s - time.monotonic()))


def stalling_sources(trial: Trial) -> None:
    """One node restarts, and each source stalls while it is copied from. ``returns`` counts the
    new leases of all nodes, and ``whole_s`` is the time until all stay current, or null."""
    store, returns, whole_s = trial.store, set(), None
    with trial.measuring(VICTIM), connect_blocking(store.cluster.config_path) as client:
        first = {each.lease for each in client.members(ring=RING)}
        (store.cluster.directory / "stall").write_text(str(STALL_S))
        store.process(VICTIM).terminate()
        store.start(VICTIM)
        began_s = time.monotonic()
        while (now_s := time.monotonic() - began_s) < trial.seconds:
            members = client.members(ring=RING)
            returns |= {each.lease for each in members if each.lease} - first
            is_whole = all(each.state == "up" for each in members)
            whole_s = (whole_s or now_s) if is_whole else None
            time.sleep(0.2)
    trial.figures |= {"returns": len(returns), "whole_s": whole_s, "stalls": len(store.stalled)}


def signalled(trial: Trial, number: signal.Signals) -> None:
    """The node does not come back, so nothing happens after two leases."""
    with trial.measuring(VICTIM):
        trial.store.process(VICTIM).send(number)
        time.sleep(min(trial.seconds, 2 * trial.lease_s))


FAULTS: dict[str, Callable[[Trial], None]] = {
    "voters": voters_killed,
    "full-disk": full_disk,
    "cut-refused": partial(cut_from_peers, hangs=False),
    "cut-dropped": partial(cut_from_peers, hangs=True),
    "joiner-refused": partial(unreachable_joiner, hangs=False),
    "joiner-dropped": partial(unreachable_joiner, hangs=True),
    "crash-loop": crash_loop,
    "no-stream": no_stream,
    "stalling-sources": stalling_sources,
    "sigkill": partial(signalled, number=signal.SIGKILL),
    "sigstop": partial(signalled, number=signal.SIGSTOP),
    "sigterm": partial(signalled, number=signal.SIGTERM),
}
