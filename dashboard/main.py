"""The entry point of ``trex-dash``, which parses the options and checks that the terminal is
usable.

The exit code is 0 on success, and 1 for a problem with the configuration, the name, the multicast
group or a recording. It is 2 for a usage error or a missing terminal, and 3 if the disk or the
DuckDB file fails, or if a slot needs a newer feature level.
"""

from __future__ import annotations

import functools
import gc
import logging
import os
import socket
import sys
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import AbstractAsyncContextManager, ExitStack, asynccontextmanager, contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Final, NoReturn

import typer

from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.health.fmt import visible
from trex_paxos.runtime.identity.cluster_file import (
    ADMIN,
    credentials_folder,
    read_cluster,
    reading_credentials,
)
from trex_paxos.runtime.output.help import PlainCommand
from trex_paxos.runtime.system import files
from trex_paxos.version import VERSION

if TYPE_CHECKING:
    from trex_paxos.dashboard.actions import Act
    from trex_paxos.dashboard.feed import Feed

REFUSED: Final = 1
USAGE: Final = 2
BROKEN: Final = 3
MEMORY_MARGIN_BYTES: Final = 2 << 30
"""The memory that the process may map beyond the initial size, for screen, state and queries."""
GC_OBJECTS: Final = 50_000
"""New objects between two garbage collections. Long-lived objects are frozen at the start."""
HOST_CHARS_MAX: Final = 64
DRIVER_VARIABLE: Final = "TEXTUAL_DRIVER"
"""The environment variable that is set if a browser (``textual-serve``) or another driver shows the
screen in place of a terminal."""
DEFAULT_THEME: Final = "textual-dark"

app = typer.Typer(
    help="Ballots and leadership of a TRex cluster at a glance.",
    pretty_exceptions_enable=False,
    context_settings={"help_option_names": ["-h", "--help"]},
)


def _print_version(asked: bool) -> None:
    if asked:
        print(f"trex-dash {VERSION}", flush=True)
        raise typer.Exit


@app.command(cls=PlainCommand)
def dash(
    config: Annotated[
        Path | None,
        typer.Option(
            "--config", envvar="TREX_CONFIG", help="The cluster file (default: cluster.toml)."
        ),
    ] = None,
    name: Annotated[
        str | None,
        typer.Option(
            "--name",
            envvar="TREX_DASH_NAME",
            help="The dashboard's name as a listener (default: dash-HOST-PID; with --dir: "
            "dash-HOST).",
        ),
    ] = None,
    directory: Annotated[
        Path | None,
        typer.Option(
            "--dir",
            envvar="TREX_DASH_DIR",
            help="Keep the dashboard's DuckDB store in this directory, and fetch all history that "
            "the voters have (default: a temporary store with only the recent history).",
        ),
    ] = None,
    record: Annotated[
        Path | None,
        typer.Option(
            "--record",
            envvar="TREX_DASH_RECORD",
            help="Record everything that the dashboard receives to this new file.",
        ),
    ] = None,
    replay: Annotated[
        Path | None,
        typer.Option(
            "--replay",
            envvar="TREX_DASH_REPLAY",
            help="Replay this recording instead of showing the live cluster.",
        ),
    ] = None,
    speed: Annotated[
        float | None,
        typer.Option(
            "--speed",
            envvar="TREX_DASH_SPEED",
            min=0,
            max=1000,
            help="Replay speed as a multiple of real time, or 0 to start paused (default: 1).",
        ),
    ] = None,
    at: Annotated[
        float | None,
        typer.Option(
            "--at",
            envvar="TREX_DASH_AT",
            min=0,
            help="Begin a replay at this second.",
        ),
    ] = None,
    credentials: Annotated[
        Path | None,
        typer.Option(
            "--credentials",
            envvar="TREX_CREDENTIALS",
            help="Folder of your certificate and keys (default: credentials/admin beside the "
            "cluster file).",
        ),
    ] = None,
    admin: Annotated[
        bool,
        typer.Option(
            "--admin",
            envvar="TREX_DASH_ADMIN",
            help="Allow actions: hand leadership over, take a snapshot, drain a member, revoke a "
            "lease.",
        ),
    ] = False,
    theme: Annotated[
        str,
        typer.Option(
            "--theme", envvar="TREX_DASH_THEME", help="Colours, such as textual-light or nord."
        ),
    ] = DEFAULT_THEME,
    version: Annotated[
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version."),
    ] = False,
) -> None:
    """Show the cluster live until q is pressed. The dashboard runs as a listener."""
    del version
    if replay is None and not (speed is None and at is None):
        _end(USAGE, "--speed and --at apply only to a replay. Choose a recording with --replay")
    if replay is not None and record is not None:
        _end(USAGE, "--record and --replay: a replay is recorded already, so omit one of them")
    if replay is not None and admin:
        _end(
            USAGE,
            "--admin does not work with --replay, because a recording cannot be changed. Omit one.",
        )
    known = themes()
    if theme not in known:
        _end(USAGE, f"--theme {theme}: there is no such theme. Choose one of {', '.join(known)}")
    if directory is not None and files.is_standard(directory):
        _end(USAGE, "--dir: `-` is standard input or output, and a folder is needed here")
    piped = files.is_standard(replay or config or Path())
    why = no_terminal(keys_from_stdin=not piped)
    if why:
        _end(USAGE, why)
    from trex_paxos.listeners.sql.memory import use_frugal_allocators

    use_frugal_allocators()
    try:
        with _place(directory) as place, ExitStack() as streams:
            act: Act | None = None
            if replay is not None:
                replay = streams.enter_context(_recording(replay))
                opened = _replayed(replay, place, 1.0 if speed is None else speed, at or 0.0)
            else:
                cluster, base = read_cluster(config)
                if admin:
                    folder = credentials_folder(base, credentials, ADMIN)
                else:
                    folder = reading_credentials(base, credentials)
                called = name or default_name(kept=directory is not None)
                record = record and _opened_early(record, streams)
                opened = _live(cluster, folder, called, place, record, kept=directory is not None)
                act = performer(folder) if admin else None
            if piped and sys.stderr.isatty():
                os.dup2(sys.stderr.fileno(), 0)  # read key presses from the screen's terminal
            show(opened, act=act, theme=theme)
    except Exception as error:  # noqa: BLE001 - reported in one line, or raised again
        _end(*told(error))


# --- what the demo uses too -------------------------------------------------------------------


def no_terminal(*, keys_from_stdin: bool = True) -> str:
    """Why the dashboard cannot be shown here; "" if the terminal is suitable. Without
    ``keys_from_stdin``, standard input need not be a terminal."""
    if os.environ.get(DRIVER_VARIABLE):
        return ""
    if not ((not keys_from_stdin or sys.stdin.isatty()) and sys.stderr.isatty()):
        return (
            "the dashboard needs a terminal for keyboard input (stdin) and for its screen "
            "(stderr). Without one, use `trex doctor` or `trex status`"
        )
    if os.environ.get("TERM", "dumb") == "dumb":
        return (
            "the terminal type does not support the dashboard "
            f"(TERM={os.environ.get('TERM', '')}): set TERM, or use `trex doctor` and `trex "
            "status`"
        )
    return ""


def themes() -> tuple[str, ...]:
    """The names that ``--theme`` takes."""
    from textual.theme import BUILTIN_THEMES

    return tuple(BUILTIN_THEMES)


def default_name(*, kept: bool) -> str:
    """The dashboard's default name as a listener.

    The name includes the process id, unless the listener's DuckDB file is ``kept`` and so needs the
    same name at the next start.
    """
    host = "".join(each for each in socket.gethostname() if each.isascii() and each.isprintable())
    name = f"dash-{host[:HOST_CHARS_MAX] or 'here'}"
    return name if kept else f"{name}-{os.getpid()}"


def show(
    opened: Callable[[], AbstractAsyncContextManager[Feed]],
    *,
    act: Act | None = None,
    theme: str = DEFAULT_THEME,
) -> None:
    """Show the feed that ``opened`` opens, until the operator quits. ``act`` performs an admin's
    actions. Without ``act`` the dashboard is read-only.

    Raises any error of opening the feed. The process must have called ``use_frugal_allocators``
    first.
    """
    from trex_paxos.dashboard.app import run

    # Keep log messages off the dashboard's screen.
    logging.getLogger().addHandler(logging.NullHandler())
    try:
        run(lambda: _frugal(opened()), admin=act is not None, act=act, theme=theme)
    finally:
        gc.unfreeze()  # else DuckDB complains that its objects outlive the module


@asynccontextmanager
async def _frugal(opened: AbstractAsyncContextManager[Feed]) -> AsyncIterator[Feed]:
    """Open a feed, then limit the process's memory and make garbage collections rare."""
    from trex_paxos.listeners.sql.memory import contain_memory

    async with opened as feed:
        contain_memory(MEMORY_MARGIN_BYTES)
        gc.collect()
        gc.freeze()
        gc.set_threshold(GC_OBJECTS, 20, 50)
        yield feed


def told(error: BaseException) -> tuple[int, str]:
    """The exit code and message for the error that ended the dashboard. Raises ``error`` if it is a
    bug."""
    from trex_paxos.core.machine import TooOld
    from trex_paxos.core.stream.proof import ContradictionError
    from trex_paxos.dashboard.recording import RecordingError
    from trex_paxos.listeners.source.network import SourceError
    from trex_paxos.listeners.store.file import StoreError

    match error:
        case ConfigError() | SourceError() | RecordingError():
            return REFUSED, (isinstance(error, OSError) and error.strerror) or str(error)
        case StoreError() | TooOld() | ContradictionError() | OSError():
            return BROKEN, str(error)
        case _:
            raise error


# --- which feed -------------------------------------------------------------------------------


def performer(credentials: Path) -> Act:
    """A function that performs an admin's actions with ``credentials``."""
    from trex_paxos.dashboard.actions import perform

    return functools.partial(perform, credentials)


def _live(
    cluster: ClusterConfig,
    credentials: Path,
    name: str,
    place: Path,
    record: Path | None,
    *,
    kept: bool,
) -> Callable[[], AbstractAsyncContextManager[Feed]]:
    from trex_paxos.dashboard.feed import open_feed

    return lambda: open_feed(
        cluster, credentials, name=name, directory=place, record=record, only_recent=not kept
    )


def _replayed(
    recording: Path, place: Path, speed: float, at_s: float
) -> Callable[[], AbstractAsyncContextManager[Feed]]:
    from trex_paxos.dashboard.replay import open_replay

    at_ms = round(min(at_s, 1e12) * 1000)
    return lambda: open_replay(recording, directory=place, speed=speed, at_ms=at_ms)


@contextmanager
def _recording(path: Path) -> Iterator[Path]:
    """A path from which the recording can be read more than once. Raises ``RecordingError`` if
    ``path`` cannot be read."""
    from trex_paxos.dashboard.recording import RecordingError

    name = files.input_name(path)
    with ExitStack() as stack:
        try:
            copy = stack.enter_context(files.rereadable(path))
        except OSError as error:
            raise RecordingError(f"cannot read {name}: {error.strerror}") from error
        try:
            yield copy
        except RecordingError as error:
            raise RecordingError(str(error).replace(str(copy), name)) from error


def _opened_early(record: Path, streams: ExitStack) -> Path:
    """Open ``record`` now if it is a pipe. Returns the path to record to: that of the open pipe,
    which ``streams`` closes, or else ``record``. Raises :class:`ConfigError` if the pipe cannot be
    opened.

    Opening a pipe waits for a reader, and Ctrl-C works only until the screen is shown.
    """
    try:
        stream = files.open_stream(record)
    except OSError as error:
        name = files.output_name(record)
        raise ConfigError(f"cannot record to {name}: {error.strerror}") from error
    if stream is not None:
        streams.callback(os.close, stream)
    return record if stream is None else Path(f"/dev/fd/{stream}")


@contextmanager
def _place(directory: Path | None) -> Iterator[Path]:
    """The directory for the listener's DuckDB file: ``directory``, or a temporary one. A temporary
    directory is removed after the block. Raises :class:`ConfigError` if none can be made."""
    if directory is not None:
        yield directory
        return
    try:
        temporary = tempfile.TemporaryDirectory(prefix="trex-dash-", ignore_cleanup_errors=True)
    except OSError as error:
        raise ConfigError(
            f"no temporary folder can be made ({error.strerror}), and the SQL tab needs one for "
            "its store. Pass a writable directory with --dir"
        ) from error
    with temporary as place:
        yield Path(place)


def _end(code: int, text: str) -> NoReturn:
    typer.echo(f"trex-dash: {visible(text)}", err=True)
    raise typer.Exit(code)


def main() -> None:
    """Entry point of the console script."""
    if sys.flags.optimize:
        sys.exit("trex-dash: refuses to run under python -O: it relies on assertions")
    try:
        app(prog_name="trex-dash")
    except OSError as error:  # such as a full disk under the output
        files.drop_output()
        print(f"trex-dash: I/O error: {error.strerror or error}", file=sys.stderr)
        sys.exit(BROKEN)
