"""Logs the callers that a port has rejected. The log is rate-limited, because anybody can cause a
rejection."""

from __future__ import annotations

import logging
import ssl
import time
from collections import Counter
from typing import Final

from trex_paxos.runtime.identity.credentials import TlsFault, tls_fault
from trex_paxos.runtime.output.logs import log_event

QUIET_S: Final = 10.0
"""Seconds after a line in which refusals with the same cause are only counted."""
BY_RULE: Final = (
    "Once the listener is ready, it accepts certificates from another CA if a rule from `trex cert "
    "trust` allows them"
)
LOG: Final = logging.getLogger("trex.http")


class RefusalLog:
    """The refusals of one port. Each cause has a separate rate, so a frequent cause hides no
    other."""

    def __init__(self) -> None:
        self._next_s: dict[str, float] = {}
        self._times: Counter[str] = Counter()

    def add(self, option: str, cause: str, address: str, why: str) -> None:
        """Log that the port of ``option`` refused the caller at ``address``. ``cause`` is one of a
        few fixed words. ``why`` names what would admit the caller, and holds no secret.
        Each cause is logged at most once in QUIET_S, with the number of refusals since its last
        line."""
        now_s = time.monotonic()
        self._times[cause] += 1
        if now_s >= self._next_s.get(cause, now_s):
            self._next_s[cause] = now_s + QUIET_S
            fields: dict[str, object] = {"port": option, "caller": address, "cause": cause}
            fields |= {"why": why, "times": self._times.pop(cause)}
            log_event(LOG, logging.WARNING, "port.caller.refused", fields)


def why_no_handshake(error: ssl.SSLError, option: str, *, has_tls12: bool) -> tuple[str, str]:
    """A fixed word for the cause, and a sentence with advice, for a TLS handshake that has failed
    at the port of the command-line ``option``. ``has_tls12`` is true if that port accepts TLS
    1.2."""
    name, fault = f"{error.reason or error}".replace("_", " ").lower(), tls_fault(error)
    if isinstance(error, ssl.SSLCertVerificationError):
        why = f"its certificate is refused ({error.verify_message})"
        if fault is TlsFault.UNTRUSTED:
            return "client_authority", f"{why}. {BY_RULE}"
        return "client_dates", f"{why}. Check the clocks, or renew it"
    if fault is TlsFault.NO_TLS or "http request" in name:
        why = (
            "the client is using plain text, but this port requires TLS. Use https://, or "
            f"{option}-insecure"
        )
        return "plain_text", f"{why} on a private network"
    if "unsupported protocol" in name:
        if has_tls12:
            return "tls_version", "the client's TLS version is older than 1.2. Upgrade the client"
        return "tls_version", (
            "the client's TLS version is older than 1.3. To accept TLS 1.2, use "
            f"{option}-certificate"
        )
    return "server_certificate", (
        f"the TLS handshake failed ({name}). If the client does not accept this port's "
        "certificate, give the client the CA's certificate, or set a different certificate with "
        f"{option}-certificate"
    )
