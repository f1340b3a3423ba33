"""Access control of an endpoint.

==================  ===========================================================================
connection          allowed callers
==================  ===========================================================================
a unix socket       the socket's owner
loopback            any local process, but no web page (``Host`` and ``Origin`` are checked)
TLS                 holders of a certificate of the cluster that is valid and not revoked
==================  ===========================================================================

The port asks again while a call is open, so a stream ends when its certificate does. What a caller
may change is decided in ``store.keyspace``, and what it may read in ``api.gate``.
"""

from __future__ import annotations

import time
from functools import lru_cache, partial
from typing import Final

from trex_paxos.core.access import Grant, holder_of
from trex_paxos.core.cluster import ConfigError
from trex_paxos.listeners.etcd.rpc import Code, RpcError, etcd_error
from trex_paxos.listeners.etcd.store.errors import denied
from trex_paxos.listeners.etcd.wire.calls import Visitor
from trex_paxos.listeners.listener import Listener, replica_of
from trex_paxos.runtime.http.auth import is_own_host

HOLDERS_KEPT: Final = 4096
"""Number of certificates that are kept in parsed form."""


class EtcdGuard:
    """Admits callers by the revocations that ``listener`` knows. ``host`` is the address that is
    served ("": a unix socket)."""

    def __init__(self, listener: Listener, host: str) -> None:
        self._replica = replica_of(listener)
        self._host = host.lower()
        self._holder = lru_cache(HOLDERS_KEPT)(
            partial(holder_of, cluster_id=self._replica.cluster_id)
        )

    def admit(self, visitor: Visitor) -> Grant | None:
        """The grant of the visitor's certificate; None for a local caller. Raises
        :class:`RpcError`."""
        session, host, origin = visitor.session, visitor.host, visitor.origin
        if origin is not None and origin != f"{'https' if session else 'http'}://{host}":
            raise _web_page(f"pages of {origin[:100]!r} may not send requests")
        if session is not None:
            return self._grant(session.getpeercert(binary_form=True))
        # No browser speaks HTTP/2 without TLS, and some gRPC clients send no host.
        if self._host and not visitor.is_grpc and not is_own_host(host, ("localhost", self._host)):
            raise _web_page(f"the host {host[:100]!r} is not this machine. Ask localhost")
        return None

    def _grant(self, certificate: bytes | None) -> Grant:
        try:
            holder = self._holder(certificate or b"")
        except ConfigError:
            raise denied() from None
        if holder.serial in self._replica.revoked() or time.time() >= holder.not_after_s:
            raise denied()
        if not self._replica.ready.is_set():
            text = "this endpoint has not caught up, so it cannot check certificates yet. Try again"
            raise etcd_error(Code.UNAVAILABLE, text)
        return holder.grant


def _web_page(why: str) -> RpcError:
    return RpcError(Code.PERMISSION_DENIED, f"a web page may not use this endpoint: {why}")
