"""What every ``trex`` command shares: options, the client, error messages and exit codes.

``trex --help`` imports this module, so anything slow is imported inside the functions.
"""

from __future__ import annotations

import errno
import functools
import inspect
import os
import signal
import sys
from collections.abc import Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple, NoReturn, TypeAlias

import typer

from trex_paxos.runtime.output.log_priority import printed_as_error

if TYPE_CHECKING:
    from trex_paxos.client import Client
    from trex_paxos.client.watch.addresses import PortAddress
    from trex_paxos.core.cluster import ClusterConfig

REFUSED: Final = 1
USAGE: Final = 2
BROKEN: Final = 3
NO_QUORUM: Final = 4
UNKNOWN: Final = 5
CRASHED: Final = 70
INTERRUPTED: Final = 130
SOCKET: Final = "sql.sock"
DEADLINE: Final = 5.0
STANDARD_INPUT: Final = "-"

Rows: TypeAlias = list[dict[str, object]]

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
        "file). If the default folder does not exist, read-only commands use this machine's "
        "own credentials.",
    ),
]
GroupFiles = Annotated[
    list[Path] | None,
    typer.Option(
        "--group",
        envvar="TREX_GROUP",
        metavar="FILE",
        help="The cluster file of a group of a sharded service. Pass it once for each group. In "
        "the environment variable, separate the files with `:`.",
    ),
]
GroupFolders = Annotated[
    list[Path] | None,
    typer.Option(
        "--credentials",
        envvar="TREX_CREDENTIALS",
        metavar="FOLDER",
        help="Folder of your certificate and keys: one for each --group, in the same order "
        "(default: credentials/admin beside each cluster file).",
    ),
]
Json = Annotated[
    bool,
    typer.Option("--json", envvar="TREX_JSON", help="Print JSON. A table is an array of objects."),
]
Deadline = Annotated[
    float,
    typer.Option(
        "--deadline", envvar="TREX_DEADLINE", min=0.001, help="Give up after this many seconds."
    ),
]
RunDeadline = Annotated[
    float | None,
    typer.Option(
        "--deadline",
        envvar="TREX_RING_DEADLINE",
        min=0,
        help="Stop after this many seconds (default: no limit).",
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
ViaPorts = Annotated[
    list[str] | None,
    typer.Option(
        "--via",
        envvar="TREX_VIA",
        metavar="ADDRESS",
        help="Follow a listener's HTTP port, with any certificate: https://HOST:PORT, "
        "http://127.0.0.1:PORT or unix:PATH. Repeat it to fail over. `trex watch` can also follow "
        "an etcd port.",
    ),
]
FromFile = Annotated[
    Path | None,
    typer.Option("--file", help="Read VALUE from this file, byte for byte."),
]


def say(text: str) -> None:
    """Print a message on stderr. Control characters are escaped, because part of the text may come
    from a voter or another user. A failure to write to stderr does not change the exit code.
    """
    from trex_paxos.health.fmt import visible

    with suppress(OSError):
        typer.echo(visible(text), err=True)


def end(code: int, text: str) -> NoReturn:
    """Print one line on stderr and exit with ``code``."""
    with printed_as_error():
        say(f"trex: {text}")
    raise typer.Exit(code)


class OutputError(OSError):
    """The command was carried out, but its output could not be written."""


@contextmanager
def output() -> Iterator[None]:
    """Flush what the block prints. Raises :class:`OutputError` if writing fails."""
    try:
        yield
        sys.stdout.flush()
    except OSError as error:
        raise OutputError(error.errno, error.strerror) from error


@contextmanager
def reader_may_leave() -> Iterator[None]:
    """Continue after the block if the reader of the output has closed the pipe, as `head` does.

    This is for a command whose exit code is an answer. Otherwise a closed pipe ends a command with
    exit code 0.
    """
    try:
        with output():
            yield
    except OutputError as error:
        if error.errno != errno.EPIPE:
            raise
        from trex_paxos.runtime.system.files import drop_output

        drop_output()


def reports_errors[**P](function: Callable[P, None]) -> Callable[P, None]:
    """Decorate a command so that an expected error becomes a one-line message and an exit code."""

    @functools.wraps(function)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        try:
            try:
                function(*args, **kwargs)
            finally:
                with reader_may_leave():
                    pass
        except KeyboardInterrupt:
            raise typer.Exit(INTERRUPTED) from None
        except typer.Exit:
            raise
        except Exception as error:
            exit_if_expected(error)
            raise

    return run


def exit_if_expected(error: Exception) -> None:
    """Exit with a one-line message and an exit code. Returns only if ``error`` is unexpected, and
    so a bug."""
    from trex_paxos.add_ons import AddOnMissingError
    from trex_paxos.core import request_errors as errors
    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.runtime.system.files import drop_output

    match error:
        case errors.OutcomeUnknown():
            advice = "Check the state before you repeat the command"
            end(UNKNOWN, f"outcome unknown: {error.summary}. {advice}")
        case errors.NoQuorum():
            end(NO_QUORUM, f"no quorum: {error}")
        case errors.Unavailable():
            end(NO_QUORUM, f"unavailable: {error}")
        case errors.ResultLost():
            end(BROKEN, f"result lost: {error}")
        case errors.Fenced():
            end(REFUSED, f"lease lost: {error}")
        case ConfigError() | errors.TrexError() | AddOnMissingError():
            end(REFUSED, str(error))
        case OverflowError():
            end(USAGE, "A number in the command has more than 64 bits")
        case UnicodeEncodeError():
            end(USAGE, "An argument is not text in UTF-8")
        case MemoryError():
            end(BROKEN, "Out of memory. Use a smaller file, or make more memory available")
        case OSError():
            drop_output()
            if error.errno == errno.EPIPE:
                raise typer.Exit(0) from None
            what = f"I/O error at {error.filename}" if error.filename else "I/O error"
            if isinstance(error, OutputError):
                what = "The command was carried out, but its output could not be written"
            end(BROKEN, f"{what}: {error.strerror or error}")
        case _:
            pass


class GlobalOptions(NamedTuple):
    """The options before the subcommand. They are the ``obj`` of typer's context."""

    config: Path | None = None
    credentials: Path | None = None


class Call(NamedTuple):
    """The shared options of one call of a command, and access to the cluster that they name."""

    config: Path | None
    credentials: Path | None
    deadline_s: float
    as_json: bool
    exported: dict[str, str]
    """Environment variables that pass these options on to a program that the command starts."""
    has_deadline: bool = False
    """True if the user has given ``deadline_s``, and False if the default applies."""
    groups: tuple[Path, ...] = ()
    folders: tuple[Path, ...] = ()
    """The credentials folders of ``groups`` (the clusters of a sharded service), if the user has
    given any."""
    kept: Rows | None = None
    """Collects the JSON rows instead of stdout, if this call is for one of several groups of a
    sharded service."""
    only_reads: bool = False
    """True if the command changes nothing, so that it may use this machine's credentials."""

    def read_cluster(self) -> tuple[ClusterConfig, Path]:
        """Read the cluster file. Returns the configuration and the file's folder. Raises
        :class:`ConfigError` if the file is missing or invalid.
        """
        from trex_paxos.runtime.identity.cluster_file import read_cluster

        return read_cluster(self.config)

    def credentials_folder(self, base: Path) -> Path:
        """The folder of the user's credentials. ``base`` is the folder of the cluster file."""
        from trex_paxos.runtime.identity.cluster_file import (
            ADMIN,
            credentials_folder,
            reading_credentials,
        )

        if self.only_reads:
            return reading_credentials(base, self.credentials)
        return credentials_folder(base, self.credentials, ADMIN)

    def ports(self, via: list[str]) -> tuple[tuple[PortAddress, ...], Path | None]:
        """The addresses of ``--via``, and the folder of the credentials if one of them has TLS."""
        from trex_paxos.client.watch.addresses import addresses_of
        from trex_paxos.core.cluster import ConfigError

        try:
            addresses = addresses_of(via)
        except ConfigError as error:
            end(USAGE, f"--via: {error}")
        if not any(each.is_tls for each in addresses):
            return addresses, None
        return addresses, self.credentials or self.credentials_folder(self.read_cluster()[1])

    def show(self, rows: Rows, empty: str = "nothing there") -> None:
        """Print rows as a table, or as JSON with ``--json``. In place of a table without rows,
        print ``empty`` on stderr. If ``kept`` is a list, JSON rows are added to that list and not
        printed."""
        if self.as_json and self.kept is not None:
            self.kept.extend(rows)
        else:
            show(rows, self.as_json, empty)

    def explain(self, paragraphs: Iterable[tuple[str, str]]) -> None:
        """Print pairs of a sentence and advice below a table. With ``--json``, print nothing."""
        from trex_paxos.cli import tables

        if not self.as_json:
            with output():
                tables.show_paragraphs(list(paragraphs))

    def run(
        self,
        work: Callable[[Client], Awaitable[Rows | None]],
        interrupted: Callable[[bool], str] | None = None,
    ) -> None:
        """Run ``work`` with a client of the cluster, and print the rows that ``work`` returns.

        After Ctrl-C, exit with a message on the outcome. If given, ``interrupted`` builds that
        message. The argument of ``interrupted`` is True if a command that was sent may still be
        applied.
        """
        import anyio

        from trex_paxos.client import connect
        from trex_paxos.runtime.net.resolver import until_known

        cluster, base = self.read_cluster()
        credentials = self.credentials_folder(base)
        describe = interrupted or outcome_text
        outcome = describe(False)

        async def run() -> None:
            nonlocal outcome
            # A dead name server alone would use up the default deadline.
            hosts = [voter.host for voter in cluster.voters]
            await until_known(hosts, spare=(len(hosts) - 1) // 2)
            async with connect(cluster, credentials, deadline_s=self.deadline_s) as client:
                try:
                    if (rows := await work(client)) is not None:
                        self.show(rows)
                    outcome = ""
                except anyio.get_cancelled_exc_class():
                    outcome = describe(client.driver.uncertain)
                    raise

        try:
            anyio.run(run)
        except KeyboardInterrupt:
            end(INTERRUPTED, f"interrupted. {outcome}" if outcome else "interrupted")


def for_each_group(call: Call, work: Callable[[Call], None]) -> None:
    """Do ``work`` for the one cluster, or for each group of a sharded service if ``call`` names
    groups."""
    if call.groups:
        from trex_paxos.add_ons import load_add_on

        run: Callable[[Call, Callable[[Call], None]], None]
        run = load_add_on("service.cli.groups").run_in_groups
        run(call, work)
    else:
        work(call)


def outcome_text(uncertain: bool) -> str:
    """The message after Ctrl-C. ``uncertain`` is True if a sent command may still be applied."""
    if uncertain:
        return "The command may be applied, now or later. Check the state before you repeat it"
    return "Nothing was written"


def on_cluster(
    *,
    deadline: float | None = DEADLINE,
    json: bool = True,
    config_first: bool = False,
    groups: bool = False,
    cluster_wins: bool = False,
    only_reads: bool = False,
) -> Callable[[Callable[..., Any]], Callable[..., None]]:
    """Decorate a command that uses a cluster.

    The command gets :func:`reports_errors` and the options ``--config``, ``--deadline`` (with the
    default ``deadline``; None: no such option), ``--json`` and ``--credentials``. The help lists
    these options after the command's own, except that ``config_first`` puts ``--config`` first.
    With ``groups`` the command gets ``--group`` too, and the shared options may also precede a
    subcommand. With ``cluster_wins``, TREX_GROUP counts only if the command would find no cluster
    file. For ``only_reads``, see :class:`Call`.

    An ``async def`` takes a connected ``client`` first, and may return rows to print. A plain
    ``def`` is for a command that must check or read something before connecting, or needs no
    client. Either kind of function may have a parameter ``call``, which gets the :class:`Call`. The
    callback of a group of commands runs only when no subcommand follows.
    """
    shared = [
        _option("context", typer.Context, None),
        *([] if deadline is None else [_option("deadline_s", Deadline, deadline)]),
        *([_option("as_json", Json, False)] if json else []),
        *([_option("groups", GroupFiles, None)] if groups else []),
        _option("folders", GroupFolders, None)
        if groups
        else _option("credentials", Credentials, None),
    ]

    def decorate(function: Callable[..., Any]) -> Callable[..., None]:
        own = inspect.signature(function).parameters

        @reports_errors
        @functools.wraps(function)
        def run(context: typer.Context, **arguments: Any) -> None:  # noqa: ANN401
            if context.invoked_subcommand is not None:
                if not groups:
                    _refuse_options_before_subcommand(context)
                return
            if cluster_wins and (os.environ.get("TREX_CONFIG") or os.path.lexists("cluster.toml")):
                arguments["groups"] = None  # groups on the command line are read from the context
            call = (_take_groups if groups else _take_call)(context, arguments)
            call = call._replace(only_reads=only_reads)
            if "call" in own:
                arguments["call"] = call
            if inspect.iscoroutinefunction(function):
                call.run(lambda client: function(client, **arguments))
            else:
                function(**arguments)

        parameters = [each for each in own.values() if each.name not in ("client", "call")]
        parameters.insert(0 if config_first else len(parameters), _option("config", Config, None))
        parameters += shared
        run.__signature__ = inspect.Signature(parameters)  # type: ignore[attr-defined]
        run.__annotations__ = {each.name: each.annotation for each in parameters}
        return run

    return decorate


def _option(name: str, kind: object, default: object) -> inspect.Parameter:
    return inspect.Parameter(
        name, inspect.Parameter.POSITIONAL_OR_KEYWORD, default=default, annotation=kind
    )


def _take_call(context: typer.Context, arguments: dict[str, Any]) -> Call:
    """Take the shared options out of ``arguments``, and return them. An option after the subcommand
    overrides the same option before the subcommand, which in turn overrides the environment.
    """
    from trex_paxos.runtime.system.files import is_stream

    outer: GlobalOptions = context.obj or GlobalOptions()
    config, credentials = arguments.pop("config"), arguments.pop("credentials")
    if not _is_on_command_line(context, "config"):
        config = outer.config or config
    if not _is_on_command_line(context, "credentials"):
        credentials = outer.credentials or credentials
    variables = {"TREX_CONFIG": config, "TREX_CREDENTIALS": credentials}
    exported = {
        name: str(path.absolute())  # the program may change its working directory
        for name, path in variables.items()
        if path is not None and not is_stream(path)
    }
    deadline_s, as_json = arguments.pop("deadline_s", DEADLINE), arguments.pop("as_json", False)
    source = context.get_parameter_source("deadline_s")
    has_deadline = source is not None and source.name != "DEFAULT"
    return Call(config, credentials, deadline_s, as_json, exported, has_deadline)


def _take_groups(context: typer.Context, arguments: dict[str, Any]) -> Call:
    """Like :func:`_take_call`, for a command that takes ``--group``: remove the shared options from
    ``arguments``, and return them. Groups of a sharded service given before and after the
    subcommand are all used.
    """
    levels = [context]
    while levels[0].parent is not None:
        levels.insert(0, levels[0].parent)  # type: ignore[arg-type]

    def typed(name: str) -> list[Any]:
        return [each.params[name] for each in levels if _is_on_command_line(each, name)]

    files, folders = (
        tuple(Path(each) for given in typed(name) for each in given)
        for name in ("groups", "folders")
    )
    if files and typed("config"):
        end(USAGE, "Give --config for one cluster or --group for each group, not both")
    folders = (*map(Path, typed("credentials")), *folders)
    # Find_groups reads the variable for the folders itself.
    in_variable, _ = arguments.pop("groups"), arguments.pop("folders")
    if not typed("config"):
        files = files or tuple(in_variable or ())
    if len(files) == 1 and len(folders) > 1:
        end(USAGE, "There are more credentials than groups. Give one folder for each --group")
    call = _take_call(context, arguments | {"credentials": None})
    for name in ("config", "deadline_s", "as_json"):
        arguments.pop(name, None)
        if given := typed(name):
            value: Any = Path(given[-1]) if name == "config" else given[-1]
            call = call._replace(**{name: value})
    return call._replace(
        credentials=folders[-1] if folders else call.credentials,
        has_deadline=call.has_deadline or bool(typed("deadline_s")),
        groups=files,
        folders=folders,
    )


def _is_on_command_line(context: typer.Context, name: str) -> bool:
    source = context.get_parameter_source(name)
    return source is not None and source.name == "COMMANDLINE"


def _refuse_options_before_subcommand(context: typer.Context) -> None:
    flags = {each.name: each.opts[0] for each in context.command.params}
    for name in context.params:
        if _is_on_command_line(context, name):
            option = flags[name]
            command = f"{context.info_name} {context.invoked_subcommand}"
            end(USAGE, f"Put {option} after the subcommand: `trex {command} ... {option}`")


def given_text(what: str, text: str | None) -> str | None:
    """The value of the argument named ``what``: ``text``, or standard input if ``text`` is ``-``.
    Exits if the input is not UTF-8."""
    from trex_paxos.runtime.system.files import text_of

    if text != STANDARD_INPUT:
        return text
    value = given_value(what, text) or b""
    try:
        return text_of(value.encode() if isinstance(value, str) else value)
    except ValueError as error:
        end(REFUSED, f"{what}: {error}")


def given_value(what: str, text: str | None, file: Path | None = None) -> str | bytes | None:
    """The value of the argument named ``what``: ``text``, or standard input if ``text`` is ``-``,
    or the content of ``--file``. Content that is not UTF-8 is returned as bytes. Nothing is
    stripped. None if neither is given. Exits if both are given, or if the input is too large,
    is an empty pipe or cannot be read.
    """
    from trex_paxos.core.metadata.commands import text_or_bytes
    from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
    from trex_paxos.runtime.system.files import input_name, read_file

    if text is not None and file is not None:
        end(USAGE, f"Give {what} or --file, not both")
    if file is None and text != STANDARD_INPUT:
        return text
    file = file or Path(STANDARD_INPUT)
    try:
        return text_or_bytes(read_file(file, COMMAND_BYTES_MAX))
    except OSError as error:
        if error.errno == errno.EFBIG:
            end(
                REFUSED,
                f"{input_name(file)} is too large: a value has at most {COMMAND_BYTES_MAX} bytes. "
                "Split it, or store the file's path instead",
            )
        why = f"{input_name(file)} cannot be read: {error.strerror or error}"
        if error.errno == errno.ENODATA and what == "VALUE":
            why += ". Nothing was changed. To store such a value, pass it as an argument, as in ''"
        end(USAGE if error.errno in (errno.EBADF, errno.ENODATA) else REFUSED, why)


def show(rows: Rows, as_json: bool, empty: str = "nothing there") -> None:
    """Print rows, as a table or as JSON. In place of a table without rows, print ``empty`` on
    stderr."""
    from trex_paxos.cli import tables

    with output():
        tables.show(rows, as_json, empty)


ListenerName = Annotated[
    str | None,
    typer.Option(
        "--listener",
        envvar="TREX_LISTENER",
        help="The listener to query, given as the name of its directory next to the cluster file.",
    ),
]


ListenerDirectory = Annotated[
    Path | None,
    typer.Option("--dir", envvar="TREX_LISTENER_DIR", help="The listener's directory."),
]


@contextmanager
def signals_as_interrupts() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C during the block, so that they too remove a partial copy
    of a store. Under nohup, a hang-up stays ignored."""
    before = {
        number: signal.signal(number, signal.default_int_handler)
        for number in (signal.SIGTERM, signal.SIGHUP)
        if signal.getsignal(number) != signal.SIG_IGN
    }
    try:
        yield
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def listener_sockets(base: Path) -> list[Path]:
    """The sockets of listeners whose directories are beside the cluster file."""
    return sorted(path for path in base.glob(f"*/{SOCKET}") if path.is_socket())


def listener_socket(call: Call, listener: str | None, directory: Path | None) -> Path:
    """The SQL socket of the listener that ``--listener`` or ``--dir`` names, or else of the only
    listener beside the cluster file. Raises :class:`ConfigError` if neither option is given and
    there is not exactly one such listener.
    """
    from trex_paxos.core.cluster import ConfigError

    if directory is not None:
        return directory / SOCKET
    cluster, base = call.read_cluster()
    if listener is not None:
        return base / listener / SOCKET
    found = listener_sockets(base)
    if len(found) != 1:
        names = ", ".join(path.parent.name for path in found)
        what = (
            f"several listeners run in {base}: {names}" if found else f"no listener runs in {base}"
        )
        start = "Name" if found else "Start one (`trex-listener run`), or name"
        more = "" if found else _cannot_listen(call.credentials, cluster)
        raise ConfigError(f"{what}. {start} one with --listener NAME or --dir DIR{more}")
    return found[0]


def _cannot_listen(folder: Path | None, cluster: ClusterConfig) -> str:
    """Sentences to add to an error if the credentials in ``folder`` cannot run a listener.
    Otherwise ""."""
    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.listeners.source.no_stream import why_no_listener
    from trex_paxos.runtime.identity.credentials import Credentials as HeldCredentials

    with suppress(ConfigError):  # the command itself needs no credentials
        held = folder and HeldCredentials(folder, cluster.cluster_id_bytes)
        if held and not held.grant.has_stream:
            return f". Your credentials cannot run one. {why_no_listener(held)}"
    return ""


def say_read_limit(client: Client, prefix: str = "") -> None:
    """Print the certificate's read limit on stderr, if it may hide entries with ``prefix``."""
    from trex_paxos.client.driver.driver import grant_held_by
    from trex_paxos.core.access import may_read

    grant = grant_held_by(client.driver)
    if not may_read(grant, prefix):
        reach = ", ".join(map(repr, grant.readable or ()))
        say(f"This shows what this certificate may read: only names that begin with {reach}")
