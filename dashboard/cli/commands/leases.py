"""Commands for leases: ``trex lease``."""

from __future__ import annotations

import signal
from typing import TYPE_CHECKING, Annotated

import typer

from trex_paxos.dashboard.cli.common import (
    REFUSED,
    Call,
    Rows,
    end,
    if_readable,
    on_cluster,
)

if TYPE_CHECKING:
    import anyio

    from trex_paxos.voters.client import Client

lease_app = typer.Typer(
    help="Grant, renew and end leases. A member can depend on one.", no_args_is_help=True
)


LeaseId = Annotated[int, typer.Argument(metavar="LEASE")]


@lease_app.command("grant")
@on_cluster()
async def lease_grant(
    client: Client,
    call: Call,
    ttl: Annotated[float, typer.Argument(metavar="TTL", min=0.1, help="Seconds.")],
    keep: Annotated[
        bool,
        typer.Option(
            "--keep",
            envvar="TREX_LEASE_GRANT_KEEP",
            help="Keep renewing it until Ctrl-C, then revoke it.",
        ),
    ] = False,
) -> None:
    """Grant a lease of TTL seconds. The slot that granted it is its id and its fencing token."""
    ttl_ms = round(ttl * 1000)
    if not keep:
        done = await client.grant(ttl_ms)
        call.show([{"lease": done.slot, "ttl_ms": ttl_ms}])
        return
    try:
        async with client.lease(ttl_ms) as held:
            call.show([{"lease": held.id, "ttl_ms": ttl_ms}])
            await _until_signal(held.lost)
            held.ensure()
    except ValueError as error:
        end(REFUSED, str(error))


async def _until_signal(lost: anyio.Event) -> None:
    """Wait for Ctrl-C, SIGTERM or the loss of a lease."""
    import anyio

    async with anyio.create_task_group() as group:

        async def listen() -> None:
            with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
                async for _ in signals:
                    break
            group.cancel_scope.cancel()

        group.start_soon(listen)
        await lost.wait()
        group.cancel_scope.cancel()


@lease_app.command("renew")
@on_cluster()
async def lease_renew(
    client: Client, call: Call, lease: Annotated[list[int], typer.Argument(metavar="LEASE")]
) -> None:
    """Renew leases once, each for its own TTL."""
    alive = await client.renew(tuple(lease))
    call.show([{"lease": each, "alive": each in alive} for each in lease])
    gone = [each for each in lease if each not in alive]
    if gone:
        end(
            REFUSED,
            f"These leases do not exist any more: {', '.join(map(str, gone))}. Grant new ones",
        )


@lease_app.command("revoke")
@on_cluster()
async def lease_revoke(client: Client, lease: LeaseId) -> Rows:
    """End a lease now. Members that depend on it leave."""
    done = await client.revoke(lease)
    return [{"lease": lease, "slot": done.slot}]


@lease_app.command("list")
@on_cluster()
async def lease_list(client: Client, call: Call) -> None:
    """List the leases."""
    rows: Rows = [{"lease": lease.id, "ttl_ms": lease.ttl_ms} for lease in await client.leases()]
    call.show(rows, if_readable(client, "There are no leases"))
