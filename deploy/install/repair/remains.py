"""What is left of the old cluster: whether a new cluster is needed, and which data it gets."""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Final

from repair import backups, files, machines, on_server, server, trex
from repair.cluster_file import ClusterFile, Voter
from repair.console import RepairError, say, to_do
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
    """The old cluster. ``journals`` has only the voters whose machines are reachable."""

    cluster: ClusterFile
    status: trex.Status
    journals: dict[int, server.Journal]
    learners: frozenset[int]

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
    journals = {}
    for voter in cluster.voters.values():
        found = "unreachable"
        if server.is_reachable(voter.host):
            journals[voter.id] = server.examine(cluster, voter)
            found = _IN_WORDS["blank" if voter.id in learners else journals[voter.id].state]
        say(f"  voter {voter.id} on {voter.host}: {found}")
    return Remains(cluster, status, journals, learners)


def objections(remains: Remains, backup: trex.Snapshot | None) -> list[str]:
    """Why no new cluster should be created, from ``backup`` or else from the survivors."""
    reasons, survivors = [], remains.survivors
    count = f"{len(survivors)} of {len(remains.cluster.voters)} voters"
    if remains.status.works and backup:
        reasons.append("The cluster works, and a restore would undo every write since the backup.")
    elif remains.status.works:
        reasons.append("The cluster works. To repair a lost voter, use replace_voter.")
    elif remains.is_majority(survivors):
        reasons.append(
            f"{count} still have their journals, which is a majority. Start them, and nothing is "
            "lost. Where TRex does not run, reinstall it with `install_on HOST trex-voter@ID`."
        )
    elif backup and survivors:
        reasons.append(f"The journals of {count} are left, so recover_majority may lose less.")
    elif backup and _newest_snapshot_slot(remains) > backup.slot:
        reasons.append(
            "A voter has a snapshot that is newer than this backup. Run recover_majority, which "
            "fetches it."
        )
    unreachable = [number for number in remains.cluster.voters if number not in remains.journals]
    if remains.is_majority(unreachable):
        hosts = ", ".join(remains.cluster.voters[number].host for number in unreachable)
        reasons.append(
            f"The unreachable voters on {hosts} are a majority of the old cluster. If they are "
            "still running, or start again, there will be two clusters that both accept writes and "
            "grant the same locks. Make sure that these machines stay off."
        )
    return reasons


def hourly_backup_slot() -> int:
    """The slot of the newest hourly backup, or 0 if there is none. The cluster's id is not
    compared, because the backup has another id if ~/trex/cluster is an outdated copy."""
    with tempfile.TemporaryDirectory(dir=files.HOME) as directory:
        return max((each.slot for each in _hourly_backup(Path(directory))), default=0)


def _slot_of(snapshot: str) -> int:
    return int(PurePosixPath(snapshot).stem)


def _newest_snapshot_slot(remains: Remains) -> int:
    """Snapshots with only a cluster's initial data do not count: every new disk has one."""
    slots = (_slot_of(path) for each in remains.journals.values() for path in each.snapshots)
    return max((slot for slot in slots if slot % on_server.LIFE_SLOTS), default=0)


def highest_known_slot(remains: Remains, draft: ClusterFile, hourly_slot: int) -> int:
    """The highest slot that the operator has named, or that a snapshot or the hourly backup has
    on a machine that the new cluster keeps, and so trusts."""
    named = os.environ.get("TREX_INIT_AFTER_SLOT") or "0"
    if not named.isdecimal():
        raise RepairError(f"TREX_INIT_AFTER_SLOT must be a slot number, not {named!r}.")
    hosts = {each.host for each in draft.voters.values()}
    voters = remains.cluster.voters
    kept = (journal for number, journal in remains.journals.items() if voters[number].host in hosts)
    slots = [_slot_of(path) for journal in kept for path in journal.snapshots]
    return max(int(named), hourly_slot if _is_backup_machine_trusted() else 0, *slots)


@contextmanager
def stopped(remains: Remains) -> Iterator[None]:
    """Stop the reachable voters. If the block fails, start again those that were running."""
    voters = [remains.cluster.voters[number] for number in remains.journals]
    files.save_plan(SALVAGE, Salvage(sorted(remains.learners)))
    try:
        for voter in voters:
            say(f"Stopping voter {voter.id} on {voter.host}.")
            server.take_step(voter.host, on_server.stop_voter, voter=voter.id, disables=False)
        yield
    except (RepairError, KeyboardInterrupt):
        say("No new cluster was created, and the old voters keep their data.")
        for voter in voters:
            if remains.journals[voter.id].state == "running":
                try:
                    server.start_voter(voter)
                except RepairError:
                    to_do(f"Unless you repeat this command, start voter {voter.id} again.")
        raise


def salvage(remains: Remains, given: Sequence[trex.Snapshot], directory: Path) -> list[Path]:
    """Collect the newest data of the stopped voters in ``directory``. Returns the seeds for
    ``trex init``, which include the operator's files ``given``."""
    cluster = remains.cluster
    salvaged, others = [], list(given)
    for number, journal in remains.journals.items():
        voter, target = cluster.voters[number], directory / f"voter-{number}.seed"
        if journal.state not in ("missing", "blank"):
            server.install_if_needed(voter.host)
            if server.salvage(cluster, voter, target):
                salvaged.append(trex.verify(target))
                continue
        others += _newest_snapshot(voter, journal, directory)
    # A survivor may have been down for days, so the hourly backup can be newer than all of them.
    others += [each for each in _hourly_backup(directory) if each.cluster_id == cluster.id]

    newest = max(others, key=lambda each: each.slot, default=None)
    reached = max((each.slot for each in salvaged), default=0)
    if reached % on_server.LIFE_SLOTS == 0:
        advice = "Use fetch_backup and restore_backup."
        if newest is not None:
            advice = f"To restore the newest data that was found, run: restore_backup {newest.path}"
        raise RepairError(f"No voter has a journal with data. {advice}")
    extra = [*given, *([newest] if newest and newest.slot > reached else [])]
    return list(dict.fromkeys(each.path for each in (*salvaged, *extra)))


def _is_backup_machine_trusted() -> bool:
    """False if the operator has left that machine out, because a thief may have it."""
    return any(each.host == os.environ.get("APP") for each in machines.read())


def _hourly_backup(directory: Path) -> list[trex.Snapshot]:
    """Fetch the newest hourly backup, if there is one."""
    if not _is_backup_machine_trusted():
        return []
    try:
        return [backups.download(None, directory / "hourly.backup")]
    except RepairError as error:
        say(f"Continuing without an hourly backup: {error}")
        return []


def _newest_snapshot(voter: Voter, journal: server.Journal, directory: Path) -> list[trex.Snapshot]:
    """Fetch a voter's newest intact snapshot, if it has one."""
    for source in reversed(journal.snapshots):
        if _slot_of(source) % on_server.LIFE_SLOTS:
            target = directory / f"voter-{voter.id}-{PurePosixPath(source).name}"
            server.download(voter.host, source, target)
            with suppress(RepairError):
                return [trex.verify(target)]
    return []
