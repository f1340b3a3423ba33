"""Applies an HTTP write only once, however often it is sent with the same ``Idempotency-Key``.

The write's command runs in a separate task, so it continues even if the HTTP connection closes. If
its outcome is unknown, the listener keeps resending it with the same session and sequence number,
which lets the cluster apply it only once. Meanwhile, a repeated HTTP request waits for the result.

A request that definitely was not applied is forgotten immediately. Any other request is remembered
for a limited time (see ``receipts``).
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
import sqlite3
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final, TypeAlias

import msgspec
from starlette.requests import Request

from trex_paxos.listeners.writes.orders import Receipt
from trex_paxos.listeners.writes.receipts import LISTENER_ROOM, KeyedRequest, Receipts, Room
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.errors import RefusedError
from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.http")

Attempt: TypeAlias = Callable[[], Awaitable[Receipt]]
"""One attempt to carry out a request. Raises :class:`UnknownOutcomeError`, or another
:class:`RefusedError` if nothing was done.
"""


class UnknownOutcomeError(RefusedError):
    """A write may have been done, or may be done later. ``later`` waits for the write's result;
    None if this process cannot learn the result."""

    def __init__(self, why: str, advice: str, later: Attempt | None = None) -> None:
        message = f"The write may have been done: {why}. {advice}"
        super().__init__(504, "outcome_unknown", message, retry=advice == REPEAT_IT)
        self.later: Final = later


READ_IT: Final = "Read the state to find out"
REPEAT_IT: Final = "Send the request again with the same Idempotency-Key to learn its result"


def keyed_request(request: Request, cluster_id: str, key: str, *what: object) -> KeyedRequest:
    """The digests of ``request``, which has the Idempotency-Key ``key`` and asks for ``what``."""
    caller, token = grant_in(request.scope), request.headers.get("authorization", "").split()[-1:]
    who = _digest(cluster_id, token if caller is None else caller)
    return KeyedRequest(_digest(who, key), who, _digest(*what))


def _digest(*parts: object) -> bytes:
    return hashlib.sha256(msgspec.msgpack.encode(parts)).digest()


class OnceOnly:
    """The requests with an ``Idempotency-Key``. They are kept in the file ``path``, which the first
    such request creates.
    """

    def __init__(self, path: Path, room: Room = LISTENER_ROOM) -> None:
        self._room = room
        self._path = path
        self._receipts: Receipts | None = None
        self._running: dict[bytes, asyncio.Task[Receipt]] = {}

    async def aclose(self) -> None:
        """End all attempts. Their outcomes stay unknown."""
        while tasks := tuple(self._running.values()):
            self._running.clear()
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        if self._receipts is not None:
            self._receipts.close()

    def knows(self, request: KeyedRequest) -> bool:
        """True if the key of ``request`` is in use, so that :meth:`do` would make no attempt
        now.
        """
        with self._file() as receipts:
            return receipts.find(request.name) is not None

    async def do(self, request: KeyedRequest, attempt: Attempt, wait_s: float) -> Receipt:
        """The response to ``request``. A new request is carried out by ``attempt``. A repeated
        request waits up to ``wait_s`` seconds for the original. Raises :class:`RefusedError` if the
        Idempotency-Key was used for another request or cannot be recorded, and
        :class:`UnknownOutcomeError` if the outcome is not known in time."""
        with self._file() as receipts:
            found = receipts.find(request.name)
            if found is None and request.name not in self._running and not receipts.note(request):
                why = (
                    f"Your requests of the last {self._room.kept_s_min:g} seconds have filled the "
                    "storage for Idempotency-Keys. Nothing was sent. Try again later"
                )
                raise RefusedError(429, "too_many_requests", why)
        content, receipt = found or (request.content, None)
        if content != request.content:
            why = (
                "This Idempotency-Key was used for a different request. Use a new key for each "
                "request"
            )
            raise RefusedError(422, "key_reused", why)
        if receipt is not None:
            return receipt
        running = self._running.get(request.name)
        if running is None and found is None:
            return await asyncio.shield(self._start(request, attempt))
        if running is None:
            raise UnknownOutcomeError("this listener has lost track of it", READ_IT)
        with suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                while True:
                    try:
                        return await asyncio.shield(running)
                    except UnknownOutcomeError:
                        if (running := self._running.get(request.name)) is None:
                            raise
        raise UnknownOutcomeError("the voters have not answered yet", REPEAT_IT)

    def _start(self, request: KeyedRequest, attempt: Attempt) -> asyncio.Task[Receipt]:
        task = self._running[request.name] = asyncio.create_task(self._settle(request, attempt))
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        return task

    async def _settle(self, request: KeyedRequest, attempt: Attempt) -> Receipt:
        """Make an attempt, and record and return its response. After a refusal, the request's key
        is free again. After an unknown outcome, the error is raised, and the search for the outcome
        goes on in the background if that is possible."""
        try:
            try:
                receipt = await attempt()
            finally:
                self._running.pop(request.name, None)
        except UnknownOutcomeError as error:
            if error.later is not None:
                self._start(request, error.later)
            raise
        except RefusedError:
            with suppress(RefusedError), self._file() as receipts:
                receipts.forget(request.name)
            raise
        with suppress(RefusedError), self._file() as receipts:
            receipts.keep(request, receipt)
        return receipt

    @contextmanager
    def _file(self) -> Iterator[Receipts]:
        try:
            self._receipts = self._receipts or Receipts(self._path, self._room)
            yield self._receipts
        except (sqlite3.Error, OSError) as error:
            why = (
                f"The listener cannot use its file of Idempotency-Keys, {self._path.name}: "
                f"{error}. Free disk space. If it is damaged, stop the listener and delete it"
            )
            log_event(LOG, logging.ERROR, "http.write.keys.failed", {"why": why})
            raise RefusedError(503, "no_key_file", why) from error
