"""TLS for the connections on which trust rules may accept certificates from external CAs.

These are the connections to a voter's client port, an archive or a relay, and a listener's outgoing
connections to relays. All other connections use the contexts of ``Credentials``, which trust only
the cluster's own CA. A certificate from an external CA can therefore never be used to act as a
voter.
"""

from __future__ import annotations

import asyncio
import ssl
import time
from collections.abc import Callable
from typing import Final, NamedTuple, TypeAlias

from trex_paxos.core.access import Holder, holder_of
from trex_paxos.core.access.chains import is_signed_by
from trex_paxos.core.access.issuers import valid_at
from trex_paxos.core.access.outside import NO_RULES, OutsideRules
from trex_paxos.core.access.outside_certificates import outside_certificate
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.identity.credentials import Credentials, other_end
from trex_paxos.runtime.identity.tls_chains import verified_chain

SWEEP_S: Final = 1.0
"""The longest pause between two looks for expired connections. The wall clock may jump."""
CHECKS_AT_ONCE: Final = 200
"""Connections that get changed rules applied in one pass of the loop."""

End: TypeAlias = Callable[[], None]
"""A function that closes one connection."""


class _Context(NamedTuple):
    """A TLS context, and what the context was made from."""

    context: ssl.SSLContext
    own: Holder
    authorities: frozenset[bytes]


class Gate:
    """Identifies the other end of a connection, and ends a connection with its holder's rights."""

    def __init__(self, credentials: Credentials) -> None:
        self.rules = NO_RULES
        self._credentials = credentials
        self._contexts: dict[int, _Context] = {}
        self._watched: dict[End, Holder] = {}
        self._unchecked: list[End] = []
        """The watched connections to which the newest rules have not been applied."""
        self._timer: asyncio.TimerHandle | None = None

    def server(self) -> ssl.SSLContext:
        """The context for accepting a connection now."""
        return self._context(ssl.PROTOCOL_TLS_SERVER) or self._credentials.server

    def client(self) -> ssl.SSLContext:
        """The context for connecting to a relay now."""
        return self._context(ssl.PROTOCOL_TLS_CLIENT) or self._credentials.client

    def _context(self, protocol: int) -> ssl.SSLContext | None:
        """None if only the cluster's authority is to pass."""
        own, authorities = self._credentials.holder, valid_at(self.rules.authorities, time.time())
        if not authorities:
            return None
        held = self._contexts.get(protocol)
        if held is not None and held.own is own and held.authorities == authorities:
            return held.context
        # A context cannot forget an authority. While no new one can be made, the old one does no
        # harm, because the rules decide after the handshake.
        if context := self._credentials.context_trusting(protocol, authorities):
            self._contexts[protocol] = _Context(context, own, authorities)
            return context
        return held.context if held is not None else None

    def identify(self, session: ssl.SSLObject | None) -> Holder:
        """The holder at the other end of ``session``, whose context is of this gate. Only a
        certificate that the cluster's key has signed names a role. For any other the rules decide,
        and the result may have a ``refusal``. Raises :class:`ConfigError` if the certificate is
        missing or unreadable, or is the cluster's but names no role in this cluster."""
        credentials = self._credentials
        if session is None or session.context in (credentials.server, credentials.client):
            return other_end(session, credentials)
        shown = session.getpeercert(binary_form=True)
        if not shown:
            raise ConfigError("no certificate was shown")
        if is_signed_by(shown, credentials.authorities):
            return holder_of(shown, credentials.cluster_id)
        certificate = outside_certificate(shown, verified_chain(session))
        return self.rules.holder_for(certificate, time.time())

    def again(self, holder: Holder) -> Holder:
        """``holder`` by the present rules and time."""
        if holder.certificate is None:
            return holder
        return self.rules.holder_for(holder.certificate, time.time())

    def use(self, rules: OutsideRules) -> None:
        """Decide by ``rules`` from now on, also for the watched connections."""
        self.rules = rules
        self._unchecked = list(self._watched)
        self._sweep_in(0)

    def watch(self, holder: Holder, end: End) -> None:
        """Call ``end`` when the certificate of ``holder`` expires, or the rules give the holder
        other rights. Does nothing for a certificate of the cluster. Call :meth:`forget` when the
        connection has ended."""
        if holder.is_outside and not holder.refusal:
            self._watched[end] = holder
            self._check(end)  # the rules may have changed since the handshake
            if self._timer is None:
                self._sweep_in(0)

    def forget(self, end: End) -> None:
        """Undo :meth:`watch`, if the connection is watched."""
        self._watched.pop(end, None)

    def _sweep_in(self, wait_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._watched:
            self._timer = asyncio.get_running_loop().call_later(wait_s, self._sweep)
        else:
            self._unchecked.clear()

    def _sweep(self) -> None:
        now_s = time.time()
        if not self._unchecked:
            watched = self._watched.items()
            self._unchecked = [end for end, holder in watched if holder.not_after_s <= now_s]
        for _ in range(min(CHECKS_AT_ONCE, len(self._unchecked))):
            self._check(self._unchecked.pop())
        if self._unchecked:
            self._sweep_in(0)
        else:
            first_s = min((holder.not_after_s for holder in self._watched.values()), default=0)
            self._sweep_in(min(SWEEP_S, first_s - now_s))

    def _check(self, end: End) -> None:
        before = self._watched.get(end)
        if before is None:
            return
        after = self.again(before)
        if after.grant == before.grant:
            self._watched[end] = after  # a new bundle may last for another time
        else:
            del self._watched[end]
            end()
