"""Shows the progress of a plan and runs it to completion, for the ``trex ring`` commands.

A *plan* changes a ring in steps, so that data can be copied before its owners change.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from trex_paxos.cli.common import NO_QUORUM, Call, Rows, end, say

if TYPE_CHECKING:
    from trex_paxos.client import Client
    from trex_paxos.core.metadata.plans import Plan

# This option has no environment variable: a variable that was left set would lose data unasked.
AcceptLoss = Annotated[
    bool,
    typer.Option(
        "--accept-loss",
        help="Continue even if some ranges have no source to copy from. Any data that only the "
        "missing members had is lost.",
    ),
]


def plan_row(call: Call, plan: Plan, fetching: tuple[str, ...]) -> dict[str, object]:
    """A row of output for ``plan``, a ring change in progress. ``fetching`` are the members that
    still have to fetch data."""
    from trex_paxos.core.metadata.nodes.view import named

    names: object = list(fetching)
    if fetching and plan.of_nodes and not call.as_json:  # there may be hundreds
        names = named(fetching)
    return {
        "member": plan.member,
        "change": plan.change,
        "step": plan.step,
        "ranges": len(plan.moves),
        "fetching": names,
        "slot": plan.slot,
    }


def after_step(call: Call, plan: Plan, ended: str = "") -> Rows:
    """The row of output for ``plan``, a ring change, after one of its steps. If the step ended the
    plan, ``ended`` says how."""
    if ended:
        return [{**plan_row(call, plan, ()), "step": ended}]
    return [plan_row(call, plan, plan.gainers)]


async def run_plans(
    client: Client,
    call: Call,
    plans: Sequence[Plan | str],
    where: dict[str, str] | None,
    deadline_s: float | None,
    again: str,
) -> Rows:
    """Take the ring changes ``plans`` through all remaining steps, and return a row of output for
    each. A string stands for the plan of the member with that id. Each step waits for the members
    whose attributes or fields match ``where``. At the deadline (None: no limit), the command exits
    and prints the advice ``again``.
    """
    import anyio

    from trex_paxos.core.request_errors import Behind, Rejected

    ends_s = anyio.current_time() + (math.inf if deadline_s is None else deadline_s)
    rows: Rows = []
    for plan in plans:
        member = plan if isinstance(plan, str) else plan.member
        left_s = max(0.0, ends_s - anyio.current_time())
        try:
            done = await client.plans.run(member, where=where, waits=say, deadline_s=left_s)
        except Behind as error:
            end(NO_QUORUM, f"{error}. {again}")
        except Rejected as error:
            if error.reason != "not_found" or isinstance(plan, str):
                raise
            if not await _has_finished(client, plan):
                raise
            done = plan  # the nodes were quicker than this command
        rows += after_step(call, done, "finished")
    return rows


async def _has_finished(client: Client, plan: Plan) -> bool:
    """True if the ring change ``plan``, which no longer exists, has taken effect."""
    from trex_paxos.client.plans.view import look
    from trex_paxos.core.metadata.plans import member_after
    from trex_paxos.core.metadata.rings.places import place_of

    if plan.settings is not None:
        return (await look(client, plan.member)).ring.settings == plan.settings
    row = await client.member(plan.member)
    if row is None:
        return bool(plan.leavers)
    if plan.change == "join":
        return row.state == "up"
    return place_of(member_after(row, plan.last)) == place_of(row)
