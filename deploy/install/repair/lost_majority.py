"""Replacing the cluster with one that has the surviving voters' data: ``recover_majority``."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path, PurePosixPath

from repair import files, recovery, remains, server, ssh, trex
from repair.cluster_file import Voter
from repair.console import Refusal, RepairError, say, to_do
from repair.on_server.journal import LIFE_SLOTS
from repair.plans import SALVAGE, Salvage
from repair.remains import Remains


def recover_majority(request: recovery.Request) -> None:
    """Start a recovery, or continue the one that ``request`` has started."""
    given = [trex.verify(path) for path in request.seeds]
    if recovery.resume(request):
        return
    has_stopped_working_cluster = False

    def current_objections(now: Remains) -> list[Refusal]:
        found = objections(now, given)
        # The operator has overruled "The cluster works", and knows that its journals are intact.
        return [
            each for each in found if each.kind != "majority" or not has_stopped_working_cluster
        ]

    attempt = recovery.Attempt(request, current_objections)
    left = attempt.check()
    attempt.review_machines()
    if request.asks:
        left = attempt.check()
    with _stopped(left):
        has_stopped_working_cluster = left.status.works
        seeds = salvage(left, given, attempt.directory)
        attempt.create_cluster([each.path for each in seeds], left, hourly_slot=0)
    attempt.finish(max(each.slot for each in seeds))


def objections(left: Remains, given: Sequence[trex.Snapshot]) -> list[Refusal]:
    """Why no new cluster should be created from the survivors and the files ``given``."""
    works = Refusal("works", "The cluster works. To repair a lost voter, use replace_voter.")
    refusals = [works] if left.status.works else remains.intact_majority(left)
    return [*refusals, *remains.unreachable_majority(left), *remains.foreign_data(given)]


@contextmanager
def _stopped(left: Remains) -> Iterator[None]:
    """Stop the reachable voters. If the block fails, start again those that were running."""
    voters = [left.cluster.voters[number] for number in left.journals]
    files.save_plan(SALVAGE, Salvage(sorted(left.learners)))
    try:
        for voter in voters:
            server.stop_voter(voter.id, voter.host, disables=False)
        yield
    except (RepairError, OSError, KeyboardInterrupt):
        say("This command has created no new cluster, and has changed no voter's data.")
        for voter in (each for each in voters if left.journals[each.id].state == "running"):
            try:
                server.start_voter(voter)
            except ssh.OtherClusterError as error:
                say(str(error))
            except RepairError:
                to_do(f"Unless you repeat this command, start voter {voter.id} again.")
        raise


def salvage(left: Remains, given: Sequence[trex.Snapshot], directory: Path) -> list[trex.Snapshot]:
    """Collect the newest data of the stopped voters in ``directory``. Returns the seeds for
    ``trex init``, which include the operator's files ``given``."""
    cluster = left.cluster
    salvaged, others = [], list(given)
    for number, journal in left.journals.items():
        voter, target = cluster.voters[number], directory / f"voter-{number}.seed"
        if journal.state not in ("missing", "blank"):
            server.install_if_needed(voter.host)
            if server.salvage(cluster, voter, target):
                salvaged.append(trex.verify(target))
                continue
        others += _newest_snapshot(voter, journal, directory)
    # A survivor may have been down for days, so the hourly backup can be newer than all of them.
    if (hourly := remains.hourly_backup(directory)) and hourly.cluster_id == cluster.id:
        others.append(hourly)

    newest = max(others, key=lambda each: each.slot, default=None)
    reached = max((each.slot for each in salvaged), default=0)
    if reached % LIFE_SLOTS == 0:
        advice = "Use fetch_backup and restore_backup."
        if newest is not None:
            advice = f"To restore the newest data that was found, run: restore_backup {newest.path}"
        raise RepairError(f"No voter has a journal with data. {advice}")
    extra = [*given, *([newest] if newest and newest.slot > reached else [])]
    return list(dict.fromkeys((*salvaged, *extra)))


def _newest_snapshot(voter: Voter, journal: server.Journal, directory: Path) -> list[trex.Snapshot]:
    """Fetch a voter's newest intact snapshot, if it has one."""
    for source in remains.snapshots_with_writes(journal):
        target = directory / f"voter-{voter.id}-{PurePosixPath(source).name}"
        if found := server.fetch_intact(voter.host, source, target):
            return [found]
    return []
