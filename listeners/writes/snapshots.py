"""Asks a voter to write a snapshot for a backup, and downloads that snapshot in chunks."""

from __future__ import annotations

from collections import Counter
from collections.abc import AsyncGenerator
from typing import Final

import anyio

from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.request_errors import Unavailable
from trex_paxos.core.wire.messages import AskOther, SnapshotChunk, SnapshotRequest, Status
from trex_paxos.listeners.source.catchup import CatchupConnection, CatchupError
from trex_paxos.listeners.source.voter_set import Voters
from trex_paxos.runtime.identity.credentials import Credentials

LOOK_AGAIN_S: Final = 0.05
"""Seconds between two checks of whether a voter has caught up."""
CONNECT_AGAIN_S: Final = 0.25
"""Seconds between two attempts to reach an archive."""


class SnapshotGoneError(Exception):
    """The voter has deleted the snapshot during the download, because newer snapshots exist."""


async def written(driver: Driver, voter: int, deadline_s: float) -> tuple[int, Status, int]:
    """Have ``voter`` (0: the leader) write a snapshot with every write that was acknowledged before
    this call. Returns that voter, the voter's status and the snapshot's slot. Raises
    ``Unavailable`` if the voter stays behind, and any other ``TrexError`` of the requests."""
    least = await driver.settled_slot(deadline_s)
    leader = await driver.find_leader(deadline_s)  # also updates the driver's list of voters
    voter = voter or leader.voter
    status = await driver.status(voter, deadline_s)
    ends_s = anyio.current_time() + deadline_s
    slot = await driver.snapshot_now(voter, deadline_s)  # its own error names a stalled disk
    with anyio.CancelScope(deadline=ends_s):
        while slot < least:
            await anyio.sleep(LOOK_AGAIN_S)
            slot = await driver.snapshot_now(voter, deadline_s)
    if slot < least:
        raise Unavailable(
            f"voter {voter} is behind: it is at slot {slot}, but the cluster has reached slot "
            f"{least}. Try again, or choose another voter with --voter"
        )
    return voter, status, slot


async def pieces(
    driver: Driver, credentials: Credentials, which: tuple[int, Status, int], deadline_s: float
) -> AsyncGenerator[bytes]:
    """The bytes of a snapshot, unverified. ``which`` is the result of :func:`written`. For each
    piece, waits up to ``deadline_s`` for the voter's archive, which starts a little after the
    voter, and hangs up on slow readers. Raises :class:`SnapshotGoneError` if the voter no longer
    offers the snapshot, and ``Unavailable`` if the archive gives no usable answer in time."""
    voter, status, slot = which
    # A voter that is in no era has no seat.
    places = Voters(driver.cluster, () if status.seat is None else (status.seat,))
    archive = CatchupConnection(
        places.cluster, credentials, Counter(), {}, frozenset, lambda: places
    )
    offset, ends_s = 0, anyio.current_time() + deadline_s
    try:
        while True:
            try:
                answer = await archive.ask(voter, SnapshotRequest(slot, offset))
            except CatchupError as error:
                if anyio.current_time() + CONNECT_AGAIN_S >= ends_s:
                    raise Unavailable(f"the snapshot cannot be downloaded from {error}") from error
                await anyio.sleep(CONNECT_AGAIN_S)
                continue
            if isinstance(answer, AskOther):
                raise SnapshotGoneError(f"voter {voter}: {answer.reason}")
            if not isinstance(answer, SnapshotChunk):
                raise Unavailable(f"voter {voter} answered with {type(answer).__name__}")
            if not answer.data:
                return
            yield answer.data
            offset, ends_s = offset + len(answer.data), anyio.current_time() + deadline_s
    finally:
        await archive.hang_up()
