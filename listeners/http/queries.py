"""Serves SQL over HTTP, by forwarding queries to the listener's SQL socket, a few at a time.

There are limits on running queries, on waiting queries, and on the total size of the responses that
are being sent. One client, identified by its certificate or remote address, may use only a part of
each limit. Local clients cannot be told apart (they all have the name ""), so they may use the
whole limit.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final
from weakref import WeakValueDictionary

import anyio
import msgspec
from starlette.requests import Request
from starlette.types import ASGIApp, Receive, Scope, Send

from trex_paxos.listeners.http import responses
from trex_paxos.listeners.http.age import AGE_HEADER, UNCONFIRMED
from trex_paxos.listeners.http.parameters import Level, asked, select_of
from trex_paxos.listeners.http.resources import answer
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.sql.params import Params
from trex_paxos.listeners.sql.queries import (
    QUERIES_MAX,
    SQL_BYTES_MAX,
    SqlBusyError,
    SqlDeadlineError,
    SqlError,
    SqlInvalidError,
    SqlMemoryError,
    SqlRefusedError,
    SqlTooLargeError,
    SqlUnavailableError,
    checked_params,
)
from trex_paxos.listeners.sql.unix_socket import ERRORS, FailureReply, answer_from
from trex_paxos.listeners.sql.unix_socket import Request as SqlRequest
from trex_paxos.runtime.http.auth import grant_in
from trex_paxos.runtime.http.body import body_of
from trex_paxos.runtime.http.errors import RefusedError

BODY_BYTES_MAX: Final = 8 * SQL_BYTES_MAX
"""Maximum size of a request body. JSON may need 6 bytes for one byte of the query."""
BODY_S: Final = 30.0
"""Seconds within which the body must arrive."""
REASON_S: Final = 1.0
"""Extra seconds after a query's deadline, to receive the listener's reason for the timeout."""
RUNNING_MAX: Final = QUERIES_MAX - 1
"""Maximum number of queries that run at once. One of the listener's places for queries is left for
direct users of the socket.
"""
WAITING_MAX: Final = 32
"""Maximum number of queries that are running or waiting."""
HELD_BYTES_MAX: Final = 128 << 20
"""Maximum total size of the responses being sent, so that slow clients cannot use up the memory."""
CLIENT_RUNNING_MAX: Final = RUNNING_MAX - 1
CLIENT_WAITING_MAX: Final = WAITING_MAX // 2
CLIENT_HELD_BYTES_MAX: Final = HELD_BYTES_MAX // 2
SAFE_MAX: Final = (1 << 53) - 1
"""The largest integer that all languages read exactly from JSON."""
_REASONS: Final[Mapping[type[SqlError], tuple[int, str]]] = {
    SqlRefusedError: (403, "sql_refused"),
    SqlInvalidError: (400, "sql_invalid"),
    SqlTooLargeError: (413, "sql_too_large"),
    SqlDeadlineError: (503, "sql_deadline"),
    SqlMemoryError: (503, "sql_memory"),
    SqlBusyError: (503, "sql_busy"),
    SqlUnavailableError: (503, "sql_unavailable"),
}


class _Rows(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Like :class:`trex_paxos.listeners.sql.unix_socket.RowsReply`, with the rows still encoded.
    Decoding a large result at once would delay other requests."""

    columns: tuple[str, ...]
    types: tuple[str, ...]
    rows: tuple[msgspec.Raw, ...]
    slot: int
    lag: int


_answer: Final[msgspec.msgpack.Decoder[_Rows | FailureReply]] = msgspec.msgpack.Decoder(
    _Rows | FailureReply
)
_row: Final = msgspec.msgpack.Decoder(list[object])


class SqlSocketClient:
    """A client of the SQL socket at ``path``. With None, every query fails."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._places = anyio.Semaphore(RUNNING_MAX)
        self._shares: WeakValueDictionary[str, asyncio.Semaphore] = WeakValueDictionary()
        self._waiting: Counter[str] = Counter()
        self._held_bytes: Counter[str] = Counter()

    async def answer(self, _watch: Watch, request: Request) -> ASGIApp:
        """Run one SELECT on the tables of the listener."""
        level = asked(request, Level)
        select = select_of(await body_of(request, BODY_BYTES_MAX, BODY_S))
        caller = _caller(request)
        try:
            params = checked_params(select.sql, select.params)
            message = await self._run(select.sql, level, caller, params)
            return self._response(request, message, level, caller)
        except SqlError as error:
            status, reason = _REASONS.get(type(error), (500, "sql_failed"))
            raise RefusedError(status, reason, str(error)) from error

    async def rows(self, listener: Listener, sql: str, level: Level) -> list[list[Any]]:
        """The rows of one of the service's own queries, with JSON values decoded. ``level`` says
        how fresh the rows must be, and how long to wait. If ``listener`` has a store itself, no
        socket is needed. Raises :class:`SqlError`."""
        rows: Iterable[Sequence[Any]]
        if listener.stored is None:
            found = _decoded(await self._run(sql, level))
            types, rows = found.types, map(_row.decode, found.rows)
        else:
            result = await listener.sql(
                sql, read=level.read, at_least=level.at_least, deadline_s=level.wait_s
            )
            types, rows = result.types, result.rows
        return [
            [
                msgspec.json.decode(value) if kind == "JSON" and value is not None else value
                for kind, value in zip(types, row, strict=True)
            ]
            for row in rows
        ]

    async def _run(self, sql: str, level: Level, caller: str = "", params: Params = ()) -> bytes:
        """Run the query, and return the socket's encoded reply. ``caller`` names the HTTP client;
        "" is the service itself. Raises :class:`SqlBusyError` if too many queries wait already, of
        that client or in all, and :class:`SqlDeadlineError` when the wait of ``level`` is over."""
        if self._path is None:
            raise SqlUnavailableError("this listener keeps no store")
        if caller and self._waiting[caller] >= CLIENT_WAITING_MAX:
            raise SqlBusyError(
                f"{CLIENT_WAITING_MAX} of your queries are already running or waiting. Try again "
                "later"
            )
        if self._waiting.total() >= WAITING_MAX:
            raise SqlBusyError(
                f"{WAITING_MAX} queries are already running or waiting. Try again later"
            )
        until_s = anyio.current_time() + level.wait_s
        share = asyncio.Semaphore(CLIENT_RUNNING_MAX if caller else RUNNING_MAX)
        share = self._shares.setdefault(caller, share)
        self._waiting[caller] += 1
        try:
            with anyio.move_on_after(level.wait_s + REASON_S):  # with time to receive the reason
                async with share, self._places:
                    left_ms = max(1, int((until_s - anyio.current_time()) * 1000))
                    at_least = level.at_least or None
                    return await answer_from(
                        self._path, SqlRequest(sql, left_ms, at_least, level.read, caller, params)
                    )
        finally:
            self._waiting -= Counter({caller: 1})  # subtraction drops a caller at 0
        raise SqlDeadlineError(f"the query did not finish within {level.wait}")

    def _response(self, request: Request, message: bytes, level: Level, caller: str) -> ASGIApp:
        found = _decoded(message)
        size_bytes = len(message)
        own_bytes = self._held_bytes[caller]
        if caller and own_bytes and own_bytes + size_bytes > CLIENT_HELD_BYTES_MAX:
            raise SqlBusyError("you have not finished reading the results of your earlier queries")
        if self._held_bytes and self._held_bytes.total() + size_bytes > HELD_BYTES_MAX:
            raise SqlBusyError(
                "too many query results are still waiting for clients to read them. Try again later"
            )
        head = responses.encode(
            responses.SqlAnswer(found.columns, found.types, found.slot, found.lag, ())
        )
        rows = (_safe(_row.decode(row)) for row in found.rows)
        response = answer(request, found.slot, responses.pieces(head[:-2], rows, b"]}"))
        if level.read == "stale" and found.lag:
            # The rows of a stopped store are older than the listener's memory, by an unknown time.
            response.headers[AGE_HEADER] = UNCONFIRMED
        self._held_bytes[caller] += size_bytes

        async def sent(scope: Scope, receive: Receive, send: Send) -> None:
            try:
                await response(scope, receive, send)
            finally:
                self._held_bytes -= Counter({caller: size_bytes})

        return sent


def _caller(request: Request) -> str:
    if grant := grant_in(request.scope):
        return f"{grant.role} {grant.name}"
    address = request.client.host if request.client else ""
    return "" if address in ("127.0.0.1", "::1") else address


def _decoded(message: bytes) -> _Rows:
    """The rows in a reply of the socket. Raises :class:`SqlError` if the reply reports a failure or
    cannot be decoded."""
    try:
        found = _answer.decode(message)
    except (ValueError, RecursionError) as error:
        why = (
            "the listener's response cannot be decoded. If it runs another version of TRex, "
            "restart it"
        )
        raise SqlUnavailableError(f"{why} ({error})") from error
    if isinstance(found, FailureReply):
        raise ERRORS.get(found.error, SqlError)(found.message)
    return found


def _safe(value: object) -> object:
    """``value`` with integers beyond SAFE_MAX as strings, because many languages would round
    them."""
    match value:
        case int() if not -SAFE_MAX <= value <= SAFE_MAX:
            return str(value)
        case list() | tuple():
            return [_safe(each) for each in value]
        case dict():
            return {key: _safe(each) for key, each in value.items()}
        case _:
            return value
