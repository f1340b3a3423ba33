"""Replacing the cluster with one that has a backup's data: ``restore_backup``."""

from __future__ import annotations

import os
import tempfile
from pathlib import Path

from repair import files, recovery, remains, trex
from repair.console import Refusal
from repair.remains import Remains


def restore_backup(request: recovery.Request) -> None:
    """Start a restore, or continue the one that ``request`` has started."""
    backup = trex.verify(request.seeds[0])
    if recovery.resume(request):
        return
    # Its cluster's id is not compared, because that differs if ~/trex/cluster is an outdated copy.
    with tempfile.TemporaryDirectory(dir=files.HOME) as directory:
        hourly = remains.hourly_backup(Path(directory))
    hourly_slot = hourly.slot if hourly else 0
    attempt = recovery.Attempt(request, lambda left: objections(left, backup, hourly_slot))
    left = attempt.check()
    attempt.review_machines()
    attempt.create_cluster(attempt.copies, left, hourly_slot)
    attempt.finish(backup.slot)


def objections(left: Remains, backup: trex.Snapshot, hourly_slot: int) -> list[Refusal]:
    """Why ``backup`` should not be restored."""
    refusals = _better_sources(left, backup)
    if hourly_slot > backup.slot:
        text = (
            f"{os.environ['APP']} has an hourly backup that is newer than this one. Unless you "
            "want the older data, or that machine was stolen, run fetch_backup."
        )
        refusals.append(Refusal("hourly", text))
    return [*refusals, *remains.unreachable_majority(left), *remains.foreign_data([backup])]


def _better_sources(left: Remains, backup: trex.Snapshot) -> list[Refusal]:
    if left.status.works:
        text = "The cluster works, and a restore would undo every write since the backup."
        return [Refusal("undo", text)]
    if refusals := remains.intact_majority(left):
        return refusals
    if left.survivors:
        count = f"{len(left.survivors)} of {len(left.cluster.voters)} voters"
        text = f"The journals of {count} are left, so recover_majority may lose less."
        return [Refusal("survivors", text)]
    paths = (
        path for each in left.journals.values() for path in remains.snapshots_with_writes(each)
    )
    if any(remains.slot_of(path) > backup.slot for path in paths):
        text = (
            "A voter has a snapshot that is newer than this backup. Run recover_majority, which "
            "fetches it."
        )
        return [Refusal("snapshot", text)]
    return []
