"""Logging for a listener's replica."""

from __future__ import annotations

import logging
from typing import Final

from trex_paxos.core.stream.proof import ContradictionError
from trex_paxos.runtime.output.logs import log_event, logs_to_stderr

LOG: Final = logging.getLogger("trex.listener")
FAILURE_LOG: Final = LOG.getChild("failure")


def log(level: int, event: str, **fields: object) -> None:
    """Log ``event`` (part.noun.verb) with its fields."""
    if LOG.isEnabledFor(level):
        LOG.log(level, event, extra={"trex_fields": fields})


def log_failure(name: str, failure: Exception) -> None:
    """Log why the listener ``name`` has stopped, unless that is logged elsewhere: a program of TRex
    ends with the error, and a contradiction is logged with its evidence."""
    if not logs_to_stderr() and not isinstance(failure, ContradictionError):
        why = f"{type(failure).__name__}: {failure}"
        log_event(FAILURE_LOG, logging.ERROR, "listener.failed", {"name": name, "why": why})
