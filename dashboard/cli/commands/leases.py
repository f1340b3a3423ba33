"""Verbs on leases: ``trex lease``."""

from __future__ import annotations

import signal
import sys
from typing import Annotated

import anyio
import typer

from trex_paxos.dashboard.cli.common import (
    DEADLINE,
    REFUSED,
    Config,
    Deadline,
    Json,
    end,
    reports_errors,
    show,
    with_client,
)
from trex_paxos.voters.client import Client

lease_app = typer.Typer(
    help="Grant, renew and end leases. A member can depend on one.", no_args_is_help=True
)


LeaseId = Annotated[int, typer.Argument(metavar="LEASE")]


@lease_app.command("grant")
@reports_errors
def lease_grant(
    ttl: Annotated[float, typer.Argument(metavar="TTL", min=0.1, help="Seconds.")],
    keep: Annotated[
        bool,
        typer.Option(
            "--keep",
            envvar="TREX_LEASE_GRANT_KEEP",
            help="Keep renewing it until Ctrl-C, then revoke it.",
        ),
    ] = False,
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Grant a lease of TTL seconds. The slot that granted it is its id and its fencing token."""
    ttl_ms = round(ttl * 1000)

    async def work(client: Client) -> None:
        if not keep:
            done = await client.grant(ttl_ms)
            show([{"lease": done.slot, "ttl_ms": ttl_ms}], as_json)
            return
        try:
            async with client.lease(ttl_ms) as held:
                show([{"lease": held.id, "ttl_ms": ttl_ms}], as_json)
                sys.stdout.flush()
                await _until_signal(held.lost)
                held.ensure()
        except ValueError as error:
            end(REFUSED, str(error))

    with_client(config, deadline, work)


async def _until_signal(lost: anyio.Event) -> None:
    """Wait for Ctrl-C, SIGTERM or the loss of a lease."""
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
@reports_errors
def lease_renew(
    lease: Annotated[list[int], typer.Argument(metavar="LEASE")],
    config: Config = None,
    deadline: Deadline = DEADLINE,
    as_json: Json = False,
) -> None:
    """Renew leases once, each for its own time."""

    async def work(client: Client) -> None:
        alive = await client.renew(tuple(lease))
        show([{"lease": each, "alive": each in alive} for each in lease], as_json)
        gone = [each for each in lease if each not in alive]
        if gone:
            end(
                REFUSED,
                f"These leases do not exist any more: {', '.join(map(str, gone))}. Grant new ones",
            )

    with_client(config, deadline, work)


@lease_app.command("revoke")
@reports_errors
def lease_revoke(
    lease: LeaseId, config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False
) -> None:
    """End a lease now. Members that depend on it leave."""

    async def work(client: Client) -> None:
        done = await client.revoke(lease)
        show([{"lease": lease, "slot": done.slot}], as_json)

    with_client(config, deadline, work)


@lease_app.command("list")
@reports_errors
def lease_list(config: Config = None, deadline: Deadline = DEADLINE, as_json: Json = False) -> None:
    """List the leases."""

    async def work(client: Client) -> None:
        leases = await client.leases()
        rows: list[dict[str, object]] = [
            {"lease": lease.id, "ttl_ms": lease.ttl_ms} for lease in leases
        ]
        show(rows, as_json, "There are no leases")

    with_client(config, deadline, work)
