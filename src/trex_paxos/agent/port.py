"""The agent's HTTP ports. Each serves lookups, health probes and metrics, and ``writes`` adds more
routes to the socket of ``http_write``."""

from __future__ import annotations

import os
import socket
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import anyio
from starlette.responses import PlainTextResponse, Response
from starlette.types import ASGIApp, Receive, Scope, Send

from trex_paxos.core.monitoring.metrics import Metric
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.listeners.http.anonymous import without_keys
from trex_paxos.listeners.http.app import Writes, application_with
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import SOCKET_FILE, Listener, internals_of, replica_of
from trex_paxos.runtime.http.auth import OPEN_PATHS, SQL_PATH, Guarded
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.http.guard import Guard
from trex_paxos.runtime.http.monitor import Monitor, Reports, exposition, open_to_all
from trex_paxos.runtime.http.server import serving

AGENT_METRICS: Final = (
    Metric(
        "trex_agent_reaches_voters",
        "gauge",
        f"1 if the voters have confirmed the agent's ring in the last {OLD_MS // 1000} s",
        lambda reaches_voters, _: reaches_voters(),
    ),
)
_TO_OPEN: Final = (
    'For other reads, set `http = "unix:PATH"` in the agent\'s configuration. To show all data '
    "to every local user, set `http_insecure = true`"
)


def without_writes(listener: Listener, http_write: str) -> Writes:
    """The routes of the setting ``http``. ``http_write`` is the value of that setting."""
    how = (
        f"use the agent's socket, {http_write}" if http_write else 'set `http_write = "unix:PATH"`'
    )
    return Writes(Watch(listener), advice=f"For writes, leases, locks and registrations, {how}")


def _application(writes: Writes, metrics: Reports, *, shows_keys: bool) -> ASGIApp:
    listener = writes.watch.listener
    api: ASGIApp = application_with(writes, listener.directory and listener.directory / SOCKET_FILE)
    if not shows_keys:
        api = without_keys(api, f"{writes.advice}. {_TO_OPEN}")
    monitor = Monitor(metrics)
    health = monitor.application(status=False)

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        if scope["path"] in OPEN_PATHS:
            monitor.vitals = listener.vitals(replica_of(listener).network.certificate().until_s)
            await health(scope, receive, send)
        elif scope["path"] == SQL_PATH:  # any user's query could exhaust the agent's memory
            message = (
                "The agent's port does not serve SQL. Use `trex sql`, or the HTTP port of "
                "trex-listener"
            )
            await RefusedError(403, "forbidden", message).response()(scope, receive, send)
        else:
            await api(scope, receive, send)

    return answer


async def _not_ready(metrics: Reports, scope: Scope, receive: Receive, send: Send) -> None:
    response: Response
    if scope["path"] == "/livez":
        response = PlainTextResponse("ok\n")
    elif scope["path"] == "/metrics":  # the alert for SERVFAIL needs them most now
        response = PlainTextResponse(exposition(os.getpid(), *metrics))
    else:
        message = "The agent cannot follow the cluster yet. `trex agent status` says why"
        response = RefusedError(503, "not_ready", message).response()
    await response(scope, receive, send)


class Port:
    """Serves on duplicates of ``sock``, so that it stays open from one server to the next. The
    stack ``refusing`` holds the server that answers with 503. ``is_insecure`` is the setting
    ``http_insecure``."""

    def __init__(
        self, sock: socket.socket, refusing: AsyncExitStack, metrics: Reports, *, is_insecure: bool
    ) -> None:
        self._sock = sock
        self._is_insecure = is_insecure
        self._metrics = metrics
        self._refusing = refusing
        self._refuses = False

    async def refuse_reads(self) -> None:
        """Answer with 503 until there is a listener."""
        if not self._refuses:
            self._refuses = True
            answer = open_to_all(partial(_not_ready, self._metrics))
            server = serving(answer, self._sock.dup(), drains=True)
            await self._refusing.enter_async_context(server)

    async def serve(self, writes: Writes, stopping: anyio.Event) -> None:
        """Serve reads and ``writes`` until ``stopping`` is set."""
        listener = writes.watch.listener
        await self._refusing.aclose()
        self._refuses = False
        host = "" if self._sock.family == socket.AF_UNIX else self._sock.getsockname()[0]
        guard = Guard(replica_of(listener).cluster_id, lambda: None, host, is_local=True)
        internals_of(listener).reports.http = EtcdState.ONLY_READS
        app = _application(writes, self._metrics, shows_keys=self._is_insecure or not host)
        async with serving(Guarded(app, guard), self._sock.dup(), drains=True):
            await stopping.wait()
