"""Going back to the old cluster from an unfinished recovery: ``cancel_recovery``."""

from __future__ import annotations

from repair import files, lineage, server, ssh, trex
from repair.cluster_file import ClusterFile, Voter
from repair.console import Refusal, RepairError, refuse_unless_confirmed, say, to_do
from repair.on_server.voter import can_put_back, enabled_voters, put_back
from repair.plans import SALVAGE, Origin, Recovery, Salvage


def cancel_recovery() -> None:
    """Give the servers their old files back, start the old voters, and switch directories."""
    plan = Recovery.load()
    # The plan of an earlier recovery stays for as long as one of its machines is missing.
    if (plan is None or plan.is_running) and files.load_plan(SALVAGE, Salvage):
        _start_old_voters(ClusterFile.read())  # recover_majority had only stopped them
        return
    if plan is None:
        raise RepairError("No recovery is unfinished, so there is nothing to cancel.")
    new, directory = ClusterFile.read(), lineage.previous_directory()
    lineage.confirmed.update(Origin.load().taken_over)
    hosts = sorted({*(each.host for each in new.voters.values()), *plan.old_hosts})
    ours = [host for host in hosts if ssh.is_reachable(host) and _is_ours(host)]
    is_running = plan.is_running or trex.status().works
    if is_running or any(_has_started(new, voter) for voter in _on(new, ours)):
        raise RepairError(
            "A voter of the new cluster has started, so it is too late to go back. To finish the "
            f"recovery, run: {plan.command}"
        )
    if directory is None:
        raise RepairError(f"The old cluster's directory, old-DATE-cluster, is not in {files.HOME}.")
    for host in ours:
        if not ssh.take_step(host, can_put_back, text=new.text):
            raise RepairError(
                f"{host} has no record of its old files, because an earlier version of this "
                f"command replaced them. To finish the recovery, run: {plan.command}"
            )
    refuse_unless_confirmed(new.id, _unreachable(new))

    # If this command is interrupted and the recovery is repeated, it must format every voter again.
    plan.formatted = {}
    plan.save()
    for host in ours:
        ssh.take_step(host, put_back, text=new.text)
    is_unfinished = (earlier := Recovery.load(directory)) and not earlier.is_running
    if not is_unfinished:
        _start_old_voters(ClusterFile.read(directory / "cluster.toml"))
    files.switch_cluster(directory)
    say("The recovery is cancelled.")
    if is_unfinished:
        to_do("The recovery before it is unfinished too. Repeat it, or run cancel_recovery again.")


def _on(cluster: ClusterFile, hosts: list[str]) -> list[Voter]:
    return [each for each in cluster.voters.values() if each.host in hosts]


def _is_ours(host: str) -> bool:
    if other := server.other_owner(host):
        say(str(ssh.OtherClusterError(host, other)))
    return other is None


def _has_started(new: ClusterFile, voter: Voter) -> bool:
    if server.owner_of(voter.host).id != new.id:
        return False
    is_enabled = voter.id in ssh.take_step(voter.host, enabled_voters)
    journal = server.examine(new, voter)
    return journal.state in ("running", "intact") or (is_enabled and journal.state == "blank")


def _unreachable(new: ClusterFile) -> list[Refusal]:
    return [
        Refusal(
            "missed",
            f"{voter.host} cannot be reached by ssh, so it cannot get its old files back. Its new "
            "voter may have started, and the old cluster may have no majority without it.",
        )
        for voter in new.voters.values()
        if not ssh.is_reachable(voter.host)
    ]


def _start_old_voters(old: ClusterFile) -> None:
    for voter in old.voters.values():
        is_usable = ssh.is_reachable(voter.host) and server.owner_of(voter.host).id == old.id
        if is_usable and not server.examine(old, voter).is_lost:
            try:
                server.start_voter(voter)
                continue
            except RepairError as error:
                say(str(error))
        to_do(f"Voter {voter.id} on {voter.host} was not started. Check it with `trex doctor`.")
