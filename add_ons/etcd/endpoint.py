"""The endpoint: all handlers of etcd's API, on one listener and one driver."""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack
from typing import NamedTuple

from trex_paxos.client.driver.driver import Driver
from trex_paxos.etcd.api import backup, cluster, kv, leases, locks, probes
from trex_paxos.etcd.api.background import BackgroundTasks
from trex_paxos.etcd.api.gate import gated, gated_short_cuts
from trex_paxos.etcd.api.members import YOUNG_S, Members
from trex_paxos.etcd.rpc import AtOnce, Handlers
from trex_paxos.etcd.store.history import HISTORY_BYTES, HISTORY_EVENTS_MAX, KeyHistory
from trex_paxos.etcd.store.keyspace import REQUEST_S, Keyspace
from trex_paxos.etcd.store.refill import refilling
from trex_paxos.etcd.watch import streams
from trex_paxos.etcd.watch.hub import WatchHub, open_hub
from trex_paxos.listeners.children.etcd_launcher import VERSION
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.runtime.aio.own_task import in_own_task


class EndpointOptions(NamedTuple):
    """The settings of an endpoint."""

    name: str = ""
    """The endpoint's name as a member; "": the name of the listener."""
    advertise: tuple[str, ...] = ()
    """The URLs that ``MemberList`` gives; without any, see ``api.members``."""
    has_port: bool = False
    """True if other endpoints can list this endpoint, and this endpoint can list them."""
    version: str = VERSION
    knows_users: Callable[[], bool] = lambda: True
    """False while the file of ``--users`` cannot be used."""
    history_bytes: int = HISTORY_BYTES
    history_events: int = HISTORY_EVENTS_MAX
    request_s: float = REQUEST_S


class EtcdEndpoint(NamedTuple):
    """A running endpoint. A transport serves the ``handlers``."""

    keyspace: Keyspace
    handlers: Handlers
    watches: WatchHub
    members: Members
    knows_users: Callable[[], bool]
    short_cuts: dict[str, AtOnce]


@in_own_task
async def open_endpoint(
    listener: Listener, driver: Driver | None, options: EndpointOptions | None = None
) -> AsyncIterator[EtcdEndpoint]:
    """Run an endpoint while the block lasts. Without a ``driver`` the endpoint only reads. The
    history begins now, so open the endpoint before the listener has caught up."""
    options = options or EndpointOptions()
    name = options.name or listener.name
    history = KeyHistory(listener, options.history_bytes, options.history_events)
    keyspace = Keyspace(listener, driver, history, name, options.request_s)
    members = Members(name, has_port=options.has_port)
    replica_of(listener).on_listeners = members.hear
    # To hear of all endpoints soon.
    replica_of(listener).monitors_until_s = time.monotonic() + YOUNG_S
    handlers = kv.handlers(keyspace) | backup.handlers(keyspace)
    async with AsyncExitStack() as stack:
        stack.enter_context(history.following())
        await stack.enter_async_context(refilling(history, replica_of(listener)))
        watches = await stack.enter_async_context(open_hub(keyspace))
        handlers |= streams.handlers(watches)
        background = BackgroundTasks()
        stack.push_async_callback(background.aclose)
        handlers |= leases.handlers(keyspace, background) | locks.handlers(keyspace, background)
        handlers |= cluster.handlers(keyspace, name, options.advertise, options.version, members)
        handlers = gated(keyspace, handlers)
        handlers |= probes.handlers(keyspace, background, options.version, options.knows_users)

        short_cuts = gated_short_cuts(keyspace, kv.short_cuts(keyspace))
        yield EtcdEndpoint(keyspace, handlers, watches, members, options.knows_users, short_cuts)
