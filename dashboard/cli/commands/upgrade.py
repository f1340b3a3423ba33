"""Verbs on the feature level of the cluster: ``trex upgrade``."""

from __future__ import annotations

from pathlib import Path
from typing import Annotated, Final

import msgspec
import typer

from trex_paxos.core.wire.messages import Levels, Status
from trex_paxos.dashboard.cli.common import (
    DEADLINE,
    NO_QUORUM,
    REFUSED,
    Config,
    Deadline,
    Json,
    alone,
    end,
    output,
    reports_errors,
    show,
    with_client,
)
from trex_paxos.dashboard.health import feature_levels
from trex_paxos.voters.client import Client, Rejected

upgrade_app = typer.Typer(help="Show the feature level of the cluster, or raise it.")

RAISE_S: Final = 30.0
"""A voter that has just started first waits until it has heard of all listeners."""


@upgrade_app.callback(invoke_without_command=True)
@reports_errors
def upgrade(
    context: typer.Context,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Show the feature level of the cluster, the highest that each voter and listener knows, and
    what to do.

    New commands need a new level. It is raised once all run a version that knows it.
    """
    if alone(context):
        _show(config, deadline, as_json)


@upgrade_app.command("status")
@reports_errors
def status(config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False) -> None:
    """The same as `trex upgrade` alone: versions, levels, and who is to be upgraded first."""
    _show(config, deadline, as_json)


def _show(config: Path | None, deadline: float, as_json: bool) -> None:
    async def work(client: Client) -> None:
        found = await client.driver.statuses(deadline)
        known = [each for each in found.values() if isinstance(each, Status)]
        if not known:
            end(NO_QUORUM, f"unavailable: {next(iter(found.values()))}")
        seen = await _listeners(client, known, deadline)
        nodes = feature_levels.nodes_of(found, seen.listeners)
        judged = feature_levels.judge(found, nodes)
        rows = [msgspec.structs.asdict(each) for each in nodes]
        if as_json:
            whole = feature_levels.Node("cluster", client.driver.cluster.name, judged.newest, None)
            rows = [msgspec.structs.asdict(whole), *rows]
            show([row | {"level": judged.level} for row in rows], as_json)
            return
        show(rows, as_json)
        with output():
            if more := seen.listeners_known - len(seen.listeners):
                print(f"and {more:,} more listeners")
            print(f"\n{judged.words}")

    with_client(config, deadline, work)


async def _listeners(client: Client, known: list[Status], deadline_s: float) -> Levels:
    """The listeners, as a voter knows them that can say so: the leader, or else any. Nothing if all
    are older."""
    able = [each for each in known if each.level_known]
    if not able:
        return Levels(feature_levels.OLDEST, 0, ())
    voter = max(able, key=lambda each: (each.role == "leader", each.fixed)).voter
    return await client.driver.levels(voter, deadline_s)


@upgrade_app.command("raise")
@reports_errors
def raise_(
    level: Annotated[
        int | None,
        typer.Argument(
            metavar="[LEVEL]", min=1, help="Default: the highest that the leader knows."
        ),
    ] = None,
    config: Config = None,
    deadline: Deadline = RAISE_S,
    as_json: Json = False,
) -> None:
    """Raise the feature level, so that new commands can be used. There is no way back to a version
    that does not know the level.

    It is refused, with their names, while a voter or listener could not follow.
    """

    async def work(client: Client) -> None:
        reached = await client.raise_level(level or 0, deadline_s=deadline)
        if as_json:
            show([{"level": reached}], as_json)
            return
        with output():
            print(f"The cluster is at feature level {reached}")

    try:
        with_client(config, deadline, work)
    except Rejected as error:
        end(REFUSED, error.detail or str(error))
