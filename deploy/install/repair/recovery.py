"""Creating a new cluster in place of the old one: ``restore_backup`` and ``recover_majority``.

A recovery has two halves. The first decides whether it is needed and creates the new cluster's
files. It changes no data on the servers, and a repetition starts it over. It ends by switching
~/trex/cluster to the new files, which include the plan. The second half carries out that plan, and
a repetition continues it without asking for a confirmation again.
"""

from __future__ import annotations

import hashlib
import os
import shlex
import shutil
import time
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from repair import checks, files, machines, remains, sending, server, trex
from repair.cluster_file import ClusterFile
from repair.console import (
    RepairError,
    confirmation,
    is_confirmed,
    refuse_unless_confirmed,
    say,
    to_do,
)
from repair.on_server import dated_name
from repair.plans import RECOVERY, Recovery

ELECTION_S: Final = 180
POLL_S: Final = 1


@dataclass(frozen=True)
class Request:
    """What the operator has typed. ``moves`` has the new machine for each ID=HOST."""

    command: str
    seeds: Sequence[Path]
    moves: dict[int, str]
    asks: bool
    accepts_loss: bool

    @property
    def is_restore(self) -> bool:
        """True for ``restore_backup``, and False for ``recover_majority``."""
        return self.command == "restore_backup"

    def digest(self) -> str:
        """Identifies the data that is to be recovered. The machines may change between attempts."""
        digests = []
        for path in self.seeds:
            with path.open("rb") as file:
                digests.append(hashlib.file_digest(file, "sha256").hexdigest())
        return " ".join((self.command, *sorted(digests)))


def recover(request: Request) -> None:
    """Start a recovery, or continue the one that ``request`` has started."""
    given = [trex.verify(path) for path in request.seeds]
    cluster = ClusterFile.read()
    draft = _with_moves(cluster, request.moves)
    plan = _plan_to_resume(request, cluster)
    if plan is None:
        plan = _create_cluster(request, given, cluster, draft)
    elif plan.is_running:
        if draft.voters != cluster.voters:
            raise RepairError("The new cluster is running. To move a voter, use replace_voter.")
        say(
            "This recovery has already created the cluster, so only its last steps are repeated. "
            f"To recover once more, put {confirmation(cluster.id)} before the command."
        )
        if waiting := _waiting(plan):
            machines.review((), waiting, asks=request.asks)
    else:
        say("Continuing the unfinished recovery.")
        _require_machines(cluster, draft)
        machines.review(draft.voters.values(), _waiting(plan), asks=request.asks)
        _note_moves(plan, cluster, draft)
        plan.save()
        draft.save()
    _carry_out(plan, ClusterFile.read())


def _with_moves(cluster: ClusterFile, moves: dict[int, str]) -> ClusterFile:
    draft = cluster
    for number, host in moves.items():
        draft = draft.with_voter(cluster.voter(number).on(host))
    for number, host in moves.items():
        if host != cluster.voters[number].host and len(draft.voters) > 1:
            checks.require_no_voter(draft.without_voter(number), host)
    return draft


def _plan_to_resume(request: Request, cluster: ClusterFile) -> Recovery | None:
    plan = Recovery.load()
    if plan is None or is_confirmed(cluster.id):  # it names the new cluster, so it is a new request
        return None
    is_same = plan.request == request.digest()
    if plan.is_running:
        return plan if is_same and trex.status().works else None
    if not is_same:
        reason = f"Another recovery is unfinished. To finish it, run: {plan.command}"
        refuse_unless_confirmed(cluster.id, [reason])
    return plan


def _require_machines(cluster: ClusterFile, draft: ClusterFile) -> None:
    """The first election needs every voter of the new cluster."""
    if gone := [each for each in draft.voters.values() if not server.is_reachable(each.host)]:
        raise RepairError(
            f"A new cluster needs all of its voters, but ssh cannot reach "
            f"{', '.join(each.host for each in gone)}. If that is permanent, name new machines by "
            f"adding {' '.join(f'{each.id}=HOST' for each in gone)} to the command."
        )
    known = {each.host for each in cluster.voters.values()}
    new = [each for each in draft.voters.values() if each.host not in known]
    reasons = [reason for each in new for reason in server.objections_to(each.host, cluster)]
    if reasons:
        # Not a matter for ANYWAY, whose value changes halfway through a recovery.
        advice = (
            "If that cluster is no longer needed, disable these units. Then repeat the command."
        )
        raise RepairError("\n".join([*reasons, advice]))
    for voter in new:
        server.require_no_other_voter(voter.host, cluster, voter.id)


def _note_moves(plan: Recovery, cluster: ClusterFile, draft: ClusterFile) -> None:
    """Record that the voters of ``cluster`` must stop wherever ``draft`` has moved them away."""
    for number, voter in draft.voters.items():
        hosts = [*plan.to_retire.get(str(number), ()), cluster.voters[number].host]
        plan.to_retire[str(number)] = [each for each in dict.fromkeys(hosts) if each != voter.host]


def _create_cluster(
    request: Request, given: Sequence[trex.Snapshot], cluster: ClusterFile, draft: ClusterFile
) -> Recovery:
    """The first half of a recovery."""
    if not (authority := files.CLUSTER / "authority").is_dir():
        raise RepairError(
            f"{authority} is missing. Put your offline copy there. If you have none, follow "
            "docs/recovery.md#recover-by-hand."
        )
    left = remains.survey(cluster)
    if difference := checks.difference_between(cluster, left.status):
        if left.status.works:
            raise RepairError(difference)
        say(f"Warning: {difference} The new cluster gets the voters of the file.")
    reasons = remains.objections(left, given[0] if request.is_restore else None)
    hourly_slot = remains.hourly_backup_slot() if request.is_restore else 0
    if request.is_restore and hourly_slot > given[0].slot:
        reasons.append(
            f"{os.environ['APP']} has an hourly backup that is newer than this one. Unless you "
            "want the older data, or that machine was stolen, run fetch_backup."
        )
    for host in dict.fromkeys(cluster.voters[number].host for number in left.journals):
        reasons += server.objections_to(host, cluster)
    refuse_unless_confirmed(cluster.id, reasons)
    _require_machines(cluster, draft)
    # Show the whole list, because only `trex init` knows which certificates it will issue again.
    machines.review(draft.voters.values(), machines.read(), asks=request.asks)

    work = dated_name(files.HOME, "data")
    work.mkdir()
    copies = [work / f"given-{place}-{each.path.name}" for place, each in enumerate(given, 1)]
    for each, copy in zip(given, copies, strict=True):
        shutil.copyfile(each.path, copy)
    if request.is_restore and left.status.works:
        trex.rows("snapshot", "save", work / "last.backup", "--deadline", trex.CHANGE_DEADLINE_S)
        say(f"A last backup of the old cluster is in {work / 'last.backup'}.")
    with nullcontext() if request.is_restore else remains.stopped(left):
        seeds = copies if request.is_restore else remains.salvage(left, given, work)
        options = [word for seed in seeds for word in ("--seed", seed.absolute())]
        options += ["--accept-loss"] if request.accepts_loss else []
        # If ~/trex/cluster is an outdated copy, only the servers know of later recoveries.
        options += ["--after-slot", str(remains.highest_known_slot(left, draft, hourly_slot))]
        trex.run("init", work / "new", "--like", files.CLUSTER, "--scripted", *options)

    # The old text is kept for its comments. `trex init` has changed nothing else.
    new_file = work / "new" / "cluster.toml"
    files.write(new_file, draft.with_id(ClusterFile.read(new_file).id).text)
    earlier = Recovery.load()
    plan = Recovery(
        request.digest(),
        command=shlex.join((request.command, *map(str, copies))),
        to_retire=earlier.to_retire if earlier else {},
        to_switch=sorted({each.host for each in machines.read()}),
    )
    _note_moves(plan, cluster, draft)
    files.save_plan(RECOVERY, plan, work / "new")
    files.switch_cluster(work / "new")
    return plan


def _carry_out(plan: Recovery, cluster: ClusterFile) -> None:
    """The second half of a recovery."""
    to_do(f"Store a copy of {files.CLUSTER} offline. It has a new certificate authority.")
    sending.retire_old_voters(plan, cluster, plan.old_hosts)
    if not plan.is_running:
        _format_voters(plan, cluster)
        _start_voters(cluster)
        plan.is_running = True
        plan.save()
    say("The new cluster is running.")
    to_do(sending.RESTART_APPLICATIONS)
    for name in machines.unrecorded():
        to_do(
            f"No machine is listed for the credentials {name}. For each one that uses them, add "
            f"`HOST USER {name}` to {machines.PATH}, and run: switch_over HOST"
        )
    to_do(
        "Once you are sure of the result, free the space of the directories called old-*, in "
        "~/trex and on the servers."
    )
    sending.switch_machines(cluster, _waiting(plan))
    if not any(plan.to_retire.values()):
        files.drop_plan(RECOVERY)


def _waiting(plan: Recovery) -> list[machines.Delivery]:
    return [each for each in machines.deliverable() if each.host in plan.to_switch]


def _format_voters(plan: Recovery, cluster: ClusterFile) -> None:
    old = []
    for voter in cluster.voters.values():
        is_formatted = plan.formatted.get(str(voter.id)) == voter.host
        if is_formatted and not server.examine(cluster, voter).is_lost:
            server.send_cluster_file(voter.host, cluster)  # another voter may have moved since
        else:
            old.append(voter)
    # Stop them all first. Otherwise, the old cluster would keep accepting writes that are lost.
    for voter in old:
        server.retire(voter.id, [voter.host])
    failed = []
    for voter in old:
        try:
            server.format_voter(cluster, voter)
        except RepairError as error:  # continue, so that the operator sees every fault at once
            say(str(error))
            failed.append(voter.host)
        else:
            plan.formatted[str(voter.id)] = voter.host
            plan.save()
    if failed:
        raise RepairError(
            f"The voters on {', '.join(failed)} could not be formatted. Fix the causes that are "
            "shown above, and repeat the command."
        )


def _start_voters(cluster: ClusterFile) -> None:
    for voter in cluster.voters.values():
        server.start_voter(voter, restarts=True)
    say("Waiting for the first election.")
    until_s = time.monotonic() + ELECTION_S
    while not (status := trex.status()).works:
        if time.monotonic() > until_s:
            raise RepairError(
                f"The new voters have elected no leader in {ELECTION_S} s. Run `trex doctor`, fix "
                "the cause, and repeat the command."
            )
        time.sleep(POLL_S)
    # An earlier attempt may have formed the cluster with a disk that has been lost since.
    for voter in cluster.voters.values():
        if voter.id not in status.voting:
            deadline = ("--deadline", trex.CHANGE_DEADLINE_S)
            trex.run("voters", "replace", voter.id, "--by", voter.address, *deadline)
