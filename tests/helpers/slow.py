"""An event loop that seems to be busy with other work."""

from __future__ import annotations

import asyncio

TURN_S = 0.05


class SlowTurns:
    """The running loop, with a clock that advances by TURN_S at each reading. So each turn seems to
    take at least that long."""

    def __init__(self):
        self._loop = asyncio.get_running_loop()
        self._now_s = self._loop.time()

    def time(self):
        self._now_s += TURN_S
        return self._now_s

    def __getattr__(self, name):
        return getattr(self._loop, name)
