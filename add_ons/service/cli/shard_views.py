"""What ``trex shards`` shows: the groups and their buckets, a repair's plan, and progress."""

from __future__ import annotations

import asyncio
import os
import shutil
import sys
import time
from collections import defaultdict
from collections.abc import Iterable, Sequence
from contextlib import suppress
from typing import Final, Self

from trex_paxos.cli.common import Rows, say
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.core.metadata.calls import BUCKETS
from trex_paxos.core.request_errors import TrexError
from trex_paxos.health.fmt import plural, size, visible
from trex_paxos.service.shards.groups import (
    GroupFile,
    ShardGroup,
    newest,
    open_groups,
    why_unserved,
)
from trex_paxos.service.shards.mover import BucketProgress, Mover

RANGES_SHOWN: Final = 6
"""A table shows this many ranges of a group's buckets. The JSON output has all ranges."""
SILENCE_S: Final = 10.0
"""After this many seconds without a step, the progress line says that the move is waiting."""
BAR_COLUMNS: Final = 20
LINE_S: Final = 60.0
"""Without a terminal, progress is printed at each quarter, and after this many quiet seconds."""


def ranges_of(buckets: Iterable[int]) -> list[list[int]]:
    """The first and the last bucket of each run of consecutive buckets."""
    runs: list[list[int]] = []
    for bucket in sorted(buckets):
        if runs and runs[-1][1] == bucket - 1:
            runs[-1][1] = bucket
        else:
            runs.append([bucket, bucket])
    return runs


def _text(buckets: Iterable[int], most: int = BUCKETS) -> str:
    texts = [str(a) if a == b else f"{a}-{b}" for a, b in ranges_of(buckets)]
    return " ".join(texts[:most]) + (f" and {len(texts) - most} more" if len(texts) > most else "")


def _having(group: ShardGroup, *statuses: str) -> list[int]:
    return [at for at, place in enumerate(group.table.places) if place.status in statuses]


class ShardSurvey:
    """What the ``groups`` of a sharded service have answered: the buckets, and the size or the
    error of each group. ``faults`` says what is wrong with each faulty bucket.
    """

    def __init__(self, groups: Sequence[ShardGroup]) -> None:
        self.groups = groups
        self.sizes: dict[ShardGroup, int] = {}
        self.errors: dict[ShardGroup, Exception] = {}
        self.faults: dict[int, str] = {}

    @property
    def is_refused(self) -> bool:
        """True if a group has failed for another reason than being down."""
        return any(not getattr(error, "retry_safe", False) for error in self.errors.values())

    def rows(self, *, as_json: bool, sizes: bool = True) -> Rows:
        """A table with a row for each group (cluster) of a sharded service, and its buckets.

        JSON has an extra row, without a group, for each kind of faulty buckets, such as those that
        no group holds. Without ``sizes``, the columns on sizes and problems are left out.
        """
        rows = [self._row(group, as_json=as_json) for group in self.groups]
        for buckets, why in self._kinds_of_faults() if as_json else ():
            fault = {"buckets": len(buckets), "ranges": ranges_of(buckets), "problem": why}
            rows.append(dict.fromkeys(rows[0]) | fault)
        spared = set() if sizes else {"bytes", "size", "problem"}
        if not as_json and not any(row["moving"] for row in rows):
            spared.add("moving")
        return [{key: row[key] for key in row if key not in spared} for row in rows]

    def problems(self) -> list[str]:
        """A message for each group that has not answered, and for each kind of fault."""
        return [*map(str, self.errors.values())] + [
            why
            if len(buckets) in (1, BUCKETS)
            else f"{len(buckets)} buckets ({_text(buckets, RANGES_SHOWN)}), such as this one: {why}"
            for buckets, why in self._kinds_of_faults()
        ]

    def _row(self, group: ShardGroup, *, as_json: bool) -> dict[str, object]:
        names = {each.id: each.name for each in self.groups}
        served, error, bytes_ = (
            _having(group, "serving"),
            self.errors.get(group),
            self.sizes.get(group),
        )
        goals = {at: group.table.places[at].to for at in _having(group, "frozen")}
        moves = {at: names.get(to, f"cluster {to}") for at, to in goals.items()}
        row: dict[str, object] = {"group": group.name, "buckets": None if error else len(served)}
        if as_json:
            return row | {
                "id": None if error else group.id,
                "ranges": None if error else ranges_of(served),
                "bytes": bytes_,
                "moving": [{"bucket": at, "to": to} for at, to in moves.items()],
                "problem": error and str(error),
            }
        failed = "(no answer)" if getattr(error, "retry_safe", False) else "(refused)"
        return row | {
            "size": None if bytes_ is None else f"~{size(bytes_)}",
            "moving": [f"{at} to {to}" for at, to in moves.items()],
            "ranges": failed if error else _text(served, RANGES_SHOWN) or None,
        }

    def _kinds_of_faults(self) -> list[tuple[list[int], str]]:
        """The faulty buckets, grouped by their status and destination in all groups' tables.

        Each list of buckets is paired with the fault of the first bucket.
        """
        alike = defaultdict(list)
        for bucket in sorted(self.faults):
            places = (group.table.places[bucket] for group in self.groups)
            alike[tuple((place.status, place.to) for place in places)].append(bucket)
        return [(buckets, self.faults[buckets[0]]) for buckets in alike.values()]


async def survey(files: Sequence[GroupFile], deadline_s: float, sizes: bool = True) -> ShardSurvey:
    """Ask the groups of a sharded service for their buckets and sizes, and skip the groups that do
    not answer.

    Without ``sizes``, only the buckets are asked for. Raises ConfigError if the groups do not
    belong together.
    """
    async with open_groups(files, SERVICE_PREFIX, deadline_s) as groups:
        found, mover = ShardSurvey(groups), Mover(groups, deadline_s)

        async def ask(group: ShardGroup) -> None:
            try:
                await group.ask()
            except (TrexError, ConfigError) as error:
                found.errors[group] = error
                return
            with suppress(TrexError):  # then the size is unknown
                held = _having(group, "serving", "frozen") if sizes else []
                found.sizes[group] = sum([await mover.size_of(group, at) for at in held])

        await asyncio.gather(*map(ask, groups))
        if up := [group for group in groups if group not in found.errors]:
            found.faults = await Mover(up, deadline_s).faults()
        if found.errors:  # a silent group may hold what the others lack
            held = {at for group in up for at in _having(group, "serving", "frozen")}
            found.faults = {at: why for at, why in found.faults.items() if at in held}
        return found


async def repair_plan(mover: Mover) -> list[str]:
    """Lines that say what ``mover.repair`` would do, and which data would be lost.

    Raises ConfigError if a faulty bucket was never given out, or has moved to a group that is not
    named.
    """
    plan, names = defaultdict(list), {group.id: group.name for group in mover.groups}
    for bucket in await mover.faults():
        holder, place = newest(mover.groups, bucket)
        copies = [group for group in mover.groups if bucket in _having(group, "serving", "frozen")]
        copies.sort(key=lambda group: (group is holder, group.table.places[bucket].epoch))
        if not place.epoch or (place.status == "dropped" and place.to not in names):
            raise ConfigError(why_unserved(mover.groups, bucket))
        if not copies:
            what = f"start empty in {names[place.to]}, because no group that you named has a copy"
        elif (kept := copies.pop()) is holder:
            what = f"keep the copy in {kept.name}"
        else:
            what = f"keep the old copy in {kept.name}, because the newest is lost"
        if copies:
            others = " and ".join(group.name for group in copies)
            what += f", and delete the one in {others} with all that was written to it"
        plan[what].append(bucket)
    return [f"{plural(len(each), 'bucket')} ({_text(each)}): {what}" for what, each in plan.items()]


class ProgressLine:
    """The progress of moving buckets, on stderr: a bar on a terminal, and else a few lines.

    ``total`` is the number of buckets that will move, or 0 if unknown.
    """

    def __init__(self) -> None:
        self.total = 0
        self.step_s = -SILENCE_S
        """When the newest step was taken, by ``time.monotonic``."""
        self._moved = 0
        self._is_drawn = False
        self._is_terminal = sys.stderr.isatty() and os.environ.get("TERM") != "dumb"
        self._shown_s = time.monotonic()

    def __enter__(self) -> Self:
        self._timer = asyncio.get_running_loop().call_later(SILENCE_S, self._waiting)
        return self

    def __exit__(self, *_: object) -> None:
        self._timer.cancel()
        self._replace("")

    def note(self, progress: BucketProgress) -> None:
        """Show that one more step of a bucket's move is done."""
        self._timer.cancel()
        self.__enter__()
        self.step_s = time.monotonic()
        step, bucket, name = progress.step, progress.bucket, progress.group.name
        quiet_s = self.step_s - self._shown_s
        if step == "install" and progress.done == progress.size:
            self._moved += 1
            self.total = self.total and max(self.total, self._moved)
            is_quarter = not self.total or self._moved == 1 or 4 * self._moved % self.total < 4
            if self._is_terminal or is_quarter or quiet_s >= LINE_S:
                self._show(f"bucket {bucket} ({size(progress.size)}) is now in {name}")
        elif step == "install" and quiet_s >= (1 if self._is_terminal else LINE_S):
            self._show(f"bucket {bucket}: {size(progress.done)} of {size(progress.size)} sent")
        elif step == "thaw":
            self._show(f"bucket {bucket} stays in {name}")
        elif step == "drop" and not self.total:
            self._show(f"bucket {bucket} has arrived at its new group, and has left {name}")

    def _waiting(self) -> None:
        self._show("Waiting for a group. `trex shards` shows which one does not answer")

    def _show(self, text: str) -> None:
        self._shown_s = time.monotonic()
        if self.total:
            bar = "#" * (BAR_COLUMNS * self._moved // self.total)
            drawn = f"[{bar:.<{BAR_COLUMNS}}] " if self._is_terminal else ""
            text = f"{drawn}{self._moved}/{self.total}: {text}"
        (self._replace if self._is_terminal else say)(text)

    def _replace(self, text: str) -> None:
        if self._is_terminal and (text or self._is_drawn):
            self._is_drawn = bool(text)
            with suppress(OSError):
                sys.stderr.write(
                    f"\r{visible(text)[: shutil.get_terminal_size().columns - 1]}\x1b[K"
                )
                sys.stderr.flush()
