"""Commands for members: ``trex members``."""

from __future__ import annotations

import time
from contextlib import suppress
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from trex_paxos.cli.common import (
    INTERRUPTED,
    REFUSED,
    USAGE,
    Call,
    Local,
    Rows,
    end,
    on_cluster,
    say,
    say_read_limit,
)
from trex_paxos.cli.hangup import outlast_hangup
from trex_paxos.cli.holding_options import holding_options, seconds
from trex_paxos.cli.keep_member import keep_member

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from trex_paxos.admin.draining import Drain, Harm
    from trex_paxos.client import Client
    from trex_paxos.core.metadata.commands import Done

members_app = typer.Typer(help="Register, list, drain and remove members (your servers).")

TTL_S: Final = 10.0
"""The default of `members join --ttl`."""
OWNING_STATES: Final = ("up", "down")
"""The states in which a member owns ranges."""

MemberId = Annotated[str, typer.Argument(metavar="MEMBER")]
MemberIds = Annotated[list[str], typer.Argument(metavar="MEMBER...")]
RingName = Annotated[
    str | None,
    typer.Option(
        "--ring", envvar="TREX_RING_NAME", help="The name of a ring. A MEMBER must belong to it."
    ),
]


FLAGS: Final = {
    "address": "Where other programs reach the member. TRex only stores the address.",
    "zone": "Where the member runs. The replicas of a key are spread over zones.",
    "weight": "With weight 2 a member owns about twice as much of the ring as with 1.",
    "state": "up: owns ranges. down: keeps its ranges while away. joining: owns none yet. "
    "draining: gives its ranges away at once, without a copy.",
    "attribute": "NAME=VALUE; can be repeated.",
    "token": "A ring token, which is a place on the ring; can be repeated (default: derived from "
    "MEMBER and its weight).",
    "lease": "The member leaves when this lease ends.",
    "check": "With --keep: MEMBER is up only while this URL answers: http://, https:// or "
    "tcp://HOST:PORT. A hung server still passes tcp://.",
    "check-command": "With --keep: MEMBER is up only while this shell command exits with 0.",
    "check-interval": "The time from the start of one check to the next (default: 1s).",
    "check-timeout": "A check that takes longer has failed (default: 1.25s).",
    "check-failures": "MEMBER goes down after this many failed checks in a row (default: 3).",
    "strict": (
        "MEMBER gets no requests while it is down, even if most of its ring is down too. Use this "
        "for a check that tests a role, such as being a database's primary. Cannot be combined "
        "with --grace."
    ),
    "grace": (
        "With --keep: after a stop or a crash, MEMBER is marked as down but keeps its place on "
        "the ring for this long, such as 2m."
    ),
    "linger": (
        "With a check or --grace: after a signal, mark MEMBER as down and wait this long before "
        "exiting (default: 3s). Stop the server after that."
    ),
}
"""The options of `members join` and `members update`, with their help."""


def flag(name: str, command: str = "") -> Any:  # noqa: ANN401 - as typer.Option itself
    """The option ``--name``. ``command`` becomes part of the environment variable's name."""
    return typer.Option(
        f"--{name}",
        envvar=f"TREX_{command}{name.upper()}",
        help=FLAGS[name],
        callback=_check_attributes if name == "attribute" else None,
    )


def _check_attributes(pairs: list[str] | None) -> list[str] | None:
    """Check the NAME=VALUE ``pairs`` of ``--attribute`` and return them, so that a usage error is
    reported before the command connects."""
    attributes(pairs)
    return pairs


def attributes(pairs: list[str] | None, option: str = "--attribute") -> dict[str, str] | None:
    """Parse the NAME=VALUE pairs of ``option``. Returns None if there are none. A pair of another
    form is a usage error."""
    if not pairs:
        return None
    split = [pair.partition("=") for pair in pairs]
    for pair, (key, equals, _) in zip(pairs, split, strict=True):
        if not equals or not key:
            raise typer.BadParameter(f"{pair!r} is not NAME=VALUE", param_hint=option)
    return {key: value for key, _, value in split}


async def no_members(client: Client, name: str | None) -> str:
    """The message for an empty ring, with the rings that the user may have meant."""
    from trex_paxos.core.request_errors import TrexError

    text = f"The ring {name} has no members" if name else "The default ring has no members"
    with suppress(TrexError):  # the other rings are only a hint
        rings = await client.rings.list(linearizable=False)
        if others := [each.name for each in rings if each.name and each.members]:
            text += f". Use --ring to choose a ring that has members: {', '.join(others)}"
    return text


async def check_ring(client: Client, member: str, name: str | None) -> None:
    """If a ring ``name`` is given, end the command unless ``member`` belongs to that ring."""
    if name is None:
        return
    from trex_paxos.client.plans.view import ring_among, specs_of
    from trex_paxos.core.metadata.rings.specs import ring_name_of

    infos = await client.rings.list()
    specs = specs_of(infos)
    if name:
        ring_among(client, infos, name)
    if (its := ring_name_of(specs, member)) != name:
        why = (
            f"the ids in the ring {name} begin with {specs[name].prefix!r}"
            if name
            else f"it belongs to the ring {its}"
        )
        end(REFUSED, f"{member} does not belong to this ring: {why}. Nothing was changed")


async def _warn_of_moved_ranges(client: Client, member: str, state: str) -> None:
    """Warn if ``member``, which has just joined in the state ``state``, has taken ranges from other
    members. A member takes no ranges while the number of owners in the ring is at most the
    replication factor.
    """
    from trex_paxos.client.plans.view import specs_of
    from trex_paxos.core.metadata.rings.specs import ring_name_of
    from trex_paxos.core.request_errors import TrexError
    from trex_paxos.core.wire.messages import FLEET

    if state not in OWNING_STATES:
        return
    with suppress(TrexError):  # the join has succeeded, even if these reads fail
        infos = await client.rings.list()
        name = ring_name_of(specs_of(infos), member)
        ring = next((each for each in infos if each.name == name), None)
        if ring is None or ring.members <= ring.replication_factor:
            return
        owners = ring.members
        if owners < FLEET:  # a starting fleet in which each reads all would stop the leader
            owners = sum(each.state in OWNING_STATES for each in await client.members(ring=name))
        if owners > ring.replication_factor:
            say(
                f"Warning: {member} has taken ranges from other members at once. That is fine for "
                "web servers and caches. Anything that the other members keep for those keys "
                "stays on those members"
            )


@members_app.callback(invoke_without_command=True)
@members_app.command("list")
@on_cluster(config_first=True, only_reads=True)
async def members_list(
    client: Client, call: Call, ring: RingName = None, local: Local = False
) -> None:
    """List the members, of all rings or of one.

    For a member that is not serving, the reason is shown: starting, standby, stopped, silent,
    failing, drained or set down. In JSON, the reason is in `why`, along with `since_ms`, the health
    check's `error`, and `process_gone`.

    A node of a data store is joining, current, down or returning. In JSON, this is in `status`, and
    `node.since_ms` says since when.
    """
    from trex_paxos.cli.member_rows import member_rows
    from trex_paxos.health.gather.holders import without_process

    members = await client.members(ring=ring, linearizable=not local)
    nothing = f"The ring {ring} has no members" if ring else "The default ring has no members"
    if ring is None:
        say_read_limit(client)
        nothing = "There are no members"
    absent = (each for each in members if each.state != "up")
    gone = None if local else await without_process(client, absent)  # leases need a leader
    call.show(member_rows(members.rows, as_json=call.as_json, gone=gone), nothing)


@members_app.command("join")
@on_cluster()
def members_join(
    call: Call,
    member: MemberId,
    address: Annotated[str | None, flag("address")] = None,
    zone: Annotated[str | None, flag("zone")] = None,
    weight: Annotated[int | None, flag("weight")] = None,
    state: Annotated[str | None, flag("state")] = None,
    attribute: Annotated[list[str] | None, flag("attribute")] = None,
    token: Annotated[list[int] | None, flag("token")] = None,
    lease: Annotated[int | None, flag("lease")] = None,
    keep: Annotated[
        bool,
        typer.Option(
            "--keep",
            envvar="TREX_MEMBERS_JOIN_KEEP",
            help="Keep MEMBER on a lease until Ctrl-C or SIGTERM, then remove it.",
        ),
    ] = False,
    ttl: Annotated[
        float | None,
        typer.Option(
            "--ttl",
            envvar="TREX_MEMBERS_JOIN_TTL",
            help="With --keep: seconds until the member leaves if this machine fails "
            f"(default: {TTL_S:g}).",
        ),
    ] = None,
    check: Annotated[str | None, typer.Option("--check", help=FLAGS["check"])] = None,
    check_command: Annotated[
        str | None, typer.Option("--check-command", help=FLAGS["check-command"])
    ] = None,
    check_interval: Annotated[
        str | None, typer.Option("--check-interval", help=FLAGS["check-interval"])
    ] = None,
    check_timeout: Annotated[
        str | None, typer.Option("--check-timeout", help=FLAGS["check-timeout"])
    ] = None,
    check_failures: Annotated[
        int | None, typer.Option("--check-failures", min=1, help=FLAGS["check-failures"])
    ] = None,
    strict: Annotated[bool, typer.Option("--strict", help=FLAGS["strict"])] = False,
    grace: Annotated[str | None, typer.Option("--grace", help=FLAGS["grace"])] = None,
    linger: Annotated[str | None, typer.Option("--linger", help=FLAGS["linger"])] = None,
    ring: RingName = None,
) -> None:
    """Add MEMBER, by default in state up with weight 1.

    MEMBER immediately takes over its key ranges from other members, and no data is copied. The
    command warns you when that happens. For a data store, use storage nodes instead, which copy the
    data first.

    With --keep, MEMBER joins again whenever its lease was lost, and each join prints a row. If an
    earlier process left MEMBER behind, the command first waits for that process's lease to expire.
    Without --deadline, it waits up to two minutes if the voters are busy because many clients are
    connecting.

    With --keep, the exit code is 0 if MEMBER left after a signal. It is 1 if the id is in use,
    another client removed the member, or the certificate is rejected. It is 4 or 5 if too few
    voters responded for the first join or for leaving. Once a member with a health check or a grace
    period has joined, a rejected certificate is only reported, and the command keeps trying.
    """
    if keep and lease:
        end(USAGE, "--keep grants its own leases. Omit --lease")
    if ttl is not None and not keep:
        end(USAGE, "--ttl applies only while this command keeps the member registered. Add --keep")
    if ttl is not None and not 0 < ttl < float("inf"):
        end(USAGE, "--ttl must be a number of seconds above 0")
    holding = holding_options(
        url=check,
        command=check_command,
        interval=check_interval,
        timeout=check_timeout,
        failures=check_failures,
        strict=strict,
        grace=grace,
        linger=linger,
    )
    if holding and not keep:
        end(
            USAGE,
            "A health check or a grace period applies only while this command keeps the member "
            "registered. Add --keep",
        )
    if holding and state not in (None, "up"):
        end(
            USAGE, "A member with a health check or a grace period sets its own state. Omit --state"
        )
    fields: dict[str, Any] = {
        "address": address,
        "zone": zone,
        "weight": 1 if weight is None else weight,
        "state": state or "up",
        "attributes": attributes(attribute),
        "tokens": tuple(token) if token else None,
    }

    ttl_ms = round((ttl or TTL_S) * 1000)

    async def join(client: Client) -> Rows | None:
        async def warn() -> None:
            if not holding:  # such a member is no store, and a take-over moves no range
                await _warn_of_moved_ranges(client, member, fields["state"])

        async def check() -> None:
            await check_ring(client, member, ring)

        if keep:
            await keep_member(client, call, member, ttl_ms, fields | holding, check, warn)
            return None
        await check()
        done = await client.join(member, lease=lease or 0, **fields)
        await warn()
        return [{"member": member, "slot": done.slot}]

    if keep:
        from trex_paxos.runtime.output.logs import queue_log

        outlast_hangup()
        queue_log()
    call.run(join)


async def _checked(client: Client, members: list[str], ring: str | None) -> list[str]:
    """Each of ``members`` once. Ends the command at a mistyped id, before any change."""
    members = list(dict.fromkeys(members))
    for member in members:
        await check_ring(client, member, ring)
        if len(members) > 1 and await client.member(member) is None:
            end(REFUSED, f"There is no member {member}. Nothing was changed")
    return members


async def _change_each(members: list[str], change: Callable[[str], Awaitable[Done]]) -> Rows:
    """Apply ``change`` to one member after the other."""
    rows: Rows = []
    try:
        for member in members:
            done = await change(member)
            rows.append({"member": member, "slot": done.slot})
    finally:
        if 0 < len(rows) < len(members):
            say(f"Stopped at {members[len(rows)]}. The members before it were changed")
    return rows


@members_app.command("update")
@on_cluster()
async def members_update(
    client: Client,
    members: MemberIds,
    address: Annotated[str | None, flag("address", "MEMBERS_UPDATE_")] = None,
    zone: Annotated[str | None, flag("zone", "MEMBERS_UPDATE_")] = None,
    weight: Annotated[int | None, flag("weight", "MEMBERS_UPDATE_")] = None,
    state: Annotated[str | None, flag("state", "MEMBERS_UPDATE_")] = None,
    attribute: Annotated[list[str] | None, flag("attribute", "MEMBERS_UPDATE_")] = None,
    token: Annotated[list[int] | None, flag("token", "MEMBERS_UPDATE_")] = None,
    lease: Annotated[int | None, flag("lease", "MEMBERS_UPDATE_")] = None,
    merge: Annotated[
        bool, typer.Option("--merge", help="Keep the attributes that --attribute does not name.")
    ] = False,
    replace: Annotated[
        bool,
        typer.Option("--replace", help="Remove the attributes that --attribute does not name."),
    ] = False,
    ring: RingName = None,
) -> Rows:
    """Change each MEMBER. Fields that you omit stay unchanged.

    If a MEMBER has attributes that --attribute does not name, pass --merge or --replace. An empty
    --address or --zone clears that field. With --lease 0 the member stays when its lease ends.
    """
    from trex_paxos.admin.attributes import unnamed_attributes, update_merging

    if len(members) > 1 and (address or token):
        end(USAGE, "--address and --token are for one member. Give only one MEMBER")
    if merge and replace:
        end(USAGE, "Pass --merge or --replace, not both")
    if (merge or replace) and not attribute:
        end(USAGE, "--merge and --replace apply to attributes. Add --attribute NAME=VALUE")
    named = attributes(attribute)
    fields: dict[str, Any] = {
        "address": address,
        "zone": zone,
        "weight": weight,
        "state": state,
        "tokens": tuple(token) if token else None,
        "lease": lease,
    }
    members = await _checked(client, members, ring)
    if named and not (merge or replace):
        for member in members:
            if others := await unnamed_attributes(client, member, named):
                end(
                    REFUSED,
                    f"{member} has attributes that --attribute does not name: {', '.join(others)}. "
                    "Nothing was changed. Add --merge to keep them, or --replace to remove them",
                )

    async def update(member: str) -> Done:
        if named and not replace:  # also keeps an attribute that was added after the check
            done = await update_merging(client, member, named, fields)
        else:
            done = await client.update(member, attributes=named, **fields)
        if state in ("draining", "down"):
            await _warn_if_state_ends(client, member)
        return done

    return await _change_each(members, update)


async def _warn_if_state_ends(client: Client, member: str) -> None:
    from trex_paxos.client.marked import why_state_ends
    from trex_paxos.core.request_errors import TrexError

    with suppress(TrexError):  # the write has succeeded, even if this read fails
        if (found := await client.member(member)) and (why := why_state_ends(found)):
            say(f"Warning: {why}")


@members_app.command("drain")
@on_cluster()
def members_drain(
    call: Call,
    members: MemberIds,
    undo: Annotated[bool, typer.Option("--undo", help="End the drain.")] = False,
    linger: Annotated[
        str | None,
        typer.Option(
            "--linger",
            help="If a MEMBER was serving, wait this long after the drain, so that proxies and "
            "routers notice the change (default: 3s). Stop the server after that.",
        ),
    ] = None,
    fail_on_warning: Annotated[
        bool,
        typer.Option(
            "--fail-on-warning",
            help=(
                "If the drain would take out a ring's last member that is up, or make a ring fail "
                "open, change nothing and exit with 1. Other warnings do not count."
            ),
        ),
    ] = False,
    ring: RingName = None,
) -> None:
    """Reassign each MEMBER's requests and keys to other members, until you run this with --undo.

    If MEMBER has a grace period, the drain survives restarts, and MEMBER is never removed
    automatically while it is drained. To remove a machine, stop it without draining it.

    If no member of the ring is left to serve requests, MEMBER is drained, but the command exits
    with 1, because a proxy may keep its last list of members.
    """
    from trex_paxos.admin.draining import Drain
    from trex_paxos.client.marked import LINGER_S

    linger_s = LINGER_S if linger is None else seconds(linger, "--linger")
    rows: Rows = []
    must_wait = False
    unserved = ""

    async def change(client: Client) -> None:
        nonlocal rows, must_wait, unserved
        ids = await _checked(client, members, ring)
        if undo:
            rows = await _change_each(ids, lambda member: client.drain(member, undo=True))
            return
        drain = Drain(client, ids)
        if fail_on_warning:
            rows = await _drain_unless_harmful(drain, ids)
        else:
            await drain.look()
            rows = await _change_each(ids, client.drain)
        harm, unserved = await drain.result()
        _warn_of(harm)
        for member in ids:
            await _warn_if_state_ends(client, member)
        must_wait = drain.was_serving

    call.run(change)
    if must_wait:
        try:
            time.sleep(linger_s)
        except KeyboardInterrupt:
            end(
                INTERRUPTED,
                "interrupted. The drain is in effect, but proxies may not have noticed it yet",
            )
    call.show(rows)  # only now, because a script may take the output for "done"
    if unserved:
        end(
            REFUSED,
            f"The drain is in effect, but no member is left to serve {unserved}, so a proxy may "
            "keep its old list and still send requests. Bring up another member before you stop "
            "the server, or end the drain with --undo",
        )


def _warn_of(harm: Harm) -> None:
    undo = "To end the drain, repeat it with --undo"
    if harm.emptied:
        say(
            f"Warning: the drain has taken out the last member that was up in {harm.emptied}. "
            f"{undo}"
        )
    if harm.opened:
        say(
            f"Warning: the drain has made {harm.opened} fail open. Two thirds or more of the "
            f"remaining members are silent or failing, so those members get requests again. {undo}"
        )


async def _drain_unless_harmful(drain: Drain, members: list[str]) -> Rows:
    from trex_paxos.admin.draining import HarmError

    try:
        slot = await drain.unless_harmful()
    except HarmError as error:
        end(REFUSED, f"{error}. Wait until another member is up, or omit --fail-on-warning")
    return [{"member": member, "slot": slot} for member in members]


@members_app.command("leave")
@on_cluster()
def members_leave(
    call: Call,
    members: Annotated[list[str] | None, typer.Argument(metavar="MEMBER...")] = None,
    silent: Annotated[
        bool,
        typer.Option(
            "--silent",
            help="Remove all silent members of the default ring, or of --ring. Drained members "
            "stay. A process that was only cut off joins again.",
        ),
    ] = False,
    ring: RingName = None,
) -> None:
    """Remove each MEMBER. For a node of a data store, use `trex ring leave`."""
    if silent == bool(members):
        end(USAGE, "Pass either MEMBER or --silent")

    async def leave(client: Client) -> Rows | None:
        if not members:
            nothing = f"No member of the {f'ring {ring}' if ring else 'default ring'} is silent"
            call.show(await _remove_silent(client, ring or ""), nothing)
            return None
        return await _change_each(await _checked(client, members, ring), client.leave)

    call.run(leave)


async def _remove_silent(client: Client, ring: str) -> Rows:
    """Remove the silent members of ``ring``, except those that come back meanwhile."""
    from trex_paxos.client import do, when
    from trex_paxos.core.metadata.members.conditions import condition_of

    removed = []
    for member in await client.members(ring=ring):
        if condition_of(member).why == "silent":
            unchanged = when.member(member.id, slot=member.updated_slot)
            done = await client.txn(compare=[unchanged], then=[do.leave(member.id)])
            if done.held:
                removed.append({"member": member.id, "slot": done.slot})
    return removed
