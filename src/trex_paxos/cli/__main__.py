"""The entry point of ``trex`` and its global options. The subcommands are in ``commands``.

=====  ===========================================================================================
exit   meaning
=====  ===========================================================================================
0      done
1      refused by the cluster, by a listener, or because of what the arguments name
2      usage: no such subcommand or option, or a wrong argument
3      I/O error: a disk, a file, or an output that cannot be written
4      no quorum, no voter reached, or the deadline passed; the command was certainly not done
5      outcome unknown: the command may have been done, or may be done later
70     an error in the program, with its traceback
=====  ===========================================================================================

Data goes to stdout, everything else to stderr. To start quickly, ``trex`` loads only the requested
command, which imports slow modules (Rich, the client, the listener) when it runs.

Most flags can also be set by an environment variable, ``TREX_<FLAG>``. Where that name could be
meant for another command, the variable includes the command (``TREX_MEMBERS_UPDATE_ZONE``). This
keeps a variable that was set for one command from changing what another writes.
"""

from __future__ import annotations

import codecs
import gc
import io
import os
import sys
from typing import Annotated, Final

import typer

from trex_paxos.cli.commands import Subcommand, Trex
from trex_paxos.cli.common import (
    CRASHED,
    Config,
    Credentials,
    GlobalOptions,
    exit_if_expected,
    reports_errors,
)
from trex_paxos.runtime.output.log_priority import printed_as_error
from trex_paxos.version import VERSION

GC_OBJECTS: Final = 200_000
"""The number of new objects between two garbage collections. Most commands end before the first
collection.
"""
SETTINGS = {"help_option_names": ["-h", "--help"]}


app = typer.Typer(
    cls=Trex,
    epilog="`trex COMMAND --help` describes a command. --config and --credentials may come before "
    "or after the command. Most flags can also be set by an environment variable, which the help "
    "shows: TREX_DEADLINE=10 is --deadline 10.",
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings=SETTINGS,
)


def _print_version(asked: bool) -> None:
    if asked:
        print(f"trex {VERSION}", flush=True)
        raise typer.Exit


@app.callback()
def _trex(
    context: typer.Context,
    version: Annotated[
        bool,
        typer.Option("--version", callback=_print_version, is_eager=True, help="Show the version."),
    ] = False,
    config: Config = None,
    credentials: Credentials = None,
) -> None:
    """The command line for TRex, a strongly consistent coordination service.

    A few servers, the voters, agree on every write. Any number of listeners keep a copy of the data
    without voting. Your own servers register as members.
    """
    del version
    if "TREX_LOG_LEVEL" in os.environ:
        import logging

        from trex_paxos.runtime.output.logs import log_to_stderr

        log_to_stderr(logging.getLogger("trex.client"), waits=True)
    context.obj = GlobalOptions(config, credentials)


@app.command("help", cls=Subcommand, hidden=True)
def _help(verb: Annotated[list[str] | None, typer.Argument(metavar="VERB")] = None) -> None:
    """Show the help of a subcommand."""
    app([*(verb or ()), "--help"], prog_name="trex")


@app.command("version", cls=Subcommand, hidden=True)
@reports_errors
def _version() -> None:
    """Show the version."""
    _print_version(True)


def _escaped(error: UnicodeError) -> tuple[str, int]:
    """Escape characters that the output cannot encode, as JSON does, so that JSON stays valid.
    Returns the replacement and the position at which encoding goes on."""
    import json

    assert isinstance(error, UnicodeEncodeError), error
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def _prepare_output() -> None:
    """Make sure that printing works: redirect closed streams to /dev/null, and escape characters
    that the encoding of a stream lacks."""
    while (free := os.open(os.devnull, os.O_RDWR)) <= 2:
        pass
    os.close(free)
    sys.stdout = sys.stdout or open(1, "w", encoding="utf-8", closefd=False)  # noqa: SIM115
    sys.stderr = sys.stderr or open(2, "w", encoding="utf-8", closefd=False)  # noqa: SIM115
    codecs.register_error("trex-escaped", _escaped)
    for stream in (sys.stdout, sys.stderr):
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors="trex-escaped")


def main() -> None:
    """Entry point of the console script."""
    gc.set_threshold(GC_OBJECTS)
    _prepare_output()
    try:
        app(prog_name="trex")
    except Exception as error:  # noqa: BLE001 - Python's exit code, 1, is an answer of `trex txn`
        try:
            exit_if_expected(error)
        except typer.Exit as ended:
            sys.exit(ended.exit_code)
        except ImportError:
            pass  # in a broken installation, the classes of the expected errors are missing too
        with printed_as_error():
            sys.excepthook(type(error), error, error.__traceback__)
        sys.exit(CRASHED)
    finally:
        gc.freeze()  # Python would search all modules for garbage before it exits


if __name__ == "__main__":
    main()
