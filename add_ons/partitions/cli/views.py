"""The rows and sentences with which ``trex partitions`` describes a group of workers."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Final

from trex_paxos.cli.common import Rows
from trex_paxos.health.fmt import age, count, plural
from trex_paxos.partitions.cli.advice import command_line
from trex_paxos.partitions.core.view import GroupInfo, PartitionInfo, WorkerInfo
from trex_paxos.partitions.health.group_advice import (
    DEADLY_ADVICE,
    DEATHS_ADVICE,
    EVERYWHERE_ADVICE,
    RETURNED_ADVICE,
    THREAD_ADVICE,
    deadly_words,
    deaths_words,
    takes_partitions,
)

ROWS_MAX: Final = 30
"""A table of one group of workers has at most this many rows."""
LISTED_CHARS_MAX: Final = 40
"""A list of partition names is cut before the name that would exceed this length."""
TROUBLED_MAX: Final = 5
"""The maximum number of workers whose troubles are described in sentences."""
_STATES: Final = ("unowned", "kept", "moving", "owned")
"""The states of a partition, the most urgent first."""


def group_row(group: GroupInfo, *, as_json: bool) -> dict[str, object]:
    """A row of output with the totals of a group of workers. Only workers that run are counted."""
    states = Counter(each.state for each in group.partitions)
    row: dict[str, object] = {
        "group": group.name,
        "partitions": group.total,
        "workers": sum(each.is_running for each in group.workers),
        "unowned": states["unowned"] + group.unlisted,
        "kept": states["kept"],
        "moving": states["moving"],
    }
    troubles = _trouble_counts(group.workers)
    troubles |= {"failing_everywhere": len(group.failing_everywhere), "deaths": group.deaths}
    if as_json:
        return row | troubles | {"count": group.count}
    return row | {"troubles": _trouble_words(troubles)}


def _trouble_counts(workers: Sequence[WorkerInfo]) -> dict[str, int]:
    return {
        "failing": sum(each.troubles.failing_count for each in workers),
        "overdue": sum(each.troubles.overdue_count for each in workers),
        "returned": sum(each.troubles.returned_count for each in workers),
        "stalled": sum(each.troubles.stalled_count for each in workers),
        "without_thread": sum(each.troubles.without_thread_count for each in workers),
    }


def _trouble_words(counts: dict[str, int]) -> list[str]:
    return [f"{count(n)} {kind.replace('_', ' ')}" for kind, n in counts.items() if n]


def worker_rows(group: GroupInfo) -> Rows:
    """A row for each worker. If not all rows will be shown, the unusual workers come first."""
    rows: Rows = [
        {
            "worker": each.name,
            "state": each.state,
            "address": each.address,
            "weight": each.weight or None,
            "owns": each.owns,
            "assigned": each.assigned,
            "troubles": _trouble_words(_trouble_counts([each])),
        }
        for each in group.workers
    ]
    if len(rows) > ROWS_MAX:
        rows.sort(key=lambda row: (not row["troubles"], row["state"] == "working"))
    return rows


def partition_rows(group: GroupInfo, now_ms: int) -> Rows:
    """A row for each set of partitions that differ only in their names, the most urgent first."""

    def urgency(each: PartitionInfo) -> tuple[int, str, int]:
        return _STATES.index(each.state), each.owner or "", each.since_ms

    alike: dict[tuple[tuple[str, object], ...], list[str]] = {}
    for each in sorted(group.partitions, key=urgency):
        at_most = "" if each.is_since_exact else "at most "
        cells = {
            "state": each.state,
            "owner": each.owner,
            "for": at_most + age(now_ms - each.since_ms),
            "token": each.token or None,
            "next_owner": None if each.state == "owned" else each.assigned,
        }
        alike.setdefault(tuple(cells.items()), []).append(each.name)
    return [
        {"partitions": _listed(names, len(names), group), **dict(cells)}
        for cells, names in alike.items()
    ]


def _listed(names: Sequence[str], total: int, group: GroupInfo) -> str:
    """A short list of ``names``, such as "0-7, 12 and 40 more". ``total`` is the number of all
    partitions meant, and may exceed the number of ``names``.
    """
    parts = _ranges(names) if group.count else [(_quoted(name), 1) for name in names]
    text, left = "", total
    for part, size in parts:
        if text and len(text) + len(part) > LISTED_CHARS_MAX:
            break
        text += f", {part}" if text else part
        left -= size
    return f"{text} and {count(left)} more" if left > 0 else text


def _quoted(name: str) -> str:
    """``name``, in quotes if it could be mistaken for several names."""
    return repr(name) if " " in name or "," in name else name


def _ranges(names: Sequence[str]) -> list[tuple[str, int]]:
    """Join consecutive numbers into ranges. Returns the text and the size of each range."""
    runs: list[list[str]] = []
    for name in sorted(names, key=lambda each: (len(each), each)):
        is_number = name.isdecimal() and len(name) < 10  # a writer may have stored any name
        if runs and is_number and runs[-1][-1] == str(int(name) - 1):
            runs[-1].append(name)
        else:
            runs.append([name])
    return [(f"{run[0]}-{run[-1]}" if run[1:] else run[0], len(run)) for run in runs]


def paragraphs(group: GroupInfo, now_ms: int, *, is_cut: bool) -> Iterator[tuple[str, str]]:
    """Pairs of a sentence and advice, to print below the tables of a group of workers: a summary,
    then the problems. ``is_cut`` is True if the tables omit rows."""
    yield _summary(group)
    if names := group.failing_everywhere:
        listed = _listed(names, len(names), group)
        yield f"The work on {listed} fails everywhere, so it no longer moves", EVERYWHERE_ADVICE
    if group.deadly:
        yield deadly_words(group), DEADLY_ADVICE
    if group.deaths:
        yield deaths_words(group), DEATHS_ADVICE
    troubled = [
        each
        for each in group.workers
        if any(_trouble_counts([each]).values()) or each.limit is not None
    ]
    for worker in troubled[:TROUBLED_MAX]:
        yield from _troubles(group, worker, now_ms)
    if is_cut or troubled[TROUBLED_MAX:]:
        yield "Not all is shown", f"`trex partitions show {group.name} --json` has everything."


def _summary(group: GroupInfo) -> tuple[str, str]:
    if not group.partitions:
        return "The group has no partitions", f"Add some: `trex partitions add {group.name} NAME`"
    states = Counter(each.state for each in group.partitions)
    counts = ", ".join(f"{count(states[each])} {each}" for each in _STATES[::-1] if states[each])
    running = sum(each.is_running for each in group.workers)
    text = f"{plural(len(group.partitions), 'partition')}: {counts}. {plural(running, 'worker')}"
    if states["unowned"] and not takes_partitions(group):
        return text, "No worker takes partitions. Start one, or undo a drain."
    return text, ""


def _troubles(group: GroupInfo, worker: WorkerInfo, now_ms: int) -> Iterator[tuple[str, str]]:
    troubles, at = worker.troubles, f"At worker {worker.name!r}, the work on"
    if troubles.failing:
        names = _listed(list(troubles.failing), troubles.failing_count, group)
        name, error = next(iter(troubles.failing.items()))
        if troubles.failed_ms:
            ago, lasted = age(now_ms - troubles.failed_ms), age(troubles.failed_after_ms)
            error += f" ({ago} ago, in a call of {lasted})"
        yield f"{at} {names} fails, and is started again", f"Partition {name}: {error}"
    if troubles.overdue:
        names = _listed(troubles.overdue, troubles.overdue_count, group)
        advice = f"If it hangs: {command_line('end-hold', group.name, worker.name)}"
        if not worker.owns:
            advice = "It has lost its partitions, but that work may still run. End its process"
        yield f"{at} {names} was told to stop, and has not", advice
    if troubles.returned:
        names = _listed(troubles.returned, troubles.returned_count, group)
        yield f"{at} {names} has returned", RETURNED_ADVICE
    if troubles.without_thread_count:
        yield f"At worker {worker.name!r}, a pool of threads is full", THREAD_ADVICE
    left = f" for another {age(worker.until_ms - now_ms)}" if worker.until_ms else ""
    if worker.state == "probation":
        yield f"Worker {worker.name!r} is on probation{left}", ""
    elif worker.limit is not None:
        words = f"After failures, worker {worker.name!r} gets its share back only by steps"
        if left:
            words = f"After failures, worker {worker.name!r} gets no further partitions{left}"
        yield words, "The worker gets more while its partitions work."
