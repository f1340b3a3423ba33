"""Commands for the ring and its plans: ``trex ring``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.commands.members import MemberId, attributes, flag
from trex_paxos.dashboard.cli.common import (
    NO_QUORUM,
    REFUSED,
    Call,
    Key,
    Local,
    Rows,
    end,
    on_cluster,
    say,
)

if TYPE_CHECKING:
    from trex_paxos.core.metadata.plans import Plan
    from trex_paxos.voters.client import Client

ring_app = typer.Typer(help="Show each member's share of the ring, and change it in steps.")

PLANS: Final = "RING_"
"""Part of the environment variables of the options that describe a plan."""
Wait = Annotated[
    float,
    typer.Option(
        "--wait",
        envvar="TREX_RING_WAIT",
        min=0,
        help="Seconds to wait for conflicting plans to end.",
    ),
]


@ring_app.callback(invoke_without_command=True)
@on_cluster()
async def ring(client: Client, call: Call) -> None:
    """Show how many ranges of the ring each member owns, and its share of all keys.

    The subcommands change the ring in steps, so that data can move before its owners change: join,
    leave or move prepares a plan, and run takes it through all steps.
    """
    from trex_paxos.voters.client.plan_steps import read_ring

    owned: dict[str, list[int]] = {}
    for span in (await read_ring(client)).ranges():
        if span.replicas:
            sums = owned.setdefault(span.replicas[0], [0, 0])
            sums[0] += 1
            sums[1] += span.end - span.start + 1
    rows: list[dict[str, object]] = [
        {"member": member, "ranges": count, "share": f"{keys / 2**64:.4%}"}
        for member, (count, keys) in sorted(owned.items())
    ]
    call.show(rows, "The ring has no members")


@ring_app.command("owner")
@on_cluster()
async def ring_owner(client: Client, key: Key, local: Local = False) -> Rows:
    """Show which member owns KEY, and which members hold its replicas."""
    placed = await client.owner(key, linearizable=not local)
    if not placed.replicas:
        end(REFUSED, "The ring has no members")
    row: dict[str, object] = {
        "key": key,
        "token": placed.token,
        "owner": placed.replicas[0],
        "replicas": list(placed.replicas),
    }
    return [row]


# --- plans -------------------------------------------------------------------------------------


def _row(plan: Plan, fetching: tuple[str, ...]) -> dict[str, object]:
    return {
        "member": plan.member,
        "change": plan.change,
        "step": plan.step,
        "ranges": len(plan.moves),
        "fetching": list(fetching),
        "slot": plan.slot,
    }


def _after_step(plan: Plan, ended: str = "") -> Rows:
    """The row of a plan after one step. If the step ended the plan, ``ended`` says how."""
    if ended:
        return [{**_row(plan, ()), "step": ended}]
    return [_row(plan, plan.gainers)]


@ring_app.command("plans")
@on_cluster()
async def ring_plans(
    client: Client,
    call: Call,
    member: Annotated[str | None, typer.Argument(metavar="[MEMBER]")] = None,
) -> None:
    """List the ring changes in progress, and the members that still have to fetch ranges. With
    MEMBER, list the ranges that its plan moves."""
    from trex_paxos.voters.client.plan_steps import look

    view = await look(client)
    if member is None:
        rows = [_row(plan, view.waits_for(plan)) for plan in view.plans.values()]
        call.show(rows, "There are no plans")
        return
    moves: list[dict[str, object]] = [
        {
            "start": move.start,
            "end": move.end,
            "before": list(move.before),
            "after": list(move.after),
        }
        for move in view.plan(member).moves
    ]
    call.show(moves, "This plan moves no ranges")


@ring_app.command("join")
@on_cluster()
async def ring_join(
    client: Client,
    member: MemberId,
    address: Annotated[str | None, flag("address", PLANS)] = None,
    zone: Annotated[str | None, flag("zone", PLANS)] = None,
    weight: Annotated[int | None, flag("weight", PLANS)] = None,
    attribute: Annotated[list[str] | None, flag("attribute", PLANS)] = None,
    token: Annotated[list[int] | None, flag("token", PLANS)] = None,
    lease: Annotated[int | None, flag("lease", PLANS)] = None,
    wait: Wait = 0.0,
) -> Rows:
    """Prepare a plan that gives MEMBER ranges of the ring. If there is no such member, it is added
    in the state joining."""
    return _after_step(
        await client.plans.join(
            member,
            address=address,
            zone=zone,
            weight=weight,
            attributes=attributes(attribute),
            tokens=tuple(token) if token else None,
            lease=lease or 0,
            wait_s=wait,
        )
    )


@ring_app.command("leave")
@on_cluster()
async def ring_leave(client: Client, member: MemberId, wait: Wait = 0.0) -> Rows:
    """Prepare a plan that removes MEMBER. It keeps its ranges until others have fetched them."""
    return _after_step(await client.plans.leave(member, wait_s=wait))


@ring_app.command("move")
@on_cluster()
async def ring_move(
    client: Client,
    member: MemberId,
    zone: Annotated[str | None, flag("zone", PLANS)] = None,
    weight: Annotated[int | None, flag("weight", PLANS)] = None,
    token: Annotated[list[int] | None, flag("token", PLANS)] = None,
    wait: Wait = 0.0,
) -> Rows:
    """Prepare a plan that changes the weight, zone or tokens of MEMBER."""
    tokens = tuple(token) if token else None
    return _after_step(
        await client.plans.move(member, zone=zone, weight=weight, tokens=tokens, wait_s=wait)
    )


@ring_app.command("start")
@on_cluster()
async def ring_start(client: Client, member: MemberId) -> Rows:
    """Start the transfer: members that gain ranges in the plan for MEMBER begin to fetch them.
    First make sure that all writers have applied the slot of the plan, or use `trex ring run`."""
    return _after_step(await client.plans.start(member))


@ring_app.command("fetched")
@on_cluster()
async def ring_fetched(
    client: Client,
    member: MemberId,
    by: Annotated[list[str] | None, typer.Argument(metavar="[BY]...")] = None,
) -> Rows:
    """Record that the members BY (default: all) have fetched the ranges that they gain in the plan
    for MEMBER."""
    from trex_paxos.voters.client.plan_steps import look

    await client.plans.fetched(member, *(by or ()))
    view = await look(client)
    plan = view.plan(member)
    return [_row(plan, view.waits_for(plan))]


@ring_app.command("finish")
@on_cluster()
async def ring_finish(client: Client, member: MemberId) -> Rows:
    """Apply the plan for MEMBER to the ring, once all members have fetched their ranges."""
    return _after_step(await client.plans.finish(member), "finished")


@ring_app.command("cancel")
@on_cluster()
async def ring_cancel(client: Client, member: MemberId) -> Rows:
    """Cancel the plan for MEMBER. The ring stays unchanged."""
    return _after_step(await client.plans.cancel(member), "cancelled")


@ring_app.command("run")
@on_cluster(deadline=None)
def ring_run(
    call: Call,
    member: MemberId,
    where: Annotated[
        list[str] | None,
        typer.Option(
            "--where",
            envvar="TREX_RING_WHERE",
            help="NAME=VALUE: wait only for members with this attribute; can be repeated.",
        ),
    ] = None,
    deadline: Annotated[
        float | None,
        typer.Option(
            "--deadline",
            envvar="TREX_RING_DEADLINE",
            min=0,
            help="Stop after this many seconds (default: no limit).",
        ),
    ] = None,
) -> None:
    """Take the plan for MEMBER through all remaining steps.

    Between steps it waits until all members have applied the step, and until those that gain ranges
    have fetched them. Each member needs a listener with its name. You can stop it at any time, and
    run it again to continue, also on another machine.
    """
    from trex_paxos.voters.driver.errors import Behind

    given = attributes(where, "--where")
    again = f"`trex ring run {member}` goes on with the plan"

    async def work(client: Client) -> Rows:
        plan = await client.plans.run(member, where=given, waits=say, deadline_s=deadline)
        return _after_step(plan, "finished")

    try:
        call.run(work, lambda _: again)
    except Behind as error:
        end(NO_QUORUM, f"{error}. {again}")
