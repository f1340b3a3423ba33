"""Spreads out listeners' connections to the voters' archives, so that they do not all arrive
together.

Whatever makes one listener connect often affects all of them, such as a lost datagram, a failed
switch or a dead relay. So if there are many listeners (a *crowd*), each first waits for a random
time (its *turn*). The leader's heartbeats say how many listeners there are.
"""

from __future__ import annotations

from typing import Final

TURNS_PER_S: Final = 100
"""How many listeners may begin a catch-up at one voter's archive in a second: half of the
handshakes that an archive starts in that time. Up to this many listeners for each voter do not wait
at all.
"""
OVERRUN_MS: Final = 1_000
"""A request that fails after this many milliseconds suggests that the archive is overrun. Listeners
that start together do not know their number yet, and have only such signs."""
QUEUED_MS: Final = 500
"""An answer that takes this many milliseconds also suggests that the archive is overrun: a full
queue of handshakes takes longer.
"""
OVERRUN_TURNS_MS: Final = 24_000
"""The longest time over which starting listeners spread their turns after signs of an overrun."""


def turns_ms(listeners: int, voters: int) -> int:
    """The milliseconds over which ``listeners`` spread their connections to the voters' archives; 0
    if they are few enough to connect at once.
    """
    per_s = TURNS_PER_S * max(1, voters)
    return listeners * 1000 // per_s if listeners > per_s else 0
