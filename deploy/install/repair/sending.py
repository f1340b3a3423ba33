"""Bringing machines up to date: ``send_all`` and ``switch_over``."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from repair import checks, cluster_file, files, machines, on_server, server
from repair.cluster_file import ClusterFile
from repair.console import RepairError, say, to_do
from repair.machines import Delivery
from repair.plans import Recovery

RESTART_APPLICATIONS: Final = (
    "Restart your own applications. If one embeds a listener with a store, first move the store's "
    "directory aside."
)


def send_all(*, asks: bool) -> None:
    """Copy the cluster file and the credentials to every machine."""
    cluster = ClusterFile.read()
    checks.working_cluster(cluster)
    machines.review(cluster.voters.values(), machines.deliverable(), asks=asks)
    send_everywhere(cluster)


def send_everywhere(cluster: ClusterFile) -> None:
    """As :func:`send_all`, after the operator has reviewed the list of machines."""
    voters = [Delivery(each.host, "trex", each.name) for each in cluster.voters.values()]
    deliveries = machines.deliverable([*voters, *machines.read()])
    recovery = Recovery.load()

    def update(host: str) -> None:
        # With new credentials alone, a machine that missed a recovery would prune the old backups.
        if recovery and host in recovery.to_switch:
            _switch(host, cluster, deliveries)
        else:
            _require_harmless(host, cluster)
            _send(host, cluster, deliveries)

    missed = _visit((each.host for each in deliveries), update)
    to_do("When it suits you, restart listeners and applications, to load the new cluster file.")
    for name in machines.unrecorded():
        to_do(f"No machine is listed for {name}. If one uses it, run: send HOST USER {name}")
    _fail_for(missed, "send_all")


def _require_harmless(host: str, cluster: ClusterFile) -> None:
    """Stop if replacing the cluster file on ``host`` would separate a process from its data."""
    if reasons := server.objections_to(host, cluster):
        raise RepairError(
            f"{reasons[0]} Nothing was sent to it. If it missed a recovery, run: switch_over {host}"
        )
    for voter in (each for each in cluster.voters.values() if each.host == host):
        step = on_server.journal_elsewhere
        if journal := server.take_step(host, step, text=cluster.text, voter=voter.id):
            raise RepairError(
                f"Voter {voter.id} has its journal in {journal}, but {cluster_file.PATH} gives it "
                f"other directories. Nothing was sent to {host}. Copy the voter's `directory` and "
                f"`journal_directory` from {on_server.ETC}/cluster.toml on that machine."
            )


def switch_over(hosts: Sequence[str]) -> None:
    """Move machines that missed a recovery to the new cluster."""
    cluster = ClusterFile.read()
    if not files.LIFE_SEED.exists():
        raise RepairError("This cluster has never been restored. To update machines, use send_all.")
    checks.working_cluster(cluster, cluster.voters)
    deliveries = [each for each in machines.deliverable() if each.host in hosts]
    recovery = Recovery.load()
    old_hosts = recovery.old_hosts & set(hosts) if recovery else set()
    for host in hosts:
        if host not in old_hosts and all(each.host != host for each in deliveries):
            raise RepairError(
                f"{machines.PATH} lists no valid credentials for {host}, and the recovery has no "
                "voter left to stop there. If the machine needs credentials, add a line HOST USER "
                f"NAME for each, such as `{host} trex listener`, and repeat the command."
            )
    for host in old_hosts:
        server.require_reachable(host, "Its old voter has not been stopped.")
    if recovery:
        retire_old_voters(recovery, cluster, old_hosts)
    if deliveries:
        machines.review((), deliveries, asks=False)  # the operator has just named these machines
        switch_machines(cluster, deliveries)


def retire_old_voters(plan: Recovery, cluster: ClusterFile, hosts: Collection[str]) -> None:
    """Stop the voters that a recovery has left behind on ``hosts``."""
    current = {(each.id, each.host) for each in cluster.voters.values()}
    for key, listed in plan.to_retire.items():
        stale = [host for host in listed if (int(key), host) not in current]
        missed = server.retire(int(key), [host for host in stale if host in hosts])
        plan.to_retire[key] = [host for host in stale if host in missed or host not in hosts]
    plan.save()


def switch_machines(cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    """Move every machine in ``deliveries`` to the new cluster."""
    hosts = (each.host for each in deliveries)
    missed = _visit(hosts, lambda host: _switch(host, cluster, deliveries))
    _fail_for(missed, shlex.join(("switch_over", *missed)))


def _send(host: str, cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    say(f"Sending the cluster file and credentials to {host}.")
    server.send_cluster_file(host, cluster)
    for each in deliveries:
        if each.host == host:
            server.send_credentials(*each)


def _switch(host: str, cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    server.take_step(host, on_server.leave_old_cluster, cluster_id=cluster.id)
    _send(host, cluster, deliveries)
    has_proxy_agent = server.take_step(host, on_server.join_new_cluster)
    if (recovery := Recovery.load()) and host in recovery.to_switch:
        recovery.to_switch.remove(host)
        recovery.save()
    say(f"{host} uses the new cluster.")
    to_do(RESTART_APPLICATIONS)
    if has_proxy_agent:
        to_do(
            f"Once your servers are in service: ssh root@{host} systemctl restart trex-proxy-agent"
        )


def _visit(hosts: Iterable[str], work: Callable[[str], None]) -> list[str]:
    """Do ``work`` for each host, even if some fail. Returns the hosts that failed."""
    missed = []
    for host in dict.fromkeys(hosts):
        try:
            server.require_reachable(host, "Continuing without it.")
            work(host)
        except RepairError as error:
            say(str(error))
            missed.append(host)
    return missed


def _fail_for(missed: Sequence[str], command: str) -> None:
    if missed:
        to_do(f"When the machines that were missed work again, run: {command}")
        raise RepairError(
            f"The cluster works, but these machines were missed: {', '.join(missed)}. If one is "
            f"permanently gone, delete its lines from {machines.PATH}, or replace its voter. If "
            "one was reinstalled, first set it up again as in docs/install.md."
        )
