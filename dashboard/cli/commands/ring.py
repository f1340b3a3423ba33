"""Commands for the ring and its plans: ``trex ring``."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.commands.members import (
    MemberId,
    RingName,
    attributes,
    check_ring,
    flag,
)
from trex_paxos.dashboard.cli.common import (
    NO_QUORUM,
    REFUSED,
    Call,
    Key,
    Local,
    Rows,
    end,
    if_readable,
    on_cluster,
    output,
    say,
)

if TYPE_CHECKING:
    from trex_paxos.core.metadata.plans import Plan
    from trex_paxos.core.metadata.ring import Ring
    from trex_paxos.voters.client import Client

ring_app = typer.Typer(help="Show each member's share of a ring; create and change rings.")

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


NewName = Annotated[str, typer.Argument(metavar="NAME")]
EVEN: Final = 1.5
"""Up to this ratio of the largest share to the smallest, a ring counts as even."""


@ring_app.callback(invoke_without_command=True)
@on_cluster()
async def ring(client: Client, call: Call, name: RingName = None) -> None:
    """Show how many ranges of the ring each member owns, its share of all keys, and how uneven the
    shares are.

    The subcommands create rings, and change a ring in steps, so that data can move before its
    owners change: join, leave or move prepares a plan, and run takes it through all steps.
    """
    from trex_paxos.voters.client.plan_steps import read_ring

    placed, members = await read_ring(client, name or "")
    owned: dict[str, list[int]] = {}
    for span in placed.ranges():
        if span.replicas:
            sums = owned.setdefault(span.replicas[0], [0, 0])
            sums[0] += 1
            sums[1] += span.end - span.start + 1
    rows: list[dict[str, object]] = [
        {"member": member, "ranges": count, "share": f"{keys / 2**64:.4%}"}
        for member, (count, keys) in sorted(owned.items())
    ]
    call.show(rows, "" if rows else await _no_members(client, name))
    shares = [
        owned[each.id][1] / each.weight
        for each in members
        if each.id in owned and each.tokens is None
    ]
    if len(shares) > 1 and not call.as_json:
        with output():
            typer.echo("\n" + _evenness(name or "", placed, max(shares) / min(shares)))


async def _no_members(client: Client, name: str | None) -> str:
    """The message for an empty ring, with the rings that the user may have meant."""
    from trex_paxos.voters.driver.errors import TrexError

    text = f"The ring {name} has no members" if name else "The default ring has no members"
    with suppress(TrexError):  # it is only a hint
        rings = await client.rings.list(linearizable=False)
        if others := [each.name for each in rings if each.name and each.members]:
            text += f". Choose one that has some with --ring: {', '.join(others)}"
    return text


def _evenness(name: str, placed: Ring, ratio: float) -> str:
    """How uneven a ring is, and what evens it out."""
    from trex_paxos.core.metadata.commands import NAMED_TOKENS_PER_WEIGHT_MAX, TOKENS_MAX
    from trex_paxos.core.metadata.ring import TOKENS_PER_WEIGHT_MAX
    from trex_paxos.core.metadata.rings.specs import key_of

    key, now = key_of(name, "tokens_per_weight"), placed.settings.tokens_per_weight
    most = NAMED_TOKENS_PER_WEIGHT_MAX if name else TOKENS_PER_WEIGHT_MAX
    most = min(most, now * TOKENS_MAX // placed.tokens)
    text = f"The shares differ by up to {ratio:.1f} to 1 for equal weight. {key} is {now}"
    if now >= most:
        other = "" if name else "\nA named ring has more tokens: see `trex ring create --help`."
        return f"{text}, the most it can be.{other}"
    if ratio <= EVEN:
        return f"{text}; more would make them more even."
    return (
        f"{text}. To even them out:\n  trex config put {key} {most}\n"
        "That moves data: most keys get other owners at once, without a plan."
    )


@ring_app.command("create")
@on_cluster()
async def ring_create(
    client: Client,
    name: NewName,
    prefix: Annotated[
        str,
        typer.Option(
            "--prefix", envvar="TREX_RING_PREFIX", help="How the ids of its members begin."
        ),
    ],
    replicas: Annotated[
        int | None,
        typer.Option(
            "--replicas",
            envvar="TREX_RING_REPLICAS",
            help="How many members hold each key (default: 3).",
        ),
    ] = None,
) -> Rows:
    """Create the ring NAME. The members whose ids begin with --prefix form it, and are not in the
    default ring. There must be no such member yet. It needs feature level 5."""
    done = await client.rings.create(name, prefix=prefix, replicas=replicas)
    return [{"ring": name, "prefix": prefix, "slot": done.slot}]


@ring_app.command("list")
@on_cluster()
async def ring_list(client: Client, call: Call, local: Local = False) -> None:
    """List the rings with their settings. The default ring has no name and no prefix."""
    rows: Rows = [
        {
            "ring": info.name or ("" if call.as_json else "(default)"),
            "prefix": info.prefix,
            "members": info.members,
            "replication_factor": info.replication_factor,
            "spread": info.spread,
            "tokens_per_weight": info.tokens_per_weight,
        }
        for info in await client.rings.list(linearizable=not local)
    ]
    call.show(rows, "There is no ring whose members this certificate may read")


@ring_app.command("delete")
@on_cluster()
async def ring_delete(client: Client, name: NewName) -> Rows:
    """Delete the ring NAME with its settings. It must have no members."""
    return [{"ring": name, "slot": (await client.rings.delete(name)).slot}]


@ring_app.command("owner")
@on_cluster()
async def ring_owner(client: Client, key: Key, name: RingName = None, local: Local = False) -> Rows:
    """Show which member owns KEY, and which members hold its replicas."""
    placed = await client.owner(key, ring=name or "", linearizable=not local)
    if not placed.replicas:
        end(REFUSED, await _no_members(client, name))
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
    name: RingName = None,
) -> None:
    """List the ring changes in progress, and the members that still have to fetch ranges. With
    MEMBER, list the ranges that its plan moves."""
    from trex_paxos.voters.client.plan_steps import look, read_plans

    if member is None:
        rows = [_row(*each) for each in await read_plans(client, name)]
        nothing = "There are no plans"
        call.show(rows, if_readable(client, nothing, "ring-plans/") if name is None else nothing)
        return
    await check_ring(client, member, name)
    view = await look(client, member)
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
    name: RingName = None,
) -> Rows:
    """Prepare a plan that gives MEMBER ranges of the ring. If there is no such member, it is added
    in the state joining."""
    await check_ring(client, member, name)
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
async def ring_leave(
    client: Client, member: MemberId, wait: Wait = 0.0, name: RingName = None
) -> Rows:
    """Prepare a plan that removes MEMBER. It keeps its ranges until others have fetched them."""
    await check_ring(client, member, name)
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
    name: RingName = None,
) -> Rows:
    """Prepare a plan that changes the weight, zone or tokens of MEMBER."""
    await check_ring(client, member, name)
    tokens = tuple(token) if token else None
    return _after_step(
        await client.plans.move(member, zone=zone, weight=weight, tokens=tokens, wait_s=wait)
    )


@ring_app.command("start")
@on_cluster()
async def ring_start(client: Client, member: MemberId, name: RingName = None) -> Rows:
    """Start the transfer: members that gain ranges in the plan for MEMBER begin to fetch them.
    First make sure that all writers have applied the slot of the plan, or use `trex ring run`."""
    await check_ring(client, member, name)
    return _after_step(await client.plans.start(member))


@ring_app.command("fetched")
@on_cluster()
async def ring_fetched(
    client: Client,
    member: MemberId,
    by: Annotated[list[str] | None, typer.Argument(metavar="[BY]...")] = None,
    name: RingName = None,
) -> Rows:
    """Record that the members BY (default: all) have fetched the ranges that they gain in the plan
    for MEMBER."""
    from trex_paxos.voters.client.plan_steps import look

    await check_ring(client, member, name)
    await client.plans.fetched(member, *(by or ()))
    view = await look(client, member)
    plan = view.plan(member)
    return [_row(plan, view.waits_for(plan))]


@ring_app.command("finish")
@on_cluster()
async def ring_finish(client: Client, member: MemberId, name: RingName = None) -> Rows:
    """Apply the plan for MEMBER to the ring, once all members have fetched their ranges."""
    await check_ring(client, member, name)
    return _after_step(await client.plans.finish(member), "finished")


@ring_app.command("cancel")
@on_cluster()
async def ring_cancel(client: Client, member: MemberId, name: RingName = None) -> Rows:
    """Cancel the plan for MEMBER. The ring stays unchanged."""
    await check_ring(client, member, name)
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
    name: RingName = None,
) -> None:
    """Take the plan for MEMBER through all remaining steps.

    Between steps it waits until all members of the ring have applied the step, and until those that
    gain ranges have fetched them. Each member needs a listener with its name. You can stop it at
    any time, and run it again to continue, also on another machine.
    """
    from trex_paxos.voters.driver.errors import Behind

    given = attributes(where, "--where")
    again = f"`trex ring run {member}` goes on with the plan"

    async def work(client: Client) -> Rows:
        await check_ring(client, member, name)
        plan = await client.plans.run(member, where=given, waits=say, deadline_s=deadline)
        return _after_step(plan, "finished")

    try:
        call.run(work, lambda _: again)
    except Behind as error:
        end(NO_QUORUM, f"{error}. {again}")
