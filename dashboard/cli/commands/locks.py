"""Commands for locks and elections: ``trex lock``, ``trex elect`` and ``trex locks``."""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final

import typer

from trex_paxos.dashboard.cli.common import (
    NO_QUORUM,
    USAGE,
    Call,
    end,
    on_cluster,
)

if TYPE_CHECKING:
    from trex_paxos.voters.client import Client
    from trex_paxos.voters.client.locks import HeldClaim

app = typer.Typer()

LOST: Final = 118
"""Exit code: the lock was lost while the command ran."""
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127
SIGNALLED: Final = 128
"""The exit code of a command that a signal ended is this plus the number of the signal."""
PR_SET_PDEATHSIG: Final = 1
VARIABLE: Final = "TREX_FENCING_TOKEN"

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
        help="Seconds that others must wait if this machine fails.",
    ),
]


@app.command()
@on_cluster(deadline=None, json=False)
def lock(call: Call, name: Name, command: Command, deadline: Wait = None, ttl: Ttl = 10.0) -> None:
    """Run a command while holding the lock NAME. Waiting clients get the lock in request order.

    COMMAND finds its fencing token in TREX_FENCING_TOKEN. SIGINT and SIGTERM are forwarded to it,
    and without a terminal to its whole process group. The lock is released when COMMAND ends.

    Exit code: that of COMMAND. 118: the lock was lost, and COMMAND was sent SIGTERM. 4: COMMAND was
    not started, because the lock was not free in time or too few voters answer.
    """
    ttl_ms = round(ttl * 1000)
    _run(call, command, lambda client: client.lock(name, ttl_ms=ttl_ms, deadline_s=deadline))


@app.command()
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
) -> None:
    """Run a command as the elected leader for NAME. The next candidate takes over when the command
    ends or this machine fails.

    TREX_FENCING_TOKEN, signals and exit codes are as for `trex lock`.
    """
    import socket

    ttl_ms = round(ttl * 1000)
    shown = socket.gethostname() if value is None else value
    _run(
        call,
        command,
        lambda client: client.election(name, shown, ttl_ms=ttl_ms, deadline_s=deadline),
    )


@app.command()
@on_cluster()
async def locks(
    client: Client, call: Call, prefix: Annotated[str, typer.Argument(metavar="[PREFIX]")] = ""
) -> None:
    """List the holders of locks and elections, and the waiting clients in order."""
    import msgspec

    found = [*await client.locks(prefix), *await client.elections(prefix)]
    rows = [msgspec.structs.asdict(claim) for claim in found]
    for row in rows:
        row["claim"], row["waiting"] = row.pop("id"), not row["token"]
        row["token"] = row["token"] or None  # as in SQL
    columns = ("kind", "name", "claim", "value", "lease", "shared", "permits", "token")
    ordered = [{each: row[each] for each in (*columns, "waiting")} for row in rows]
    call.show(ordered, "Nobody holds a lock or an election")


def _run(
    call: Call,
    command: list[str],
    hold: Callable[[Client], AbstractAsyncContextManager[HeldClaim]],
) -> None:
    """Run ``command`` while holding a lock or an election, and exit with its exit code."""
    from trex_paxos.voters.client import Fenced, NotGranted

    code = 0

    async def work(client: Client) -> None:
        nonlocal code
        code = await _while_held(hold(client), command, call.exported)

    try:
        call.run(work)
    except NotGranted as error:
        end(NO_QUORUM, f"{error}. The command was not started")
    except Fenced:
        raise typer.Exit(LOST) from None
    except ValueError as error:  # --ttl is below the minimum that the cluster file sets
        end(USAGE, f"{error}. The command was not started")
    raise typer.Exit(code)


async def _while_held(
    hold: AbstractAsyncContextManager[HeldClaim], command: list[str], variables: dict[str, str]
) -> int:
    """Wait for ``hold``, run ``command`` and return its exit code as a shell would. A signal ends
    the wait, or is passed on. Raises Fenced after the command if the hold was lost meanwhile."""
    import asyncio

    import anyio

    process: subprocess.Popen[bytes] | None = None
    alone = not _has_terminal()
    stopped = 0
    waiting = anyio.CancelScope()

    def take(number: int) -> None:
        nonlocal stopped
        if process is None:
            stopped = number
            waiting.cancel()
        elif alone or number != signal.SIGINT:
            _send(process, number, alone=alone)

    loop = asyncio.get_running_loop()
    for number in (signal.SIGINT, signal.SIGTERM):
        loop.add_signal_handler(number, take, number)
    with waiting:
        async with hold as held:
            process = _start(command, {**variables, VARIABLE: str(held.token)}, alone=alone)
            try:
                await anyio.to_thread.run_sync(process.wait, abandon_on_cancel=True)
            except asyncio.CancelledError:
                typer.echo(f"trex: {held.name!r} was lost. The command gets SIGTERM", err=True)
                _send(process, signal.SIGTERM, alone=alone)
                await anyio.to_thread.run_sync(process.wait)
                raise
    if process is None:
        typer.echo("trex: stopped while it waited. The command was not started", err=True)
        return SIGNALLED + stopped
    code = process.returncode
    return SIGNALLED - code if code < 0 else code


def _send(process: subprocess.Popen[bytes], number: int, *, alone: bool) -> None:
    """Send a signal to the command, or to its whole process group if it has its own."""
    if not alone:
        process.send_signal(number)
    elif process.poll() is None:
        os.killpg(process.pid, number)


def _start(
    command: list[str], variables: dict[str, str], *, alone: bool
) -> subprocess.Popen[bytes]:
    """Start the command, in its own process group if ``alone``. The kernel sends it SIGTERM if this
    process is killed, because the lease is then no longer renewed."""
    import ctypes

    libc = ctypes.CDLL(None)
    try:
        return subprocess.Popen(
            command,
            env={**os.environ, **variables},
            process_group=0 if alone else None,
            preexec_fn=lambda: libc.prctl(PR_SET_PDEATHSIG, signal.SIGTERM),  # noqa: PLW1509
        )
    except OSError as error:
        code = NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
        end(code, f"{command[0]} cannot be started: {error.strerror}")


def _has_terminal() -> bool:
    """Whether this process is in the foreground of a terminal. If so, the command must stay in the
    same process group to read from it. Ctrl-C then reaches both, and must not be forwarded."""
    try:
        with Path("/dev/tty").open("rb") as terminal:
            return os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
    except OSError:
        return False
