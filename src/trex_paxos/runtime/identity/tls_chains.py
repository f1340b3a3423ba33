"""Retrieves the certificate chain that TLS verified for a client, even if the client has resumed an
earlier session.

A resumed TLS session has only the client's own certificate. So this module remembers the chain from
the client's full handshake.
"""

from __future__ import annotations

import hashlib
import ssl
from typing import Any, Final, cast
from weakref import WeakKeyDictionary

from trex_paxos.core.access.chains import Chain, ChainLink

CHAINS_KEPT: Final = 20_480
"""Number of clients whose chains are kept for resumed sessions. OpenSSL keeps as many sessions."""


def verified_chain(session: ssl.SSLObject) -> Chain:
    """The chain that TLS has verified; empty for a resumed session."""
    # The public method gives only DER, and parsing that for the dates needs another library.
    verified = cast("Any", session)._sslobj.get_verified_chain() or ()  # noqa: SLF001
    return tuple(
        ChainLink(
            ssl.PEM_cert_to_DER_cert(each.public_bytes()),
            ssl.cert_time_to_seconds(each.get_info()["notAfter"]),
        )
        for each in verified
    )


class KeptChains:
    """The chains of a port at which clients can resume their sessions."""

    def __init__(self) -> None:
        self._by_connection: WeakKeyDictionary[ssl.SSLObject, Chain] = WeakKeyDictionary()
        self._by_client: dict[bytes, Chain] = {}

    def of(self, session: ssl.SSLObject) -> Chain:
        """The certificates that TLS has verified, the client's first. A resumed session has only
        the client's certificate, so call this method after every handshake, to remember the
        others."""
        chain = self._by_connection.get(session)
        if chain is None:
            client = hashlib.sha256(session.getpeercert(binary_form=True) or b"").digest()
            earlier = self._by_client.pop(client, ())
            chain = verified_chain(session) or earlier
            self._by_connection[session] = self._by_client[client] = chain
            if len(self._by_client) > CHAINS_KEPT:
                del self._by_client[next(iter(self._by_client))]
        return chain
