"""Checks when a process's own certificate expires, and logs warnings in advance."""

from __future__ import annotations

import logging
import time
from typing import Final

from trex_paxos.core.credentials import AUTHORITY_FILE
from trex_paxos.core.monitoring.certificates import (
    CERTIFICATE_WARN_S,
    Standing,
    is_due,
    most_urgent,
)
from trex_paxos.runtime.identity.credentials import Credentials, date
from trex_paxos.runtime.output.logs import log_event

AGAIN_S: Final = 86400
"""Seconds before the same warning is logged again."""


def own_standing(credentials: Credentials) -> Standing:
    """The most urgent of the holder's certificate, its issuers and the cluster's ``ca.pem``. The
    authorities must be named in time also if the holder's certificate lasts only an hour."""
    if shown := credentials.still_shown:
        return Standing(shown.not_after_s, is_due=True, is_outside=True)
    now_s, holder = time.time(), credentials.holder
    authority_s = credentials.authority_until_s
    of_holder = Standing(credentials.until_s, is_due(holder, now_s), holder.is_outside)
    of_authority = Standing(
        authority_s, authority_s - now_s < CERTIFICATE_WARN_S, holder.is_outside
    )
    issuer = credentials.due_issuer
    of_issuer = Standing(issuer.not_after_s if issuer else 0, is_due=True, is_outside=True)
    return most_urgent((of_holder, of_authority, of_issuer))


def _what_ends(credentials: Credentials, until_s: int) -> tuple[str, str]:
    """The certificate that ends at ``until_s`` in words, and advice without a full stop."""
    file, issuer = credentials.files.certificate, credentials.due_issuer
    if credentials.still_shown:
        advice = (
            f"Check that {file} includes all intermediate certificates, and that a trust rule "
            "covers its CA and matches its name (`trex cert rules`)"
        )
        return "the leader does not accept the renewed certificate, and the old one", advice
    if issuer and issuer.not_after_s == until_s:
        return f"the authority {issuer.subject!r} in {file}", credentials.how_to_renew
    if until_s > credentials.until_s:
        advice = f"Copy the CA's newest {AUTHORITY_FILE} to {credentials.folder}"
        return f"the cluster's {AUTHORITY_FILE}", advice
    return credentials.first_to_end, credentials.how_to_renew


class Expiry:
    """Checks the certificate of one process for expiry. ``logger`` and ``fields`` are as in
    :func:`runtime.output.logs.log_event`. The names of the events begin with ``part``."""

    def __init__(self, logger: logging.Logger, fields: dict[str, object], part: str) -> None:
        self._logger = logger
        self._fields = fields
        self._part = part
        self._logged: tuple[int, bool] | None = None
        self._again_s = 0.0

    def look(self, credentials: Credentials) -> str:
        """Log a warning if the certificate is due for renewal, or an error if the
        certificate is not valid now. Each is logged at once, then daily. Returns why the
        certificate is invalid, or ""."""
        why = credentials.why_invalid()
        standing = own_standing(credentials)
        if not why and not standing.is_due:
            self._logged = None
            return ""
        found = standing.until_s, bool(why)
        if found != self._logged or time.monotonic() >= self._again_s:
            self._logged, self._again_s = found, time.monotonic() + AGAIN_S
            if why:
                advice = (
                    "This process can neither open nor accept a connection until its credentials "
                    "are valid."
                )
                self._log(logging.ERROR, "invalid", why, advice)
            else:
                what, advice = _what_ends(credentials, standing.until_s)
                ends = f"{what} ends on {date(standing.until_s)}"
                self._log(logging.WARNING, "ends", ends, f"{advice}.")
        return why

    def _log(self, level: int, event: str, why: str, advice: str) -> None:
        fields = {**self._fields, "why": why, "advice": advice}
        log_event(self._logger, level, f"{self._part}.certificate.{event}", fields)
