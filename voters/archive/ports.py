"""Serves the archive's optional ports for health checks and metrics.

The archive continues to serve catch-up whatever happens to these ports, even if their libraries
fail to import.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

import anyio

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.runtime.http.binding import Site
from trex_paxos.runtime.processes.optional import OptionalPart
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.logs import LOG

if TYPE_CHECKING:
    from trex_paxos.voters.archive.monitoring import Monitoring


class Ports:
    """The ports of ``site``. The arguments are those of :class:`Monitoring`."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Path,
        site: Site,
        revoked: Callable[[], frozenset[str]],
        paths: VoterPaths,
    ) -> None:
        self._site = site
        self._arguments = cluster, credentials, site, revoked, paths
        self._monitoring: Monitoring | None = None

    def load_early(self) -> None:
        """Import the libraries now, so that the import delays no catch-up."""
        if self._site.fds:
            with suppress(Exception):  # :meth:`run` tries again, and logs the failure
                self._loaded()

    def take(self, line: bytes) -> None:
        """Take the figures that the voter sent as ``line``. Any thread may call this."""
        try:
            if self._monitoring is not None:
                self._monitoring.take(line)
        except Exception as error:  # noqa: BLE001 - the same thread hears of revocations
            _part("figures").log_failure(error)

    async def run(self) -> None:
        """Serve the ports, until cancelled."""
        async with anyio.create_task_group() as tasks:
            if self._site.health >= 0:
                tasks.start_soon(_part("--health").keep_running, self._serve_health)
            if self._site.fd >= 0:
                tasks.start_soon(_part("--http").keep_running, self._serve_http)

    async def _serve_health(self) -> None:
        await self._loaded().serve_health()

    async def _serve_http(self) -> None:
        await self._loaded().serve_http()

    def _loaded(self) -> Monitoring:
        from trex_paxos.voters.archive.monitoring import Monitoring

        if self._monitoring is None:
            self._monitoring = Monitoring(*self._arguments)
        return self._monitoring


def _part(name: str) -> OptionalPart:
    return OptionalPart(LOG, "archive.part.failed", {"part": name})
