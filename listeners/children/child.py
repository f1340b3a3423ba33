"""Code that every child process of a listener runs.

It sets up logging and the process's priority, and makes the child exit when the listener does.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.listeners.children.launcher import decode_setup
from trex_paxos.listeners.listener import Listener, replica_for
from trex_paxos.listeners.options import ListenerOptions
from trex_paxos.listeners.replica import NO_HANDOVER, Handover
from trex_paxos.listeners.source.network import SourceError
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.output.logs import log_event, log_to_stderr
from trex_paxos.runtime.processes.process import REFUSED, collect_rarely
from trex_paxos.runtime.processes.supervisor import say_ready, watch_owner

NICE: Final = 3
"""The nice value of a child. When processors are scarce, the listener gets twice as much time. With
a much higher value, health probes would go unanswered on a busy machine."""
FOLLOWER: Final = ListenerOptions(helps=False, reports=False)
"""The options with which a child process follows the cluster. With these, the child serves no other
listeners and sends no reports, and so does not count as a listener."""


@asynccontextmanager
async def open_follower(cluster: ClusterConfig, folder: Path, name: str) -> AsyncIterator[Listener]:
    """Open the child's own copy of the state, with the credentials in ``folder``. The copy knows
    the voters that the parent listener knew when starting the child, and is not ready below the
    slot that the parent had then."""
    handover = decode_setup(sys.argv[2], Handover) if sys.argv[2:] else NO_HANDOVER
    async with (
        replica_for(cluster, folder, name=name, options=FOLLOWER, handover=handover) as replica,
        (follower := Listener(name, None, replica)).running(),
    ):
        yield follower


def asked_to_end(take: Callable[[bytes], None] | None = None) -> asyncio.Event:
    """An event that is set by SIGTERM, SIGINT and the end of the listener. A thread calls ``take``
    with each line that the listener writes. Call this first: the listener may have ended."""
    loop, over = asyncio.get_running_loop(), asyncio.Event()

    def stop() -> None:
        with suppress(RuntimeError):  # the loop ended meanwhile
            loop.call_soon_threadsafe(over.set)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, over.set)
    watch_owner(stop, take)
    return over


def started() -> None:
    """Report to the listener that this process works, and lower the priority of this process."""
    collect_rarely()
    os.nice(NICE)
    say_ready()


def run_child(process: str, name: str, serve: Callable[[], Awaitable[None]]) -> int:
    """Run ``serve`` as the child ``process`` of the listener ``name``. Returns the exit code: 0, or
    REFUSED after logging a bad configuration or a stream that cannot be opened."""
    log_to_stderr(logging.getLogger(), logging.WARNING, name=name, process=process)
    logging.getLogger("trex.listener").setLevel(logging.WARNING)  # the parent logs the progress
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as the listener does
    try:
        anyio.run(serve, backend_options=loop_options())
    except (ConfigError, SourceError) as error:
        logger = logging.getLogger(f"trex.{process}")
        log_event(logger, logging.ERROR, f"{process}.start.refused", {"why": str(error)})
        return REFUSED
    return 0
