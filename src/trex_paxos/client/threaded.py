"""Shared code for the blocking clients, which are for programs that use threads.

It runs an event loop in a separate thread, and wraps asynchronous methods in blocking ones.
"""

from __future__ import annotations

import functools
import os
import re
import weakref
from collections.abc import Awaitable, Callable
from contextlib import AbstractAsyncContextManager
from typing import (
    Any,
    Concatenate,
    Generic,
    ParamSpec,
    Protocol,
    Self,
    TypeVar,
)

from trex_paxos.core.request_errors import (
    TrexError,
    Unavailable,
    permanent,
)
from trex_paxos.runtime.aio.green_threads import check_threads
from trex_paxos.runtime.aio.loop_thread import (
    Closable,
    LoopEndedError,
    LoopThread,
)

P = ParamSpec("P")
T = TypeVar("T")
A_co = TypeVar("A_co", covariant=True)
C_co = TypeVar("C_co", covariant=True)

_ASYNC_KEYWORD = re.compile(r"(?<=[ (])(?:await (?=client\.)|async (?=with client\.))")


class ClientClosedError(Unavailable, LoopEndedError):
    """The client was closed before this call, or belongs to another process."""

    retry_safe = False


class CallBrokenOffError(TrexError, LoopEndedError):
    """The client was closed during this call. The call may have taken effect."""


def _ended(message: str, *, begun: bool = False) -> LoopEndedError:
    return (CallBrokenOffError if begun else ClientClosedError)(message, begun=begun)


class Facade(Protocol[A_co]):
    """A class whose methods are made by :func:`blocking`."""

    def _target(self) -> tuple[Threaded[Any], A_co]:
        """The client whose event loop runs the methods, and the object to call them on."""


def blocking(
    method: Callable[Concatenate[A_co, P], Awaitable[T]],
) -> Callable[Concatenate[Facade[A_co], P], T]:
    """The blocking version of an asynchronous method. It has the same docstring, except that the
    examples use neither ``await`` nor ``async``."""

    @functools.wraps(method)
    def call(self: Facade[A_co], /, *args: P.args, **kwargs: P.kwargs) -> T:
        client, target = self._target()
        return client.run(functools.partial(method, target, *args, **kwargs))

    if call.__doc__:
        call.__doc__ = _ASYNC_KEYWORD.sub("", call.__doc__)
    return call


class Threaded(Closable, Generic[C_co]):
    """An asynchronous client of any kind, held open on an event loop in a separate thread.

    Any thread may use the client. In a process that was forked after the client was created, the
    first call opens a separate connection and session for that process.
    """

    def __init__(self, opener: Callable[[], AbstractAsyncContextManager[C_co]]) -> None:
        self._opener = opener
        self._closed = False
        self._threads = {os.getpid(): self._open()}

    def _open(self) -> LoopThread[C_co]:
        check_threads()
        thread = LoopThread("client", self._opener, ended=_ended)
        # At exit the thread is closed, not only stopped.
        weakref.finalize(self, thread.stop).atexit = False
        return thread

    def _thread(self) -> LoopThread[C_co]:
        """The thread with the client's event loop in this process. A forked process gets a new
        thread and client at the first call. Raises Unavailable if the client is closed."""
        if self._closed:
            raise permanent(Unavailable("This client is closed. Open a new one."))
        thread = self._threads.get(os.getpid())
        if thread is None:
            opened = self._open()
            thread = self._threads.setdefault(os.getpid(), opened)
            if thread is not opened:  # another thread was faster
                opened.close()
        return thread

    def _target(self) -> tuple[Self, C_co]:
        return self, self.client

    def close(self) -> None:
        """Close the connection. A second call does nothing. This is called automatically when the
        program exits."""
        self._closed = True
        thread = self._threads.get(os.getpid())
        if thread is not None:
            thread.close()

    @property
    def client(self) -> C_co:
        """The asynchronous client. Use it in :meth:`run` only."""
        return self._thread().value

    def run(self, work: Callable[[], Awaitable[T]]) -> T:
        """Run ``work`` on the client's event loop and wait for the result."""
        return self._thread().run(work)
