"""Recovering a cluster that has lost its majority: ``recover_majority`` and ``restore_backup``.

``trex-voter recover`` and ``trex voters add`` decide what is safe, and which data is the newest.
This module only carries files between the machines, and starts and stops voters. It records
nothing: each step follows from what the servers show, so any operator can repeat the command.
"""

from __future__ import annotations

import sys
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from repair import (
    backups,
    checks,
    files,
    keys,
    machines,
    rings,
    sending,
    server,
    ssh,
    trex,
    uploads,
)
from repair.cluster_file import ClusterFile, Voter
from repair.console import RepairError, refuse_unless_confirmed, say, to_do
from repair.formatting import format_disk
from repair.on_server.aside import dated_name

WORKS: Final = (
    "The cluster works, so no data was changed.\n"
    "- To put a backup's keys back, run: trex snapshot restore FILE\n"
    "- To repair or move a voter, use replace_voter.\n"
    "- If the authority was stolen, follow docs/recovery.md#replace-a-stolen-authority."
)


@dataclass(frozen=True)
class Request:
    """What the operator has typed. ``moves`` has the new machine for each ID=HOST."""

    seeds: Sequence[Path]
    moves: dict[int, str]
    asks: bool
    accepts_loss: bool
    after_slot: int


def recover(request: Request) -> None:
    """Recover the cluster unless it works, and give a seat to every voter that has none."""
    old = ClusterFile.read()
    new = _with_moves(old, request.moves)
    # The operator's file changes only after the cluster has. Credentials are found beside the file.
    with tempfile.NamedTemporaryFile(dir=files.CLUSTER, prefix=".cluster.") as draft:
        Path(draft.name).write_text(new.text, encoding="utf-8")
        _Recovery(request, old, new, Path(draft.name)).run()


def _with_moves(cluster: ClusterFile, moves: dict[int, str]) -> ClusterFile:
    draft = cluster
    for number, host in moves.items():
        draft = draft.with_voter(cluster.voter(number).on(host))
    for number, host in moves.items():
        if host != cluster.voters[number].host and len(draft.voters) > 1:
            checks.require_no_voter(draft.without_voter(number), host)
    return draft


class _Recovery:
    """One run of the command. ``new`` is the cluster file ``old`` with the voters moved, and is
    stored in ``config``."""

    def __init__(self, request: Request, old: ClusterFile, new: ClusterFile, config: Path) -> None:
        self._request, self._old, self._new, self._config = request, old, new, config
        self._given = [trex.verify(path) for path in request.seeds]
        self._voters = [each for each in new.voters.values() if ssh.is_reachable(each.host)]
        self._moved_away = [each for each in old.voters.values() if each != new.voters[each.id]]

    def run(self) -> None:
        status = self._status()
        self._check_machines(status)
        if self._seatless(status) or self._request.moves:
            others = machines.deliverable() if self._request.moves else ()
            machines.review(self._seatless(status), others, asks=self._request.asks)
            status = self._status() if status.works else self._recover()
        if status.works:
            self._require_same_voters(status)
        for voter in self._moved_away:
            self._retire(voter)
        if joining := self._seatless(status):
            self._add(joining)
            unchanged = "The cluster was working, so no data was changed."
            say(unchanged if status.works else "Recovered.")
        for voter in self._new.voters.values():
            if voter not in self._voters and not (status.works and voter.id in status.hosts):
                to_do(
                    f"Voter {voter.id} has no seat. When {voter.host} is back, run "
                    f"`recover_majority`. If it is gone, run `recover_majority {voter.id}=HOST`."
                )
        if self._request.moves:
            self._publish_moves()
        if not joining:
            raise RepairError(WORKS)

    def _publish_moves(self) -> None:
        """Save and send the new cluster file. A machine that is missed does not fail a recovery."""
        self._new.save()
        to_do(f"Update your offline copy of {files.CLUSTER}.")
        if len(self._moved_away) == len(self._new.voters):
            to_do("No old address remains, so restart all listeners, agents and applications.")
        try:
            sending.send_everywhere(self._new)
        except RepairError as error:
            to_do(f"Not every machine has the new cluster file, which send_all sends. {error}")

    def _status(self) -> trex.Status:
        """The cluster's status. `trex status` also fails for a fault of the operator's credentials,
        file or network, so it shows an outage only if it fails on the voters' machines too."""
        if (status := self._own_status()).works:
            return status
        voters = self._machines_of_ours()
        with ThreadPoolExecutor() as pool:
            answers = list(pool.map(server.finds_cluster_working, voters))
        if any(answers) and not (status := self._own_status()).works:  # it may just have come back
            raise RepairError(
                f"{status.error}\nThe cluster works according to {voters[answers.index(True)].host}"
                ", so no data was changed. But `trex status` fails on this machine. Check your "
                "credentials, cluster file and network with `trex doctor`.".lstrip()
            )
        return status

    def _own_status(self) -> trex.Status:
        """What the voters report at their old addresses, or else at their new ones."""
        status = trex.status()
        return status if status.works or not self._moved_away else trex.status(self._config)

    def _seatless(self, status: trex.Status) -> list[Voter]:
        return [each for each in self._voters if not status.works or each.id not in status.hosts]

    def _check_machines(self, status: trex.Status) -> None:
        if status.works:
            self._require_same_voters(status)
        elif 2 * len(self._voters) <= len(self._new.voters):
            gone = [each for each in self._new.voters.values() if each not in self._voters]
            raise RepairError(
                "A recovery needs the machines of a majority, but ssh cannot reach "
                f"{', '.join(each.host for each in gone)}. If they are permanently gone, name new "
                f"machines by adding {' '.join(f'{each.id}=HOST' for each in gone)} to the command."
            )
        refusals = []
        for voter in self._seatless(status):
            if not (objections := server.objections_to(voter.host, self._old)):
                server.require_no_other_voter(voter.host, self._old, voter.id)
            refusals += objections
        refuse_unless_confirmed(self._old.id, refusals)

    def _require_same_voters(self, status: trex.Status) -> None:
        """Stop if a working cluster has a voter that the operator has elsewhere, or not at all."""
        if any(status.hosts.get(each.id) == "" for each in self._moved_away):  # a log without hosts
            raise RepairError(WORKS)
        seatless = self._new.voters.keys() - status.hosts.keys()
        if difference := checks.difference_between(self._new, status, seatless):
            raise RepairError(f"{WORKS}\n{difference}")

    def _recover(self) -> trex.Status:
        """Prepare a dormant recovery, unless the cluster turns out to work. Returns its status."""
        disks = self._machines_of_ours()
        for voter in disks:
            self._start_if_it_has_data(voter)
        if (status := self._status()).works:
            return status
        rings.take_from(self._voters)
        checks.require_credentials(self._voters)
        (directory := dated_name(files.HOME, "data")).mkdir()
        found = [(voter, seed) for voter in disks if (seed := self._salvage(voter, directory))]
        chosen = self._choose(found, status)
        seeds = [*self._given, *(seed for _, seed in found), *backups.newest(directory)]
        seeds += backups.of_listeners(directory, seeds)
        if not seeds:
            raise RepairError("No voter has any data. Name a backup: restore_backup FILE")

        self._prepare(chosen)
        server.stop_voter(chosen.id, chosen.host, disables=False)
        try:
            uploads.recover(self._new, chosen, seeds, self._request.after_slot, accepts_loss=False)
            if not self._request.accepts_loss:
                # The question may wait for hours, and voters that return may need this one.
                self._start_if_it_has_data(chosen)
                _ask()
                if (status := self._status()).works:  # the voters are back, or a colleague was here
                    return status
                server.stop_voter(chosen.id, chosen.host, disables=False)
            if not found:
                keys.replace_at_once()
                uploads.upload(chosen.host, None, [machines.Delivery.of(chosen)])
            uploads.recover(self._new, chosen, seeds, self._request.after_slot, accepts_loss=True)
            uploads.upload(chosen.host, self._new)
        finally:
            self._start_if_it_has_data(chosen)
        to_do(f"Once you are sure of the result, delete {directory}, and old-* on the voters.")
        for given in self._given:
            if given.slot < max(each.slot for each in seeds):
                to_do(
                    f"There were later slots than those of {given.path}, and the newest data was "
                    "used. Only if you want to undo those later writes, run: "
                    f"trex snapshot restore {given.path}"
                )
        return status

    def _choose(self, found: list[tuple[Voter, trex.Snapshot]], status: trex.Status) -> Voter:
        """The voter to recover: one with an intact journal and, if possible, a seat. If there is
        none, a disk must be cleared. Taking the poorest lets a repetition find the newest data."""
        seeds = {voter.id: seed for voter, seed in found if voter in self._voters}
        ranked = sorted(
            self._voters, key=lambda each: seeds[each.id].slot if each.id in seeds else 0
        )
        if intact := [each for each in ranked if each.id in seeds and not self._is_lost(each)]:
            return max(reversed(intact), key=lambda each: each.id in status.hosts)
        if ranked[0].id in seeds:
            say(f"If you repeat this command, use recover_majority {seeds[ranked[0].id].path}")
        return ranked[0]

    def _machines_of_ours(self) -> list[Voter]:
        """The voters on each old or new machine that ssh reaches, unless another cluster has it."""
        reachable = (each for each in self._moved_away if ssh.is_reachable(each.host))
        return [each for each in (*self._voters, *reachable) if self._is_ours(each)]

    def _is_ours(self, voter: Voter) -> bool:
        return server.owner_of(voter.host).id in ("", self._old.id)

    def _is_lost(self, voter: Voter) -> bool:
        return not self._is_ours(voter) or server.examine(self._new, voter).is_lost

    def _start_if_it_has_data(self, voter: Voter) -> None:
        """Blank voters wait for the recovery. Together, they would start an empty cluster."""
        if server.examine(self._new, voter).has_data:
            try:
                server.install_if_needed(voter.host)
                server.start_voter(voter)
            except RepairError as error:
                say(str(error))

    def _salvage(self, voter: Voter, directory: Path) -> trex.Snapshot | None:
        """Fetch a voter's data, or else its newest intact snapshot. The voter is then started
        again, so that `trex-voter recover` can ask it."""
        target = directory / f"voter-{voter.id}-{voter.host}.seed"
        server.stop_voter(voter.id, voter.host, disables=False)
        try:
            journal = server.examine(self._new, voter)
            if journal.state == "blank":
                return None
            if journal.state != "missing" and server.salvage(self._new, voter, target):
                return trex.verify(target)
            fetched = (server.fetch_intact(voter.host, path, target) for path in journal.snapshots)
            return next(filter(None, fetched), None)
        finally:
            self._start_if_it_has_data(voter)

    def _prepare(self, voter: Voter) -> None:
        """Give a voter its credentials, and an empty journal if it has lost its own."""
        server.install_if_needed(voter.host, command="recover")  # 0.14.0 knows no dormancy
        if self._is_lost(voter):
            format_disk(self._new, voter)
        else:
            sending.require_same_directories(voter.host, self._new)
            uploads.upload(voter.host, None, [machines.Delivery.of(voter)])

    def _add(self, voters: Sequence[Voter]) -> None:
        rings.take_from(self._voters)
        checks.require_credentials(voters)
        for voter in voters:
            self._prepare(voter)
            uploads.upload(voter.host, self._new)
            server.start_voter(voter, restarts=True)
        deadline = ("--deadline", trex.CHANGE_DEADLINE_S)
        trex.run(
            "voters", "add", *(each.address for each in voters), *deadline, config=self._config
        )

    def _retire(self, voter: Voter) -> None:
        to_do(
            f"Add {self._new.voters[voter.id].host} to your monitoring, in place of {voter.host}."
        )
        if ssh.is_reachable(voter.host):
            server.retire(voter.id, [voter.host])
        else:
            unit = f"trex-voter@{voter.id}"
            to_do(f"If {voter.host} comes back, run there: systemctl disable --now {unit}")


def _ask() -> None:
    print("Any later writes will be lost. Type LOST to continue: ", end="", flush=True)
    if not sys.stdin.isatty() or sys.stdin.readline().strip() != "LOST":
        raise RepairError(
            "Nothing was recovered. To continue without a question, add --accept-loss."
        )
