"""The archive: a separate process beside each voter, from which other nodes download the slots that
they have missed. This keeps such downloads from slowing the voter's main loop.

The archive only *reads* the voter's journal and snapshot files, and serves the committed slots in
them over TCP (on the protocol's CATCHUP channel). For each request, it checks what the voter has
written since the previous one. Every request gets a response: log entries, an offer of a snapshot,
a chunk of a snapshot, or "ask another node". A node can also send a ``Follow`` message, and then
receives the stream from the archive (``stream_relay``).

``storage.reader`` finds slots in the journal. Each connection keeps a *cursor*, its position in the
journal, so that the next chunk continues where the previous one ended.

The archive has these limits:

- There are at most CONNECTIONS_MAX connections, not counting those that receive the stream or that
  listeners use for linearizable reads. Each has at most one request and one response in memory.
- At most CURSORS_MAX cursors are kept.
- A connection may be idle for IDLE_S seconds between requests, and sending a response may stall for
  WRITE_S seconds.
- A connection that sends invalid data is closed and counted.
- ``rate_limit`` limits the rate of responses to listeners.

Run as ``python -m trex_paxos.voters.archive --config cluster.toml --id N``. It prints ``ready``,
and exits when its standard input closes, so it exits with the voter that started it.
"""

from __future__ import annotations

import gc

if __name__ == "__main__":
    gc.disable()  # nothing that is imported is garbage

import argparse
import asyncio
import logging
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path
from typing import Final

import anyio

from trex_paxos.core.access import voter_name
from trex_paxos.core.cluster import ClusterConfig, ConfigError, address_mark
from trex_paxos.core.monitoring.vitals import VITALS
from trex_paxos.core.wire.crypto import Signer
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.runtime.http.binding import Site
from trex_paxos.runtime.identity.cluster_file import credentials_folder, read_cluster
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.output.logs import log_to_stderr
from trex_paxos.runtime.processes.supervisor import reporter, say_ready, watch_owner
from trex_paxos.runtime.system.open_files import raise_file_limit
from trex_paxos.runtime.system.paths import exists
from trex_paxos.voters.archive.answers import Archive
from trex_paxos.voters.archive.ports import Ports
from trex_paxos.voters.archive.server import ArchiveServer
from trex_paxos.voters.config import StartError, VoterPaths, decode_setup, voter_paths
from trex_paxos.voters.logs import LOG, log
from trex_paxos.voters.net.archive_channel import decode_settings

REFRESH_S: Final = 1.0
"""Seconds between two checks whether the credentials have changed."""
NICE: Final = 5
"""Added to the process's niceness, so that voters get the CPU first."""


# --- the process ----------------------------------------------------------------------------


async def _reload_credentials(credentials: Credentials, voter_id: int) -> None:
    """Read the credentials again whenever they have changed, until cancelled."""
    while True:
        await asyncio.sleep(REFRESH_S)
        credentials.reload(LOG, "archive", voter=voter_id)


async def _run(
    cluster: ClusterConfig,
    voter_id: int,
    paths: VoterPaths,
    credentials: Credentials,
    pair: int,
    site: Site,
) -> None:
    entry = cluster.voter(voter_id)
    cluster_id = cluster.cluster_id_bytes
    signer = Signer(credentials.keys.signing, cluster_id, voter_id, address_mark(cluster))
    archive = Archive(paths, cluster_id, signer)
    server = ArchiveServer(archive, cluster_id, credentials, pair)
    loop = asyncio.get_running_loop()
    over, told = asyncio.Event(), asyncio.Event()
    ports = Ports(cluster, credentials.folder, site, server.revoked, paths)
    ports.load_early()

    def take(line: bytes) -> None:
        with suppress(RuntimeError, ConfigError):
            if not line.startswith(VITALS):
                loop.call_soon_threadsafe(server.take, decode_settings(line))
                loop.call_soon_threadsafe(told.set)
            else:
                ports.take(line)

    def end() -> None:
        over.set()
        told.set()

    def stop() -> None:
        with suppress(RuntimeError):  # the loop ended meanwhile
            loop.call_soon_threadsafe(end)

    for number in (signal.SIGTERM, signal.SIGINT):
        loop.add_signal_handler(number, end)
    watch_owner(stop, take)  # first: the voter may have ended already
    if pair >= 0:  # a voter has started this process, and first sends the revocations
        await told.wait()
        if over.is_set():
            return
    await server.listen(entry.bind_host, entry.archive_port)
    say_ready()
    report = reporter()
    archive.on_corrupt = lambda segment: report(b"corrupt %d\n" % segment)
    async with asyncio.TaskGroup() as group:
        beside = (_reload_credentials(credentials, voter_id), server.relay.run(), ports.run())
        tasks = [group.create_task(each) for each in beside]
        os.nice(NICE)
        await over.wait()
        for task in tasks:
            task.cancel()
    await server.aclose()
    log(logging.INFO, "archive.process.ended", **server.counters)


def main(arguments: list[str] | None = None) -> int:
    """Run the archive of one voter until standard input ends. Returns the exit code: 0, or 1 if the
    start was refused, whose reason is logged.
    """
    parser = argparse.ArgumentParser(
        prog="python -m trex_paxos.voters.archive", description=__doc__
    )
    parser.add_argument("--config", type=Path, default=None, help="cluster.toml")
    parser.add_argument("--id", type=int, default=0, help="id of the voter whose files it reads")
    parser.add_argument(
        "--credentials", type=Path, default=None, help="folder of the voter's credentials"
    )
    parser.add_argument(
        "--setup", default="", help="An ArchiveSetup as JSON, instead of the other options"
    )
    parser.add_argument(
        "--pair", type=int, default=-1, help="file descriptor of the channel to the voter"
    )
    options = parser.parse_args(arguments)
    log_to_stderr(LOG)
    signal.signal(signal.SIGHUP, signal.SIG_IGN)  # as the voter does: `systemctl kill -s HUP`
    raise_file_limit()  # an embedded voter has not done that
    try:
        if options.setup:
            setup = decode_setup(options.setup)
            cluster, voter_id, paths = setup.cluster, setup.voter, setup.paths
            folder, site = Path(setup.credentials), setup.site
        else:
            cluster, base = read_cluster(options.config)
            voter_id, paths = options.id, voter_paths(cluster, options.id, base)
            folder = credentials_folder(base, options.credentials, voter_name(voter_id))
            site = Site()
        log_to_stderr(LOG, voter=voter_id)
        if not exists(paths.journal):
            raise StartError(f"{paths.journal}: there is no journal here. Start the voter first")
        credentials = Credentials(folder, cluster.cluster_id_bytes)
        anyio.run(
            _run,
            cluster,
            voter_id,
            paths,
            credentials,
            options.pair,
            site,
            backend_options=loop_options(),
        )
    except (ConfigError, StartError) as error:
        log(logging.ERROR, "archive.start.refused", why=str(error))
        return 1
    return 0


if __name__ == "__main__":
    gc.enable()
    sys.exit(main())
