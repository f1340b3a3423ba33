"""Carries out ``trex-voter format --new-cluster`` on a disk that is already formatted.

The voter may be running, and may have promised a ballot, so its journal must stay as it is. Only
the mark is removed (see ``server.founding``).
"""

from __future__ import annotations

from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.paxos.state import FixedRecord, InstallRecord, LearnedRecord
from trex_paxos.runtime.system.durable import sync_path
from trex_paxos.runtime.system.paths import matching
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.recovery.restore import Life
from trex_paxos.voters.recovery.salvage import newest_snapshot
from trex_paxos.voters.storage.journal import JOINS_FILE, verify
from trex_paxos.voters.storage.segments import (
    SEGMENT_SUFFIX,
    JournalError,
    records_of,
    segment_name,
)


def has_journal(paths: VoterPaths) -> bool:
    """True if the voter's disk has been formatted."""
    return bool(matching(paths.journal, f"*{SEGMENT_SUFFIX}"))


def allow_new_cluster(
    cluster: ClusterConfig, voter: int, paths: VoterPaths, life: Life | None
) -> None:
    """Let ``voter`` start a new cluster. ``life`` is the seed that the operator has named, if any.
    Raises :class:`JournalError` if the disk has a cluster's first slot, or is corrupt or another
    voter's, and :class:`ConfigError` if it was not formatted with ``life``."""
    snapshot, damaged = newest_snapshot(paths.snapshots)
    if damaged:
        raise JournalError(paths.snapshots, f"a snapshot is corrupt: {damaged[0]}")
    slot = snapshot.slot if snapshot else 0
    if (snapshot and snapshot.formed) or _has_committed(cluster, voter, paths, slot):
        raise JournalError(
            paths.journal,
            "this voter already belongs to a cluster, so nothing was changed. A journal can be "
            "formatted only once. Start the voter, unless it is running",
        )
    if life is not None and (snapshot is None or snapshot.chain != life.snapshot.chain):
        raise ConfigError(
            f"Voter {voter} was formatted without this seed, so nothing was changed. Stop the "
            f"voter, move {paths.directory} and its journal aside, and repeat the command"
        )
    (paths.journal / JOINS_FILE).unlink(missing_ok=True)
    sync_path(paths.journal)


def _has_committed(cluster: ClusterConfig, voter: int, paths: VoterPaths, slot: int) -> bool:
    """True if the journal has a committed slot above ``slot``."""

    def read(number: int) -> bytes:
        return (paths.journal / segment_name(number)).read_bytes()

    survey = verify(paths.journal, cluster.cluster_id_bytes, voter)
    return any(
        record.last > slot
        if isinstance(record, FixedRecord)
        else isinstance(record, LearnedRecord | InstallRecord)
        for _, _, record in records_of(survey, read, slot, paths.journal)
    )
