"""The output of ``trex listeners``: a row for each listener, followed by warnings and advice."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final

from trex_paxos.core.eras import slots_between
from trex_paxos.core.metadata.nodes.view import named
from trex_paxos.core.monitoring.vitals import EtcdState
from trex_paxos.core.stream.census import Counted, Doubt
from trex_paxos.core.stream.listener_faults import (
    Fault,
    faults_of,
    is_failed_start,
    problems_of,
    worst_problem,
)
from trex_paxos.core.stream.roster import FORGET_MS_MIN, LISTENERS_MAX, is_behind, mean_interval_ms
from trex_paxos.core.wire.messages import Problem
from trex_paxos.health.finding import some_of
from trex_paxos.health.fmt import age, one_line, plural
from trex_paxos.health.gather.listener_survey import Survey, now_ms
from trex_paxos.health.judge.listeners import NOT_STARTED, PROBLEM_ADVICE, TEXTS

DOUBTS: Final = {
    Doubt.NO_LIST: "No voter has listed its listeners.",
    Doubt.NOT_HEARD_ALL: "Listeners may be missing: no voter has been running, and in touch with a "
    "majority, for long enough to hear them all. Check `trex status`, and try again.",
    Doubt.SHORT_MEMORY: "A silent listener may be missing: each voter that answered had started, "
    f"or was cut off, less than {age(FORGET_MS_MIN)} before this command. Try again later.",
    Doubt.FULL: f"Listeners may be missing: a voter keeps track of only {LISTENERS_MAX:,}. Use "
    "the listeners' own metrics.",
    Doubt.HIDDEN: "Listeners may be hidden: your certificate may read only some names. To see "
    "all, use a certificate without --read-prefix.",
    Doubt.NOBODY: (
        "No listener is known. A running listener appears here only if it can reach the voters."
    ),
}


def rows(survey: Survey, slot: int | None, *, as_json: bool) -> list[dict[str, object]]:
    """One row for each listener. ``slot`` is the slot that was waited for, if any."""
    at_ms = now_ms()
    found = []
    for listener in survey.census.listeners():
        report = listener.report
        ring_ms, report_ms = listener.ring_age_ms(at_ms), at_ms - listener.heard_ms
        row: dict[str, object] = {
            "name": report.name if as_json else one_line(report.name),
            "slot": report.applied,
            "lag": slots_between(report.applied, survey.newest_slot),
        }
        if as_json:
            row["age_s"] = None if ring_ms is None else ring_ms / 1000
            row["report_age_s"] = report_ms / 1000
            row["instance"] = str(report.instance)  # too large for a number in JavaScript
        else:
            row["ring_age"] = None if ring_ms is None else age(ring_ms)
            row["reported"] = f"{age(report_ms)} ago"
        row["version"] = report.version if as_json else one_line(report.version)
        problems = {} if listener.is_silent and not is_failed_start(report) else problems_of(report)
        codes = list(troubles(listener, survey.level))
        if report.name not in survey.silent_agents:  # another process may have replaced it
            codes = [code for code in codes if code != Fault.SILENT_AGENT]
        if as_json:
            row["trouble"] = [code for code in codes if code != Fault.IDLE_RING]  # only a note
            row["problems"] = [
                {"kind": each.fault, "tables": list(each.tables), "count": each.total}
                for each in problems.values()
            ]
        else:
            row["trouble"] = [_with_tables(code, problems.values()) for code in codes]
        if slot is not None:
            row["has_slot"] = survey.census.has_slot(listener, slot)
        found.append(row)
    return found


def _with_tables(code: str, problems: Iterable[Problem]) -> str:
    for each in problems:
        if each.fault == code and each.tables:
            return f"{code} ({some_of(each.tables, each.total)})"
    return code


def advice(survey: Survey) -> Iterator[str]:
    """What to do about the problems of agents."""
    if names := sorted(survey.silent_agents):
        who, text = some_of(names, len(names)), TEXTS[Fault.SILENT_AGENT]
        yield f"Silent, with files or DNS that may be old: {who}. {text.advice}"
    listeners = survey.census.listeners()
    if any(is_failed_start(each.report) for each in listeners):
        yield f"An agent cannot start. {NOT_STARTED.advice}"
    running = [each.report for each in listeners if not each.is_silent]
    if any(worst_problem(each) and not is_failed_start(each) for each in running):
        yield f"An agent has a problem. {PROBLEM_ADVICE}"


def troubles(listener: Counted, level: int) -> Iterator[str]:
    """The troubles of ``listener`` in a cluster at the feature level ``level``."""
    report = listener.report
    yield from (fault.value for fault in faults_of(report, level, is_silent=listener.is_silent))
    if listener.is_silent:
        yield "silent"
        return
    signs = {
        "not_ready": not report.ready,
        "behind": report.age_ms is None and is_behind(report),  # with an age, this is old_ring
        "no_voter": report.lost,
        "lacks_keys": report.lacks_keys,
        "state_differs": report.differs_since > 0,
        "http_down": report.http == EtcdState.SILENT,
        "etcd_down": report.etcd == EtcdState.SILENT,
    }
    yield from (name for name, is_present in signs.items() if is_present)


def doubts(survey: Survey) -> Iterator[str]:
    """Why the list may lack listeners."""
    names_silent = survey.silent_agents or survey.vanished
    for doubt in survey.census.doubts:
        is_all_silent = doubt == Doubt.NOBODY and names_silent
        yield "No listener is reporting now." if is_all_silent else DOUBTS[doubt]
    for _, why in sorted(survey.failures.items()):
        yield f"One voter did not list its listeners: {why}"
    if names := sorted(_forgotten(survey) - survey.silent_agents):  # `advice` names the agents
        more = max(each.total - len(each.names) for each in survey.vanished)
        who = some_of(names, len(names) + more)
        yield f"Not counted, because silent for over a minute (dead, paused or cut off): {who}."


def _forgotten(survey: Survey) -> set[str]:
    """The names of the listeners that the census lacks because they have been silent for long."""
    listed = {each.report.name for each in survey.census.listeners()}
    return {name for each in survey.vanished for name in each.names} - listed


def verdict(survey: Survey, slot: int) -> Iterator[str]:
    """The result of a wait for ``slot``."""
    census = survey.census
    listeners = census.listeners()
    total = plural(len(listeners), "listener")
    if census.all_have(slot):
        if _forgotten(survey) or any(each.total > len(each.names) for each in survey.vanished):
            yield (
                f"The listeners that are reporting have slot {slot} ({total}). Others have gone "
                "silent, and may not have it."
            )
        else:
            yield f"All listeners have slot {slot} ({total})."
        return
    lacking = [each for each in listeners if census.has_slot(each, slot) is False]
    unheard = [each for each in listeners if census.has_slot(each, slot) is None]
    if lacking:
        yield f"Slot {slot} was not reported by {len(lacking)} of {total}: {_names(lacking)}."
    else:
        yield f"It is not known whether every listener has slot {slot}."
    if unheard:
        yield f"{_names(unheard)} had the slot, but no new report has come."
    if 0 < survey.newest_slot < slot:
        yield f"The cluster's newest slot is only {survey.newest_slot}."
    elif any(not each.is_silent for each in lacking + unheard):
        interval = age(mean_interval_ms(len(listeners)))
        yield f"A listener reports about every {interval}, so a longer --wait may help."
    if any(each.is_silent for each in listeners):
        yield (
            "A silent listener is paused, cut off or dead. If it is dead, run the command again "
            f"once the voters have forgotten it, which takes {age(FORGET_MS_MIN)} or more."
        )


def _names(listeners: list[Counted]) -> str:
    return named(one_line(each.report.name) for each in listeners)
