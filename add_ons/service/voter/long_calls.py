"""Calls of a service whose arguments take long to read.

Such calls wait in a separate inbox while a thread reads them, and the voter goes on voting. Then
they join the other requests. A command also waits here while an earlier command of the same
connection does, so that commands keep their order.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable
from functools import partial
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.wire.messages import ClientRequest, Query, Submit
from trex_paxos.runtime.aio.daemon_threads import DaemonExecutor
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.voters.net.clients import ClientConnection, Inbox, bytes_of
from trex_paxos.voters.server.sliced.applier import without_collections

BATCH_BYTES: Final = 16 << 10
"""Further requests are added to the thread's batch while the batch has fewer bytes than this."""

_Waiting: TypeAlias = tuple[ClientConnection, Query | Submit]


class LongCalls:
    """Has a thread decode the requests that ``machine`` would be slow to decode.

    ``wake`` is called after decoded requests have been passed on to the voter.
    """

    def __init__(self, machine: ServiceMachine, wake: Callable[[], None]) -> None:
        self._machine = machine
        self._wake = wake
        self._inbox: Inbox[Query | Submit] = Inbox()
        self._commands: Counter[ClientConnection] = Counter()
        """How many commands of each connection are waiting here, or are being read."""
        self._thread = DaemonExecutor("calls")
        self._is_reading = False

    def take(self, client: ClientConnection, request: ClientRequest) -> bool | None:
        """Queue ``request`` if it is slow to decode, or is a command behind such a command.

        Returns True if the request was queued, False if the queue is full, and None if the request
        need not wait.
        """
        is_long = self._machine.reader.is_long
        if type(request) is Submit:
            if client not in self._commands and not is_long(request.command):
                return None
        elif type(request) is not Query or not is_long(request.query):
            return None
        is_queued = self._inbox.add(client, request, bytes_of(request))
        if is_queued and type(request) is Submit:
            self._commands[client] += 1
        self._read_next()
        return is_queued

    def _read_next(self) -> None:
        if self._is_reading or not self._inbox:
            return
        batch: list[_Waiting] = []
        size = 0
        while self._inbox and size < BATCH_BYTES:
            batch.append(self._inbox.take())
            size += bytes_of(batch[-1][1]) + 1
        self._is_reading = True
        work = partial(without_collections, partial(self._read, batch, self._machine.level))
        done = asyncio.get_running_loop().run_in_executor(self._thread, work)
        done.add_done_callback(lambda _: self._pass_on(batch))

    def _read(self, batch: list[_Waiting], level: int) -> None:
        """Decode each slow request of ``batch``, and attach the outcome to the request's bytes.

        This runs in the thread.
        """
        reader = self._machine.reader
        for at, (client, request) in enumerate(batch):
            field = "command" if isinstance(request, Submit) else "query"
            data = getattr(request, field)
            if client.open and reader.is_long(data):
                read = {field: reader.read_ahead(data, level)}
                batch[at] = client, msgspec.structs.replace(request, **read)

    def _pass_on(self, batch: list[_Waiting]) -> None:
        self._is_reading = False
        for client, request in batch:
            if isinstance(request, Submit):
                self._commands[client] -= 1
                if not self._commands[client]:
                    del self._commands[client]
            if client.open:
                client.server.enqueue(client, request)
        self._wake()
        self._read_next()
