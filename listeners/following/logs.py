"""Logging for a listener's replica."""

from __future__ import annotations

import logging
from typing import Final

LOG: Final = logging.getLogger("trex.listener")


def log(level: int, event: str, **fields: object) -> None:
    """Log ``event`` (part.noun.verb) with its fields."""
    if LOG.isEnabledFor(level):
        LOG.log(level, event, extra={"trex_fields": fields})
