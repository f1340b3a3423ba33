"""Retries a failed component (*part*) of the agent, while the other components keep running."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Final, TypeAlias

import anyio

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.errors import BaseTrexError
from trex_paxos.runtime.processes.process import only

LOG: Final = logging.getLogger("trex.agent")
RETRY_INTERVAL_S: Final = 2.0

FindCluster: TypeAlias = Callable[[], tuple[ClusterConfig, Path]]
"""Returns the cluster file's content and the folder of the credentials. Raises ``ConfigError``."""


class Part:
    """``error`` is the reason for the part's last failure."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.error = ""

    def record_failure(self, error: BaseException) -> None:
        """Log ``error`` once, however often it repeats."""
        reason = str(error) or type(error).__name__
        if reason != self.error:
            is_explained = isinstance(error, BaseTrexError | OSError | ValueError)
            extra = {"trex_fields": {"part": self._name, "why": reason}}
            LOG.warning("agent.part.waits", exc_info=None if is_explained else error, extra=extra)
        self.error = reason

    async def run_with_retries(
        self, run: Callable[[], Awaitable[None]], stopping: anyio.Event
    ) -> None:
        """Call ``run``, and retry after each failure until ``stopping`` is set."""
        while True:
            try:
                return await run()
            except Exception as error:  # noqa: BLE001 - no part may end the others
                self.record_failure(only(error))
            with anyio.move_on_after(RETRY_INTERVAL_S):
                return await stopping.wait()
