"""Log warnings before a process's own certificate expires."""

from __future__ import annotations

import logging
import time
from typing import Final

from trex_paxos.core.credentials import CERTIFICATE_WARN_S
from trex_paxos.runtime.credentials import Credentials, date
from trex_paxos.runtime.logs import log_event

AGAIN_S: Final = 86400
"""Seconds before the same warning is logged again."""


class Expiry:
    """Checks the certificate of one process for expiry. ``logger`` and ``fields`` are as in
    :func:`runtime.logs.log_event`. The names of the events begin with ``part``."""

    def __init__(self, logger: logging.Logger, fields: dict[str, object], part: str) -> None:
        self._logger = logger
        self._fields = fields
        self._part = part
        self._logged: tuple[str, bool] | None = None
        self._again_s = 0.0

    def look(self, credentials: Credentials) -> str:
        """Log a warning if the certificate expires within CERTIFICATE_WARN_S, or an error if the
        certificate is not valid now. Each is logged at once, then daily. Returns why the
        certificate is invalid, or ""."""
        why = credentials.why_invalid()
        if not why and credentials.until_s - time.time() > CERTIFICATE_WARN_S:
            self._logged = None
            return ""
        found = credentials.holder.serial, bool(why)
        if found != self._logged or time.monotonic() >= self._again_s:
            self._logged, self._again_s = found, time.monotonic() + AGAIN_S
            if why:
                advice = "Until then, this process can neither open nor accept a connection."
                self._log(logging.ERROR, "invalid", why, advice)
            else:
                ends = f"{credentials.first_to_end} ends on {date(credentials.until_s)}"
                self._log(logging.WARNING, "ends", ends, f"{credentials.how_to_renew}.")
        return why

    def _log(self, level: int, event: str, why: str, advice: str) -> None:
        fields = {**self._fields, "why": why, "advice": advice}
        log_event(self._logger, level, f"{self._part}.certificate.{event}", fields)
