"""What ``restore_backup`` and ``recover_majority`` share: replacing the cluster with a new one.

A recovery has two halves. The first, an :class:`Attempt`, decides whether it is needed and creates
the new cluster's files. It changes no data on the servers, and a repetition starts it over. It ends
by switching ~/trex/cluster to the new files, which include the plan. The second half, in
``new_cluster.py``, carries out that plan, and :func:`resume` continues it.
"""

from __future__ import annotations

import hashlib
import shlex
import shutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cached_property
from pathlib import Path
from typing import Final

from repair import checks, files, lineage, machines, new_cluster, remains, server, ssh, trex
from repair.cluster_file import ClusterFile
from repair.console import (
    Refusal,
    RepairError,
    confirmation,
    is_confirmed,
    refuse_unless_confirmed,
    say,
)
from repair.on_server.aside import dated_name
from repair.on_server.journal import lack_of_space
from repair.on_server.paths import is_dir
from repair.plans import ORIGIN, RECOVERY, Origin, Recovery
from repair.remains import Remains

_MIB: Final = 1 << 20


@dataclass(frozen=True)
class Request:
    """What the operator has typed. ``moves`` has the new machine for each ID=HOST."""

    command: str
    seeds: Sequence[Path]
    moves: dict[int, str]
    asks: bool
    accepts_loss: bool

    def digest(self) -> str:
        """Identifies the data that is to be recovered. The machines may change between attempts."""
        digests = []
        for path in self.seeds:
            with path.open("rb") as file:
                digests.append(hashlib.file_digest(file, "sha256").hexdigest())
        return " ".join((self.command, *sorted(digests)))


def resume(request: Request) -> bool:
    """Continue the recovery that ``request`` has started. Returns False if there is none."""
    cluster = ClusterFile.read()
    if (plan := _plan_to_resume(request, cluster)) is None:
        return False
    draft, origin = _with_moves(cluster, request.moves), Origin.load()
    lineage.confirmed.update(origin.taken_over)
    if plan.is_running:
        if draft.voters != cluster.voters:
            raise RepairError("The new cluster is running. To move a voter, use replace_voter.")
        say(
            "This recovery has already created the cluster, so only its last steps are repeated. "
            f"To recover once more, put {confirmation(cluster.id, 'again')} before the command."
        )
        if waiting := new_cluster.waiting(plan):
            machines.review((), waiting, asks=request.asks)
    else:
        say("Continuing the unfinished recovery.")
        _require_reachable(draft)
        machines.review(draft.voters.values(), new_cluster.waiting(plan), asks=request.asks)
        _check_machines(cluster, draft, [], origin.taken_over)
        _back_up_old_cluster(cluster)
        files.save_plan(ORIGIN, Origin(origin.last_slot, sorted(lineage.confirmed)))
        _note_moves(plan, cluster, draft)
        plan.save()
        draft.save()
    new_cluster.carry_out(plan, draft)
    return True


def _plan_to_resume(request: Request, cluster: ClusterFile) -> Recovery | None:
    plan = Recovery.load()
    if plan is None or is_confirmed(cluster.id, "again"):
        return None
    is_same = plan.request == request.digest()
    if plan.is_running:
        return plan if is_same and trex.status().works else None
    if not is_same:
        refusal = Refusal("again", f"Another recovery is unfinished. {plan.advice}")
        refuse_unless_confirmed(cluster.id, [refusal])
    return plan


def _back_up_old_cluster(cluster: ClusterFile) -> None:
    """Save the writes that the old cluster has accepted since the recovery was interrupted."""
    if old := lineage.previous_directory():
        if trex.status(old / "cluster.toml").works:
            trex.save_last_backup(_new_data_directory(), old / "cluster.toml")
        return
    running = [
        voter
        for voter in cluster.voters.values()
        if ssh.is_reachable(voter.host)
        and server.owner_of(voter.host).id != cluster.id
        and server.examine(cluster, voter).state == "running"
    ]
    if 2 * len(running) > len(cluster.voters):
        text = (
            "A majority of the old voters is running. Their last writes cannot be saved, because "
            f"their directory, old-DATE-cluster, is not in {files.HOME}. Put it there."
        )
        refuse_unless_confirmed(cluster.id, [Refusal("unsaved", text)])


def _new_data_directory() -> Path:
    (directory := dated_name(files.HOME, "data")).mkdir()
    return directory


def _with_moves(cluster: ClusterFile, moves: dict[int, str]) -> ClusterFile:
    draft = cluster
    for number, host in moves.items():
        draft = draft.with_voter(cluster.voter(number).on(host))
    for number, host in moves.items():
        if host != cluster.voters[number].host and len(draft.voters) > 1:
            checks.require_no_voter(draft.without_voter(number), host)
    return draft


def _require_reachable(draft: ClusterFile) -> None:
    """The first election needs every voter of the new cluster."""
    if gone := [each for each in draft.voters.values() if not ssh.is_reachable(each.host)]:
        raise RepairError(
            f"A new cluster needs all of its voters, but ssh cannot reach "
            f"{', '.join(each.host for each in gone)}. If that is permanent, name new machines by "
            f"adding {' '.join(f'{each.id}=HOST' for each in gone)} to the command."
        )


def _check_machines(
    cluster: ClusterFile,
    draft: ClusterFile,
    refusals: list[Refusal],
    taken_over: Sequence[str] = (),
) -> None:
    """Stop unless every voter of ``draft`` can have its machine. ``refusals`` are shown together
    with those that concern the machines. ``taken_over`` are the clusters confirmed earlier."""
    foreign, known = [], {each.host for each in cluster.voters.values()}
    for voter in (each for each in draft.voters.values() if ssh.is_reachable(each.host)):
        if taken_over and server.owner_of(voter.host).id in taken_over:
            continue
        if found := server.objections_to(voter.host, cluster):
            advice = f"To leave it alone, add {voter.id}=HOST to the command."
            foreign += [Refusal(kind, f"{text} {advice}") for kind, text in found]
        elif voter.host not in known:
            server.require_no_other_voter(voter.host, cluster, voter.id)
    refuse_unless_confirmed(cluster.id, [*refusals, *foreign])
    _require_reachable(draft)


def _full_disks(draft: ClusterFile, seed_bytes: int) -> list[Refusal]:
    return [
        Refusal(
            "space",
            f"{voter.host} has {free // _MIB} MiB free in {path}, but the new voter needs about "
            f"{-(-needed // _MIB)} MiB beside the old data. Free some space first.",
        )
        for voter in draft.voters.values()
        if ssh.is_reachable(voter.host)
        for path, free, needed in ssh.take_step(
            voter.host, lack_of_space, text=draft.text, voter=voter.id, seed_bytes=seed_bytes
        )
    ]


def _note_moves(plan: Recovery, cluster: ClusterFile, draft: ClusterFile) -> None:
    """Record that the voters of ``cluster`` must stop wherever ``draft`` has moved them away."""
    for number, voter in draft.voters.items():
        hosts = [*plan.to_retire.get(str(number), ()), cluster.voters[number].host]
        plan.to_retire[str(number)] = [each for each in dict.fromkeys(hosts) if each != voter.host]


class Attempt:
    """The first half of a recovery. ``objections`` gives the command's own reasons to refuse."""

    def __init__(self, request: Request, objections: Callable[[Remains], list[Refusal]]) -> None:
        if not is_dir(authority := files.CLUSTER / "authority"):
            raise RepairError(
                f"{authority} is missing. Put your offline copy there. If you have none, follow "
                "docs/recovery.md#recover-by-hand."
            )
        self._request, self._objections = request, objections
        self._cluster = ClusterFile.read()
        self._draft = _with_moves(self._cluster, request.moves)
        self._seed_bytes = max((path.stat().st_size for path in request.seeds), default=0)

    @cached_property
    def directory(self) -> Path:
        """Where this attempt keeps the data that it collects."""
        return _new_data_directory()

    @cached_property
    def copies(self) -> list[Path]:
        """Copies of the operator's files, which a repetition can use if the originals are gone."""
        return [
            shutil.copyfile(path, self.directory / f"given-{place}-{path.name}")
            for place, path in enumerate(self._request.seeds, 1)
        ]

    def check(self) -> Remains:
        """Look at the servers, and stop if there is a reason to refuse. Call this again after a
        question, since the cluster may have been started or recovered while the command waited."""
        ssh.is_reachable.cache_clear()
        left = remains.survey(self._cluster)
        if difference := checks.difference_between(self._cluster, left.status):
            if left.status.works:
                raise RepairError(difference)
            say(f"Warning: {difference} The new cluster gets the voters of the file.")
        refusals = [*self._objections(left), *_full_disks(self._draft, self._seed_bytes)]
        _check_machines(self._cluster, self._draft, refusals)
        return left

    def review_machines(self) -> None:
        """Let the operator leave machines out."""
        # Show the whole list, because only `trex init` knows which certificates it issues again.
        machines.review(self._draft.voters.values(), machines.read(), asks=self._request.asks)

    def create_cluster(self, seeds: Sequence[Path], left: Remains, hourly_slot: int) -> None:
        """Create the new cluster's files, and check the servers a last time."""
        new = self.directory / "new"
        options = [word for seed in seeds for word in ("--seed", seed.absolute())]
        options += ["--accept-loss"] if self._request.accepts_loss else []
        # If ~/trex/cluster is an outdated copy, only the servers know of later recoveries.
        options += ["--after-slot", str(remains.highest_known_slot(left, self._draft, hourly_slot))]
        trex.run("init", new, "--like", files.CLUSTER, "--scripted", *options)
        # The old text is kept for its comments. `trex init` has changed nothing else.
        file = new / "cluster.toml"
        files.write(file, self._draft.with_id(ClusterFile.read(file).id).text)
        self._seed_bytes = (new / files.LIFE_SEED.name).stat().st_size
        if self.check().status.works:
            trex.save_last_backup(self.directory)

    def finish(self, last_slot: int) -> None:
        """Switch to the new cluster, whose data ends at ``last_slot``, and carry out its plan."""
        new, earlier = self.directory / "new", Recovery.load()
        plan = Recovery(
            self._request.digest(),
            command=shlex.join((self._request.command, *map(str, self.copies))),
            to_retire=earlier.to_retire if earlier else {},
            to_switch=sorted({each.host for each in machines.read()}),
        )
        _note_moves(plan, self._cluster, self._draft)
        files.save_plan(RECOVERY, plan, new)
        files.save_plan(ORIGIN, Origin(last_slot, sorted(lineage.confirmed)), new)
        lineage.pass_on(new)
        files.switch_cluster(new)
        new_cluster.carry_out(plan, ClusterFile.read())
