"""Tracks which clients and listeners have certificates that are about to expire.

A client requests the voter's status when it connects, and periodically after that. Certificates are
examined only on those requests, which keeps this work off all others. The voters share what they
have recorded with each other, so that it survives a restart or a change of leader.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.access.chains import Chain, has_same_key
from trex_paxos.core.access.issuers import ISSUERS_MAX, authority_id, authority_of, issuers_of
from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.monitoring.certificates import (
    SHORT_NAME_BYTES,
    CertificateUses,
    Standing,
    first_to_end,
    is_issuer_due,
    of_listener,
    standing_of,
)
from trex_paxos.core.stream.roster import Roster
from trex_paxos.core.wire.messages import EndingCertificate, ListenerReport, StatusRequest
from trex_paxos.voters.net.clients import ClientConnection

ISSUER_KEPT_MS: Final = 24 * 3_600_000


def _due_issuers(client: ClientConnection, now_s: float) -> Iterator[EndingCertificate]:
    """The authorities that are due between the certificate of ``client`` and its rule."""
    certificate, rules = client.holder.certificate, client.server.gate.rules
    rule = rules.rules.get(client.holder.grant.rule)
    if certificate is None or rule is None:
        return
    own, *above = (link.der for link in certificate.chain)
    for issuer in issuers_of(own, rules.authorities.union(above)):
        # A later certificate of this authority in another rule does not help this rule.
        in_rule = [each for each in rule.authorities if has_same_key(each, issuer.der)]
        last = max(map(authority_of, in_rule), default=issuer)
        if is_issuer_due(last.not_before_s, last.not_after_s, client.holder, now_s):
            name = one_line(last.subject, 2 * SHORT_NAME_BYTES)
            yield EndingCertificate("authority", name, last.not_after_s)
        if in_rule:
            return


class CertificateWatch:
    """Collects the certificates that are due for renewal. ``now_ms`` is always the wall clock."""

    def __init__(self) -> None:
        self.uses: Final = CertificateUses()
        self.ending: tuple[EndingCertificate, ...] = ()
        """The certificates in use that expire first, as of the last :meth:`sum_up`."""
        self.issuers_seen_ms: dict[tuple[str, str], int] = {}
        """When each entry of ``Status.issuers_in_use`` was last seen, the oldest first."""
        self._connected: dict[ClientConnection, Standing] = {}
        """The clients that have reported a certificate which is due for renewal."""
        self._by_issuers: dict[tuple[str, Chain], set[ClientConnection]] = {}
        """The clients of other authorities, by their rule and their issuers."""
        self._names: dict[tuple[str, Chain], dict[str, int]] = {}
        """The same clients' names, also after they have left, each with the time until which it
        counts. A name stands only under the issuers that it has shown last."""
        self._listener_is_due = False
        """True if a listener in the roster may have a certificate that is due for renewal."""

    def client_asked(self, client: ClientConnection, request: StatusRequest, now_ms: int) -> None:
        """Record the certificate of a client that asks for a status. The client may have a newer
        certificate by now than the connection shows.
        """
        holder, until_s = client.holder, request.certificate_until_s
        # A follower would not see the client's next certificate, and so report the old issuers.
        if holder.certificate is not None and client.server.hooks.leads():
            self._note_issuers(holder, holder.certificate.chain[1:], now_ms)
        # A client that reports its certificate also moves to a new connection at each renewal.
        if until_s and holder.certificate is not None:
            shared = holder.grant.rule, holder.certificate.chain[1:]
            self._by_issuers.setdefault(shared, set()).add(client)
        if not until_s and holder.is_outside:
            return  # the connection's certificate has probably been renewed since
        if not until_s:
            standing = standing_of(holder, now_ms / 1000)
        else:
            standing = Standing(until_s, bool(request.is_certificate_due), holder.is_outside)
        before = self._connected.pop(client, Standing())
        self.uses.used(holder.grant.name, standing, now_ms, replaces_s=before.until_s)
        if until_s and standing.is_due:
            self._connected[client] = standing

    def _note_issuers(self, holder: Holder, issuers: Chain, now_ms: int) -> None:
        rule, name, seen = holder.grant.rule, holder.grant.name, self.issuers_seen_ms
        for names in self._names.values():
            names.pop(name, None)
        until_ms = min(holder.not_after_s * 1000, now_ms + ISSUER_KEPT_MS)
        self._names.setdefault((rule, issuers), {})[name] = until_ms
        for issuer in issuers:
            entry = rule, authority_id(issuer.der)
            seen.pop(entry, None)
            seen[entry] = now_ms
            if len(seen) > ISSUERS_MAX:
                del seen[next(iter(seen))]

    def listener_reported(self, report: ListenerReport, now_ms: int) -> None:
        """Note whether a listener's report names a certificate that is due for renewal."""
        self._listener_is_due = self._listener_is_due or any(of_listener(report, now_ms))

    def sum_up(self, roster: Roster, roster_ms: int, now_ms: int) -> None:
        """Update ``ending``, the certificates in use that expire first. ``roster`` has the
        listeners' reports, and ``roster_ms`` is the time by the roster's clock. Call this once a
        second."""
        self._connected = {client: end for client, end in self._connected.items() if client.open}
        in_use = {(client.holder.grant.name, end) for client, end in self._connected.items()}
        for name, standing in in_use:
            self.uses.used(name, standing, now_ms)
        self.uses.forget(now_ms)
        of_listeners: list[EndingCertificate] = []
        if self._listener_is_due:
            for report in roster.running(roster_ms):
                of_listeners += of_listener(report, now_ms)
            self._listener_is_due = bool(of_listeners)
        authorities = self._due_authorities(now_ms / 1000)
        self.ending = first_to_end(
            (*authorities, *self.uses.ending("client", now_ms), *of_listeners)
        )
        self._forget_issuers(now_ms)

    def _forget_issuers(self, now_ms: int) -> None:
        """Keep the issuers of connected clients, and of the names that still count."""
        for names in self._names.values():
            while names and names[oldest := next(iter(names))] <= now_ms:
                del names[oldest]
        self._names = {shared: names for shared, names in self._names.items() if names}
        in_use = {
            (rule, authority_id(issuer.der))
            for rule, issuers in (*self._names, *self._by_issuers)
            for issuer in issuers
        }
        seen = self.issuers_seen_ms
        self.issuers_seen_ms = {entry: seen[entry] for entry in seen if entry in in_use}

    def _due_authorities(self, now_s: float) -> Iterator[EndingCertificate]:
        for shared, clients in tuple(self._by_issuers.items()):
            clients.difference_update([client for client in clients if not client.open])
            if clients:
                yield from _due_issuers(next(iter(clients)), now_s)
            else:
                del self._by_issuers[shared]
