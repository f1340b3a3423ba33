"""Judge a process's own certificate, and log warnings before it expires."""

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
from trex_paxos.runtime.credentials import Credentials, date
from trex_paxos.runtime.logs import log_event

AGAIN_S: Final = 86400
"""Seconds before the same warning is logged again."""


def own_standing(credentials: Credentials) -> Standing:
    """The more urgent of the holder's certificate and the cluster's ``ca.pem``. The latter must be
    named in time also if the holder's certificate lasts only an hour."""
    now_s, holder = time.time(), credentials.holder
    authority_s = credentials.authority_until_s
    of_holder = Standing(credentials.until_s, is_due(holder, now_s), holder.is_outside)
    of_authority = Standing(
        authority_s, authority_s - now_s < CERTIFICATE_WARN_S, holder.is_outside
    )
    return most_urgent((of_holder, of_authority))


class Expiry:
    """Checks the certificate of one process for expiry. ``logger`` and ``fields`` are as in
    :func:`runtime.logs.log_event`. The names of the events begin with ``part``."""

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
                advice = "Until then, this process can neither open nor accept a connection."
                self._log(logging.ERROR, "invalid", why, advice)
            elif standing.until_s > credentials.until_s:
                ends = f"the cluster's {AUTHORITY_FILE} ends on {date(standing.until_s)}"
                advice = f"Copy the authority's newest {AUTHORITY_FILE} to {credentials.folder}."
                self._log(logging.WARNING, "ends", ends, advice)
            else:
                ends = f"{credentials.first_to_end} ends on {date(credentials.until_s)}"
                self._log(logging.WARNING, "ends", ends, f"{credentials.how_to_renew}.")
        return why

    def _log(self, level: int, event: str, why: str, advice: str) -> None:
        fields = {**self._fields, "why": why, "advice": advice}
        log_event(self._logger, level, f"{self._part}.certificate.{event}", fields)
