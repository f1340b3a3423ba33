"""Checks the validity period of a port's TLS certificate, and logs if it is invalid or expires
soon."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from cryptography import x509

from trex_paxos.core.access.chains import UNREADABLE, has_same_key
from trex_paxos.core.access.grants import SCHEME
from trex_paxos.core.monitoring.certificates import Standing, standing_of
from trex_paxos.runtime.http.authorities import LOG, certificates_in
from trex_paxos.runtime.identity.certificate_expiry import AGAIN_S
from trex_paxos.runtime.identity.credentials import date
from trex_paxos.runtime.output.logs import log_event


class Dates(NamedTuple):
    """What decides whether a certificate is due for renewal (``monitoring.certificates``)."""

    not_before_s: int
    not_after_s: int
    is_outside: bool


def dates_of(certificate: x509.Certificate) -> Dates:
    """The dates of a certificate of any authority. One that names a role counts as the cluster's:
    that is enough to time a warning, and must decide nothing else."""
    uris: list[str] = []
    with suppress(
        x509.ExtensionNotFound,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
        *UNREADABLE,
    ):
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
        uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return Dates(
        int(certificate.not_valid_before_utc.timestamp()),
        int(certificate.not_valid_after_utc.timestamp()),
        is_outside=not any(uri.startswith(f"{SCHEME}://") for uri in uris),
    )


def _is_renewed(der: bytes, found: dict[bytes, Dates]) -> bool:
    """True if ``der`` is an issuer of which ``found`` has a later certificate, as in the chains
    that Vault writes. The first in ``found`` is the port's own."""
    later = (each for each in found if found[each].not_after_s > found[der].not_after_s)
    return der != next(iter(found)) and any(has_same_key(der, each) for each in later)


class Validity:
    """The time in which all certificates in ``pem`` are valid. ``pem`` is the content of ``file``,
    which the port of ``option`` presents. Raises ``ValueError``."""

    def __init__(self, pem: bytes, file: Path, option: str) -> None:
        found: dict[bytes, Dates] = {}
        for each in certificates_in(pem):
            with suppress(*UNREADABLE):  # OpenSSL has accepted this certificate, so serve it
                found[each] = dates_of(x509.load_der_x509_certificate(each))
        chain = [dates for each, dates in found.items() if not _is_renewed(each, found)]
        self.from_s = max((each.not_before_s for each in chain), default=0)
        self._first_to_end = min(chain, key=lambda each: each.not_after_s, default=None)
        self.until_s = self._first_to_end.not_after_s if self._first_to_end else 0
        """When the first of the certificates expires, in seconds since 1970; 0 if not known."""
        self._file = file
        self._option = option
        self._again_s: dict[str, float] = {}

    def is_valid(self) -> bool:
        """True if the dates let a client connect now."""
        return not self.until_s or self.from_s <= time.time() < self.until_s

    def standing(self) -> Standing:
        """Whether the certificate that expires first is due for renewal."""
        return standing_of(self._first_to_end, time.time()) if self._first_to_end else Standing()

    def log(self) -> None:
        """Log an error if a certificate is not valid, or a warning if one expires soon: at once,
        then daily."""
        now_s, end = time.time(), date(self.until_s)
        event, level = "port.certificate.invalid", logging.ERROR
        if now_s < self.from_s:
            why = f"is not valid before {date(self.from_s)}, so clients refuse it. Check the clock"
        elif not self.is_valid():
            why = f"expired on {end}, so clients refuse it"
        elif self.standing().is_due:
            event, level, why = "port.certificate.ends", logging.WARNING, f"expires on {end}"
        else:
            return
        if time.monotonic() >= self._again_s.get(why, 0):
            self._again_s[why] = time.monotonic() + AGAIN_S
            fields: dict[str, object] = {
                "port": self._option,
                "why": f"a certificate in {self._file} {why}",
                "advice": "Replace the file with a renewed one. It is used without a restart.",
            }
            log_event(LOG, level, event, fields)
