"""Commands that show TRex at work: ``trex import``, ``trex demo`` and ``trex dev``."""

from __future__ import annotations

import time
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, Protocol

import typer

from trex_paxos.cli.common import (
    INTERRUPTED,
    NO_QUORUM,
    REFUSED,
    USAGE,
    Call,
    ListenerDirectory,
    ListenerName,
    end,
    listener_socket,
    listener_sockets,
    on_cluster,
    reports_errors,
    show,
)
from trex_paxos.runtime.processes.replay_options import AcceptEditedCommands, AcceptNewResults

if TYPE_CHECKING:
    from trex_paxos.cli.importers.common import Imported, Told

app = typer.Typer()

IMPORT_DEADLINE_S: Final = 30.0
"""Default deadline for each row of an import, in seconds. This is longer than any election."""


class Replay(Protocol):
    """An import function whose cluster and source arguments are already bound."""

    async def __call__(self, *, in_flight_max: int, deadline_s: float, told: Told) -> Imported:
        """Import what is not imported yet. ``told`` is called with the number of acknowledged rows
        or commits, and their total."""


@app.command("import")
@on_cluster(deadline=IMPORT_DEADLINE_S)
def import_(
    call: Call,
    file: Annotated[
        Path,
        typer.Argument(
            metavar="FILE",
            help="The file to import. It may be compressed with gzip or xz. Use `-` to read from "
            "standard input.",
        ),
    ],
    format_: Annotated[
        str | None,
        typer.Option(
            "--format",
            envvar="TREX_FORMAT",
            help="Format of the file: google-machine-events or conftool. Required.",
        ),
    ] = None,
    in_flight: Annotated[
        int,
        typer.Option(
            "--in-flight",
            envvar="TREX_IN_FLIGHT",
            min=1,
            max=1024,
            help="Maximum number of unacknowledged rows or commits.",
        ),
    ] = 256,
    listener: ListenerName = None,
    directory: ListenerDirectory = None,
) -> None:
    """Replay a public data set as a test load (for your own keys, use `trex config import`).

    The file has Google's machine events, or commits of Wikimedia's conftool. The whole file is
    checked before anything is sent. If the import is interrupted, the same command continues
    without repeating or losing a row, even if the file was corrected or has grown.
    """
    from trex_paxos.cli.importers import common, conftool, machine_events

    if format_ not in common.FORMATS:
        end(
            USAGE,
            f"--format must be {' or '.join(common.FORMATS)}. This command replays research "
            "traces. To load your own keys, use `trex config import` or `trex config apply`",
        )
    cluster, base = call.read_cluster()
    credentials = call.credentials_folder(base)
    unit = "commit" if format_ == "conftool" else "row"
    name = "standard input" if str(file) == "-" else str(file)
    replay: Replay
    try:
        with common.readable(file) as path:
            if format_ == "conftool":
                history = conftool.examine(path, name)
                replay = partial(conftool.import_history, cluster, credentials, history)
            else:
                source = machine_events.examine(path, name)
                replay = partial(machine_events.import_file, cluster, credentials, source)
            imported = _import(replay, in_flight, call.deadline_s, unit)
    except common.ImportRefusedError as error:
        end(REFUSED, str(error))
    except common.ImportStoppedError as error:
        end(NO_QUORUM, str(error))
    except KeyboardInterrupt:
        end(
            INTERRUPTED,
            "interrupted. Run the same command again to continue without repeating or losing a "
            f"{unit}",
        )
    sent = imported.rows - imported.first_row + 1
    again = f", {sent} of them now" if imported.first_row > 1 else ""
    rows = f"1 {unit} is" if imported.rows == 1 else f"{imported.rows} {unit}s are"
    typer.echo(f"{rows} imported{again}", err=True)
    if directory is not None or listener is not None:
        sockets = [listener_socket(call, listener, directory)]
    else:
        sockets = listener_sockets(base)
    _import_summary(sockets, imported.last_slot, call.as_json)


def _import(replay: Replay, in_flight: int, deadline_s: float, unit: str) -> Imported:
    """Run the import ``replay`` with at most ``in_flight`` unanswered commands, show the progress,
    and return the import's result. ``unit`` names what is counted: "row" or "commit"."""
    import anyio
    from rich.console import Console
    from rich.progress import (
        BarColumn,
        MofNCompleteColumn,
        Progress,
        TextColumn,
        TimeElapsedColumn,
        TimeRemainingColumn,
    )

    progress = Progress(
        TextColumn("{task.description}"),
        BarColumn(),
        MofNCompleteColumn(),
        TextColumn("{task.fields[rate]}"),
        TimeElapsedColumn(),
        TextColumn("left"),
        TimeRemainingColumn(),
        console=Console(stderr=True),
    )
    with progress:
        task = progress.add_task("importing", total=None, rate="")
        clock = _Rate(unit)

        def report_progress(done: int, rows: int) -> None:
            if clock.due(done) or done == rows:
                progress.update(task, completed=done, total=rows, rate=clock.text(done))

        async def run() -> Imported:
            return await replay(
                in_flight_max=in_flight, deadline_s=deadline_s, told=report_progress
            )

        return anyio.run(run)


class _Rate:
    """Measures rows per second since the first report, updated at most ten times a second."""

    def __init__(self, unit: str) -> None:
        self._unit = unit
        self._began: tuple[float, int] | None = None
        self._next_s = 0.0

    def due(self, done: int) -> bool:
        now_s = time.monotonic()
        if self._began is None:
            self._began = (now_s, done)
        if now_s < self._next_s:
            return False
        self._next_s = now_s + 0.1
        return True

    def text(self, done: int) -> str:
        if self._began is None:
            return ""
        began_s, first = self._began
        took_s = time.monotonic() - began_s
        return f"{(done - first) / took_s:.0f} {self._unit}s/s" if took_s > 0.2 else ""


SUMMARY: Final = (
    "SELECT (SELECT count(*) FROM members) AS members, "
    "(SELECT count(*) FROM history WHERE kind = 'member') AS member_changes, "
    "(SELECT max(slot) FROM commits) AS slot"
)


def _import_summary(sockets: list[Path], slot: int, as_json: bool) -> None:
    """Print a summary of the tables of the first listener that answers, as of ``slot`` or later. If
    no listener answers, say so on stderr."""
    from trex_paxos.listeners.sql.queries import SqlError
    from trex_paxos.listeners.sql.unix_socket import query_socket

    for path in sockets:
        try:
            result = query_socket(path, SUMMARY, deadline_ms=30_000, at_least_slot=slot)
        except SqlError as error:
            typer.echo(
                f"Listener {path.parent.name} did not answer: {str(error).splitlines()[0]}",
                err=True,
            )
            continue
        typer.echo(f"SQL at listener {path.parent.name}, as of slot {result.slot}:", err=True)
        show([dict(zip(result.columns, row, strict=True)) for row in result.rows], as_json)
        return
    typer.echo(
        "No listener runs beside the cluster file, so there is no summary (`trex-listener run`)",
        err=True,
    )


@app.command()
@reports_errors
def demo(
    voters: Annotated[int, typer.Option("--voters", envvar="TREX_VOTERS", help="3, 5 or 7.")] = 5,
    members: Annotated[
        int,
        typer.Option(
            "--members", envvar="TREX_MEMBERS", min=1, help="Servers to register, at least 2."
        ),
    ] = 3,
    import_file: Annotated[
        Path | None,
        typer.Option(
            "--import",
            envvar="TREX_IMPORT",
            help="Also replay this trace of Google's machine events.",
        ),
    ] = None,
    keep: Annotated[
        bool,
        typer.Option(
            "--keep", envvar="TREX_KEEP", help="Keep the cluster running until Ctrl-C or SIGTERM."
        ),
    ] = False,
    directory: Annotated[
        Path | None, typer.Option("--dir", envvar="TREX_DIR", help="Keep all files in this folder.")
    ] = None,
    dash: Annotated[
        bool, typer.Option("--dash", envvar="TREX_DASH", help="Show the cluster in the dashboard.")
    ] = False,
    store: Annotated[
        bool,
        typer.Option(
            "--store",
            envvar="TREX_DEMO_STORE",
            help="Also show the data store add-on, as --dash always does.",
        ),
    ] = False,
) -> None:
    """Start a local cluster, and show how it survives lost packets and killed processes."""
    from trex_paxos.cli.demo.scenario import demo as run_demo
    from trex_paxos.cli.demo.scenario import demo_on_screen
    from trex_paxos.runtime.system.files import input_name, rereadable

    with ExitStack() as copies:
        if import_file is not None:
            try:
                import_file = copies.enter_context(rereadable(import_file))
            except OSError as error:
                end(REFUSED, f"{input_name(import_file)} cannot be read: {error.strerror}")
        if dash:
            raise typer.Exit(demo_on_screen(voters, members, import_file, directory))
        raise typer.Exit(run_demo(voters, members, import_file, keep, directory, store))


@app.command()
@reports_errors
def dev(
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            envvar="TREX_DEV_DIR",
            help="Keep the data in this directory, and reuse it next time. A new cluster can be "
            "used as soon as DIR/cluster.toml exists.",
        ),
    ] = None,
    voters: Annotated[
        int | None,
        typer.Option("--voters", envvar="TREX_VOTERS", help="1, 3, 5 or 7 (default: 1)."),
    ] = None,
    service: Annotated[
        str | None,
        typer.Option(
            "--service",
            envvar="TREX_SERVICE",
            metavar="MODULE:CLASS",
            help="Replicate this class too, at its highest level. Raising the level above 1 adds "
            "about 5 s to the start.",
        ),
    ] = None,
    etcd_port: Annotated[
        int,
        typer.Option(
            "--etcd-port",
            envvar="TREX_DEV_ETCD_PORT",
            min=1,
            max=65535,
            help="Serve etcd's API on this port if it is free, and otherwise on another.",
        ),
    ] = 2379,
    check_state: Annotated[
        bool,
        typer.Option(
            "--check-state/--no-check-state",
            envvar="TREX_DEV_CHECK_STATE",
            help="While the service's state is small, check after each command that a snapshot "
            "can restore the state, and fail a call whose outcome depends on a clock or "
            "randomness.",
        ),
    ] = True,
    accept_new_results: AcceptNewResults = False,
    accept_edited_commands: AcceptEditedCommands = False,
) -> None:
    """Run a local cluster for development, until Ctrl-C.

    It has a voter, a listener with SQL, HTTP and etcd's API, and an agent whose socket is
    DIR/http.sock. Everything runs on loopback, on free ports. Without --dir nothing is left of the
    cluster afterwards.
    """
    from trex_paxos.admin.cluster_init import VOTER_COUNTS
    from trex_paxos.cli.dev.run import DevFailedError, run_dev

    if voters not in (None, *VOTER_COUNTS):
        end(USAGE, f"--voters must be 1, 3, 5 or 7, not {voters}")
    try:
        run_dev(
            directory,
            voters,
            service,
            etcd_port,
            check_state=check_state,
            accept_new_results=accept_new_results,
            accept_edited_commands=accept_edited_commands,
        )
    except DevFailedError as error:
        end(REFUSED, str(error))
