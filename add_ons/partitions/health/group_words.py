"""Findings on groups of workers, for ``trex doctor`` and the dashboard. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence
from typing import Final

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.finding import NAMES_SHOWN, Finding, Level, unchecked, well
from trex_paxos.health.fmt import age, count, one_line, plural
from trex_paxos.partitions.core.view import GroupInfo, PartitionInfo, WorkerInfo
from trex_paxos.partitions.health import group_advice

CHECK: Final = "partitions"
HANDOVER_MS: Final = 5_000
"""A partition that has been unowned for less than this is probably moving to the next worker."""


def groups(evidence: Evidence) -> Iterator[Finding]:
    """The rule of health for groups of workers."""
    for group in evidence.groups:
        yield from findings(group, evidence.view.now_ms)
    if evidence.groups_unread:
        yield unchecked(CHECK, "cluster", f"not checked: {evidence.groups_unread}")
    if evidence.groups:
        partitions = plural(sum(group.total for group in evidence.groups), "partition")
        words = f"{partitions} in {plural(len(evidence.groups), 'group')}, each with an owner"
        yield well(CHECK, "cluster", words)


def findings(group: GroupInfo, now_ms: int) -> Iterator[Finding]:
    """What is wrong with a group of workers and its partitions, or worth knowing."""
    if unowned := [each for each in group.partitions if each.state == "unowned"]:
        yield _unowned(group, unowned, now_ms)
    for worker in [each for each in group.workers if each.troubles.overdue_count][:NAMES_SHOWN]:
        yield _overdue(group, worker)
    if failing := [each for each in group.workers if each.troubles.failing_count]:
        yield _failing(group, failing)
    if idle := [each for each in group.workers if each.troubles.returned_count]:
        total = sum(each.troubles.returned_count for each in idle)
        words = (
            f"{plural(total, 'function has', 'functions have')} returned, so nobody works on "
            f"{_some(idle[0].troubles.returned)}"
        )
        yield _finding(
            group, "warn", words, group_advice.RETURNED_ADVICE, "functions have returned"
        )
    if full := sum(each.troubles.without_thread_count > 0 for each in group.workers):
        words = f"a pool of threads is full at {plural(full, 'worker')}"
        yield _finding(group, "warn", words, group_advice.THREAD_ADVICE)
    if group.deaths >= group_advice.DEATHS_OFTEN:
        words, advice = group_advice.deaths_words(group), group_advice.DEATHS_ADVICE
        if group.deadly:
            words += f". {group_advice.deadly_words(group)}"
            advice = group_advice.DEADLY_ADVICE
        yield _finding(group, "warn", words, advice, "workers keep dying")
    if kept := [each for each in group.partitions if each.state == "kept"]:
        words = (
            f"{plural(len(kept), 'partition')} kept for a worker in its grace time, without an "
            f"owner for {waited(_oldest(kept), now_ms)}"
        )
        yield _finding(group, "note", words, f"{_show(group)} names the worker.")


def waited(partition: PartitionInfo, now_ms: int) -> str:
    """For how long ``partition`` has had the current owner, or has had no owner, as text."""
    text = age(now_ms - partition.since_ms)
    return text if partition.is_since_exact else f"up to {text}"


def _unowned(group: GroupInfo, unowned: Sequence[PartitionInfo], now_ms: int) -> Finding:
    oldest = _oldest(unowned)
    without = count(len(unowned) + group.unlisted)
    short = f"{without} of {plural(group.total, 'partition')} without an owner"
    words = f"{short} for {waited(oldest, now_ms)}"
    advice = f"{_show(group)} says which worker should take them."
    if not any(each.is_running for each in group.workers):
        words += ". No worker runs"
        advice = (
            "Start a worker. If the group was stopped on purpose, remove it: "
            f"`trex partitions delete {group.name}`."
        )
    elif not group_advice.takes_partitions(group):
        words += ". All its workers are drained or leaving"
        advice = f"Start a worker, or undrain one: {_show(group)} lists them."
    level: Level = "warn" if now_ms - oldest.since_ms >= HANDOVER_MS else "note"
    return _finding(group, level, words, advice, short)


def _overdue(group: GroupInfo, worker: WorkerInfo) -> Finding:
    troubles = worker.troubles
    short = f"{plural(troubles.overdue_count, 'function does', 'functions do')} not stop"
    words = f"{short} at worker {one_line(worker.name)}, on {_some(troubles.overdue)}"
    arguments = shlex.join((group.name, worker.name))
    if worker.name.startswith("-"):  # the name would be taken for an option
        arguments = f"-- {arguments}"
    advice = (
        f"Such a partition cannot move. {_show(group)} has the details. If the worker hangs, "
        f"`trex partitions end-hold {arguments}` takes all its partitions."
    )
    if not worker.owns:
        advice = "It has lost its partitions, but that work may still run. End its process."
    return _finding(group, "warn", words, advice, short)


def _failing(group: GroupInfo, workers: Sequence[WorkerInfo]) -> Finding:
    total = sum(each.troubles.failing_count for each in workers)
    short = words = plural(total, "function fails", "functions fail")
    if example := next(iter(workers[0].troubles.failing.items()), None):
        words += f", such as that of partition {one_line(example[0])}: {one_line(example[1])}"
    advice = (
        "Each is started again, and moves to another worker if it keeps failing. Without "
        "progress_s, only calls below 10 s count for that."
    )
    if group.failing_everywhere:
        words += f". No worker is left to try {_some(group.failing_everywhere)}"
        advice = group_advice.EVERYWHERE_ADVICE
    advice += f" {_show(group)} has the errors."
    return _finding(group, "warn", words, advice, short)


def _finding(group: GroupInfo, level: Level, words: str, advice: str, short: str = "") -> Finding:
    return Finding(CHECK, level, f"group {group.name}", words, advice, Code.GROUP, short)


def _show(group: GroupInfo) -> str:
    return f"`trex partitions show {group.name}`"


def _oldest(partitions: Sequence[PartitionInfo]) -> PartitionInfo:
    return min(partitions, key=lambda each: each.since_ms)


def _some(partitions: Sequence[str]) -> str:
    more = ", …" if len(partitions) > NAMES_SHOWN else ""
    noun = "partition" if len(partitions) == 1 else "partitions"
    return f"{noun} {', '.join(map(one_line, partitions[:NAMES_SHOWN]))}{more}"
