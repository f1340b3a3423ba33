"""Adds the likely cause to a request's error message when the leader has stopped committing.

For example, the leader's disk may have stalled, or the votes of other voters may not be arriving.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.wire.messages import Waits

LONG_SYNC_MS: Final = 1_000
"""A voter reports a sync that takes longer than this."""


def with_holdup(error: str, waits: Waits) -> str:
    """``error``, followed by the cause if the ``waits`` of the leader show one."""
    if waits.commit_ms <= LONG_SYNC_MS:
        return error
    error += f". The leader has committed nothing for {waits.commit_ms / 1000:.0f} s"
    if waits.sync_ms > LONG_SYNC_MS:
        error += ". Its disk has stalled"
    if waits.votes:
        names = " or ".join(f"voter {each.voter}" for each in waits.votes)
        error += f". No vote is arriving from {names}: a disk has stalled, or a link is broken"
    return error
