"""Verbs on members: ``trex members``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
import typer

from trex_paxos.dashboard.cli.common import (
    DEADLINE,
    Config,
    Deadline,
    Json,
    Local,
    alone,
    reports_errors,
    show,
    with_client,
)
from trex_paxos.voters.client import Client

if TYPE_CHECKING:
    from trex_paxos.core.metadata.commands import Member

members_app = typer.Typer(help="List and change the members.")


MemberId = Annotated[str, typer.Argument(metavar="MEMBER")]


FLAGS: Final = {
    "address": "Where other programs reach it. TRex only stores it.",
    "zone": "Where it runs. The replicas of a key are spread over zones.",
    "weight": "With weight 2 it owns about twice as much of the ring as with 1.",
    "state": "joining, up, draining or down.",
    "attribute": "NAME=VALUE; can be repeated.",
    "token": "A place on the ring; can be repeated (default: derived from MEMBER and its weight).",
    "lease": "The member leaves when this lease ends.",
}
"""What `members join` and `members update` can set, and its help."""


def flag(name: str, command: str = "") -> Any:  # noqa: ANN401 - as typer.Option itself
    """The option ``--name``; ``command`` is in its variable."""
    return typer.Option(f"--{name}", envvar=f"TREX_{command}{name.upper()}", help=FLAGS[name])


def _member(member: Member) -> dict[str, object]:
    row = msgspec.structs.asdict(member)
    row["tokens"] = None if member.tokens is None else list(member.tokens)
    row["lease"] = member.lease or None
    return row


def attributes(pairs: list[str] | None, option: str = "--attribute") -> dict[str, str] | None:
    """What was given as NAME=VALUE."""
    if not pairs:
        return None
    split = [pair.partition("=") for pair in pairs]
    for pair, (key, equals, _) in zip(pairs, split, strict=True):
        if not equals or not key:
            raise typer.BadParameter(f"{pair!r} is not NAME=VALUE", param_hint=option)
    return {key: value for key, _, value in split}


async def _list_members(client: Client, local: bool, as_json: bool) -> None:
    members = await client.members(linearizable=not local)
    show([_member(member) for member in members], as_json, "There are no members")


@members_app.callback(invoke_without_command=True)
@reports_errors
def members(
    context: typer.Context,
    config: Config = None,
    local: Local = False,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """List the members."""
    if alone(context):
        with_client(config, deadline, lambda client: _list_members(client, local, as_json))


@members_app.command("list")
@reports_errors
def members_list(
    config: Config = None,
    local: Local = False,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """List the members."""
    with_client(config, deadline, lambda client: _list_members(client, local, as_json))


@members_app.command("join")
@reports_errors
def members_join(
    member: MemberId,
    address: Annotated[str | None, flag("address")] = None,
    zone: Annotated[str | None, flag("zone")] = None,
    weight: Annotated[int | None, flag("weight")] = None,
    state: Annotated[str | None, flag("state")] = None,
    attribute: Annotated[list[str] | None, flag("attribute")] = None,
    token: Annotated[list[int] | None, flag("token")] = None,
    lease: Annotated[int | None, flag("lease")] = None,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Add MEMBER, by default in state up with weight 1."""
    given = attributes(attribute)

    async def work(client: Client) -> None:
        done = await client.join(
            member,
            address=address,
            zone=zone,
            weight=1 if weight is None else weight,
            state=state or "up",
            attributes=given,
            tokens=tuple(token) if token else None,
            lease=lease or 0,
        )
        show([{"member": member, "slot": done.slot}], as_json)

    with_client(config, deadline, work)


@members_app.command("update")
@reports_errors
def members_update(
    member: MemberId,
    address: Annotated[str | None, flag("address", "MEMBERS_UPDATE_")] = None,
    zone: Annotated[str | None, flag("zone", "MEMBERS_UPDATE_")] = None,
    weight: Annotated[int | None, flag("weight", "MEMBERS_UPDATE_")] = None,
    state: Annotated[str | None, flag("state", "MEMBERS_UPDATE_")] = None,
    attribute: Annotated[list[str] | None, flag("attribute", "MEMBERS_UPDATE_")] = None,
    token: Annotated[list[int] | None, flag("token", "MEMBERS_UPDATE_")] = None,
    lease: Annotated[int | None, flag("lease", "MEMBERS_UPDATE_")] = None,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Change MEMBER. What you do not give stays as it is.

    --attribute replaces all attributes. An empty --address or --zone removes it. With --lease 0 the
    member stays when its lease ends.
    """
    given = attributes(attribute)

    async def work(client: Client) -> None:
        done = await client.update(
            member,
            address=address,
            zone=zone,
            weight=weight,
            state=state,
            attributes=given,
            tokens=tuple(token) if token else None,
            lease=lease,
        )
        show([{"member": member, "slot": done.slot}], as_json)

    with_client(config, deadline, work)


@members_app.command("leave")
@reports_errors
def members_leave(
    member: MemberId, config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False
) -> None:
    """Remove MEMBER."""

    async def work(client: Client) -> None:
        done = await client.leave(member)
        show([{"member": member, "slot": done.slot}], as_json)

    with_client(config, deadline, work)
