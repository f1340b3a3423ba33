"""The randomized backoff between a member's attempts to join the cluster."""

import random
from typing import Final

import anyio

PAUSE_S_MIN: Final = 0.02
"""Seconds before the second attempt to join. Each further pause is twice as long."""
PAUSE_S_MAX: Final = 0.5
"""The first join is given up when the pause has reached this many seconds."""
OUTAGE_S_MAX: Final = 2.0
"""The longest pause, in seconds, between later attempts."""

_random = random.SystemRandom()


async def pause(most_s: float) -> None:
    """Sleep for a random time between half of ``most_s`` and ``most_s``, so that members that
    failed together retry at different times."""
    await anyio.sleep(most_s * _random.uniform(0.5, 1.0))
