"""What is left of the old cluster, and the reasons against replacing it that both recoveries share.

``deploy/kubernetes/trex-recover`` has the same policy, and
tests/deploy/test_recovery_policy.py checks both.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from repair import backups, files, lineage, machines, server, ssh, trex
from repair.cluster_file import ClusterFile
from repair.console import Refusal, RepairError, say, short
from repair.on_server.journal import LIFE_SLOTS
from repair.plans import SALVAGE, Salvage

_IN_WORDS: Final = {
    "missing": "has no journal",
    "unusable": "cannot start from its journal",
    "blank": "has a new disk, without a vote",
    "running": "running",
    "intact": "stopped, and can start from its journal",
    "unchecked": "has a journal, but TRex does not run there",
}


@dataclass(frozen=True)
class Remains:
    """The old cluster. ``journals`` has only the voters whose machines are reachable, and
    ``elsewhere`` has instead what is in a voter's place if another cluster has its machine."""

    cluster: ClusterFile
    status: trex.Status
    journals: dict[int, server.Journal]
    learners: frozenset[int]
    elsewhere: dict[int, server.Journal]

    @property
    def survivors(self) -> list[int]:
        """The reachable voters that still have both their data and their vote."""
        kept = (number for number, journal in self.journals.items() if journal.has_data)
        return [number for number in kept if number not in self.learners]

    def is_majority(self, voters: Sequence[int]) -> bool:
        """True if ``voters`` could commit writes on their own."""
        return 2 * len(voters) > len(self.cluster.voters)


def survey(cluster: ClusterFile) -> Remains:
    """Look at every voter, without changing anything."""
    say("Checking what is left of the cluster.")
    status = trex.status()
    earlier = files.load_plan(SALVAGE, Salvage)
    learners = (status.learners | set(earlier.learners if earlier else ())) - status.voting
    journals, elsewhere = {}, {}
    for voter in cluster.voters.values():
        if not ssh.is_reachable(voter.host):
            found = "unreachable"
        elif server.owner_of(voter.host).id not in ("", *lineage.own()):
            elsewhere[voter.id] = server.examine(cluster, voter)
            found = "its machine belongs to another cluster"
        else:
            journals[voter.id] = server.examine(cluster, voter)
            found = _IN_WORDS["blank" if voter.id in learners else journals[voter.id].state]
        say(f"  voter {voter.id} on {voter.host}: {found}")
    return Remains(cluster, status, journals, learners, elsewhere)


def intact_majority(remains: Remains) -> list[Refusal]:
    """The refusal to replace a cluster that only needs its voters to be started."""
    if not remains.is_majority(survivors := remains.survivors):
        return []
    text = (
        f"{len(survivors)} of {len(remains.cluster.voters)} voters still have their journals, "
        "which is a majority. Start them, and nothing is lost. Where TRex does not run, reinstall "
        "it with `install_on HOST trex-voter@ID`."
    )
    return [Refusal("majority", text)]


def unreachable_majority(remains: Remains) -> list[Refusal]:
    """The refusal to replace a cluster that may be working out of sight."""
    voters = remains.cluster.voters
    unreachable = sorted(voters.keys() - remains.journals.keys() - remains.elsewhere.keys())
    if not remains.is_majority(unreachable):
        return []
    text = (
        f"The unreachable voters on {', '.join(voters[number].host for number in unreachable)} are "
        "a majority of the old cluster. If they are still running, or start again, there will be "
        "two clusters that both accept writes and grant the same locks. Make sure that these "
        "machines stay off."
    )
    return [Refusal("unreachable", text)]


def foreign_data(given: Sequence[trex.Snapshot]) -> list[Refusal]:
    """The refusals to use files that come from neither this cluster nor a predecessor."""
    return [
        Refusal(
            f"data{short(each.cluster_id)}",
            f"{each.path} comes from another cluster, {short(each.cluster_id)}, whose data would "
            "replace this cluster's.",
        )
        for each in given
        if each.cluster_id and each.cluster_id not in lineage.own()
    ]


def slot_of(snapshot: str) -> int:
    """The slot in the name of a voter's snapshot."""
    return int(PurePosixPath(snapshot).stem)


def snapshots_with_writes(journal: server.Journal) -> list[str]:
    """A voter's snapshots, newest first. The initial data is left out: every new disk has it."""
    return [path for path in reversed(journal.snapshots) if slot_of(path) % LIFE_SLOTS]


def highest_known_slot(remains: Remains, draft: ClusterFile, hourly_slot: int) -> int:
    """The highest slot that the operator has named, or that a voter's disk or the hourly backup has
    on a machine that the new cluster keeps, and so trusts."""
    named = os.environ.get("TREX_INIT_AFTER_SLOT") or "0"
    if not named.isdecimal():
        raise RepairError(f"TREX_INIT_AFTER_SLOT must be a slot number, not {named!r}.")
    hosts = {each.host for each in draft.voters.values()}
    voters, disks = remains.cluster.voters, remains.journals | remains.elsewhere
    kept = [journal for number, journal in disks.items() if voters[number].host in hosts]
    slots = [slot for each in kept for slot in (each.slot, *map(slot_of, each.snapshots))]
    return max(int(named), hourly_slot if _is_backup_machine_trusted() else 0, *slots)


def _is_backup_machine_trusted() -> bool:
    """False if the operator has left that machine out, because a thief may have it."""
    return any(each.host == os.environ.get("APP") for each in machines.read())


def hourly_backup(directory: Path) -> trex.Snapshot | None:
    """Fetch the newest intact hourly backup, if there is one."""
    if not _is_backup_machine_trusted():
        return None
    try:
        return backups.download(None, directory / "hourly.backup")
    except RepairError as error:
        say(f"Continuing without an hourly backup: {error}")
        return None
