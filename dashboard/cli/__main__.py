"""The command ``trex``: assembled out of ``dashboard.cli.commands``.

=====  ===========================================================================================
exit   meaning
=====  ===========================================================================================
0      done
1      refused by the cluster, by a listener, or because of what the arguments name
2      usage: no such verb or option, or a wrong argument
3      I/O error: a disk, a file, or an output that cannot be written
4      no quorum, no voter reached, or the deadline passed; the command was certainly not done
5      outcome unknown: the command may have been done, or may be done later
=====  ===========================================================================================

Data goes to stdout, everything else to stderr. What is slow to import (Rich, the listener, the
demo) is imported by the verb that needs it.

Flags can also be set by a variable of the environment, ``TREX_<FLAG>``. Where that name could
be meant for another command, the variable names the command too (``TREX_MEMBERS_UPDATE_ZONE``), so
that no variable changes what another command writes.
"""

from __future__ import annotations

import codecs
import io
import json
import logging
import os
import sys
from typing import Annotated

import typer

from trex_paxos.dashboard.cli.commands import (
    certs,
    cluster,
    config,
    demo,
    leases,
    locks,
    members,
    ring,
    snapshots,
    txn,
    upgrade,
    voters,
    watch_sql,
)
from trex_paxos.dashboard.cli.common import (
    Config,
    Credentials,
    environment,
    help_of,
    reports_errors,
)
from trex_paxos.dashboard.cli.suggestions import Verbs
from trex_paxos.runtime.logs import log_to_stderr
from trex_paxos.runtime.process import product_version

SETTINGS = {"help_option_names": ["-h", "--help"]}


app = typer.Typer(
    cls=Verbs,
    no_args_is_help=True,
    pretty_exceptions_enable=False,
    context_settings=SETTINGS,
)


def _tell_version(asked: bool) -> None:
    if asked:
        print(f"trex {product_version()}")
        raise typer.Exit


for verbs in (cluster.app, txn.app, locks.app, watch_sql.app, demo.app):
    app.add_typer(verbs)
for name, group in (
    ("config", config.config_app),
    ("members", members.members_app),
    ("ring", ring.ring_app),
    ("lease", leases.lease_app),
    ("leader", cluster.leader_app),
    ("voters", voters.voters_app),
    ("upgrade", upgrade.upgrade_app),
    ("snapshot", snapshots.snapshot_app),
    ("cert", certs.cert_app),
    ("keys", certs.keys_app),
):
    app.add_typer(group, name=name, cls=Verbs)


@app.callback()
def _whole(
    context: typer.Context,
    version: Annotated[
        bool,
        typer.Option("--version", callback=_tell_version, is_eager=True, help="Show the version."),
    ] = False,
    config: Config = None,
    credentials: Credentials = None,
) -> None:
    """A strongly consistent metadata backbone: its client, administration and demo.

    --config and --credentials can stand before or after the verb. Flags can also be set by a
    variable of the environment: TREX_DEADLINE=10 is --deadline 10. Flags of which the name could be
    meant for another command have the verb in their variable: TREX_MEMBERS_UPDATE_ZONE.
    """
    del version
    if "TREX_LOG_LEVEL" in os.environ:
        log_to_stderr(logging.getLogger("trex.client"))
    context.with_resource(environment(TREX_CONFIG=config, TREX_CREDENTIALS=credentials))


_whole.__doc__ = help_of(_whole)


@app.command("help", hidden=True)
def _help(verb: Annotated[list[str] | None, typer.Argument(metavar="VERB")] = None) -> None:
    """Show the help of a verb."""
    app([*(verb or ()), "--help"], prog_name="trex")


@app.command("version", hidden=True)
@reports_errors
def _version() -> None:
    """Show the version."""
    _tell_version(True)


def _escaped(error: UnicodeError) -> tuple[str, int]:
    """What an output cannot show, as JSON spells it: so JSON stays valid, and nothing is lost."""
    assert isinstance(error, UnicodeEncodeError), error
    return json.dumps(error.object[error.start : error.end])[1:-1], error.end


def _prepare_output() -> None:
    """Make sure that printing works: closed streams lead nowhere, and what the encoding of a stream
    lacks is escaped."""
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
    _prepare_output()
    app(prog_name="trex")


if __name__ == "__main__":
    main()
