"""Carrying out one write or read: with tasks on an event loop, or with threads."""

from __future__ import annotations

import asyncio
import contextvars
import math
import secrets
import time
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from queue import Empty
from typing import Any, Final, NamedTuple, TypeAlias

import anyio

from trex_paxos.client.failure_note import error_text
from trex_paxos.node.call_threads import CallThreads
from trex_paxos.node.core.calls import (
    Abandon,
    Barrier,
    Call,
    CallAction,
    Sleep,
    Succeeded,
    TimedOut,
)
from trex_paxos.node.core.reading import Read
from trex_paxos.node.core.versions import is_version
from trex_paxos.node.core.writing import Write
from trex_paxos.node.peers import MisuseError, Peer, answer_of, peer_of, text_of
from trex_paxos.node.position import BARRIER_S, NotAcknowledged, NotCurrent, RingPosition
from trex_paxos.runtime.aio.green_threads import SimpleQueue

CALL_S: Final = 30.0
"""Default deadline of a write or a read, in seconds. Long enough for a write to outlast the lease
of a dead owner."""
DEADLINE_S_MAX: Final = 365 * 24 * 3600.0
_NAMES: Final = {"version": "version_of", "write": "send", "read": "ask"}
"""For each kind of call, the name of the parameter that takes the program's function."""

Wrap: TypeAlias = Callable[[str, Callable[..., Any]], Callable[..., Any]]
"""Takes the name of a program's function and the function, and returns the function wrapped in
checks."""


class Ended(NamedTuple):
    """How the call or barrier ``action`` to ``peer`` has ended, and when."""

    action: Call | Barrier
    peer: Peer | None
    result: object
    error: Exception | None
    at_ms: int


def _now_ms() -> int:
    return time.monotonic_ns() // 1_000_000


class Request:
    """One write or read: the state ``machine``, and the program's ``functions`` by kind of call.
    Any thread may call :meth:`end`, but only one thread may call the other methods."""

    def __init__(
        self,
        position: RingPosition,
        machine: Write | Read,
        functions: Mapping[str, Callable[[Peer], Any]],
        deadline_s: float,
    ) -> None:
        self.position: Final = position
        self.functions: Final = functions
        self._machine = machine
        self._deadline_s = deadline_s
        self._ended: deque[Ended] = deque()
        self._results: dict[int, object] = {}
        self._error: Exception | None = None
        self._divergence = ""
        """Why the request was given up, if the listener has diverged."""

    def peer(self, call: Call) -> Peer:
        """The argument of the program's function for ``call``."""
        return peer_of(call.member, call.stamp)

    def end(
        self, action: Call | Barrier, peer: Peer | None, result: object, error: Exception | None
    ) -> None:
        """Queue the ``result`` or ``error`` of a finished ``action`` for the next :meth:`step`.
        ``peer`` is the argument that the program's function got; None if the action was a question
        to the voters.
        """
        self._ended.append(Ended(action, peer, result, error, _now_ms()))

    def step(self) -> list[CallAction]:
        """Pass the queued outcomes to the state machine of the write or read, and return the next
        actions. The last action is a ``Sleep``, ``Succeeded`` or ``TimedOut``.

        Raises :class:`MisuseError` if one of the program's functions has broken its contract, for
        example by not passing on the answer's stamp.
        """
        while self._ended:
            self._take(self._ended.popleft())
        position, machine = self.position, self._machine
        view, self._divergence = position.view, position.divergence
        if self._divergence:
            return [TimedOut(self._divergence)]
        if isinstance(machine, Read):
            return machine.step(view, _now_ms(), position.pace)
        return machine.step(view, _now_ms(), position.lags)

    def _take(self, ended: Ended) -> None:
        action, peer, result, error, at_ms = ended
        if isinstance(error, MisuseError):
            raise error
        if error is not None:
            self._error = error
            self._machine.failed(action.id, error_text(error), at_ms)
            return
        stamp = version = ""
        if isinstance(action, Call):
            assert peer is not None
            stamp = answer_of(peer, _NAMES[action.kind])
            version = _version_in(result) if action.kind == "version" and action.stamp else ""
        self._results[action.id] = result
        self._machine.answered(action.id, stamp, at_ms, version)
        if stamp:
            self.position.hear(self._machine.heard)

    def result(self, last: Succeeded | TimedOut) -> Any:  # noqa: ANN401 - what `ask` returns
        """The return value of the write (the nodes that have stored it) or of the read (the owner's
        answer).

        If ``last`` is a timeout, raises :class:`NotAcknowledged` for a write, and
        :class:`NotCurrent` for a read. If the listener has diverged, raises :class:`NotCurrent`,
        unless an owner may have stored the write.
        """
        if why := self._divergence:
            if isinstance(self._machine, Write) and self._machine.version:
                raise NotAcknowledged(f"The write may be stored, but is not safe. {why}")
            raise self.position.failure(NotCurrent(why))
        is_write = isinstance(self._machine, Write)
        if isinstance(last, Succeeded):
            return last.members if is_write else self._results[last.id]
        errors = [each.error for each in self._machine.owners.values() if each.error]
        said = f". The last error: {errors[-1]}" if errors else ""
        within = f"within {self._deadline_s:g} s"
        if is_write:
            raise NotAcknowledged(
                f"The write was not safe {within}: {last.why}{said}"
            ) from self._error
        if last.why:
            why = f"The read was not safe {within}: {last.why}{said}"
        else:
            said = said or ". `trex ring` shows who is down"
            why = f"No current owner of the key has answered {within}{said}"
        raise self.position.failure(NotCurrent(why)) from self._error


def _version_in(result: object) -> str:
    """Convert the result of ``version_of`` to a version; "" for no version. A number is the version
    of a program that chooses versions itself, and counts as older than all versions from TRex. Some
    databases return such a number as text. Raises :class:`MisuseError` for any other result that is
    not a version from TRex.
    """
    if isinstance(result, int) and not isinstance(result, bool):
        return ""
    version = text_of(result, "The result of version_of")
    if version.isdecimal():
        return ""
    if version and not is_version(version):
        raise MisuseError(
            f"version_of has returned {result!r:.100}, which is no version that TRex has given. "
            "Return the stored version unchanged, or None if the key has none from TRex"
        )
    return version


def _fields(position: RingPosition, key: object, deadline_s: object) -> dict[str, Any]:
    if not isinstance(key, str | bytes | bytearray | memoryview):
        raise TypeError(f"key must be str or bytes, not {key!r:.100}")
    if not isinstance(deadline_s, int | float) or math.isnan(deadline_s):
        raise TypeError(f"deadline_s must be a number of seconds, not {deadline_s!r:.100}")
    return {
        "cluster": position.cluster,
        "sender": position.name,
        "key": key.encode() if isinstance(key, str) else bytes(key),
        "id": secrets.token_hex(8),
        "ends_ms": _now_ms() + int(1000 * min(deadline_s, DEADLINE_S_MAX)),
    }


def write_request(
    position: RingPosition,
    key: str | bytes,
    send: Callable[[Peer], object],
    version_of: Callable[[Peer], object] | None,
    deadline_s: float,
    wrap: Wrap,
) -> Request:
    """Build the request for a write of ``key``. ``send`` and ``version_of`` are as in
    :meth:`Gateway.write`, and ``wrap`` adds checks to each.

    Raises ``TypeError`` if ``version_of`` is missing, or if a function cannot be called.
    """
    if version_of is None:
        raise TypeError("A write with stamps needs version_of, which asks an owner for its version")
    functions = {"write": wrap("send", send), "version": wrap("version_of", version_of)}
    return Request(position, Write(**_fields(position, key, deadline_s)), functions, deadline_s)


def read_request(
    position: RingPosition,
    key: str | bytes,
    ask: Callable[[Peer], object],
    deadline_s: float,
    wrap: Wrap,
) -> Request:
    """Build the request for a read of ``key``. ``ask`` is as in :meth:`Gateway.read`, and ``wrap``
    adds checks to that function. Raises ``TypeError`` if ``ask`` cannot be called.
    """
    machine = Read(confirms=position.confirms_reads, **_fields(position, key, deadline_s))
    return Request(position, machine, {"read": wrap("ask", ask)}, deadline_s)


# --- on an event loop --------------------------------------------------------------------------


async def with_tasks(request: Request) -> Any:  # noqa: ANN401 - as Request.result
    """Carry out ``request``, whose functions are asynchronous. Returns or raises as
    :meth:`Request.result`. Calls that the request abandons are cancelled.
    """
    position, woken = request.position, asyncio.Event()
    scopes: dict[int, anyio.CancelScope] = {}

    async def run(action: Call | Barrier, scope: anyio.CancelScope) -> None:
        peer = request.peer(action) if isinstance(action, Call) else None
        with scope:
            try:
                if isinstance(action, Call) and peer is not None:
                    result = await request.functions[action.kind](peer)
                else:
                    result = await position.listener.barrier(BARRIER_S)
            except Exception as error:  # noqa: BLE001 - whatever the program's transport raises
                request.end(action, peer, None, error)
            else:
                request.end(action, peer, result, None)
        woken.set()

    last: CallAction | MisuseError | None = None
    with position.watching(woken.set):
        async with anyio.create_task_group() as tasks:
            while not isinstance(last, Succeeded | TimedOut | MisuseError):
                try:
                    *actions, last = request.step()
                except MisuseError as error:  # raised below, not in a group
                    actions, last = [], error
                for action in actions:
                    if isinstance(action, Abandon):
                        scopes.pop(action.id).cancel()
                    elif isinstance(action, Call | Barrier):
                        scope = scopes[action.id] = anyio.CancelScope()
                        tasks.start_soon(run, action, scope)
                if isinstance(last, Sleep):
                    await position.sleep(woken, last.ms, last.slot)
            tasks.cancel_scope.cancel()
    if isinstance(last, MisuseError):
        raise last
    assert isinstance(last, Succeeded | TimedOut)
    return request.result(last)


# --- with threads ------------------------------------------------------------------------------


def with_threads(request: Request, barrier: Callable[[], object], threads: CallThreads) -> Any:  # noqa: ANN401 - as above
    """Carry out ``request``, whose functions block, and return or raise as :meth:`Request.result`.
    ``barrier`` must wait until the listener has all that the voters have committed.

    Each call gets a thread, so a call that hangs can be abandoned.
    """
    position, wakes = request.position, SimpleQueue[None]()
    wake = partial(wakes.put, None)

    def run(action: Call | Barrier) -> None:
        peer = request.peer(action) if isinstance(action, Call) else None
        try:
            if isinstance(action, Call) and peer is not None:
                result = request.functions[action.kind](peer)
            else:
                result = barrier()
        except Exception as error:  # noqa: BLE001 - whatever the program's transport raises
            request.end(action, peer, None, error)
        else:
            request.end(action, peer, result, None)
        wake()

    with position.watching(wake):
        while True:
            *actions, last = request.step()
            if isinstance(last, Succeeded | TimedOut):
                return request.result(last)
            for action in actions:
                if isinstance(action, Call | Barrier):
                    threads.start(partial(contextvars.copy_context().run, run, action))
            assert isinstance(last, Sleep)
            position.wake_at(wake, last.slot)
            with suppress(Empty):
                wakes.get(timeout=last.ms / 1000)
                while True:  # one step takes all that has happened
                    wakes.get_nowait()
