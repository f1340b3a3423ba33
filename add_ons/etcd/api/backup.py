"""The call ``Snapshot``: a backup of the cluster, the same as ``trex snapshot save`` makes.

The backup comes from the leader, because the endpoint lacks the state of a service. The endpoint
passes the backup on as fast as the client reads, and holds only one piece at a time.
"""

from __future__ import annotations

from contextlib import aclosing
from functools import partial
from typing import Final

from trex_paxos.client.driver.driver import Driver, credentials_of, grant_held_by
from trex_paxos.core.access import why_denied
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.seed_format import SHA256_BYTES, EtcdSeed
from trex_paxos.core.snapshot import SnapshotError
from trex_paxos.core.wire.messages import SnapshotNow
from trex_paxos.etcd.rpc import Code, Handlers, RpcCaller, RpcStream, etcd_error
from trex_paxos.etcd.store.errors import denied
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.wire.messages import SnapshotResponse
from trex_paxos.listeners.writes import snapshots
from trex_paxos.runtime.identity.credentials import Credentials

BACKUP_STEP_S: Final = 60.0
"""The longest wait for the leader to write a snapshot, and for each piece of the snapshot, in
seconds."""
NO_ADMIN: Final = (
    "permission denied: a backup needs the role admin, which this endpoint lacks. Use `trex "
    "snapshot save`, or an endpoint whose --write-credentials have that role"
)


def handlers(keyspace: Keyspace) -> Handlers:
    """The handler of ``Snapshot``."""
    return {"/etcdserverpb.Maintenance/Snapshot": partial(_snapshot, keyspace)}


async def _snapshot(keyspace: Keyspace, stream: RpcStream, caller: RpcCaller) -> None:
    driver, request = keyspace.driver, SnapshotNow(1)
    if caller.grant is not None and why_denied(caller.grant, request, what_changes):
        raise denied()
    if driver is None or why_denied(grant_held_by(driver), request, what_changes):
        raise etcd_error(Code.PERMISSION_DENIED, NO_ADMIN)
    try:
        await _send(driver, stream)
    except (TrexError, ConfigError, SnapshotError, snapshots.SnapshotGoneError) as error:
        # After "unavailable", etcdctl would try again without end, and without showing why.
        raise etcd_error(Code.UNKNOWN, f"no backup was made: {error}") from None


async def _send(driver: Driver, stream: RpcStream) -> None:
    cluster, file = driver.cluster, EtcdSeed()
    credentials = Credentials(credentials_of(driver), cluster.cluster_id_bytes)
    _, status, _ = which = await snapshots.written(driver, 0, BACKUP_STEP_S)
    async with aclosing(snapshots.pieces(driver, credentials, which, BACKUP_STEP_S)) as pieces:
        async for piece in pieces:
            # The size is not known. Some clients stop at 0, so report the least that can remain.
            more = SnapshotResponse(blob=file.add(piece), remaining_bytes=SHA256_BYTES)
            stream.send(more.SerializeToString())
            await stream.unblocked()
    end = file.end(cluster.cluster_id_bytes, cluster.name, status.machine)
    stream.send(SnapshotResponse(blob=end).SerializeToString())
