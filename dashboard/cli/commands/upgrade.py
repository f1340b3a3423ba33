"""Commands for the feature level of the cluster: ``trex upgrade``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.common import (
    NO_QUORUM,
    REFUSED,
    Call,
    end,
    on_cluster,
    output,
)

if TYPE_CHECKING:
    from trex_paxos.core.wire.messages import Levels, Status
    from trex_paxos.voters.client import Client

upgrade_app = typer.Typer(help="Show the feature level of the cluster, or raise it.")

RAISE_S: Final = 30.0
"""Default deadline of `raise`, in seconds. A voter that has just started first waits for reports
from all listeners."""


@upgrade_app.callback(invoke_without_command=True)
@on_cluster()
async def upgrade(client: Client, call: Call) -> None:
    """Show the feature level of the cluster, the highest level that each voter and listener
    supports, and what to do next.

    New commands need a new level. Raise it once all nodes support it.
    """
    await _show(client, call)


@upgrade_app.command("status")
@on_cluster()
async def status(client: Client, call: Call) -> None:
    """The same as `trex upgrade`: versions, levels, and which nodes to upgrade first."""
    await _show(client, call)


async def _show(client: Client, call: Call) -> None:
    import msgspec

    from trex_paxos.core.wire.messages import Status
    from trex_paxos.dashboard.health import feature_levels

    found = await client.driver.statuses(call.deadline_s)
    known = [each for each in found.values() if isinstance(each, Status)]
    if not known:
        end(NO_QUORUM, f"unavailable: {next(iter(found.values()))}")
    seen = await _listeners(client, known, call.deadline_s)
    nodes = feature_levels.nodes_of(found, seen.listeners)
    judged = feature_levels.judge(found, nodes)
    rows = [msgspec.structs.asdict(each) for each in nodes]
    if call.as_json:
        whole = feature_levels.Node("cluster", client.driver.cluster.name, judged.newest, None)
        rows = [msgspec.structs.asdict(whole), *rows]
        call.show([row | {"level": judged.level} for row in rows])
        return
    call.show(rows)
    with output():
        if more := seen.listeners_known - len(seen.listeners):
            print(f"and {more:,} more listeners")
        print(f"\n{judged.words}")


async def _listeners(client: Client, known: list[Status], deadline_s: float) -> Levels:
    """The levels of the listeners, from the leader or else from another voter. Empty if all voters
    are too old to report levels."""
    from trex_paxos.core.wire.messages import Levels
    from trex_paxos.dashboard.health import feature_levels

    able = [each for each in known if each.level_known]
    if not able:
        return Levels(feature_levels.OLDEST, 0, ())
    voter = max(able, key=lambda each: (each.role == "leader", each.fixed)).voter
    return await client.driver.levels(voter, deadline_s)


@upgrade_app.command("raise")
@on_cluster(deadline=RAISE_S)
async def raise_(
    client: Client,
    call: Call,
    level: Annotated[
        int | None,
        typer.Argument(
            metavar="[LEVEL]", min=1, help="Default: the highest that the leader supports."
        ),
    ] = None,
) -> None:
    """Raise the feature level, so that new commands can be used. This cannot be undone: versions
    that lack the level can no longer be used.

    It is refused while a voter or listener does not support the level. The error names those nodes.
    """
    from trex_paxos.voters.client import Rejected

    try:
        reached = await client.raise_level(level or 0, deadline_s=call.deadline_s)
    except Rejected as error:
        end(REFUSED, error.detail or str(error))
    if call.as_json:
        call.show([{"level": reached}])
        return
    with output():
        print(f"The cluster is at feature level {reached}")
