"""Runs an optional component of a process, such as a metrics port. If the component fails, the
failure is logged and the component is restarted, while the process continues its essential work."""

from __future__ import annotations

import asyncio
import importlib
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Final

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.pacing import Doubling

AGAIN_S_MIN: Final = 0.5
AGAIN_S_MAX: Final = 10.0
"""The first and the longest delay before a part is started again, in seconds."""


class OptionalPart:
    """A part whose failures are the ``event`` of ``logger``, with ``fields``."""

    def __init__(self, logger: logging.Logger, event: str, fields: Mapping[str, object]) -> None:
        self._logger = logger
        self._event = event
        self._fields = fields

    async def keep_running(self, run: Callable[[], Awaitable[None]]) -> None:
        """Call ``run`` again after each failure, until ``run`` returns."""
        pause = Doubling(AGAIN_S_MIN, AGAIN_S_MAX)
        while True:
            try:
                return await run()
            except Exception as error:  # noqa: BLE001 - a damaged library may raise anything
                self.log_failure(error)
            await asyncio.sleep(pause.take())
            importlib.invalidate_caches()  # a missing library may have been installed

    def log_failure(self, error: Exception) -> None:
        """Log that the part has failed with ``error``."""
        advice = "The process continues without this component, and will retry it"
        if isinstance(error, ImportError | SyntaxError):
            advice += ". The installation is damaged: reinstall TRex"
        is_explained = isinstance(error, ConfigError)
        why = str(error) if is_explained else f"{type(error).__name__}: {error}"
        self._logger.error(
            self._event,
            exc_info=None if is_explained else error,
            extra={"trex_fields": {**self._fields, "why": why, "advice": advice}},
        )
