"""The conditions for changing a running cluster."""

from __future__ import annotations

from collections.abc import Collection, Iterable

from repair import cluster_file, rings, trex
from repair.cluster_file import ClusterFile, Voter
from repair.console import Refusal, RepairError, refuse_unless_confirmed


def working_cluster(
    cluster: ClusterFile, changing: Collection[int] = (), *, helps_after_theft: bool = False
) -> trex.Status:
    """The status of a cluster that can be changed. Raises :class:`RepairError` for any other.
    ``changing`` are the voters in which an interrupted command may have left the file behind.
    The operator's keys are brought up to date. With ``helps_after_theft``, the operator can
    overrule a second cluster, because nobody can stop old voters that were stolen."""
    status = trex.status(allows_two_clusters=helps_after_theft)
    if status.has_two_clusters:
        if not status.works:
            raise RepairError(status.error)
        refuse_unless_confirmed(cluster.id, [Refusal("clusters", status.error)])
    if not status.works:
        raise RepairError(
            f"{status.error}\nThis command needs a working majority of the voters, and `trex "
            "status` finds none. Start the stopped voters. If a majority has lost its data, use "
            "recover_majority.".lstrip()
        )
    if difference := difference_between(cluster, status, changing):
        raise RepairError(difference)
    # A voter that is being changed is not asked, because a thief may have its machine.
    rings.take_from([each for each in cluster.voters.values() if each.id not in changing])
    return status


def difference_between(
    cluster: ClusterFile, status: trex.Status, ignored: Collection[int] = ()
) -> str:
    """Say how the cluster file differs from what the voters report. Empty if it does not."""
    for number in sorted({*cluster.voters, *status.hosts} - set(ignored)) if status.hosts else ():
        listed = cluster.voters[number].host if number in cluster.voters else None
        reported = status.hosts.get(number)
        if listed != reported and not (listed and reported == ""):
            return (
                f"Voter {number} is {f'on {listed}' if listed else 'missing'} in "
                f"{cluster_file.PATH}, but the cluster has "
                f"{'no such voter' if reported is None else f'it on {reported}'}. If a change of "
                "the voters was interrupted, repeat that command. Otherwise, correct the file with "
                "the help of `trex voters --toml`."
            )
    return ""


def require_credentials(voters: Iterable[Voter]) -> None:
    """Stop unless the operator has credentials that these voters can use."""
    states = trex.certificate_states()
    for voter in voters:
        match states.get(voter.name):
            case None:
                advice = f"missing. Run `trex cert issue --role voter {voter.name} --new-key`"
            case "expired":
                advice = f"expired. Run `trex cert renew {voter.name}`"
            case "revoked":
                advice = f"revoked. Run `remove_voters {voter.id}`, and add another voter"
            case _:
                continue
        raise RepairError(f"The credentials {voter.name} on this machine are {advice}.")


def require_no_voter(cluster: ClusterFile, host: str) -> None:
    """Stop if ``host`` has a voter, because two voters on one machine would fail together."""
    for voter in cluster.voters.values():
        if voter.host == host:
            raise RepairError(f"{host} already has voter {voter.id}. Name another machine.")
