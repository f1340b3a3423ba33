"""Log warnings before a node's certificate expires."""

from __future__ import annotations

import logging
import time
from typing import Final

from trex_paxos.core.access import Holder
from trex_paxos.core.credentials import CERTIFICATE_WARN_S, why_not_good
from trex_paxos.runtime.credentials import date
from trex_paxos.runtime.logs import log_event

AGAIN_S: Final = 86400
"""Seconds before the same warning is logged again."""


class Expiry:
    """Checks the certificate of one process for expiry. ``logger`` and ``fields`` are as in
    :func:`runtime.logs.log_event`."""

    def __init__(self, logger: logging.Logger, fields: dict[str, object]) -> None:
        self._logger = logger
        self._fields = fields
        self._logged: tuple[str, bool] | None = None
        self._again_s = 0.0

    def look(self, holder: Holder) -> str:
        """Log a warning if the certificate expires within CERTIFICATE_WARN_S, or an error if it is
        not valid now. Each is logged at once, then daily. Returns why it is invalid, or ""."""
        now_s = time.time()
        why = why_not_good(holder, now_s, date)
        if not why and holder.not_after_s - now_s > CERTIFICATE_WARN_S:
            self._logged = None
            return ""
        found = holder.serial, bool(why)
        if found != self._logged or time.monotonic() >= self._again_s:
            self._logged, self._again_s = found, time.monotonic() + AGAIN_S
            part = self._logger.name.rpartition(".")[2]
            if why:
                event, level = f"{part}.certificate.invalid", logging.ERROR
                advice = "Nobody can open a new connection to this process."
            else:
                event, level = f"{part}.certificate.ends", logging.WARNING
                why = f"the certificate of {holder.grant.name!r} ends on {date(holder.not_after_s)}"
                advice = (
                    f"Run `trex cert renew {holder.grant.name}` where the authority is, and copy "
                    "the new files here. They are used without a restart."
                )
            log_event(self._logger, level, event, {**self._fields, "why": why, "advice": advice})
            why = why if found[1] else ""
        return why
