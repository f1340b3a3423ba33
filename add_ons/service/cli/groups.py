"""The option ``--group``, which names the groups of a sharded service.

This module reads the groups' files, and runs a single-cluster command for each group in turn.
"""

from __future__ import annotations

import io
import itertools
import os
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import TYPE_CHECKING, TypeAlias

import typer

from trex_paxos.cli.common import (
    INTERRUPTED,
    Call,
    Rows,
    end,
    output,
    reader_may_leave,
    reports_errors,
    say,
)

if TYPE_CHECKING:
    from trex_paxos.service.shards.groups import GroupFile

Work: TypeAlias = Callable[[Call], None]


def read_groups(call: Call) -> list[GroupFile]:
    """The cluster file and credentials of each group of a sharded service (``--group``), or else of
    the one cluster.

    Raises :class:`ConfigError` if a file cannot be used, a cluster is named twice, or the
    credentials do not match the groups in number.
    """
    from trex_paxos.core.cluster import ConfigError
    from trex_paxos.runtime.system.files import is_stream
    from trex_paxos.service.shards.groups import find_groups

    for file in call.groups:
        if not (os.path.isfile(file) or is_stream(file)):  # noqa: PTH113 - it never raises
            raise ConfigError(
                f"cannot read the cluster file {file}. Give --group once for each group's "
                "file, or put `:` between the files in TREX_GROUP"
            )
    if len(call.groups) < 2:
        return find_groups(call.groups or [call.config or "cluster.toml"], call.credentials)
    return find_groups(call.groups, call.folders or None)


class GroupResults:
    """Collects a command's results from the groups of a sharded service: the JSON rows, and each
    failed group's exit code.
    """

    def __init__(self, call: Call) -> None:
        self.call = call
        self.rows: Rows = []
        self.failed: dict[str, int] = {}

    def run(self, work: Work, *, headings: bool = True) -> None:
        """Call ``work`` for each group, with that group's credentials.

        An error is printed and noted in ``failed``, and the next group follows. With ``headings``,
        each group's name is printed first, unless the output is JSON.
        """
        from trex_paxos.health.fmt import visible

        for at, (name, _, folder) in enumerate(read_groups(self.call)):
            if headings and not self.call.as_json:
                with reader_may_leave():
                    print("\n" * bool(at) + f"== {visible(name)} ==")
            rows: Rows = []
            given = folder if self.call.credentials else None  # a command may have its own default
            one = self.call._replace(config=Path(name), credentials=given, groups=(), kept=rows)
            try:
                with redirect_stderr(io.StringIO()) as said:
                    reports_errors(work)(one)
            except typer.Exit as ended:
                if ended.exit_code:
                    self.failed[name] = ended.exit_code
            if error := said.getvalue().removeprefix("trex: ").strip():
                say(f"trex: {name}: {error}")
            if error and name in self.failed:
                rows.append({"error": error})
            if self.failed.get(name) == INTERRUPTED:
                raise typer.Exit(INTERRUPTED)
            self.rows += [{"group": name} | row for row in rows]

    def finish(self, consequence: str = "") -> None:
        """Print the groups' rows if JSON was asked for.

        If a group has failed, exit with the highest code of any group, and a message that ends with
        ``consequence``.
        """
        if self.call.as_json:
            with reader_may_leave():
                self.call.show(self.rows)
        if self.failed:
            text = f"Problems in {len(self.failed)} of {len(self.call.groups)} groups"
            end(max(self.failed.values()), f"{text}: {', '.join(self.failed)}{consequence}")


def run_in_groups(call: Call, work: Work) -> None:
    """Do ``work`` for each group of a sharded service, and report on all."""
    results = GroupResults(call)
    results.run(work)
    results.finish()


def watch_groups(call: Call, work: Work, interval_s: float, count: int) -> None:
    """Repeat ``work`` for each group of a sharded service, ``count`` times (0: for ever).

    Each update is shown whole.
    """
    for update in itertools.count(1):
        results, text = GroupResults(call), io.StringIO()
        with redirect_stdout(text), redirect_stderr(text):
            results.run(work)
        if call.as_json:
            call.show(results.rows)
        else:
            with output():
                print("\x1b[H\x1b[2J" * sys.stdout.isatty() + text.getvalue())  # clears the screen
        if update == count:
            return
        time.sleep(interval_s)
