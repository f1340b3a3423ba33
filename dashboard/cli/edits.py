"""What the verbs that change many configuration keys share: show a difference, then write it."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Final, NoReturn

import typer

from trex_paxos.core.cluster import ConfigError
from trex_paxos.dashboard.cli.common import (
    NO_QUORUM,
    REFUSED,
    STANDARD_INPUT,
    UNKNOWN,
    USAGE,
    OutputError,
    end,
    output,
    show,
    with_client,
)
from trex_paxos.dashboard.keyfiles import bulk
from trex_paxos.dashboard.keyfiles.bulk import Edit
from trex_paxos.dashboard.keyfiles.formats import FileFaultError, listed, text_of
from trex_paxos.voters.client import Client, NoQuorum, OutcomeUnknown, TrexError, Unavailable

DIFFERENT: Final = 1
"""Exit code of ``--dry-run`` when something would change."""
COMPLETES: Final = "The same command completes it"
PROGRESS_KEYS: Final = 1000
"""Fewer keys are written before anybody could read a progress bar."""


def carry_out(
    wanted: Mapping[str, str | bytes],
    prune: str | None,
    config: Path | None,
    deadline: float,
    *,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Show how ``wanted`` differs from what the cluster has, and write it unless it is a
    ``dry_run``. Other keys that begin with ``prune`` are removed (None: they stay)."""
    slots: dict[str, int] = {}
    planned: tuple[Edit, ...] = ()

    def so_far() -> str:
        return f"{len(slots)} of {len(planned)} keys are written"

    def stop(error: bulk.StoppedError) -> NoReturn:
        if not isinstance(error.cause, (OutcomeUnknown, NoQuorum, Unavailable)):
            end(REFUSED, f"{error}. {so_far()}")
        code = UNKNOWN if isinstance(error.cause, OutcomeUnknown) else NO_QUORUM
        end(code, f"{error}. At least {so_far()}. {COMPLETES}")

    async def work(client: Client) -> None:
        nonlocal planned
        planned = await bulk.plan(client, wanted, prune)
        if wrong := await bulk.refusal(client, planned):
            raise FileFaultError(f"{wrong}. Nothing was written")
        unseen: OutputError | None = None
        if not as_json:
            try:
                _print_difference(planned)
            except OutputError as error:  # as after `| head`: that is no reason to write nothing
                unseen = error
        try:
            passed: tuple[str, ...] = ()
            if planned and not dry_run:
                with _progress(len(planned)) as told_keys:
                    passed = await bulk.write(client, planned, slots, told_keys)
        except bulk.StoppedError as error:
            stop(error)
        finally:
            if as_json:
                show([bulk.row(edit, slots) for edit in planned], as_json)
        if passed:
            end(
                REFUSED,
                "Somebody changed these keys meanwhile, so they stay as they are: "
                f"{listed(passed)}. {so_far()}. Give the same command again to see what still "
                "differs",
            )
        if unseen is not None:
            raise unseen
        if not planned:
            typer.echo("Nothing differs", err=True)
        elif dry_run:
            raise typer.Exit(DIFFERENT)
        else:
            keys = "1 key" if len(slots) == 1 else f"{len(slots)} keys"
            last = max(slots.values())
            where = f"in slot {last}" if min(slots.values()) == last else f"up to slot {last}"
            typer.echo(f"{keys} written {where}", err=True)

    def became(_: bool) -> str:
        return f"At least {so_far()}. {COMPLETES}" if planned else "Nothing was written"

    with_client(config, deadline, work, became)


def _print_difference(planned: tuple[Edit, ...]) -> None:
    colours = {"-": "red", "+": "green", "@": "cyan"}
    plain = not sys.stdout.isatty() or "NO_COLOR" in os.environ
    with output():
        for edit in planned:
            for line in bulk.diff_lines(edit):
                colour = None if plain else colours.get(line[0])
                print(typer.style(line, fg=colour) if colour else line)


@contextmanager
def _progress(keys: int) -> Iterator[Callable[[int], None]]:
    """A progress bar for a person who waits, and what moves it."""
    if keys < PROGRESS_KEYS or not sys.stderr.isatty():
        yield lambda _: None
        return
    from rich.console import Console
    from rich.progress import Progress

    with Progress(console=Console(stderr=True), transient=True) as progress:
        task = progress.add_task("writing", total=keys)
        yield lambda written: progress.update(task, completed=written)


@contextmanager
def refusals(*, dry_run: bool) -> Iterator[None]:
    """End with one line for what is refused. Exit code 1 of a dry run has another meaning."""
    try:
        yield
    except (NoQuorum, Unavailable, OutcomeUnknown):
        raise
    except (FileFaultError, ConfigError, TrexError) as error:
        end(USAGE if dry_run else REFUSED, str(error))


def content(file: Path) -> tuple[str, str]:
    """What messages call ``file``, and its text."""
    if str(file) == STANDARD_INPUT:
        if sys.stdin is None:
            raise FileFaultError("FILE cannot be read: standard input is closed")
        if sys.stdin.isatty():
            typer.echo("Type FILE. End it with Ctrl-D at the beginning of a line.", err=True)
        return "standard input", text_of(sys.stdin.buffer.read(), "standard input")
    try:
        return str(file), text_of(file.read_bytes(), str(file))
    except OSError as error:
        raise FileFaultError(f"{file} cannot be read: {error.strerror or error}") from error
