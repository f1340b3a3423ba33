"""``trex ring run`` and ``trex ring replace``, which wait until a change to a ring has finished."""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from typing import TYPE_CHECKING, Annotated

import typer

from trex_paxos.cli.commands.members import (
    RingName,
    attributes,
    check_ring,
    no_members,
)
from trex_paxos.cli.commands.ring.progress import AcceptLoss, run_plans
from trex_paxos.cli.common import (
    REFUSED,
    USAGE,
    Call,
    Rows,
    RunDeadline,
    end,
    on_cluster,
    outcome_text,
    say,
)

if TYPE_CHECKING:
    from trex_paxos.client import Client
    from trex_paxos.core.metadata.plans import Plan

app = typer.Typer()


@app.command("run")
@on_cluster(deadline=None)
def ring_run(
    call: Call,
    member: Annotated[str | None, typer.Argument(metavar="[MEMBER]")] = None,
    where: Annotated[
        list[str] | None,
        typer.Option(
            "--where",
            envvar="TREX_RING_WHERE",
            help="NAME=VALUE: wait only for members with this attribute; can be repeated.",
        ),
    ] = None,
    accept_loss: AcceptLoss = False,
    deadline: RunDeadline = None,
    name: RingName = None,
) -> None:
    """Take the plan for MEMBER through all remaining steps.

    Between steps the command waits until all members of the ring have applied the step, and until
    those that gain ranges have fetched them. Each member needs a listener with its name. You can
    stop the command at any time, and run it again to continue, also on another machine.

    For a node of a data store, the command waits until the plan has finished, or until the node has
    joined or returned. With --accept-loss you may omit MEMBER: then the loss is accepted for all
    members of the ring that wait for a source.
    """
    if member is None and not accept_loss:
        end(USAGE, "Pass the MEMBER whose plan you want to run. `trex ring plans` lists the plans")
    given = attributes(where, "--where")
    again = "`trex ring` shows what still waits"
    if member is not None:
        again = f"`trex ring run {shlex.quote(member)}` continues the plan"

    async def work(client: Client) -> Rows:
        if member is not None:
            await check_ring(client, member, name)
        plans: Sequence[Plan | str] = ()
        if accept_loss:
            plans = await _accept_loss(client, member, name or "")
        if member is not None and not plans:
            plans = [member]
        return await run_plans(client, call, plans, given, deadline, again)

    call.run(work, lambda _: again)


async def _accept_loss(client: Client, member: str | None, name: str) -> list[Plan]:
    """Accept the loss of data for ``member``, or, if ``member`` is None, for all members of the
    ring ``name`` that wait because they have no member to copy from. Returns the plans (ring
    changes in progress) of those members.
    """
    from trex_paxos.client.plans.view import look, look_at_ring
    from trex_paxos.core.metadata.nodes.view import named
    from trex_paxos.core.metadata.plans import Plan

    if member is None:
        view = await look_at_ring(client, name)
        if not view.members:
            end(REFUSED, await no_members(client, name))
        accepted = await client.plans.accept_loss(ring=name)
    else:
        view = await look(client, member)
        accepted = await client.plans.accept_loss(member)
    if accepted:
        say(f"Accepted the loss for {named(accepted)}")
    else:
        say(f"No loss was accepted: {member or 'the ring'} is not waiting for a source")
    # The return of a node has no plan of its own, and ends as a join does.
    return [view.plans.get(each) or Plan("join", "started", (), member=each) for each in accepted]


@app.command("replace")
@on_cluster(deadline=None)
def ring_replace(
    call: Call,
    old: Annotated[str, typer.Argument(metavar="OLD")],
    new: Annotated[str, typer.Argument(metavar="NEW")],
    accept_loss: AcceptLoss = False,
    deadline: RunDeadline = None,
    name: RingName = None,
) -> None:
    """Give the ranges of the node OLD to the node NEW, and remove OLD.

    Run this first, and then start NEW without data. NEW copies the ranges from the nodes that have
    them, so OLD may be dead. This command waits for the end. If you stop the command, the plan goes
    on.

    To give OLD a new name, stop OLD, and start NEW on its disk. Then no data moves.
    """
    again = f"The plan continues. `trex ring run {shlex.quote(old)}` waits for it to finish"
    plan: Plan | None = None

    async def work(client: Client) -> Rows:
        nonlocal plan
        await check_ring(client, old, name)
        plan = await client.plans.replace(old, new, accept_loss=accept_loss)
        return await run_plans(client, call, [plan], None, deadline, again)

    call.run(work, lambda uncertain: outcome_text(uncertain) if plan is None else again)
