"""Shows a diff and then applies it, for the ``trex config`` commands that change many keys."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Final, NoReturn

import typer

from trex_paxos.cli.common import (
    NO_QUORUM,
    REFUSED,
    UNKNOWN,
    Call,
    OutputError,
    end,
    reader_may_leave,
    say,
)
from trex_paxos.cli.keyfiles import bulk
from trex_paxos.cli.keyfiles.bulk import Edit
from trex_paxos.cli.keyfiles.formats import FileFaultError, listed, quoted
from trex_paxos.client import Client, NoQuorum, OutcomeUnknown, TrexError, Unavailable
from trex_paxos.core.cluster import ConfigError

DIFFERENT: Final = 1
"""Exit code of ``--dry-run`` when something would change."""
COMPLETES: Final = "Run the same command again to finish"
PROGRESS_KEYS: Final = 1000
"""Minimum number of keys for a progress bar. Fewer keys are written too quickly to read a bar."""


def carry_out(
    call: Call,
    wanted: Mapping[str, str | bytes],
    prune: str | None,
    *,
    dry_run: bool,
    force: bool = False,
) -> None:
    """Show how ``wanted`` differs from the keys in the cluster, and write the difference unless
    this is a ``dry_run``. Other keys that begin with ``prune`` are removed (None: they stay). Exits
    with DIFFERENT if a dry run finds a difference, and with REFUSED if another client has changed
    some of the keys meanwhile. Keys on a lease are skipped, unless ``wanted`` is empty. Without
    ``force``, removes nothing if ``prune`` matches only part of a name.
    """
    slots: dict[str, int] = {}
    planned: tuple[Edit, ...] = ()

    def so_far() -> str:
        done = "changed" if any(edit.kind == "removed" for edit in planned) else "written"
        return f"{len(slots)} of {len(planned)} keys are {done}"

    async def work(client: Client) -> None:
        nonlocal planned
        planned = await _checked_plan(client, wanted, prune)
        # `trex config delete`, which wants no keys, also removes those on a lease.
        if leased := [edit.key for edit in planned if wanted and edit.is_leased]:
            planned = tuple(edit for edit in planned if not edit.is_leased)
            say(bulk.skipped_note(leased))
        if prune and not force:
            _refuse_neighbours(planned, prune)
        unseen: OutputError | None = None
        if not call.as_json:
            try:
                _print_difference(planned, values=dry_run or sys.stdout.isatty())
            except OutputError as error:  # the keys are still written
                unseen = error
        try:
            passed: tuple[str, ...] = ()
            if planned and not dry_run:
                with progress_bar(len(planned), "writing") as report_progress:
                    passed = await bulk.write(client, planned, slots, report_progress)
        except bulk.StoppedError as error:
            _end_stopped(error, so_far())
        finally:
            if call.as_json:
                with reader_may_leave():
                    call.show([bulk.row(edit, slots) for edit in planned])
        if passed:
            end(
                REFUSED,
                "Somebody changed these keys meanwhile, so they stay as they are: "
                f"{listed(passed)}. {so_far()}. Run the same command again to see what still "
                "differs",
            )
        if unseen is not None:
            raise unseen
        if not planned:
            say("Nothing else differs" if leased else "Nothing differs")
        elif dry_run:
            raise typer.Exit(DIFFERENT)
        else:
            last = max(slots.values())
            where = f"in slot {last}" if min(slots.values()) == last else f"up to slot {last}"
            say(f"{_counted(planned)} {where}")

    def interrupted(_: bool) -> str:
        return f"At least {so_far()}. {COMPLETES}" if planned else "Nothing was written"

    call.run(work, interrupted)


async def _checked_plan(
    client: Client, wanted: Mapping[str, str | bytes], prune: str | None
) -> tuple[Edit, ...]:
    """As :func:`bulk.plan`, but raises :class:`FileFaultError` if an edit would be rejected."""
    planned = await bulk.plan(client, wanted, prune)
    if wrong := await bulk.refusal(client, planned):
        raise FileFaultError(f"{wrong}. Nothing was written")
    return planned


def _refuse_neighbours(planned: tuple[Edit, ...], prefix: str) -> None:
    if others := bulk.neighbours(planned, prefix):
        raise ConfigError(
            f"--prefix {prefix!r} also matches {listed(others)}, so nothing was changed. To remove "
            f"only the keys below it, pass --prefix {f'{prefix}/'!r}. To remove the others too, "
            "add --force"
        )


def preview_removal(call: Call, key: str) -> None:
    """Show the removal of ``key`` as a dry run does, and exit with DIFFERENT if the key exists."""

    async def work(client: Client) -> None:
        found = await client.get(key)
        planned = (Edit(key, found, None),) if found else ()
        if call.as_json:
            with reader_may_leave():
                call.show([bulk.row(edit, {}) for edit in planned])
        else:
            _print_difference(planned, values=True)
        if planned:
            raise typer.Exit(DIFFERENT)
        say(f"There is no key {key!r}")

    call.run(work)


def _counted(edits: tuple[Edit, ...]) -> str:
    """A summary of ``edits``, such as "2 keys written and 1 key deleted"."""
    deleted = sum(edit.kind == "removed" for edit in edits)
    counts = {"written": len(edits) - deleted, "deleted": deleted}
    return " and ".join(f"{n} key{'s' * (n != 1)} {done}" for done, n in counts.items() if n)


def _end_stopped(error: bulk.StoppedError, so_far: str) -> NoReturn:
    if not isinstance(error.cause, (OutcomeUnknown, NoQuorum, Unavailable)):
        end(REFUSED, f"{error}. {so_far}")
    code = UNKNOWN if isinstance(error.cause, OutcomeUnknown) else NO_QUORUM
    end(code, f"{error}. At least {so_far}. {COMPLETES}")


def _print_difference(planned: tuple[Edit, ...], *, values: bool) -> None:
    """Without ``values``, print only the keys, because a log must not receive secrets."""
    colours = {"-": "red", "+": "green", "@": "cyan"}
    plain = not sys.stdout.isatty() or "NO_COLOR" in os.environ
    with reader_may_leave():
        for edit in planned:
            for line in bulk.diff_lines(edit) if values else [f"{edit.kind} {quoted(edit.key)}"]:
                colour = None if plain else colours.get(line[0])
                print(typer.style(line, fg=colour) if colour else line)


@contextmanager
def progress_bar(keys: int, what: str) -> Iterator[Callable[[int], None]]:
    """Show a progress bar with the label ``what`` for writing ``keys`` keys. Yields a function that
    takes the number written so far. There is no bar for few keys, or if stderr is no terminal."""
    if keys < PROGRESS_KEYS or not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task(what, total=keys)
        yield lambda written: progress.update(task, completed=written)


@contextmanager
def refusals(code: int) -> Iterator[None]:
    """Exit with a one-line message and ``code`` if the block raises an error about a file or a
    setting, or a refusal by the cluster. Where exit code 1 is an answer, as with ``--dry-run``, a
    refusal needs another code.
    """
    try:
        yield
    except NoQuorum, Unavailable, OutcomeUnknown:
        raise
    except (FileFaultError, ConfigError, TrexError) as error:
        end(code, str(error))
