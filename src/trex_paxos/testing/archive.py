"""Runs a test voter's archive as a task in the voter's event loop.

A real voter starts its archive as a separate process, which is too slow for tests.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Sequence
from pathlib import Path

from trex_paxos.core.cluster import address_mark
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters.archive.answers import Archive
from trex_paxos.voters.archive.server import ArchiveServer
from trex_paxos.voters.config import ArchiveSetup
from trex_paxos.voters.net.archive_channel import decode_settings
from trex_paxos.voters.server.archive_process import ArchiveChild


class ArchiveTask(ArchiveChild):
    """Serves catch-up and the stream as the archive process does, but no metrics."""

    def __init__(self, setup: ArchiveSetup) -> None:
        self._setup = setup
        self._server: ArchiveServer | None = None
        super().__init__(setup)

    def tell(self, line: bytes) -> None:
        """Pass the voter's settings to the server, now or when the server starts."""
        self._line = line
        if self._server is not None:
            self._server.take(decode_settings(line))

    async def run(self, newest: Callable[[], Sequence[str]] = tuple) -> None:  # noqa: ARG002
        """Serve until cancelled."""
        setup, cluster = self._setup, self._setup.cluster
        cluster_id, entry = cluster.cluster_id_bytes, cluster.voter(setup.voter)
        credentials = Credentials(Path(setup.credentials), cluster_id)
        signer = Signer(credentials.keys.signing, cluster_id, setup.voter, address_mark(cluster))
        archive = Archive(setup.paths, cluster_id, signer)
        server = ArchiveServer(archive, cluster_id, credentials, os.dup(self.pair.inherited))
        self._server = server
        self.tell(self._line)
        try:
            await server.listen(entry.bind_host, entry.archive_port)
            await server.relay.run()
        finally:
            await server.aclose()
