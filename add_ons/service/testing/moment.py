"""Setting ``current`` for a test that calls a service's commands directly."""

from __future__ import annotations

from contextlib import AbstractContextManager

from trex_paxos.service.definition.context import running


def set_current(
    *, slot: int = 1, time: float = 0.0, level: int = 1
) -> AbstractContextManager[None]:
    """A block in which ``current`` has these values. ``time`` is in seconds since 1970, and is
    rounded to milliseconds as in the log. ``current.random`` gives the numbers that a replica
    draws for this slot and time."""
    return running(slot, level, round(time * 1000))
