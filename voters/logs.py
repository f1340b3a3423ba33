"""The logger of a voter and its archive process."""

from __future__ import annotations

import logging
from typing import Final

from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.voter")


def log(level: int, event: str, **fields: object) -> None:
    """Log ``event`` with its fields at a level of :mod:`logging`."""
    log_event(LOG, level, event, fields)
