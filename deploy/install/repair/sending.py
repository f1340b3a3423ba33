"""Bringing machines up to date: ``send_all`` and ``switch_over``."""

from __future__ import annotations

import shlex
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Final

from repair import checks, cluster_file, files, lineage, machines, server, ssh, uploads
from repair.cluster_file import ClusterFile
from repair.console import RepairError, refuse_unless_confirmed, say, to_do
from repair.machines import Delivery
from repair.on_server import followers, journal
from repair.on_server.host import ETC
from repair.on_server.paths import exists
from repair.plans import ADDED, Origin, Recovery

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
    files.drop_plan(ADDED)


def _require_harmless(host: str, cluster: ClusterFile) -> None:
    """Stop if replacing the cluster file on ``host`` would separate a process from its data."""
    owner = server.owner_of(host)
    if owner.id in lineage.predecessors() and owner.units:
        raise RepairError(
            f"{host} has missed a recovery, so it got nothing. Run: switch_over {host}"
        )
    for voter in (each for each in cluster.voters.values() if each.host == host):
        step = journal.journal_elsewhere
        if path := ssh.take_step(host, step, text=cluster.text, voter=voter.id):
            raise RepairError(
                f"Voter {voter.id} has its journal in {path}, but {cluster_file.PATH} gives it "
                f"other directories. Nothing was sent to {host}. Copy the voter's `directory` and "
                f"`journal_directory` from {ETC}/cluster.toml on that machine."
            )


def switch_over(hosts: Sequence[str]) -> None:
    """Move machines that missed a recovery to the new cluster."""
    cluster = ClusterFile.read()
    if not exists(files.LIFE_SEED):
        raise RepairError("This cluster has never been restored. To update machines, use send_all.")
    checks.require_current_keys(cluster, checks.working_cluster(cluster, cluster.voters).voting)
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
        ssh.require_reachable(host, "Its old voter has not been stopped.")
    # A machine that only has an old voter to stop is skipped if another cluster has it now.
    named = filter(ssh.is_reachable, dict.fromkeys(each.host for each in deliveries))
    refusals = [each for host in named for each in server.objections_to(host, cluster)]
    refuse_unless_confirmed(cluster.id, refusals)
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
        done = [host for host in stale if host in hosts and _retire(cluster, int(key), host)]
        plan.to_retire[key] = [host for host in stale if host not in done]
    plan.save()


def _retire(cluster: ClusterFile, number: int, host: str) -> bool:
    """Stop an old voter, and report writes that it may hold. False if ``host`` is unreachable."""
    if not ssh.is_reachable(host):
        settings = cluster.voters[number].settings if number in cluster.voters else {}
        place = settings.get("journal_directory") or settings.get("directory", "its directory")
        to_do(
            f"If {host} comes back, run `switch_over {host}` to stop the old voter {number}. It "
            f"may still be running, and hold writes that the new cluster is missing, in {place}."
        )
        return False
    try:
        was_running = server.stop_voter(number, host, disables=True)
    except ssh.OtherClusterError as error:
        say(str(error))
        return True
    if left := ssh.take_step(host, journal.examine_old, voter=number):
        recovered = Origin.load().last_slot
        newer = left["slot"] - recovered if recovered else 0
        if was_running or newer > 0:
            state = "was still running" if was_running else "is stopped"
            ahead = f" Its log is {newer} slots ahead of the recovered data." if newer > 0 else ""
            to_do(
                f"The old voter {number} on {host} {state}, and may hold writes that the new "
                f"cluster is missing.{ahead} Its journal is in {left['journal']}. To keep its "
                f"data, run this there: trex-voter salvage --id {number} --out FILE"
            )
    return True


def switch_machines(cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    """Move every machine in ``deliveries`` to the new cluster."""
    hosts = (each.host for each in deliveries)
    missed = _visit(hosts, lambda host: _switch(host, cluster, deliveries))
    _fail_for(missed, shlex.join(("switch_over", *missed)))


def _send(host: str, cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    say(f"Sending the cluster file and credentials to {host}.")
    uploads.upload(host, cluster, deliveries)


def _switch(host: str, cluster: ClusterFile, deliveries: Sequence[Delivery]) -> None:
    ssh.take_step(host, followers.leave_old_cluster, cluster_id=cluster.id)
    _send(host, cluster, deliveries)
    has_proxy_agent = ssh.take_step(host, followers.join_new_cluster)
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
            f"The cluster works, but these machines were missed: {', '.join(missed)}. If one is "
            "permanently gone or belongs to another cluster, delete its lines from "
            f"{machines.PATH}, or replace its voter. If one was reinstalled, first set it up again "
            "as in docs/install.md."
        )
