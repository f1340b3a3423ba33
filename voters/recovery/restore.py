"""Restoring: building a new cluster's initial snapshot (its *life*) from the data of an old one.

The snapshot holds the old cluster's state and sessions, so a retried command is still applied only
once. Its slot is above every slot that the old cluster can have reported. Its chain is computed
from the new cluster's id, that slot and the data, so voters that start with different data cannot
form a cluster.
"""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Final

import msgspec

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.machine import Machine
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.replica import Capture
from trex_paxos.core.seed import Merged, SeedTail, encode_seed, split_seed
from trex_paxos.core.snapshot import (
    NOT_FORMED,
    Snapshot,
    SnapshotError,
    decode_snapshot,
    snapshot_digest,
)
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.recovery.seed_file import read_seed_file
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.storage.journal import format_journal
from trex_paxos.voters.storage.snapshots import Snapshots

LIFE_FILE: Final = "life.seed"
"""The seed file that `trex init --seed` writes beside the cluster file."""


class Life(msgspec.Struct, frozen=True):
    """The snapshot that a new cluster begins with, decoded and as bytes."""

    snapshot: Snapshot
    data: bytes


def first_life(merged: Merged, machine: Machine | None = None) -> Replica:
    """A replica with the snapshot and the values of ``merged`` applied. Raises ``TooOld``, and
    whatever the state machine raises."""
    newest = merged.newest.snapshot
    replica = Replica(machine or MetadataMachine(), newest.chain)
    replica.restore(newest)
    if merged.values:
        chains = chain_run(newest.chain, newest.slot + 1, merged.values)
        for _ in replica.apply(FixedRun(newest.slot + 1, newest.chain, merged.values, chains)):
            pass
    return replica


def encode_life(replica: Replica, slot: int, cluster: ClusterConfig) -> Iterator[bytes]:
    """Encode the seed of ``cluster``, which continues after ``slot`` with the state of
    ``replica``."""

    def capture(chain: bytes) -> Capture:
        captured = replica.capture()
        return msgspec.structs.replace(
            captured, slot=slot, chain=chain, genesis=NOT_FORMED, eras=None
        )

    data = b"".join(capture(chain_start(cluster.cluster_id_bytes)).encode())
    tail = SeedTail(cluster.cluster_id_bytes, cluster.name)
    yield from encode_seed(capture(snapshot_digest(data)).encode(), tail)


def read_life(path: Path, cluster: ClusterConfig) -> Life:
    """Read the seed that was made for ``cluster``. Raises :class:`ConfigError`."""
    try:
        data, tail = split_seed(read_seed_file(path))
        snapshot = decode_snapshot(data)
    except OSError as error:
        raise ConfigError(f"cannot read the seed {path}: {error.strerror}") from error
    except SnapshotError as error:
        raise ConfigError(f"{path} is no intact seed: {error}") from error
    if tail.cluster_id != cluster.cluster_id_bytes or snapshot.genesis != NOT_FORMED:
        raise ConfigError(
            f"{path} was not made for this cluster, {cluster.name}. Use the life.seed that `trex "
            "init` wrote beside its cluster file. To begin with other data, make a new cluster: "
            f"`trex init DIR --seed {path}`"
        )
    return Life(snapshot, data)


def format_files(paths: VoterPaths, cluster_id: bytes, voter: int, life: Life | None = None) -> int:
    """Create the journal of a new voter and its initial snapshot, if any. Returns its incarnation.
    Raises ``JournalError`` if a journal exists, and ``OSError``."""

    def begin() -> None:
        snapshots = Snapshots(paths.snapshots)
        if life is not None:
            snapshots.save(life.snapshot.slot, [life.data])

    after = (life.snapshot.slot, life.snapshot.chain) if life is not None else None
    return format_journal(paths.journal, cluster_id, voter, after=after, prepare=begin)
