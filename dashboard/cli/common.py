"""What the verbs of ``trex`` share: options, clients, values, errors as one line and a code."""

from __future__ import annotations

import errno
import functools
import inspect
import os
import sys
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Annotated, Final, NoReturn, ParamSpec

import anyio
import typer

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import text_or_bytes
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.runtime.cluster_file import ADMIN, credentials_folder, read_cluster
from trex_paxos.voters.client import (
    Client,
    Fenced,
    NoQuorum,
    OutcomeUnknown,
    TrexError,
    Unavailable,
    connect,
)

REFUSED: Final = 1
USAGE: Final = 2
BROKEN: Final = 3
NO_QUORUM: Final = 4
UNKNOWN: Final = 5
INTERRUPTED: Final = 130
SOCKET: Final = "sql.sock"
DEADLINE: Final = 5.0
STANDARD_INPUT: Final = "-"

P = ParamSpec("P")

Key = Annotated[str, typer.Argument(metavar="KEY")]
Config = Annotated[
    Path | None,
    typer.Option(
        "--config", envvar="TREX_CONFIG", help="The cluster file (default: cluster.toml)."
    ),
]
Credentials = Annotated[
    Path | None,
    typer.Option(
        "--credentials",
        envvar="TREX_CREDENTIALS",
        help="Folder of your certificate and keys (default: credentials/admin beside the cluster "
        "file).",
    ),
]
Json = Annotated[
    bool, typer.Option("--json", envvar="TREX_JSON", help="Print an array of objects.")
]
Deadline = Annotated[
    float,
    typer.Option(
        "--deadline", envvar="TREX_DEADLINE", min=0.001, help="Give up after so many seconds."
    ),
]
Local = Annotated[
    bool,
    typer.Option(
        "--local",
        envvar="TREX_LOCAL",
        help="Ask any one voter. Its answer may be older than the newest write.",
    ),
]
FromFile = Annotated[
    Path | None,
    typer.Option("--file", help="Read VALUE from this file, byte for byte."),
]


def end(code: int, text: str) -> NoReturn:
    """Print one line on stderr and exit with ``code``. What steers a terminal is spelled out: some
    of it may come from a voter."""
    from trex_paxos.dashboard.fmt import visible

    typer.echo(f"trex: {visible(text)}", err=True)
    raise typer.Exit(code)


class OutputError(OSError):
    """The output could not be written. What it tells of was done."""


@contextmanager
def output() -> Iterator[None]:
    """Print what the block prints. Raises :class:`OutputError`."""
    try:
        yield
        sys.stdout.flush()
    except OSError as error:
        raise OutputError(error.errno, error.strerror) from error


@contextmanager
def environment(**variables: Path | None) -> Iterator[None]:
    """Set those that are not None as variables of the environment, for the block and the processes
    it starts."""
    given = {name: str(path) for name, path in variables.items() if path is not None}
    before = {name: os.environ.get(name) for name in given}
    os.environ.update(given)
    try:
        yield
    finally:
        for name, value in before.items():
            if value is None:
                del os.environ[name]
            else:
                os.environ[name] = value


def help_of(verb: Callable[..., None]) -> str:
    """The help that the docstring of a verb is, with each paragraph on one line, for the terminal
    to break."""
    paragraphs = (inspect.getdoc(verb) or "").split("\n\n")
    return "\n\n".join(" ".join(each.split()) for each in paragraphs)


def reports_errors(verb: Callable[P, None]) -> Callable[P, None]:
    """Turn the errors that end a verb into one line and an exit code. A verb that takes
    ``--config`` also takes ``--credentials``."""

    verb.__doc__ = help_of(verb)

    @functools.wraps(verb)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        credentials = kwargs.pop("credentials", None)
        try:
            with environment(
                TREX_CREDENTIALS=credentials if isinstance(credentials, Path) else None
            ):
                try:
                    verb(*args, **kwargs)
                finally:
                    with output():
                        pass
        except ConfigError as error:
            end(REFUSED, str(error))
        except OutcomeUnknown as error:
            advice = "Check the state before you repeat the command"
            end(UNKNOWN, f"outcome unknown: {error.summary}. {advice}")
        except (NoQuorum, Unavailable) as error:
            end(NO_QUORUM, f"{_words(error)}: {error}")
        except Fenced as error:
            end(REFUSED, f"lease lost: {error}")
        except TrexError as error:
            end(REFUSED, str(error))
        except OverflowError:
            end(USAGE, "A number in the command has more than 64 bits")
        except UnicodeEncodeError:
            end(USAGE, "An argument is not text in UTF-8")
        except KeyboardInterrupt:
            raise typer.Exit(INTERRUPTED) from None
        except OSError as error:
            # Python tries to write the rest of the output when it ends, and would fail.
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
            if error.errno == errno.EPIPE:
                raise typer.Exit(0) from None
            what = "I/O error"
            if isinstance(error, OutputError):
                what = "The command was carried out, but its output could not be written"
            end(BROKEN, f"{what}: {error.strerror or error}")

    signature = inspect.signature(verb, eval_str=True)
    if "config" in signature.parameters:
        parameters = list(signature.parameters.values())
        parameters.append(
            inspect.Parameter(
                "credentials", inspect.Parameter.KEYWORD_ONLY, default=None, annotation=Credentials
            )
        )
        run.__signature__ = signature.replace(parameters=parameters)  # type: ignore[attr-defined]
        run.__annotations__ = {each.name: each.annotation for each in parameters}
    return run


def given_text(what: str, text: str | None) -> str | None:
    """As :func:`given_value`, of an argument that must be text."""
    value = given_value(what, text)
    if isinstance(value, bytes):
        end(REFUSED, f"{what} is not text in UTF-8")
    return value


def given_value(what: str, text: str | None, file: Path | None = None) -> str | bytes | None:
    """What an argument means: itself, or standard input if it is ``-``, or the content of
    ``--file``; bytes if that is not text in UTF-8. Nothing is added or removed. ``what`` is the
    name of the argument."""
    if text is not None and file is not None:
        end(USAGE, f"Give {what} or --file, not both")
    if file is None and text != STANDARD_INPUT:
        return text
    if file is None or str(file) == STANDARD_INPUT:
        if sys.stdin is None:
            end(USAGE, f"{what} cannot be read: standard input is closed")
        if sys.stdin.isatty():
            typer.echo(f"Type {what}. End it with Ctrl-D at the beginning of a line.", err=True)
        source, data = "standard input", sys.stdin.buffer.read(COMMAND_BYTES_MAX + 1)
    else:
        try:
            with file.open("rb") as opened:
                source, data = str(file), opened.read(COMMAND_BYTES_MAX + 1)
        except OSError as error:
            end(REFUSED, f"{file} cannot be read: {error.strerror or error}")
    if len(data) > COMMAND_BYTES_MAX:
        end(
            REFUSED,
            f"{source} is too large: a value has at most {COMMAND_BYTES_MAX} bytes. Split it, or "
            "store the place of the file instead",
        )
    return text_or_bytes(data)


def alone(context: typer.Context) -> bool:
    """Whether a group of verbs was called without one of them. With one, options come after it."""
    if context.invoked_subcommand is None:
        return True
    for name in context.params:
        source = context.get_parameter_source(name)
        if source is not None and source.name == "COMMANDLINE":
            option = "--json" if name == "as_json" else f"--{name}"
            verb = f"{context.info_name} {context.invoked_subcommand}"
            end(USAGE, f"Put {option} after the subcommand: `trex {verb} ... {option}`")
    return False


def _words(error: NoQuorum | Unavailable) -> str:
    return "no quorum" if isinstance(error, NoQuorum) else "unavailable"


def with_client(
    config: Path | None,
    deadline_s: float,
    work: Callable[[Client], Awaitable[None]],
    became: Callable[[bool], str] | None = None,
) -> None:
    """Run ``work`` with a client of the cluster. Interrupted by Ctrl-C, say what became of it: what
    ``became`` says, given whether something that was asked for may still happen."""
    cluster, base = read_cluster(config)
    credentials = credentials_folder(base, None, ADMIN)
    left = "Nothing was written" if became is None else became(False)

    async def run() -> None:
        nonlocal left
        async with connect(cluster, credentials, deadline_s=deadline_s) as client:
            try:
                await work(client)
                left = ""
            except anyio.get_cancelled_exc_class():
                if became is not None:
                    left = became(client.driver.uncertain)
                elif client.driver.uncertain:
                    left = (
                        "The command may be applied, now or later. Check the state before you "
                        "repeat it"
                    )
                else:
                    left = "Nothing was written"
                raise

    try:
        anyio.run(run)
    except KeyboardInterrupt:
        end(INTERRUPTED, f"interrupted. {left}" if left else "interrupted")


def show(rows: list[dict[str, object]], as_json: bool, empty: str = "nothing there") -> None:
    """Print rows, as a table or as JSON."""
    from trex_paxos.dashboard.cli import tables

    with output():
        tables.show(rows, as_json, empty)


ListenerName = Annotated[
    str | None,
    typer.Option(
        "--listener",
        envvar="TREX_LISTENER",
        help="Ask this listener: the name of its folder beside the cluster file.",
    ),
]


ListenerDirectory = Annotated[
    Path | None,
    typer.Option("--dir", envvar="TREX_LISTENER_DIR", help="The listener's directory."),
]


def listener_sockets(base: Path) -> list[Path]:
    """The sockets of listeners whose directories are beside the cluster file."""
    return sorted(path for path in base.glob(f"*/{SOCKET}") if path.is_socket())


def listener_socket(config: Path | None, listener: str | None, directory: Path | None) -> Path:
    """The SQL socket of the listener that ``--listener`` or ``--dir`` names, or else of the only
    one beside the cluster file. Raises :class:`ConfigError`."""
    if directory is not None:
        return directory / SOCKET
    _, base = read_cluster(config)
    if listener is not None:
        return base / listener / SOCKET
    found = listener_sockets(base)
    if len(found) != 1:
        names = ", ".join(path.parent.name for path in found)
        what = (
            f"several listeners run in {base}: {names}" if found else f"no listener runs in {base}"
        )
        start = "Name" if found else "Start one (`trex-listener run`), or name"
        raise ConfigError(f"{what}. {start} one with --listener NAME or --dir DIR")
    return found[0]
