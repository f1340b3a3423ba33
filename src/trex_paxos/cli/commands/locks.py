"""Commands for leases, locks and elections: ``trex lease``, ``lock``, ``elect``, ``locks``."""

from __future__ import annotations

import math
import os
import signal
from typing import TYPE_CHECKING, Annotated, Any, Final

import typer

from trex_paxos.cli.commands import Subcommand
from trex_paxos.cli.common import REFUSED, Call, Rows, end, on_cluster, say_read_limit
from trex_paxos.cli.hangup import outlast_hangup

if TYPE_CHECKING:
    from contextlib import AbstractAsyncContextManager

    from trex_paxos.client import Client
    from trex_paxos.client.locks import HeldClaim
    from trex_paxos.client.lost_event import LostEvent

app = typer.Typer()

KILL_AFTER_S: Final = 10.0

Name = Annotated[str, typer.Argument(metavar="NAME")]
Command = Annotated[list[str], typer.Argument(metavar="-- COMMAND [ARGUMENT]...")]
Wait = Annotated[
    float | None,
    typer.Option(
        "--deadline",
        envvar="TREX_LOCK_DEADLINE",
        min=0,
        help="Maximum seconds to wait for other holders (default: no limit). COMMAND may take "
        "longer.",
    ),
]
Ttl = Annotated[
    float,
    typer.Option(
        "--ttl",
        envvar="TREX_LOCK_TTL",
        min=0.1,
        help="Seconds within which COMMAND gets SIGTERM if the voters are unreachable. If this "
        "machine fails, others wait for this time plus --kill-after.",
    ),
]
KillAfter = Annotated[
    float | None,
    typer.Option(
        "--kill-after",
        envvar="TREX_LOCK_KILL_AFTER",
        min=0,
        help="Seconds from SIGTERM to SIGKILL when COMMAND must be stopped, for example because "
        "the lock was lost (default: 10, or --ttl if that is less). With inf, COMMAND is never "
        "killed, and others wait only for --ttl.",
    ),
]
LeaveBackground = Annotated[
    bool,
    typer.Option(
        "--leave-background",
        envvar="TREX_LOCK_LEAVE_BACKGROUND",
        help="Release the lock when COMMAND exits, even if processes that it started still run.",
    ),
]


class RunsCommand(Subcommand):
    """A subcommand whose arguments are a name and a command to run. Its own options end at the
    command's first word, so that it does not take an option such as ``-h`` from the command."""

    def parse_args(self, ctx: Any, args: list[str]) -> Any:  # noqa: ANN401
        """Parse ``args`` as if ``--`` stood before the command."""
        options: list[Any] = [each for each in self.params if each.param_type_name == "option"]
        with_value = {name for each in options if not each.is_flag for name in each.opts}
        at, has_name = 0, False
        while at < len(args) and args[at] != "--":
            if args[at] == "-" or not args[at].startswith("-"):
                if has_name:
                    return super().parse_args(ctx, [*args[:at], "--", *args[at:]])
                has_name = True
            at += 2 if args[at] in with_value else 1
        return super().parse_args(ctx, args)


@app.command(cls=RunsCommand)
@on_cluster(deadline=None, json=False)
def lock(
    call: Call,
    name: Name,
    command: Command,
    deadline: Wait = None,
    ttl: Ttl = 10.0,
    kill_after: KillAfter = None,
    leave_background: LeaveBackground = False,
    # No variable: COMMAND would inherit it, and turn the locks that it takes into semaphores.
    permits: Annotated[
        int,
        typer.Option(
            "--permits",
            min=1,
            help="How many commands may hold NAME at a time. All must pass the same number.",
        ),
    ] = 1,
) -> None:
    """Run a command while holding a distributed lock. Clients get the lock in request order.

    COMMAND finds its fencing token in TREX_FENCING_TOKEN. COMMAND gets the signals, open files and
    terminal of `trex`. The lock is released when COMMAND and all processes that it started have
    ended.

    The exit code is normally that of COMMAND. It is 118 if the lock was lost and COMMAND was
    terminated, and 4 if COMMAND was not started because the lock was not free in time or too few
    voters responded.
    """
    _run(call, "lock", name, None, command, deadline, ttl, kill_after, leave_background, permits)


@app.command(cls=RunsCommand)
@on_cluster(deadline=None, json=False)
def elect(
    call: Call,
    name: Name,
    command: Command,
    value: Annotated[
        str | None,
        typer.Option(
            "--value",
            envvar="TREX_ELECT_VALUE",
            help="What `trex locks` shows to others (default: the name of this machine).",
        ),
    ] = None,
    deadline: Wait = None,
    ttl: Ttl = 10.0,
    kill_after: KillAfter = None,
    leave_background: LeaveBackground = False,
) -> None:
    """Join a leader election, and run a command once elected. The next candidate takes over when
    the command ends or this machine fails.

    TREX_FENCING_TOKEN, signals and exit codes are as for `trex lock`.
    """
    import socket

    shown = socket.gethostname() if value is None else value
    _run(call, "election", name, shown, command, deadline, ttl, kill_after, leave_background)


@app.command()
@on_cluster(only_reads=True)
async def locks(
    client: Client, call: Call, prefix: Annotated[str, typer.Argument(metavar="[PREFIX]")] = ""
) -> None:
    """List locks and elections, with who holds each one and who is waiting.

    The value of a lock names the client: its certificate, host and process id.
    """
    import msgspec

    found = [*await client.locks(prefix), *await client.elections(prefix)]
    rows = [msgspec.structs.asdict(claim) for claim in found]
    for row in rows:
        row["claim"], row["waiting"] = row.pop("id"), not row["token"]
        row["token"] = row["token"] or None  # as in SQL
    columns = ("kind", "name", "claim", "value", "lease", "shared", "permits", "token")
    ordered = [{each: row[each] for each in (*columns, "waiting")} for row in rows]
    say_read_limit(client, prefix)
    call.show(ordered, "Nobody holds a lock or an election")


def _run(
    call: Call,
    kind: str,
    name: str,
    value: str | None,
    command: list[str],
    deadline: float | None,
    ttl: float,
    kill_after: float | None,
    leave_background: bool,
    permits: int = 1,
) -> None:
    """Run ``command`` while holding the lock or election (``kind``) ``name``, and exit with its
    exit code. ``value`` is shown to others; None describes this process. The other parameters are
    the options of the same names."""
    from trex_paxos.cli.wrapper.front import run_job
    from trex_paxos.cli.wrapper.job import Job
    from trex_paxos.client.base import keeper_of
    from trex_paxos.client.locks import hold, holder_text

    ttl_ms = round(ttl * 1000)
    kill_after_s = min(KILL_AFTER_S, ttl) if kill_after is None else kill_after
    pid = os.getpid()  # a signal must go to this process, not to the keeper, which holds the lock

    def claim(client: Client) -> AbstractAsyncContextManager[HeldClaim]:
        return hold(
            client,
            keeper_of(client),
            kind,
            name,
            value=holder_text(client, pid) if value is None else value,
            permits=permits,
            ttl_ms=ttl_ms,
            deadline_s=deadline,
            # Otherwise the next holder would start while the command is still shutting down.
            stop_s=kill_after_s if math.isfinite(kill_after_s) else 0.0,
        )

    raise typer.Exit(run_job(call, Job(name, command, kill_after_s, leave_background), claim))


lease_app = typer.Typer(
    help=(
        "Grant, renew and revoke leases. When a lease expires, a member that is on it is removed. "
        "A data store's node that has finished joining is marked as down instead."
    ),
    no_args_is_help=True,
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
            help="Keep renewing the lease until Ctrl-C, then revoke it.",
        ),
    ] = False,
) -> None:
    """Grant a lease of TTL seconds. The slot in which it is granted serves as the lease's id and
    fencing token."""
    ttl_ms = round(ttl * 1000)
    if not keep:
        done = await client.grant(ttl_ms)
        call.show([{"lease": done.slot, "ttl_ms": ttl_ms}])
        return
    from trex_paxos.runtime.output.logs import queue_log

    outlast_hangup()
    queue_log()
    try:
        async with client.lease(ttl_ms) as held:
            call.show([{"lease": held.id, "ttl_ms": ttl_ms}])
            await _until_signal(held.lost)
            held.ensure()
    except ValueError as error:
        end(REFUSED, str(error))


async def _until_signal(lost: LostEvent) -> None:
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
    """End a lease now. Members that depend on it leave. The lease of a running node of a data store
    cannot be revoked: stop the node."""
    done = await client.revoke(lease)
    return [{"lease": lease, "slot": done.slot}]


@lease_app.command("list")
@on_cluster(only_reads=True)
async def lease_list(client: Client, call: Call) -> None:
    """List the leases."""
    rows: Rows = [{"lease": lease.id, "ttl_ms": lease.ttl_ms} for lease in await client.leases()]
    say_read_limit(client)
    call.show(rows, "There are no leases")
