"""Giving a voter its files and an empty journal."""

from __future__ import annotations

from repair import files, server, uploads
from repair.cluster_file import ClusterFile, Voter
from repair.console import say
from repair.machines import Delivery
from repair.on_server import voter as steps
from repair.on_server.paths import exists
from repair.ssh import take_step


def format_voter(cluster: ClusterFile, voter: Voter, *, new_cluster: bool = False) -> None:
    """Set aside whatever the voter had before, format it, and give it the cluster file. Without
    ``new_cluster``, the voter can only join an existing cluster."""
    format_disk(cluster, voter, new_cluster=new_cluster)
    uploads.upload(voter.host, cluster)  # last: it shows `switch_over` that the machine is done


def format_disk(cluster: ClusterFile, voter: Voter, *, new_cluster: bool = False) -> None:
    """As :func:`format_voter`, but the machine keeps the cluster file that it has."""
    host, has_seed = voter.host, exists(files.LIFE_SEED)
    server.install_if_needed(host)
    say(f"Formatting voter {voter.id} on {host}.")
    neighbours = [each.id for each in cluster.voters.values() if each.host == host]
    which = {"text": cluster.text, "voter": voter.id}
    take_step(host, steps.clear_voter, **which, neighbours=neighbours)
    uploads.upload(host, None, [Delivery.of(voter)], with_seed=has_seed)
    take_step(host, steps.format_voter, **which, has_seed=has_seed, new_cluster=new_cluster)
