"""The process that serves HTTP beside a listener. ``trex-listener run --http`` starts it.

It follows the cluster in memory, but sends no reports and serves no other listeners, so it does not
count as a listener. It serves the metrics and health that its listener reports to it, and ends with
that listener.
"""

from __future__ import annotations

import gc

if __name__ == "__main__":
    gc.disable()  # nothing that is imported is garbage

import asyncio
import logging
import os
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from typing import Final

import anyio
from starlette.types import ASGIApp, Receive, Scope, Send

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.monitoring.vitals import decode_vitals
from trex_paxos.listeners.http.app import application
from trex_paxos.listeners.http.launcher import HttpSetup, decode_setup
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import Listener, open_listener
from trex_paxos.listeners.options import ListenerOptions
from trex_paxos.listeners.source.network import SourceError
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.http.auth import OPEN_PATHS, Guard
from trex_paxos.runtime.http.binding import proofs
from trex_paxos.runtime.http.credentials import Tls, Tokens
from trex_paxos.runtime.http.monitor import STATUS, Monitor, open_to_all
from trex_paxos.runtime.http.server import LOG, serving
from trex_paxos.runtime.logs import log_event, log_to_stderr
from trex_paxos.runtime.process import REFUSED, collect_rarely
from trex_paxos.runtime.supervisor import say_ready, watch_owner

NICE: Final = 3
"""The nice value of the service. When processors are scarce, its listener gets twice as much time.
With a much higher value, health probes would go unanswered on a busy machine."""


@asynccontextmanager
async def guarded(
    listener: Listener,
    setup: HttpSetup,
    sock: socket.socket,
    tokens: Tokens | None,
    tls: Tls | None,
    monitor: Monitor | None = None,
) -> AsyncIterator[None]:
    """Serve the API of ``listener`` and the health of ``monitor`` on ``sock``, with access control,
    until the block ends."""
    api, watch = application(listener, setup.sql), Watch(listener)
    health = (monitor or Monitor()).application(status=True)

    async def either(scope: Scope, receive: Receive, send: Send) -> None:
        is_health = scope["path"] in (*OPEN_PATHS, STATUS)
        await (health if is_health else api)(scope, receive, send)

    async def revoked() -> frozenset[str]:
        await watch.ready()  # until then the revocation list may be outdated
        return listener.revoked()

    app: ASGIApp = Guard(
        either,
        setup.cluster.cluster_id_bytes,
        setup.site.host,
        revoked,
        tokens,
        is_local=tls is None,
        hosts=setup.site.hosts,
        origins=setup.site.origins,
    )
    async with serving(app, sock, tls):
        yield


async def _run(setup: HttpSetup) -> None:
    loop = asyncio.get_running_loop()
    over, monitor, site = asyncio.Event(), Monitor(), setup.site

    def stop() -> None:
        with suppress(RuntimeError):  # the loop ended meanwhile
            loop.call_soon_threadsafe(over.set)

    def take(line: bytes) -> None:
        with suppress(ValueError):  # the listener may still run an older version
            monitor.vitals = decode_vitals(line)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, over.set)
    watch_owner(stop, take)  # first: the listener may have ended already
    async with AsyncExitStack() as stack:
        if site.health >= 0:
            app = open_to_all(monitor.application(status=False))
            await stack.enter_async_context(serving(app, socket.socket(fileno=site.health)))
        if site.fd >= 0:
            sock = socket.socket(fileno=site.fd)
            options = ListenerOptions(helps=False, reports=False)
            listener = await stack.enter_async_context(
                open_listener(setup.cluster, setup.credentials, name=setup.name, options=options)
            )
            held = proofs(site, sock, setup.cluster, setup.credentials)
            await stack.enter_async_context(guarded(listener, setup, sock, *held, monitor))
        collect_rarely()
        os.nice(NICE)
        say_ready()
        await over.wait()


def main() -> int:
    """Serve until standard input ends. Returns the exit code."""
    setup = decode_setup(sys.argv[1])
    log_to_stderr(logging.getLogger(), logging.WARNING, name=setup.name, process="http")
    logging.getLogger("trex.listener").setLevel(logging.WARNING)  # its listener logs the progress
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as the listener does
    try:
        anyio.run(_run, setup, backend_options=loop_options())
    except (ConfigError, SourceError) as error:
        log_event(LOG, logging.ERROR, "http.start.refused", {"why": str(error)})
        return REFUSED
    return 0


if __name__ == "__main__":
    gc.enable()
    sys.exit(main())
