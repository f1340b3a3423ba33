"""Commands for the feature level of the cluster: ``trex upgrade``."""

from __future__ import annotations

from collections.abc import Callable
from typing import Annotated, Final

import typer
lazy import msgspec

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    Call,
    end,
    for_each_group,
    on_cluster,
    output,
)
lazy from trex_paxos.client import Client, Rejected, TrexError
lazy from trex_paxos.core.cluster import ConfigError
lazy from trex_paxos.core.levels import LEVEL
lazy from trex_paxos.core.machine import METADATA
lazy from trex_paxos.core.wire.messages import Levels, Status
lazy from trex_paxos.health.fmt import visible
lazy from trex_paxos.health.judge import feature_levels
lazy from trex_paxos.health.judge.feature_levels import NodeLevels, Upgrade

upgrade_app = typer.Typer(
    help="Show or raise the cluster's feature level, and the level of its service if it has one."
)

RAISE_S: Final = 30.0
"""Default deadline of `raise`, in seconds. A voter that has just started first waits for reports
from all listeners."""


@upgrade_app.callback(invoke_without_command=True)
@on_cluster(groups=True, cluster_wins=True, only_reads=True)
def upgrade(call: Call) -> None:
    """Show the feature level of the cluster, the highest level that each voter and listener
    supports, and what to do next.

    New commands need a new level. Raise the level once all voters and listeners support it. A
    service has a level of its own, which is shown too.

    With --group, or with TREX_GROUP and no other cluster file, the command covers each group of a
    sharded service.
    """
    for_each_group(call, lambda one: one.run(lambda client: _show(client, one)))


@upgrade_app.command("status")
@on_cluster(groups=True, cluster_wins=True, only_reads=True)
def status(call: Call) -> None:
    """The same as `trex upgrade`: versions, levels, and which processes to upgrade first."""
    for_each_group(call, lambda one: one.run(lambda client: _show(client, one)))


async def judge_levels(
    client: Client, call: Call
) -> tuple[list[NodeLevels], int, Upgrade, Upgrade | None]:
    """Return the feature levels that the voters and listeners support, the number of further
    listeners that are not listed, and two verdicts on whether a level can be raised: for the
    cluster's feature level, and for the level of the user's service (None without a service). Exits
    if no voter answers.
    """
    found = await client.driver.statuses(call.deadline_s)
    known = [each for each in found.values() if isinstance(each, Status)]
    if not known:
        end(NO_QUORUM, f"unavailable: {next(iter(found.values()))}")
    seen = await _listeners(client, known, call.deadline_s)
    nodes = feature_levels.nodes_of(found, seen.listeners)
    more = seen.listeners_known - len(seen.listeners)
    return (
        nodes,
        more,
        feature_levels.judge(found, nodes),
        feature_levels.judge_service(found, nodes),
    )


async def _show(client: Client, call: Call) -> None:
    nodes, more, judged, service = await judge_levels(client, call)
    if call.as_json:
        name, newest = client.driver.cluster.name, service.newest if service else None
        nodes.insert(0, feature_levels.NodeLevels("cluster", name, judged.newest, None, newest))
    rows = [msgspec.structs.asdict(each) for each in nodes]
    for row in rows:
        of_class = row.pop("service_level_known")
        if service:
            row["service_level_known"] = of_class or None
    if call.as_json:
        levels = {"level": judged.level} | ({"service_level": service.level} if service else {})
        call.show([row | levels for row in rows])
        return
    call.show(rows)
    with output():
        if more:
            print(f"and {more:,} more listeners")
        print(visible(f"\n{_words(judged, service)}"))


def _words(judged: Upgrade, service: Upgrade | None) -> str:
    if service is None:
        return judged.words
    # Only the service's level can be raised.
    if judged.newest <= judged.level and service.newest > service.level:
        return f"The cluster is at feature level {judged.level}.\n{service.service_words}"
    return f"{judged.words}\n{service.service_words}"


async def _listeners(client: Client, known: list[Status], deadline_s: float) -> Levels:
    """The feature levels that the listeners support, from the leader or else from another voter.
    ``known`` has the statuses of the voters that have answered."""
    voter = max(known, key=lambda each: (each.role == "leader", each.fixed)).voter
    return await client.driver.levels(voter, deadline_s)


@upgrade_app.command("raise")
@on_cluster(deadline=RAISE_S, groups=True, cluster_wins=True)
def raise_(
    call: Call,
    level: Annotated[
        int | None,
        typer.Argument(
            metavar="[LEVEL]",
            min=1,
            help="Raise the feature level to LEVEL, and leave a service's level unchanged. "
            "Default: the highest that a voter supports.",
        ),
    ] = None,
) -> None:
    """Raise the feature level, and the level of the service if there is one, so that new commands
    can be used. This cannot be undone: versions that lack a level can no longer be used.

    The command is refused while a voter, listener or read replica does not support a level. The
    error names those processes.

    With --group, or with TREX_GROUP and no other cluster file, the command covers each group of a
    sharded service. No group is raised unless all are ready for the same levels.

    The command is also refused if a voter has recently had more listeners than it can track. A
    process that is too old for the level exits without harming its files: upgrade it and start it
    again.
    """
    if call.groups:
        from trex_paxos.add_ons import load_add_on

        check_groups: Callable[[Call, int | None], None]
        check_groups = load_add_on("service.cli.upgrade").check_groups
        check_groups(call, level)
    for_each_group(call, lambda one: one.run(lambda client: _raise(client, one, level)))


async def _raise(client: Client, call: Call, level: int | None) -> None:
    before = await client.driver.find_leader(call.deadline_s)
    try:
        reached = await client.raise_level(level or 0, deadline_s=call.deadline_s)
    except Rejected as error:
        end(REFUSED, error.detail or str(error))
    # A cluster with a service is also raised for each new version of the service's class, perhaps
    # by a newer `trex`. So only a cluster without a service gets this error.
    if level is None and before.machine == METADATA and before.level == reached < LEVEL:
        end(
            REFUSED,
            f"Nothing was raised: the voters support feature levels up to {reached}, and this "
            f"`trex` supports {LEVEL}. Install the new version on their machines, and restart "
            "them one by one. `trex upgrade` shows which versions are running",
        )
    service = await _service_level(client, call.deadline_s)
    if call.as_json:
        call.show([{"level": reached} | ({"service_level": service} if service else {})])
        return
    also = f", and its service at level {service}" if service else ""
    with output():
        print(f"The cluster is at feature level {reached}{also}")


async def _service_level(client: Client, deadline_s: float) -> int:
    """The feature level of the user's service at the voter that has just answered. Returns 0 if
    there is no service, or if that voter has failed since: the levels were raised all the same.
    """
    try:
        return (await client.driver.status(client.driver.leader, deadline_s)).service_level
    except TrexError, ConfigError:
        return 0
