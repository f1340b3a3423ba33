"""Running a command of one cluster for each group of a sharded service, one after the other."""

from __future__ import annotations

import io
import itertools
import sys
import time
from collections.abc import Callable
from contextlib import redirect_stderr, redirect_stdout
from pathlib import Path
from typing import TypeAlias

import typer

from trex_paxos.dashboard.cli.common import (
    INTERRUPTED,
    Call,
    Rows,
    end,
    output,
    reader_may_leave,
    reports_errors,
    say,
)

Work: TypeAlias = Callable[[Call], None]


class GroupResults:
    """What the groups of ``call`` gave: their JSON rows, and the exit code of each that failed."""

    def __init__(self, call: Call) -> None:
        self.call = call
        self.rows: Rows = []
        self.failed: dict[str, int] = {}

    def run(self, work: Work, *, headings: bool = True) -> None:
        """Call ``work`` for each group, with its credentials. An error ends only that call."""
        from trex_paxos.dashboard.fmt import visible

        for at, (name, _, folder) in enumerate(self.call.read_groups()):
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
        """Print the JSON, and exit with the highest code of any group."""
        if self.call.as_json:
            with reader_may_leave():
                self.call.show(self.rows)
        if self.failed:
            text = f"Problems in {len(self.failed)} of {len(self.call.groups)} groups"
            end(max(self.failed.values()), f"{text}: {', '.join(self.failed)}{consequence}")


def for_each_group(call: Call, work: Work) -> None:
    """Do ``work`` for each group and report on all, or for the one cluster if there are none."""
    if call.groups:
        results = GroupResults(call)
        results.run(work)
        results.finish()
    else:
        work(call)


def watch_groups(call: Call, work: Work, interval_s: float, count: int) -> None:
    """Repeat ``work`` for each group ``count`` times (0: for ever). Each update is shown whole."""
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
