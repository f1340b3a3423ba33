"""The ``trex ring`` commands that list plans, prepare a plan, or perform one of its steps.

A *plan* changes a ring in steps, so that data can be copied before its owners change.
"""

from __future__ import annotations

import shlex
from typing import Annotated, Final

import typer

from trex_paxos.cli.commands.members import (
    MemberId,
    RingName,
    attributes,
    check_ring,
    flag,
)
from trex_paxos.cli.commands.ring.progress import (
    AcceptLoss,
    after_step,
    plan_row,
    run_plans,
)
from trex_paxos.cli.common import (
    Call,
    Rows,
    on_cluster,
    say,
    say_read_limit,
)
lazy from trex_paxos.client import Client
lazy from trex_paxos.client.driver.connection_state import now_ms
lazy from trex_paxos.client.plans.view import RingView, look, look_at_ring
lazy from trex_paxos.core.metadata.nodes.steps import fetching
lazy from trex_paxos.core.metadata.plans import Plan
lazy from trex_paxos.health.evidence.ring_report import RingReport, RingWait
lazy from trex_paxos.health.gather.ring_probe import active_rings

app = typer.Typer()

PLANS: Final = "RING_"
"""Part of the names of the environment variables for the options that describe a plan."""
Wait = Annotated[
    float,
    typer.Option(
        "--wait",
        envvar="TREX_RING_WAIT",
        min=0,
        help="Seconds to wait for conflicting plans to end.",
    ),
]
UntilDone = Annotated[
    bool,
    typer.Option(
        "--until-done",
        envvar="TREX_RING_UNTIL_DONE",
        help="Then wait for the end of the plan, as `trex ring run` does, without a deadline.",
    ),
]


@app.command("plans")
@on_cluster(only_reads=True)
async def ring_plans(
    client: Client,
    call: Call,
    member: Annotated[str | None, typer.Argument(metavar="[MEMBER]")] = None,
    name: RingName = None,
) -> None:
    """List the ring changes in progress, and whom each waits for and why. With MEMBER, list the
    ranges that its plan moves.

    The JSON fields include members, waits_for, why, stuck and since_ms.
    """
    if member is None:
        await _list_plans(client, call, name)
        return
    await check_ring(client, member, name)
    view = await look(client, member)
    waits = (each for each in RingReport(view.nodes, view).plans if member in each.members)
    plan = next((each.plan for each in waits), None) or view.plan(member)
    moves: list[dict[str, object]] = [
        {
            "start": move.start,
            "end": move.end,
            "before": list(move.before),
            "after": list(move.after),
        }
        for move in view.with_moves(plan).moves
    ]
    call.show(moves, "This plan moves no ranges")


async def _list_plans(client: Client, call: Call, name: str | None) -> None:
    rings = await active_rings(client) if name is None else [name]
    found: list[tuple[RingView, RingWait]] = []
    for each in rings or [""]:  # with no readable ring, look at the default ring to get the reason
        view = await look_at_ring(client, each)
        found += ((view, wait) for wait in RingReport(view.nodes, view).plans)
    found.sort(key=lambda each: each[1].members)
    nothing = "There are no plans"
    if name is None:
        say_read_limit(client, "ring-plans/")
    call.show([_waiting_row(call, *each) for each in found], nothing)
    call.explain((wait.words(now_ms()), wait.advice) for _, wait in found)


def _waiting_row(call: Call, view: RingView, wait: RingWait) -> dict[str, object]:
    plan = wait.plan
    assert plan is not None, "returns are not listed"
    if not plan.of_nodes:
        return plan_row(call, plan, view.waits_for(plan))
    row = plan_row(call, view.with_moves(plan), fetching(view.nodes, plan))
    if call.as_json:  # without JSON, a sentence below the table gives these facts
        row |= {
            "members": list(wait.members),
            "waits_for": list(wait.waits_for),
            "why": wait.why,
            "stuck": wait.is_stuck,
            "since_ms": wait.since_ms or None,
        }
    return row


@app.command("join")
@on_cluster()
async def ring_join(
    client: Client,
    call: Call,
    member: MemberId,
    address: Annotated[str | None, flag("address", PLANS)] = None,
    zone: Annotated[str | None, flag("zone", PLANS)] = None,
    weight: Annotated[int | None, flag("weight", PLANS)] = None,
    attribute: Annotated[list[str] | None, flag("attribute", PLANS)] = None,
    token: Annotated[list[int] | None, flag("token", PLANS)] = None,
    lease: Annotated[int | None, flag("lease", PLANS)] = None,
    wait: Wait = 0.0,
    name: RingName = None,
) -> Rows:
    """Prepare a plan that gives MEMBER ranges of the ring. If there is no such member, it is added
    in the state joining.

    This only prepares the plan. To add a member to the ring immediately, without moving data, use
    `trex members join`. A node of a data store needs neither command: it joins when it is started.
    """
    await check_ring(client, member, name)
    plan = await client.plans.join(
        member,
        address=address,
        zone=zone,
        weight=weight,
        attributes=attributes(attribute),
        tokens=tuple(token) if token else None,
        lease=lease or 0,
        wait_s=wait,
    )
    _say_only_prepared(plan, "join")
    return after_step(call, plan)


@app.command("leave")
@on_cluster()
async def ring_leave(
    client: Client,
    call: Call,
    member: MemberId,
    others: Annotated[list[str] | None, typer.Argument(metavar="[MEMBER]...")] = None,
    wait: Wait = 0.0,
    accept_loss: AcceptLoss = False,
    until_done: UntilDone = False,
    name: RingName = None,
) -> Rows:
    """Prepare a plan that removes MEMBER. MEMBER keeps its ranges until others have fetched them.

    This only prepares the plan. To remove a member that is not a node immediately, without moving
    data, use `trex members leave`.

    The nodes of a data store carry out the plan by themselves. `trex ring run` only waits for its
    end. Several nodes leave by one plan, so their data moves only once.
    """
    await check_ring(client, member, name)
    plan = await client.plans.leave(member, *(others or ()), wait_s=wait, accept_loss=accept_loss)
    if not until_done:
        _say_only_prepared(plan, "leave")
    return await _asked(client, call, plan, until_done=until_done)


def _say_only_prepared(plan: Plan, verb: str) -> None:
    """Explain what is left to do. The names ``join`` and ``leave`` suggest that nothing is."""
    member = shlex.quote(plan.member)
    if plan.of_nodes:  # `trex members leave` is not for nodes
        rest = f"The nodes carry it out, and `trex ring run {member}` waits for them"
    else:
        rest = (
            f"`trex ring run {member}` carries it out. To {verb} immediately instead, without "
            f"moving data, run `trex ring cancel {member}` and then `trex members {verb} {member}`"
        )
    say(f"This has only prepared a plan. {rest}")


async def _asked(client: Client, call: Call, plan: Plan, *, until_done: bool) -> Rows:
    """The row of output for ``plan``, a ring change that was just requested. With ``until_done``,
    first wait for the plan to end. A separate `trex ring run` may start after the plan is gone, and
    could then not tell whether the plan has finished.
    """
    if until_done:
        return await run_plans(client, call, [plan], None, None, "")
    return after_step(call, plan)


@app.command("set")
@on_cluster()
async def ring_set(
    client: Client,
    call: Call,
    replicas: Annotated[
        int | None,
        typer.Option(
            "--replicas", envvar="TREX_RING_SET_REPLICAS", help="How many nodes hold each key."
        ),
    ] = None,
    spread: Annotated[
        str | None,
        typer.Option(
            "--spread",
            envvar="TREX_RING_SET_SPREAD",
            help="How copies are spread over zones: zone, none or balanced.",
        ),
    ] = None,
    tokens_per_weight: Annotated[
        int | None,
        typer.Option(
            "--tokens-per-weight",
            envvar="TREX_RING_SET_TOKENS_PER_WEIGHT",
            help="Ring tokens for each unit of weight. More make the shares more even.",
        ),
    ] = None,
    until_done: UntilDone = False,
    name: RingName = None,
) -> Rows:
    """Prepare a plan that changes the settings of a ring of nodes, while the ring serves.

    The nodes carry out the plan by themselves. The plan's MEMBER is the ring's prefix and
    `@settings`, so for the default ring `trex ring run @settings` waits for its end.
    """
    plan = await client.plans.set(
        ring=name or "", replicas=replicas, spread=spread, tokens_per_weight=tokens_per_weight
    )
    if plan is None:
        say("The ring has these settings already")
        return []
    return await _asked(client, call, plan, until_done=until_done)


@app.command("move")
@on_cluster()
async def ring_move(
    client: Client,
    call: Call,
    member: MemberId,
    zone: Annotated[str | None, flag("zone", PLANS)] = None,
    weight: Annotated[int | None, flag("weight", PLANS)] = None,
    token: Annotated[list[int] | None, flag("token", PLANS)] = None,
    wait: Wait = 0.0,
    name: RingName = None,
) -> Rows:
    """Prepare a plan that changes the weight, zone or ring tokens of MEMBER.

    The nodes of a data store carry out the plan by themselves. `trex ring run` only waits for its
    end.
    """
    await check_ring(client, member, name)
    tokens = tuple(token) if token else None
    return after_step(
        call, await client.plans.move(member, zone=zone, weight=weight, tokens=tokens, wait_s=wait)
    )


@app.command("start")
@on_cluster()
async def ring_start(client: Client, call: Call, member: MemberId, name: RingName = None) -> Rows:
    """Start the transfer: members that gain ranges in the plan for MEMBER begin to fetch them.
    First make sure that all writers have applied the slot of the plan, or use `trex ring run`."""
    await check_ring(client, member, name)
    return after_step(call, await client.plans.start(member))


@app.command("fetched")
@on_cluster()
async def ring_fetched(
    client: Client,
    call: Call,
    member: MemberId,
    by: Annotated[list[str] | None, typer.Argument(metavar="[BY]...")] = None,
    name: RingName = None,
) -> Rows:
    """Record that the members BY (default: all) have fetched the ranges that they gain in the plan
    for MEMBER."""
    await check_ring(client, member, name)
    await client.plans.fetched(member, *(by or ()))
    view = await look(client, member)
    plan = view.plan(member)
    return [plan_row(call, plan, view.waits_for(plan))]


@app.command("finish")
@on_cluster()
async def ring_finish(client: Client, call: Call, member: MemberId, name: RingName = None) -> Rows:
    """Apply the plan for MEMBER to the ring, once all members have fetched their ranges."""
    await check_ring(client, member, name)
    return after_step(call, await client.plans.finish(member), "finished")


@app.command("cancel")
@on_cluster()
async def ring_cancel(client: Client, call: Call, member: MemberId, name: RingName = None) -> Rows:
    """Cancel the plan for MEMBER. The ring stays unchanged."""
    await check_ring(client, member, name)
    return after_step(call, await client.plans.cancel(member), "cancelled")
