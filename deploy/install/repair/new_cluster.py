"""The second half of a recovery: putting the new cluster on the servers, as its plan says."""

from __future__ import annotations

import time
from typing import Final

from repair import files, machines, sending, server, ssh, trex, uploads
from repair.cluster_file import ClusterFile
from repair.console import RepairError, say, to_do
from repair.formatting import format_voter
from repair.plans import RECOVERY, Recovery

ELECTION_S: Final = 180
POLL_S: Final = 1


def carry_out(plan: Recovery, cluster: ClusterFile) -> None:
    """Take the steps of ``plan`` that are left."""
    try:
        sending.retire_old_voters(plan, cluster, plan.old_hosts)
        if not plan.is_running:
            _format_voters(plan, cluster)
    except (RepairError, KeyboardInterrupt):
        if not plan.is_running:
            to_do(f"The recovery is unfinished. {plan.advice}")
        raise
    to_do(f"Store a copy of {files.CLUSTER} offline. It has a new certificate authority.")
    if not plan.is_running:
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
    sending.switch_machines(cluster, waiting(plan))
    if not any(plan.to_retire.values()):
        files.drop_plan(RECOVERY)


def waiting(plan: Recovery) -> list[machines.Delivery]:
    """The credentials for the machines that do not use the new cluster yet."""
    return [each for each in machines.deliverable() if each.host in plan.to_switch]


def _format_voters(plan: Recovery, cluster: ClusterFile) -> None:
    old = []
    for voter in cluster.voters.values():
        is_formatted = plan.formatted.get(str(voter.id)) == voter.host
        if is_formatted and not server.examine(cluster, voter).is_lost:
            uploads.upload(voter.host, cluster)  # another voter may have moved since
        else:
            old.append(voter)
    # Stop them all first. Otherwise, the old cluster would keep accepting writes that are lost.
    for voter in old:
        server.stop_voter(voter.id, voter.host, disables=True)
    failed = []
    for voter in old:
        try:
            format_voter(cluster, voter, keeps_record=True)
        except ssh.OtherClusterError:
            raise  # another operator's recovery is ahead, and needs the other machines too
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
