"""A voter's metrics and health endpoints. The voter's archive process serves them, so a scrape
never delays a vote.
"""

from __future__ import annotations

import os
import socket
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path

import anyio
import msgspec

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.monitoring.certificates import Standing
from trex_paxos.core.monitoring.vitals import VoterVitals, decode_vitals
from trex_paxos.runtime.aio.disk_calls import DiskPoll
from trex_paxos.runtime.http.auth import Guarded
from trex_paxos.runtime.http.binding import Site, proofs
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.http.guard import Guard
from trex_paxos.runtime.http.monitor import Monitor, open_to_all
from trex_paxos.runtime.http.server import serving
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.storage.snapshots import snapshot_name


class Monitoring:
    """Serves the voter's metrics and health over HTTP at ``site``. ``credentials`` is the voter's
    credentials folder; ``revoked`` returns the serials of revoked certificates."""

    def __init__(
        self,
        cluster: ClusterConfig,
        credentials: Path,
        site: Site,
        revoked: Callable[[], frozenset[str]],
        paths: VoterPaths,
    ) -> None:
        self._cluster = cluster
        self._credentials = credentials
        self._site = site
        self._revoked = revoked
        self._snapshots = paths.snapshots
        self._monitor = Monitor()
        self._tls: Tls | None = None
        self._poll: DiskPoll[os.stat_result | None] = DiskPoll(paths.snapshots)
        self._newest: os.stat_result | None = None
        """The status of the newest snapshot's file, when the disk last answered."""

    def take(self, line: bytes) -> None:
        """Store the figures for metrics and health that the voter sent as ``line``. A line that
        cannot be decoded is ignored. Any one thread may call this.
        """
        with suppress(ValueError):  # from a still running voter of an older version
            vitals = decode_vitals(line)
            assert isinstance(vitals, VoterVitals)
            look = partial(self._look_at, vitals.status.snapshot_slot)
            self._newest = self._poll(look, self._newest)
            if (found := self._newest) is not None:
                vitals = msgspec.structs.replace(
                    vitals,
                    snapshot_bytes=found.st_size,
                    snapshot_ms=found.st_mtime_ns // 1_000_000,
                )
            port = self._tls.validity.standing() if self._tls else Standing()
            self._monitor.vitals = msgspec.structs.replace(
                vitals, port_certificate_until_s=port.until_s, is_port_certificate_due=port.is_due
            )

    def _look_at(self, slot: int) -> os.stat_result | None:
        try:
            return (self._snapshots / snapshot_name(slot)).stat()
        except OSError:
            return None

    async def serve_health(self) -> None:
        """Serve the port of ``--health``, until cancelled."""
        app = open_to_all(self._monitor.application(status=False))
        with _own_socket(self._site.health) as sock:
            async with serving(app, sock):
                await anyio.sleep_forever()

    async def serve_http(self) -> None:
        """Serve the port of ``--http``, until cancelled. Raises :class:`ConfigError` if the
        configured tokens or certificate cannot be used.
        """
        site, cluster = self._site, self._cluster
        with _own_socket(site.fd) as sock:
            tokens, tls = proofs(site, sock, cluster, self._credentials)
            self._tls = tls
            guard = Guard(
                cluster.cluster_id_bytes,
                self._revoked,
                site.host,
                is_local=tls is None,
                tokens=tokens,
                hosts=site.hosts,
                origins=site.origins,
                is_of_cluster=tls.is_of_cluster if tls else None,
            )
            app = Guarded(self._monitor.application(status=True), guard)
            async with serving(app, sock, tls):
                await anyio.sleep_forever()


def _own_socket(fd: int) -> socket.socket:
    """A copy of the socket ``fd``, which stays open for the next attempt."""
    return socket.socket(fileno=os.dup(fd))
