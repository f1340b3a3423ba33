"""The gate before all handlers. The gate tells each handler what the caller may read.

A caller may read what both the caller's certificate and the endpoint's own credentials allow. A
caller with a limit on reading reaches only the handlers that are listed here, so a new handler is
closed to such a caller.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, TypeVar, cast

import anyio

from trex_paxos.etcd.rpc import (
    AtOnce,
    Code,
    Handlers,
    Proto,
    RpcCaller,
    RpcError,
    RpcStream,
    Streaming,
    Unary,
    etcd_error,
)
from trex_paxos.etcd.store.errors import denied
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.wire.messages import METHODS, Unserved

_KEEP_TO_LIMIT: Final = (
    "KV/Range KV/Txn Watch/Watch Lease/LeaseTimeToLive Lease/LeaseLeases Maintenance/Status "
    "Lock/Lock Election/Campaign Election/Leader Election/Observe"
)
_SHOW_WHAT_THEY_WRITE: Final = (
    "KV/Put KV/DeleteRange Lease/LeaseRevoke Lock/Unlock Election/Proclaim Election/Resign"
)
"""These calls need no limit: a certificate may read all that it may write."""
_SHOW_NO_KEYS: Final = (
    "KV/Compact Lease/LeaseGrant Lease/LeaseKeepAlive Cluster/MemberList Maintenance/Alarm "
    "Maintenance/Defragment Auth/AuthStatus Auth/Authenticate"
)
OPEN_TO_LIMITED: Final = frozenset(
    f"{_KEEP_TO_LIMIT} {_SHOW_WHAT_THEY_WRITE} {_SHOW_NO_KEYS}".split()
)
"""The calls for callers with a limit on reading, by their paths without the package."""
_R = TypeVar("_R")


def gated(keyspace: Keyspace, handlers: Handlers) -> Handlers:
    """``handlers``, each wrapped in a check of what the caller may read. Handlers that only say
    "not served" are not wrapped."""
    behind: Handlers = {}
    for path, handler in handlers.items():
        method, gate = METHODS.get(path), _Gate(keyspace, path)
        if method is not None and method.request is Unserved:
            behind[path] = handler
        elif method is not None and method.streaming:
            behind[path] = partial(gate.stream, cast("Streaming", handler))
        else:
            behind[path] = partial(gate.call, cast("Unary", handler))
    return behind


def gated_short_cuts(keyspace: Keyspace, short_cuts: dict[str, AtOnce]) -> dict[str, AtOnce]:
    """``short_cuts`` (handlers that answer without waiting), each wrapped in a check of what the
    caller may read."""
    return {path: partial(_Gate(keyspace, path).call, each) for path, each in short_cuts.items()}


class _Gate:
    def __init__(self, keyspace: Keyspace, path: str) -> None:
        self._keyspace = keyspace
        self._is_open = path.rpartition(".")[2] in OPEN_TO_LIMITED

    def call(
        self, handler: Callable[[Proto, RpcCaller], _R], request: Proto, caller: RpcCaller
    ) -> _R:
        return handler(request, self._limited(caller))

    async def stream(self, handler: Streaming, stream: RpcStream, caller: RpcCaller) -> None:
        """Serve ``stream`` with ``handler``. If new credentials of the endpoint, or their rule,
        change which keys the caller may read, end the stream with UNAVAILABLE."""
        keyspace, caller = self._keyspace, self._limited(caller)

        def check() -> None:
            with suppress(RpcError):  # the new limit is not known yet
                if keyspace.readable(caller.grant) == caller.readable:
                    return
            scope.cancel()

        with anyio.CancelScope() as scope:
            keyspace.on_new_rights.add(check)
            try:
                await handler(stream, caller)
            finally:
                keyspace.on_new_rights.discard(check)
        if scope.cancelled_caught:
            text = "the endpoint's credentials have other rights now. Open the stream again"
            raise etcd_error(Code.UNAVAILABLE, text)

    def _limited(self, caller: RpcCaller) -> RpcCaller:
        readable = self._keyspace.readable(caller.grant)
        if readable is None:
            return caller
        if not self._is_open:
            raise denied()
        return caller._replace(readable=readable)
