"""The log of callers that a port has refused. Anybody can be refused, so its rate is bounded."""

from __future__ import annotations

import logging
import time
from collections import Counter
from typing import Final

from trex_paxos.runtime.logs import log_event

QUIET_S: Final = 10.0
"""Seconds after a line in which refusals with the same cause are only counted."""
LOG: Final = logging.getLogger("trex.http")


class RefusalLog:
    """The refusals of one port. Each cause has its own rate, so a frequent one hides no other."""

    def __init__(self) -> None:
        self._next_s: dict[str, float] = {}
        self._times: Counter[str] = Counter()

    def add(self, option: str, cause: str, address: str, why: str) -> None:
        """Log that the port of ``option`` refused the caller at ``address``. ``cause`` is one of
        a few fixed words. ``why`` names the option that would admit it, and holds no secret."""
        now_s = time.monotonic()
        self._times[cause] += 1
        if now_s >= self._next_s.get(cause, now_s):
            self._next_s[cause] = now_s + QUIET_S
            fields: dict[str, object] = {"port": option, "caller": address, "cause": cause}
            fields |= {"why": why, "times": self._times.pop(cause)}
            log_event(LOG, logging.WARNING, "port.caller.refused", fields)
