"""What the transports (gRPC, JSON) and the services of the endpoint know of each other."""

from __future__ import annotations

import enum
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple, Protocol, TypeAlias

from trex_paxos.core.access import Grant

Proto: TypeAlias = Any
"""A protobuf message. The class is built at import, so a type checker knows none of the fields."""


class Code(enum.IntEnum):
    """The status codes of gRPC that the endpoint uses."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    UNAUTHENTICATED = 16


class RpcError(Exception):
    """Ends a call with a status. ``text`` is sent unchanged: clients compare whole strings.
    ``reason`` names the limit or rule that has refused the call, for the metrics."""

    def __init__(self, code: Code, text: str, reason: str = "") -> None:
        super().__init__(code, text)
        self.code = code
        self.text = text
        self.reason = reason


def etcd_error(code: Code, text: str, reason: str = "") -> RpcError:
    """An error with the prefix that etcd gives to etcd's own errors. ``reason`` is the label under
    which the metrics count the refusal."""
    return RpcError(code, f"etcdserver: {text}", reason)


Readable: TypeAlias = tuple[bytes, ...] | None
"""The prefixes of the keys that a caller may read, ascending and not overlapping; None: all."""


class RpcCaller(NamedTuple):
    """A call's client. ``grant`` has the rights in the client's certificate; None for a local
    caller without a certificate. ``url`` is this endpoint as the caller has addressed it."""

    grant: Grant | None
    url: str
    readable: Readable = None
    """What the caller may read. Set by ``api.gate``."""
    connection: object = None
    """The same for all calls of one connection. Connections take turns at long work."""
    is_grpc: bool = True

    @property
    def name(self) -> str:
        """The name in the caller's rights, or "" for a local caller. Callers with the same name
        have one share of each limit."""
        return "" if self.grant is None else self.grant.name


class RpcStream(Protocol):
    """One call that streams in either direction."""

    async def receive(self) -> Proto | None:
        """The next request; None once the client has closed its half."""

    def send(self, response: bytes) -> None:
        """Queue an encoded response. This method never waits, so send no more while
        :attr:`blocked`."""

    @property
    def blocked(self) -> bool:
        """True if the client has not read enough of what was sent."""

    async def unblocked(self) -> None:
        """Wait until :attr:`blocked` is false."""


Unary: TypeAlias = Callable[[Proto, RpcCaller], Awaitable[bytes]]
"""Answers a request with an encoded response, or raises :class:`RpcError`."""
Streaming: TypeAlias = Callable[[RpcStream, RpcCaller], Awaitable[None]]
"""Serves a stream, which ends when the handler returns or raises. The transport cancels a handler
of either kind when the client has gone, has cancelled, or has passed the deadline."""
Handlers: TypeAlias = dict[str, Unary | Streaming]
"""Handlers by gRPC path, such as "/etcdserverpb.KV/Range"."""
AtOnce: TypeAlias = Callable[[Proto, RpcCaller], bytes | None]
"""A short cut for a :data:`Unary`, which needs no task. A short cut changes nothing, and returns
the same response, of AT_ONCE_BYTES_MAX at most. If the short cut returns None or raises, the
handler gets the call."""
AT_ONCE_BYTES_MAX: Final = 8192
