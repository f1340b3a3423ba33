"""Changing the voters of a running cluster: ``replace_voter``, ``add_voters``, ``remove_voters``.

The operator's cluster file changes only after the cluster has. Until then, the new voters get a
draft of it.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from repair import checks, files, machines, sending, server, ssh, trex
from repair.cluster_file import ClusterFile, Voter
from repair.console import Refusal, RepairError, refuse_unless_confirmed, say, to_do
from repair.formatting import format_voter
from repair.on_server.paths import exists

FEWEST_VOTERS: Final = 3


@dataclass
class Added:
    """The machines whose voters have joined, until every machine has the new cluster file."""

    hosts: list[str]


@dataclass
class Replacement:
    """A replacement whose new disk has been formatted. ``asked`` is the command's HOST, if any."""

    asked: str | None
    host: str
    is_move: bool
    to_retire: list[str]


@dataclass
class Addition:
    """The id that has been chosen for a new machine."""

    id: int
    is_formatted: bool = False


@dataclass
class Removal:
    """The machine of a voter that is being removed."""

    host: str


def replace_voter(number: int, asked: str | None, *, asks: bool) -> None:
    """Give a voter an empty journal, on its own machine or on the machine ``asked``."""
    cluster, name = ClusterFile.read(), f"replace-{number}"
    listed = cluster.voter(number)
    status = checks.working_cluster(cluster, [number], helps_after_theft=True)
    if number not in status.hosts:
        raise RepairError(checks.difference_between(cluster, status))
    old = listed.on(status.hosts[number] or listed.host)
    new = listed.on(asked or old.host)
    if new.host != listed.host:
        checks.require_no_voter(cluster, new.host)
    draft = cluster.with_voter(new)
    checks.require_credentials([new])
    advice = f"If it is permanently gone, name another machine: replace_voter {number} HOST"
    ssh.require_reachable(new.host, advice)

    earlier = files.load_plan(name, Replacement)
    is_same = earlier is not None and (earlier.asked, earlier.host) == (asked, new.host)
    resumed = earlier if is_same and not server.examine(draft, new).is_lost else None
    if resumed is None:
        _check_replacement(cluster, status, old, new)
    plan = resumed or _plan_replacement(asked, new, [listed.host, old.host], earlier)
    if plan.is_move:
        machines.review(draft.voters.values(), machines.deliverable(), asks=asks)
        server.install_if_needed(new.host)  # before the old voter stops, since this takes long
    plan.to_retire = server.retire(number, plan.to_retire)
    if resumed is None:
        files.drop_plan(name)
        format_voter(draft, new)
    files.save_plan(name, plan)
    server.start_voter(new)
    trex.run("voters", "replace", number, "--by", new.address, "--deadline", trex.CHANGE_DEADLINE_S)
    draft.save()
    say(f"Voter {number} runs on {new.host}.")
    if plan.is_move:
        to_do(f"Add {new.host} to your monitoring, in place of the old machine.")
        to_do(f"Update your offline copy of {files.CLUSTER}.")
        to_do(
            "If the old machine was stolen, the thief has this voter's keys. Follow "
            "docs/security.md#respond-to-stolen-credentials."
        )
        sending.send_everywhere(draft)
    if not plan.to_retire:
        files.drop_plan(name)


def _plan_replacement(
    asked: str | None, new: Voter, hosts: list[str], earlier: Replacement | None
) -> Replacement:
    """``hosts`` are where the voter has been so far. ``earlier`` is an attempt that is given up."""
    if earlier is not None:
        hosts = [*hosts, earlier.host]
    left = [host for host in dict.fromkeys(hosts) if host != new.host]
    return Replacement(asked, new.host, is_move=bool(left), to_retire=left)


def _check_replacement(cluster: ClusterFile, status: trex.Status, old: Voter, new: Voter) -> None:
    if old.id in status.voting and old.id not in status.may_stop:
        raise RepairError(
            f"The cluster needs voter {old.id} for its majority. Repair the other voters first."
        )
    # Even the voter's own machine may have been given to another cluster since it failed.
    if not (reasons := server.objections_to(new.host, cluster)):
        server.require_no_other_voter(new.host, cluster, new.id)
    refuse_unless_confirmed(cluster.id, [*reasons, *_reasons_to_keep(cluster, status, old)])


def _reasons_to_keep(cluster: ClusterFile, status: trex.Status, voter: Voter) -> list[Refusal]:
    """Why a voter's journal should not be given up. Empty if it is lost already."""
    if voter.id in status.learners:
        return []
    who, unit = f"Voter {voter.id} on {voter.host}", f"trex-voter@{voter.id}"
    is_ours = ssh.is_reachable(voter.host) and not server.other_owner(voter.host)
    journal = server.examine(cluster, voter) if is_ours else None
    if journal is not None and not journal.has_data:
        return []
    if voter.id in status.voting:
        return [
            Refusal("voting", f"{who} is running and has its vote, so it needs no replacement.")
        ]
    if journal is None:
        return []
    if journal.state == "running":
        text = f"{who} is running, but does not respond. Run `trex doctor` to find out why."
        return [Refusal("running", text)]
    if journal.state == "unchecked":
        advice = f"Reinstall it: install_on {voter.host} {unit}"
        return [Refusal("journal", f"{who} has a journal, but TRex does not run there. {advice}")]
    start = f"ssh root@{voter.host} systemctl start {unit}"
    return [Refusal("journal", f"{who} can start from its journal. Start it instead: {start}")]


def add_voters(hosts: Sequence[str], *, asks: bool) -> None:
    """Make each host a voter, with an unused id and the settings of the first voter."""
    cluster = draft = ClusterFile.read()
    hosts = list(dict.fromkeys(hosts))
    present = {voter.host for voter in cluster.voters.values()}
    unfinished = files.load_plan(sending.ADDED, Added) or Added([])
    for host in hosts:
        if host not in unfinished.hosts and not files.load_plan(f"add-{host}", Addition):
            checks.require_no_voter(cluster, host)
    plans = {
        host: files.load_plan(f"add-{host}", Addition) for host in hosts if host not in present
    }
    status = checks.working_cluster(cluster, [plan.id for plan in plans.values() if plan])
    for host in plans:
        ssh.require_reachable(host, "No voter was added.")
    reasons = []
    for host in plans:
        if not (objections := server.objections_to(host, cluster)):
            server.require_no_other_voter(host, cluster)
        reasons += objections
    refuse_unless_confirmed(cluster.id, reasons)

    model, unused = next(iter(cluster.voters.values())), _unused_id(cluster, plans)
    added: list[tuple[Voter, Addition]] = []
    for place, (host, earlier) in enumerate(plans.items()):
        plan = earlier or Addition(unused + place)
        added.append((model.numbered(plan.id).on(host), plan))
        draft = draft.with_voter(added[-1][0])
    machines.review(draft.voters.values(), machines.deliverable(), asks=asks)

    joining = [(voter, plan) for voter, plan in added if voter.id not in status.hosts]
    for voter, plan in joining:
        if not exists(files.CREDENTIALS / voter.name / "node.pem"):
            trex.rows("cert", "issue", "--role", "voter", voter.name)
        files.save_plan(f"add-{voter.host}", plan)
    for voter, plan in joining:
        if not plan.is_formatted or server.examine(draft, voter).is_lost:
            format_voter(draft, voter)
            files.save_plan(f"add-{voter.host}", Addition(voter.id, is_formatted=True))
        server.start_voter(voter)
    if joining:
        addresses = (voter.address for voter, _ in joining)
        trex.run("voters", "add", *addresses, "--deadline", trex.CHANGE_DEADLINE_S)
    files.save_plan(sending.ADDED, Added(list(dict.fromkeys((*unfinished.hosts, *hosts)))))
    draft.save()
    for host in hosts:
        files.drop_plan(f"add-{host}")
    to_do(f"Add {', '.join(hosts)} to your monitoring.")
    _finish_change(draft)


def _unused_id(cluster: ClusterFile, plans: dict[str, Addition | None]) -> int:
    """An id that no voter has had: the credentials of removed voters stay on this machine."""
    names = (re.fullmatch(r"voter-(\d+)", path.name) for path in files.CREDENTIALS.iterdir())
    planned = (plan.id for plan in plans.values() if plan)
    return max(*cluster.voters, *planned, *(int(name[1]) for name in names if name), 0) + 1


def remove_voters(numbers: Sequence[int], *, asks: bool) -> None:
    """Take voters out of the cluster, and then stop them."""
    cluster = draft = ClusterFile.read()
    numbers = list(dict.fromkeys(numbers))
    status = checks.working_cluster(cluster, numbers)
    hosts = {}
    for number in numbers:
        if number in cluster.voters:
            hosts[number] = status.hosts.get(number) or cluster.voters[number].host
        elif plan := files.load_plan(f"remove-{number}", Removal):
            hosts[number] = plan.host
        elif status.hosts.get(number):
            hosts[number] = status.hosts[number]
        elif not exists(files.CREDENTIALS / f"voter-{number}"):
            cluster.voter(number)  # it never was a voter, so this raises
    remaining = len(cluster.voters.keys() - set(numbers))
    if not remaining:
        raise RepairError("A cluster needs at least one voter.")
    leaving = [number for number in numbers if number in status.hosts]
    for number, host in hosts.items():
        say(f"This removes voter {number} on {host}.")
    if leaving and remaining < FEWEST_VOTERS:
        reason = (
            "With fewer than three voters, one failure stops the cluster. If a machine was stolen "
            "or is gone, continue anyway, and run add_voters afterwards. Otherwise, add voters "
            "first."
        )
        refuse_unless_confirmed(cluster.id, [Refusal("few", reason)])
    for number in numbers:
        draft = draft.without_voter(number)
    machines.review(draft.voters.values(), machines.deliverable(), asks=asks)

    for number, host in hosts.items():
        files.save_plan(f"remove-{number}", Removal(host))
    if leaving:
        trex.run("voters", "remove", *leaving, "--deadline", trex.CHANGE_DEADLINE_S)
    draft.save()
    for number, host in hosts.items():
        to_do(f"Remove {host} from your monitoring.")
        to_do(f"Unless you trust {host}, run: trex cert revoke voter-{number} && rotate_keys")
        if not server.retire(number, [host]):
            files.drop_plan(f"remove-{number}")
    _finish_change(draft)


def _finish_change(cluster: ClusterFile) -> None:
    to_do(f"Update your offline copy of {files.CLUSTER}.")
    if (count := len(cluster.voters)) % 2 == 0:
        to_do(f"Add or remove a voter: {count} voters tolerate no more failures than {count - 1}.")
    sending.send_everywhere(cluster)
