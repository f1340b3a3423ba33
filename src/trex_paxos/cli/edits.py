"""Shows a diff and then applies it, for the commands that change many keys."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import chain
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
from trex_paxos.client.driver.driver import known_grant
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.rings.ring import DEFAULT_SETTINGS
from trex_paxos.core.metadata.rings.specs import NAMED_SETTINGS, PREFIX, key_of, parts_of

DIFFERENT: Final = 1
"""Exit code of ``--dry-run`` when something would change."""
COMPLETES: Final = "Run the same command again to finish"
PROGRESS_KEYS: Final = 1000
"""Minimum number of keys for a progress bar. Fewer keys are written too quickly to read a bar."""


class Changes:
    """The edits that one command has ``planned``, and the ``slots`` of the keys written so far."""

    def __init__(self, call: Call) -> None:
        self.planned: tuple[Edit, ...] = ()
        self.slots: dict[str, int] = {}
        self.with_values: Final = sys.stdout.isatty()
        """False if only keys may be printed, because a log must not receive secrets."""
        self._call: Final = call

    def show(self, more: Iterable[str] = ()) -> None:
        """Print the difference, followed by the lines ``more``. With --json, print nothing."""
        if self._call.as_json:
            return
        colours = {"-": "red", "+": "green", "@": "cyan"}
        plain = not sys.stdout.isatty() or "NO_COLOR" in os.environ
        with reader_may_leave():
            for line in chain(chain.from_iterable(map(self._lines, self.planned)), more):
                colour = None if plain else colours.get(line[0])
                print(typer.style(line, fg=colour) if colour else line)

    def _lines(self, edit: Edit) -> Iterable[str]:
        return bulk.diff_lines(edit) if self.with_values else [f"{edit.kind} {quoted(edit.key)}"]

    def show_json(self, more: Iterable[dict[str, object]] = ()) -> None:
        """With --json, print a row for each edit, followed by the rows ``more``."""
        if self._call.as_json:
            with reader_may_leave():
                self._call.show([*(bulk.row(edit, self.slots) for edit in self.planned), *more])

    @contextmanager
    def writing(self) -> Iterator[Callable[[int], None]]:
        """Show progress as :func:`progress_bar` does. If the block is stopped, exit with a message
        that says how far it got."""
        try:
            with progress_bar(len(self.planned), "writing") as report_progress:
                yield report_progress
        except bulk.StoppedError as error:
            _end_stopped(error, self.so_far())

    def so_far(self) -> str:
        """How many of the keys are written, for a message."""
        done = "changed" if any(edit.kind == "removed" for edit in self.planned) else "written"
        return f"{len(self.slots)} of {len(self.planned)} keys are {done}"

    def interrupted(self, _: bool) -> str:
        """The message after Ctrl-C."""
        return f"At least {self.so_far()}. {COMPLETES}" if self.planned else "Nothing was written"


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
    ``force``, removes nothing if ``prune`` matches only part of a name. Never changes the tokens of
    a ring that has members.
    """
    changes = Changes(call)
    slots = changes.slots

    async def work(client: Client) -> None:
        planned = await _checked_plan(client, wanted, prune)
        # `trex config delete`, which wants no keys, also removes those on a lease.
        if leased := [edit.key for edit in planned if wanted and edit.is_leased]:
            planned = tuple(edit for edit in planned if not edit.is_leased)
            say(bulk.skipped_note(leased))
        if prune and not force:
            _refuse_neighbours(planned, prune)
        await _keep_tokens(client, planned, dry_run=dry_run)
        changes.planned = planned
        unseen: OutputError | None = None
        try:
            changes.show()
        except OutputError as error:  # the keys are still written
            unseen = error
        try:
            passed: tuple[str, ...] = ()
            if planned and not dry_run:
                with changes.writing() as report_progress:
                    passed = await bulk.write(client, planned, slots, report_progress)
        finally:
            changes.show_json()
        if passed:
            end(
                REFUSED,
                "Somebody changed these keys meanwhile, so they stay as they are: "
                f"{listed(passed)}. {changes.so_far()}. Run the same command again to see what "
                "still differs",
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
            say(f"{counted([edit.kind for edit in planned])} {where}")

    call.run(work, changes.interrupted)


async def _checked_plan(
    client: Client, wanted: Mapping[str, str | bytes], prune: str | None
) -> tuple[Edit, ...]:
    """As :func:`bulk.plan`, but raises :class:`FileFaultError` if an edit would be rejected."""
    planned = await bulk.plan(client, wanted, prune)
    if wrong := await bulk.refusal(client, planned):
        raise FileFaultError(f"{wrong}. Nothing was written")
    return planned


def _refuse_neighbours(planned: tuple[Edit, ...], prefix: str) -> None:
    if others := bulk.neighbours((edit.key for edit in planned if edit.value is None), prefix):
        raise ConfigError(
            f"--prefix {prefix!r} also matches {listed(others)}, so nothing was changed. To remove "
            f"only the keys below it, pass --prefix {f'{prefix}/'!r}. To remove the others too, "
            "add --force"
        )


async def why_keys_move(client: Client, planned: Sequence[Edit]) -> str:
    """Why the ``planned`` edits must not be made: one changes the tokens of a ring that has
    members. Empty if none does."""
    for edit in planned:
        name, _ = parts_of(edit.key) or ("", "")
        # The cluster rejects an invalid value, with a better message.
        if edit.key != key_of(name, "tokens_per_weight") or bulk.fault(edit, LEVEL):
            continue
        # The whole ring is created or deleted, which the cluster refuses while it has members.
        kinds = (each.kind for each in planned if each.key == key_of(name, PREFIX))
        if name and edit.kind in kinds:
            continue
        default = (NAMED_SETTINGS if name else DEFAULT_SETTINGS).tokens_per_weight
        now, new = int(edit.found.value if edit.found else default), int(edit.value or default)
        if new != now and (danger := await _members_in_words(client, name)):
            return (
                f"changing {edit.key} from {now} to {new} gives most of the ring's keys other "
                f"owners, and {danger}. If you want that, first run `trex config put {edit.key} "
                f"{new} --force`, or `trex ring set` for a data store. Otherwise, keep {now}"
            )
    return ""


async def _members_in_words(client: Client, name: str) -> str:
    """A clause which says that the ring ``name`` has members, or may have. Empty if it has none."""
    for ring in await client.rings.list():
        if ring.name == name:
            return "the ring has members" if ring.members else ""
    is_limited = (await known_grant(client.driver)).read_prefixes
    return "this certificate may not see whether the ring has members" if is_limited else ""


async def _keep_tokens(client: Client, planned: Sequence[Edit], *, dry_run: bool) -> None:
    if why := await why_keys_move(client, planned):
        if not dry_run:
            raise FileFaultError(f"Nothing was changed, because {why}")
        say(f"Warning: without --dry-run, nothing would be changed, because {why}")


def preview_removal(call: Call, key: str) -> None:
    """Show the removal of ``key`` as a dry run does, and exit with DIFFERENT if the key exists."""

    async def work(client: Client) -> None:
        found = await client.get(key)
        changes = Changes(call)
        changes.planned = (Edit(key, found, None),) if found else ()
        await _keep_tokens(client, changes.planned, dry_run=True)
        changes.show()
        changes.show_json()
        if found:
            raise typer.Exit(DIFFERENT)
        say(f"There is no key {key!r}")

    call.run(work)


def counted(kinds: Sequence[str], noun: str = "key") -> str:
    """A summary of edits of these ``kinds``, such as "2 keys written and 1 key deleted"."""
    deleted = kinds.count("removed")
    counts = {"written": len(kinds) - deleted, "deleted": deleted}
    return " and ".join(f"{n} {noun}{'s' * (n != 1)} {done}" for done, n in counts.items() if n)


def _end_stopped(error: bulk.StoppedError, so_far: str) -> NoReturn:
    if not isinstance(error.cause, (OutcomeUnknown, NoQuorum, Unavailable)):
        end(REFUSED, f"{error}. {so_far}")
    code = UNKNOWN if isinstance(error.cause, OutcomeUnknown) else NO_QUORUM
    end(code, f"{error}. At least {so_far}. {COMPLETES}")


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
