"""Finds a program's cluster file and credentials without blocking its event loop.

This matters because the loop may be renewing the leases of other clients while a new client or
listener is being opened.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from pathlib import Path

from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.runtime.aio import disk_calls
from trex_paxos.runtime.identity.credentials import read_folder


async def found_on_disk(
    find: Callable[[], tuple[ClusterConfig, Path]], deadline_s: float | None = None
) -> tuple[ClusterConfig, Path]:
    """The cluster and the folder of credentials that ``find`` gives, once that folder can be read
    without waiting. Raises :class:`ConfigError` if the disk has not answered in ``deadline_s``."""

    def read() -> tuple[ClusterConfig, Path]:
        cluster, folder = find()
        read_folder(folder)
        return cluster, folder

    call = disk_calls.DiskCall(read)
    call.wait(disk_calls.BRIEF_S)
    while not call.is_done:
        # A short deadline is meant for the voters, and must not fail on a busy machine.
        if deadline_s is not None and call.age_s > max(disk_calls.STALL_S, deadline_s):
            raise ConfigError(
                "the disk that holds the cluster file or the credentials does not answer. Check "
                "that disk, or its mount"
            )
        await asyncio.sleep(disk_calls.BRIEF_S)
    return call.result()
