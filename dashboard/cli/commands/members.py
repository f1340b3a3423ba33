"""Commands for members: ``trex members``."""

from __future__ import annotations

from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from trex_paxos.dashboard.cli.common import (
    Call,
    Local,
    Rows,
    on_cluster,
)

if TYPE_CHECKING:
    from trex_paxos.core.metadata.commands import Member
    from trex_paxos.voters.client import Client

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
"""The options of `members join` and `members update`, with their help."""


def flag(name: str, command: str = "") -> Any:  # noqa: ANN401 - as typer.Option itself
    """The option ``--name``. ``command`` is part of the name of its environment variable."""
    return typer.Option(
        f"--{name}",
        envvar=f"TREX_{command}{name.upper()}",
        help=FLAGS[name],
        callback=_check_attributes if name == "attribute" else None,
    )


def _check_attributes(pairs: list[str] | None) -> list[str] | None:
    """Report a usage error before the command connects."""
    attributes(pairs)
    return pairs


def _member(member: Member) -> dict[str, object]:
    import msgspec

    row = msgspec.structs.asdict(member)
    row["tokens"] = None if member.tokens is None else list(member.tokens)
    row["lease"] = member.lease or None
    return row


def attributes(pairs: list[str] | None, option: str = "--attribute") -> dict[str, str] | None:
    """Parse the NAME=VALUE pairs of ``option``. Returns None if there are none."""
    if not pairs:
        return None
    split = [pair.partition("=") for pair in pairs]
    for pair, (key, equals, _) in zip(pairs, split, strict=True):
        if not equals or not key:
            raise typer.BadParameter(f"{pair!r} is not NAME=VALUE", param_hint=option)
    return {key: value for key, _, value in split}


@members_app.callback(invoke_without_command=True)
@members_app.command("list")
@on_cluster(config_first=True)
async def members_list(client: Client, call: Call, local: Local = False) -> None:
    """List the members."""
    members = await client.members(linearizable=not local)
    call.show([_member(member) for member in members], "There are no members")


@members_app.command("join")
@on_cluster()
async def members_join(
    client: Client,
    member: MemberId,
    address: Annotated[str | None, flag("address")] = None,
    zone: Annotated[str | None, flag("zone")] = None,
    weight: Annotated[int | None, flag("weight")] = None,
    state: Annotated[str | None, flag("state")] = None,
    attribute: Annotated[list[str] | None, flag("attribute")] = None,
    token: Annotated[list[int] | None, flag("token")] = None,
    lease: Annotated[int | None, flag("lease")] = None,
) -> Rows:
    """Add MEMBER, by default in state up with weight 1."""
    done = await client.join(
        member,
        address=address,
        zone=zone,
        weight=1 if weight is None else weight,
        state=state or "up",
        attributes=attributes(attribute),
        tokens=tuple(token) if token else None,
        lease=lease or 0,
    )
    return [{"member": member, "slot": done.slot}]


@members_app.command("update")
@on_cluster()
async def members_update(
    client: Client,
    member: MemberId,
    address: Annotated[str | None, flag("address", "MEMBERS_UPDATE_")] = None,
    zone: Annotated[str | None, flag("zone", "MEMBERS_UPDATE_")] = None,
    weight: Annotated[int | None, flag("weight", "MEMBERS_UPDATE_")] = None,
    state: Annotated[str | None, flag("state", "MEMBERS_UPDATE_")] = None,
    attribute: Annotated[list[str] | None, flag("attribute", "MEMBERS_UPDATE_")] = None,
    token: Annotated[list[int] | None, flag("token", "MEMBERS_UPDATE_")] = None,
    lease: Annotated[int | None, flag("lease", "MEMBERS_UPDATE_")] = None,
) -> Rows:
    """Change MEMBER. Fields that you omit stay unchanged.

    --attribute replaces all attributes. An empty --address or --zone removes it. With --lease 0 the
    member stays when its lease ends.
    """
    done = await client.update(
        member,
        address=address,
        zone=zone,
        weight=weight,
        state=state,
        attributes=attributes(attribute),
        tokens=tuple(token) if token else None,
        lease=lease,
    )
    return [{"member": member, "slot": done.slot}]


@members_app.command("leave")
@on_cluster()
async def members_leave(client: Client, member: MemberId) -> Rows:
    """Remove MEMBER."""
    done = await client.leave(member)
    return [{"member": member, "slot": done.slot}]
