"""Bringing machines up to date: ``send_all`` and ``switch_over``."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final

from repair import checks, cluster_file, files, machines, rings, server, ssh, uploads
from repair.cluster_file import ClusterFile
from repair.console import RepairError, refuse_unless_confirmed, say, to_do
from repair.formatting import format_voter
from repair.machines import Delivery
from repair.on_server import followers, journal
from repair.on_server.host import ETC
from repair.on_server.paths import exists
from repair.on_server.voter import enabled_voters

ADDED: Final = "added"
"""The plan of ``add_voters``, which ends when every machine has the cluster file."""


def send_all(*, asks: bool) -> None:
    """Copy the cluster file and the credentials to every machine."""
    cluster = ClusterFile.read()
    checks.working_cluster(cluster)
    machines.review(cluster.voters.values(), machines.deliverable(), asks=asks)
    send_everywhere(cluster)


def send_everywhere(cluster: ClusterFile) -> None:
    """As :func:`send_all`, after the operator has reviewed the list of machines."""
    rings.take_from(cluster.voters.values())  # a colleague may have rotated them at any time
    deliveries = machines.deliverable(
        [*map(Delivery.of, cluster.voters.values()), *machines.read()]
    )
    missed = _visit(
        (each.host for each in deliveries), lambda host: update(host, cluster, deliveries)
    )
    to_do("When it suits you, restart listeners and applications, to load the new cluster file.")
    for name in machines.unrecorded():
        to_do(f"No machine is listed for {name}. If one uses it, run: send HOST USER {name}")
    _fail_for(missed, "send_all")
    files.drop_plan(ADDED)


def update(host: str, cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    """Send ``host`` its files, unless that would separate a voter from its data."""
    require_same_directories(host, cluster)
    say(f"Sending the cluster file and credentials to {host}.")
    uploads.upload(host, cluster, deliveries)


def require_same_directories(host: str, cluster: ClusterFile) -> None:
    """Stop if ``cluster`` would separate a voter on ``host`` from its data."""
    for voter in (each for each in cluster.voters.values() if each.host == host):
        step = journal.journal_elsewhere
        if path := ssh.take_step(host, step, text=cluster.text, voter=voter.id):
            raise RepairError(
                f"Voter {voter.id} has its journal in {path}, but {cluster_file.PATH} gives it "
                f"other directories. Nothing was sent to {host}. Copy the voter's `directory` and "
                f"`journal_directory` from {ETC}/cluster.toml on that machine."
            )


def switch_over(hosts: Sequence[str], old: Path | None) -> None:
    """Move machines to the operator's cluster, from the cluster in the directory ``old``."""
    cluster = ClusterFile.read()
    if not exists(files.LIFE_SEED):
        raise RepairError(
            "This cluster has not replaced another. To update machines, use send_all."
        )
    if old is not None:
        ssh.taken_over.add(ClusterFile.read(old / "cluster.toml").id)
    foreign = (host for host in hosts if ssh.is_reachable(host) and server.other_owner(host))
    refusals = [each for host in foreign for each in server.objections_to(host, cluster)]
    refuse_unless_confirmed(cluster.id, refusals)
    rings.take_from(cluster.voters.values())
    deliveries = [each for each in machines.deliverable() if each.host in hosts]
    known = {each.host for each in (*map(Delivery.of, cluster.voters.values()), *deliveries)}
    for host in (each for each in hosts if each not in known):
        to_do(f"{host} got no files, because {machines.PATH} lists no valid credentials for it.")
    # The voters come first, because a machine's first backup needs a leader.
    missed = _visit(hosts, lambda host: _switch_voters(host, cluster))
    followed = (each.host for each in deliveries if each.host not in missed)
    missed += _visit(followed, lambda host: _switch_followers(host, cluster, deliveries))
    to_do(
        "Restart your own applications. If one embeds a listener with a store, first move the "
        "store's directory aside."
    )
    to_do(f"Store a copy of {files.CLUSTER} offline.")
    for name in machines.unrecorded():
        to_do(
            f"No machine is listed for the credentials {name}. For each one that uses them, add "
            f"`HOST USER {name}` to {machines.PATH}, and repeat this command for it."
        )
    _fail_for(missed, shlex.join(("switch_over", *(("--from", str(old)) if old else ()), *missed)))


def _switch_voters(host: str, cluster: ClusterFile) -> None:
    """Stop the old cluster's voters on ``host``, and start the new cluster's."""
    voters = [each for each in cluster.voters.values() if each.host == host]
    if server.owner_of(host).id != cluster.id:
        for number in ssh.take_step(host, enabled_voters):
            server.stop_voter(number, host, disables=True)
        for voter in voters:
            format_voter(cluster, voter, new_cluster=True)
    for voter in voters:
        server.start_voter(voter)


def _switch_followers(host: str, cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    ssh.take_step(host, followers.leave_old_cluster, cluster_id=cluster.id)
    update(host, cluster, deliveries)
    if ssh.take_step(host, followers.join_new_cluster):
        to_do(
            f"Once your servers are in service: ssh root@{host} systemctl restart trex-proxy-agent"
        )
    say(f"{host} uses the new cluster.")


def _visit(hosts: Iterable[str], work: Callable[[str], None]) -> list[str]:
    """Do ``work`` for each host, even if some fail. Returns the hosts that failed."""
    missed = []
    for host in dict.fromkeys(hosts):
        try:
            ssh.require_reachable(host, "Continuing without it.")
            work(host)
        except RepairError as error:
            say(str(error))
            missed.append(host)
    return missed


def _fail_for(missed: Sequence[str], command: str) -> None:
    if missed:
        to_do(f"When the machines that were missed work again, run: {command}")
        raise RepairError(
            f"These machines were missed: {', '.join(missed)}. If one is "
            "permanently gone or belongs to another cluster, delete its lines from "
            f"{machines.PATH}, or replace its voter. If one was reinstalled, first set it up again "
            "as in docs/install.md. If one still uses a cluster that you have replaced, run "
            "`switch_over HOST`."
        )
