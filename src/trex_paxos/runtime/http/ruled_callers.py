"""Identifies a caller at a listener's port whose certificate comes from an external certificate
authority (CA), by applying the cluster's trust rules (``core.access.outside``).

A port can also trust an external CA through ``--client-ca``, whose certificates may get all the
permissions with which the listener forwards writes. So a CA that a trust rule names is never
treated as if it were in ``--client-ca``, and if both accept a certificate, the rule limits it.
If that rule has been removed, the certificate is rejected.
"""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from typing import Any, Final

from cryptography import x509
from msgspec.structs import replace

from trex_paxos.core.access import Holder
from trex_paxos.core.access.chains import UNREADABLE, ChainLink, is_signed_by, vouched_until_s
from trex_paxos.core.access.issuers import is_root, issuers_of
from trex_paxos.core.access.outside import NO_RULES, OutsideRules, Rule
from trex_paxos.core.access.outside_certificates import OutsideCertificate, outside_certificate
from trex_paxos.core.access.patterns import fits
from trex_paxos.core.cluster import ConfigError
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.identity.tls_chains import KeptChains

CERTIFICATES_KEPT: Final = 4096
"""Number of certificates that are kept in parsed form. A port checks each piece of a stream."""
_is_signed_by: Final = lru_cache(CERTIFICATES_KEPT)(is_signed_by)
_outside_certificate: Final = lru_cache(CERTIFICATES_KEPT)(outside_certificate)


def names_by_tls(session: ssl.SSLObject) -> list[str]:
    """The names of a caller whose extensions only OpenSSL can read, as if they spell out the
    default ``CA:FALSE``. Raises :class:`ConfigError` if the names cannot be read either."""
    try:
        fields: dict[str, Any] = session.getpeercert() or {}
        read = x509.load_der_x509_certificate(session.getpeercert(binary_form=True) or b"")
        common_names = read.subject.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    except (*UNREADABLE, ssl.SSLError) as error:
        raise ConfigError("the names in the certificate cannot be read") from error
    names = [name for kind, name in fields.get("subjectAltName", ()) if kind in ("DNS", "URI")]
    return names + [str(each.value) for each in common_names]


@lru_cache(CERTIFICATES_KEPT)
def with_issuers(certificate: OutsideCertificate, known: frozenset[bytes]) -> OutsideCertificate:
    """``certificate`` with the ``known`` CAs above its chain, because TLS stops at the first CA
    that it trusts. TLS has not verified these links, so use them only to limit a caller who is
    already admitted."""
    above = issuers_of(certificate.chain[-1].der, known)
    links = tuple(ChainLink(each.der, each.not_after_s) for each in above)
    return replace(certificate, chain=certificate.chain + links)


class RuledCallers:
    """Applies the rules that ``rules`` returns to the callers of one port. ``credentials`` have the
    cluster's authority."""

    def __init__(
        self, credentials: Credentials, chains: KeptChains, rules: Callable[[], OutsideRules | None]
    ) -> None:
        self._rules = rules
        self._credentials = credentials
        self._chains = chains

    @property
    def are_rules_known(self) -> bool:
        """False while the process has no state that could hold rules or shut-outs."""
        return self._rules() is not None

    def rules(self) -> OutsideRules:
        """The rules and shut-outs, as far as they are known."""
        return self._rules() or NO_RULES

    def certificate_of(self, session: ssl.SSLObject) -> OutsideCertificate | None:
        """The caller's certificate; None if the cluster's key has signed that certificate. Raises
        :class:`ConfigError` if the certificate cannot be read."""
        shown = session.getpeercert(binary_form=True) or b""
        if _is_signed_by(shown, self._credentials.authorities):
            return None
        return _outside_certificate(shown, self._chains.of(session))

    def has_rule_for(self, certificate: OutsideCertificate) -> bool:
        """True if a rule matches the CA and a name of ``certificate``, even if that rule rejects
        it, for example because the rule is disabled or has been removed."""
        return any(
            rule.fitting(certificate)
            and vouched_until_s(certificate.chain, rule.authorities, self.rules().authorities)
            for rule in self._with_removed()
        )

    def may_have_rule_for(self, certificate: OutsideCertificate) -> bool:
        """True if a rule matches a name of ``certificate``, and the known CAs do not show that its
        chain leads to a root without passing that rule's CA."""
        rules = self._with_removed()
        if not any(rule.fitting(certificate) for rule in rules):
            return False
        whole = with_issuers(certificate, frozenset().union(*(each.authorities for each in rules)))
        return not is_root(whole.chain[-1].der) or self.has_rule_for(whole)

    def has_rule_for_name(self, session: ssl.SSLObject) -> bool:
        """True if a rule matches a name of a caller whose extensions only OpenSSL can read."""
        with suppress(ConfigError):  # no rule matches names that cannot be read
            names = names_by_tls(session)
            return any(fits(rule.match, name) for rule in self._with_removed() for name in names)
        return False

    def _with_removed(self) -> list[Rule]:
        rules = self.rules()
        return [*rules.rules.values(), *rules.removed.values()]

    def holder_for(self, certificate: OutsideCertificate) -> Holder:
        """The holder of ``certificate`` by the present rules and time."""
        return self.rules().holder_for(certificate, time.time())
