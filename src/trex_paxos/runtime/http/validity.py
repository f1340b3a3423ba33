"""The dates of the certificate that a port presents, and the warnings in the log."""

from __future__ import annotations

import logging
import time
from contextlib import suppress
from pathlib import Path

from cryptography import x509

from trex_paxos.core.credentials import CERTIFICATE_WARN_S
from trex_paxos.runtime.certificate_expiry import AGAIN_S
from trex_paxos.runtime.credentials import date
from trex_paxos.runtime.http.authorities import LOG, UNREADABLE, certificates_in
from trex_paxos.runtime.logs import log_event


class Validity:
    """The time in which all certificates in ``pem`` are valid. ``pem`` is the content of ``file``,
    which the port of ``option`` presents. Raises ``ValueError``."""

    def __init__(self, pem: bytes, file: Path, option: str) -> None:
        chain: list[x509.Certificate] = []
        for each in certificates_in(pem):
            with suppress(*UNREADABLE):  # OpenSSL has accepted this certificate, so serve it
                chain.append(x509.load_der_x509_certificate(each))
        self.from_s = max((int(each.not_valid_before_utc.timestamp()) for each in chain), default=0)
        self.until_s = min((int(each.not_valid_after_utc.timestamp()) for each in chain), default=0)
        """When the first of the certificates expires, in seconds since 1970; 0 if not known."""
        self._file = file
        self._option = option
        self._again_s: dict[str, float] = {}

    def is_valid(self) -> bool:
        """True if the dates let a client connect now."""
        return not self.until_s or self.from_s <= time.time() < self.until_s

    def log(self) -> None:
        """Log an error if a certificate is not valid, or a warning if one expires soon: at once,
        then daily."""
        now_s, end = time.time(), date(self.until_s)
        event, level = "port.certificate.invalid", logging.ERROR
        if now_s < self.from_s:
            why = f"is not valid before {date(self.from_s)}, so clients refuse it. Check the clock"
        elif not self.is_valid():
            why = f"has expired on {end}, so clients refuse it"
        elif self.until_s and self.until_s - now_s <= CERTIFICATE_WARN_S:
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
