"""Verbs on the ring and its plans: ``trex ring``."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.commands.members import MemberId, attributes, flag
from trex_paxos.dashboard.cli.common import (
    DEADLINE,
    NO_QUORUM,
    REFUSED,
    Config,
    Deadline,
    Json,
    Key,
    Local,
    alone,
    end,
    reports_errors,
    show,
    with_client,
)
from trex_paxos.voters.client import Client
from trex_paxos.voters.driver.errors import Behind

if TYPE_CHECKING:
    from trex_paxos.core.metadata.plans import Plan

ring_app = typer.Typer(help="Show who owns how much of the ring, and change it in steps.")

PLANS: Final = "RING_"
"""In the variables of the options that say what a plan changes."""
Wait = Annotated[
    float,
    typer.Option(
        "--wait",
        envvar="TREX_RING_WAIT",
        min=0,
        help="Wait so many seconds for other plans that are in the way.",
    ),
]


@ring_app.callback(invoke_without_command=True)
@reports_errors
def ring(
    context: typer.Context,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Show how many ranges of the ring each member owns, and what share of all keys.

    The other verbs change the ring in steps, so that data can move before its owners change: join,
    leave or move prepares a plan, and run takes it through all steps.
    """
    if not alone(context):
        return

    async def work(client: Client) -> None:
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
        show(rows, as_json, "The ring has no members")

    with_client(config, deadline, work)


@ring_app.command("owner")
@reports_errors
def ring_owner(
    key: Key,
    local: Local = False,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Show which member owns KEY, and which members hold its replicas."""

    async def work(client: Client) -> None:
        placed = await client.owner(key, linearizable=not local)
        if not placed.replicas:
            end(REFUSED, "The ring has no members")
        row: dict[str, object] = {
            "key": key,
            "token": placed.token,
            "owner": placed.replicas[0],
            "replicas": list(placed.replicas),
        }
        show([row], as_json)

    with_client(config, deadline, work)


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


def _step(
    config: Path | None,
    deadline: float,
    as_json: bool,
    step: Callable[[Client], Awaitable[Plan]],
    ended: str = "",
) -> None:
    """Do one step, and print the plan; ``ended`` says how if it is gone."""

    async def work(client: Client) -> None:
        plan = await step(client)
        row = _row(plan, () if ended else plan.gainers)
        if ended:
            row["step"] = ended
        show([row], as_json)

    with_client(config, deadline, work)


@ring_app.command("plans")
@reports_errors
def ring_plans(
    member: Annotated[str | None, typer.Argument(metavar="[MEMBER]")] = None,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """List the changes of the ring that are under way, and who still has to fetch ranges. With
    MEMBER, list the ranges that its plan moves."""

    async def work(client: Client) -> None:
        from trex_paxos.voters.client.plan_steps import look

        view = await look(client)
        if member is None:
            rows = [_row(plan, view.waits_for(plan)) for plan in view.plans.values()]
            show(rows, as_json, "There are no plans")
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
        show(moves, as_json, "This plan moves no ranges")

    with_client(config, deadline, work)


@ring_app.command("join")
@reports_errors
def ring_join(
    member: MemberId,
    address: Annotated[str | None, flag("address", PLANS)] = None,
    zone: Annotated[str | None, flag("zone", PLANS)] = None,
    weight: Annotated[int | None, flag("weight", PLANS)] = None,
    attribute: Annotated[list[str] | None, flag("attribute", PLANS)] = None,
    token: Annotated[list[int] | None, flag("token", PLANS)] = None,
    lease: Annotated[int | None, flag("lease", PLANS)] = None,
    wait: Wait = 0.0,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Prepare that MEMBER gets ranges of the ring. If there is no such member, it is added, in the
    state joining."""
    given = attributes(attribute)
    tokens = tuple(token) if token else None
    _step(
        config,
        deadline,
        as_json,
        lambda client: client.plans.join(
            member,
            address=address,
            zone=zone,
            weight=weight,
            attributes=given,
            tokens=tokens,
            lease=lease or 0,
            wait_s=wait,
        ),
    )


@ring_app.command("leave")
@reports_errors
def ring_leave(
    member: MemberId,
    wait: Wait = 0.0,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Prepare that MEMBER leaves. It keeps its ranges until others have fetched them."""
    _step(config, deadline, as_json, lambda client: client.plans.leave(member, wait_s=wait))


@ring_app.command("move")
@reports_errors
def ring_move(
    member: MemberId,
    zone: Annotated[str | None, flag("zone", PLANS)] = None,
    weight: Annotated[int | None, flag("weight", PLANS)] = None,
    token: Annotated[list[int] | None, flag("token", PLANS)] = None,
    wait: Wait = 0.0,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Prepare that MEMBER gets another weight, zone or other tokens."""
    tokens = tuple(token) if token else None
    _step(
        config,
        deadline,
        as_json,
        lambda client: client.plans.move(
            member, zone=zone, weight=weight, tokens=tokens, wait_s=wait
        ),
    )


@ring_app.command("start")
@reports_errors
def ring_start(
    member: MemberId, config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False
) -> None:
    """Have the members that gain ranges by the plan for MEMBER fetch them. First make sure that all
    that write have applied the slot of the plan, or use `trex ring run`."""
    _step(config, deadline, as_json, lambda client: client.plans.start(member))


@ring_app.command("fetched")
@reports_errors
def ring_fetched(
    member: MemberId,
    by: Annotated[list[str] | None, typer.Argument(metavar="[BY]...")] = None,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Say that the members BY (default: all) have fetched the ranges that they gain by the plan for
    MEMBER."""

    async def work(client: Client) -> None:
        from trex_paxos.voters.client.plan_steps import look

        await client.plans.fetched(member, *(by or ()))
        view = await look(client)
        plan = view.plan(member)
        show([_row(plan, view.waits_for(plan))], as_json)

    with_client(config, deadline, work)


@ring_app.command("finish")
@reports_errors
def ring_finish(
    member: MemberId, config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False
) -> None:
    """Change the ring as the plan for MEMBER says, once all have fetched their ranges."""
    _step(config, deadline, as_json, lambda client: client.plans.finish(member), "finished")


@ring_app.command("cancel")
@reports_errors
def ring_cancel(
    member: MemberId, config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False
) -> None:
    """End the plan for MEMBER. The ring stays as it is."""
    _step(config, deadline, as_json, lambda client: client.plans.cancel(member), "cancelled")


@ring_app.command("run")
@reports_errors
def ring_run(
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
            help="Stop after so many seconds (default: go on as long as it takes).",
        ),
    ] = None,
    config: Config = None,
    as_json: Json = False,
) -> None:
    """Take the plan for MEMBER through all steps that are left.

    In between it waits until all members have applied each step, and until those that gain ranges
    have fetched them. Each member needs a listener with its name. Stop it when you like, and run it
    again to go on, also on another machine.
    """
    given = attributes(where, "--where")
    again = f"`trex ring run {member}` goes on with the plan"

    def waits(what: str) -> None:
        typer.echo(what, err=True)

    async def work(client: Client) -> None:
        plan = await client.plans.run(member, where=given, waits=waits, deadline_s=deadline)
        show([{**_row(plan, ()), "step": "finished"}], as_json)

    try:
        with_client(config, DEADLINE, work, lambda _: again)
    except Behind as error:
        end(NO_QUORUM, f"{error}. {again}")
