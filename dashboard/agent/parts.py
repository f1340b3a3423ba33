"""A part of the agent, which waits for what it lacks while the other parts go on."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, TypeAlias

import anyio

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.runtime.process import only

LOG: Final = logging.getLogger("trex.agent")
AGAIN_S: Final = 2.0

FindCluster: TypeAlias = Callable[[], tuple[ClusterConfig, Path]]
"""Reads the cluster file, and gives the folder of the credentials too. Raises ``ConfigError``."""


class Part:
    """``error`` is the reason of the part's last failure."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.error = ""

    def note(self, error: BaseException) -> None:
        """Log ``error`` once, however often it comes."""
        why = str(error) or type(error).__name__
        if why != self.error:
            is_explained = isinstance(error, BaseTrexError | OSError | ValueError)
            extra = {"trex_fields": {"part": self._name, "why": why}}
            LOG.warning("agent.part.waits", exc_info=None if is_explained else error, extra=extra)
        self.error = why

    async def keep_trying(self, run: Callable[[], Awaitable[None]], over: anyio.Event) -> None:
        """Call ``run``, and again after each failure until ``over`` is set."""
        while True:
            try:
                return await run()
            except Exception as error:  # noqa: BLE001 - no part may end the others
                self.note(only(error))
            with anyio.move_on_after(AGAIN_S):
                return await over.wait()
