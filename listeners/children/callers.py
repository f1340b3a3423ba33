"""Tracks which client certificates at a listener's port are about to expire.

The voters never see the certificates of these callers, so they cannot warn about them. Instead, the
listener reports the certificate that expires first.
"""

from __future__ import annotations

import ssl
import time
from typing import Final
from weakref import WeakKeyDictionary

from cryptography import x509

from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.monitoring.certificates import SHORT_NAME_BYTES, CertificateUses, standing_of
from trex_paxos.runtime.http.guard import Admitted, Guard, Presented
from trex_paxos.runtime.http.validity import Dates, dates_of

_USES: Final = CertificateUses()
"""The uses of certificates at the port of this process. Each port has its own process."""
_DATES: Final[WeakKeyDictionary[ssl.SSLObject, Dates | None]] = WeakKeyDictionary()
"""The dates of the caller's certificate, for each open connection; None if it has shown none."""


class RecordingGuard(Guard):
    """A guard that records the certificates of the admitted callers."""

    def admit(self, shown: Presented) -> Admitted:
        """Admit the caller of a request, and record the caller's certificate. Raises
        :class:`RefusedError` if what the caller has ``shown`` does not allow access."""
        caller = super().admit(shown)
        if shown.session is not None and (dates := _dates_in(shown.session)):
            name = caller.grant.name if caller.grant else "unnamed"
            now_ms = time.time_ns() // 1_000_000
            _USES.used(name, standing_of(dates, now_ms / 1000), now_ms)
        return caller


def _dates_in(session: ssl.SSLObject) -> Dates | None:
    if session not in _DATES:
        shown = session.getpeercert(binary_form=True)
        _DATES[session] = dates_of(x509.load_der_x509_certificate(shown)) if shown else None
    return _DATES[session]


def first_caller_to_end() -> tuple[int, str]:
    """The expiry (in seconds since 1970) and the shortened name of the caller's certificate that
    expires first, if that certificate is due for renewal; otherwise 0 and ""."""
    now_ms = time.time_ns() // 1_000_000
    _USES.forget(now_ms)
    ending = _USES.ending("caller", now_ms)
    return (ending[0].until_s, one_line(ending[0].name, SHORT_NAME_BYTES)) if ending else (0, "")
