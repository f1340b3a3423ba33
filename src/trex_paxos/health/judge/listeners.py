"""Health rules for listeners, which find those that are behind, stuck, unresponsive or
misconfigured.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from trex_paxos.core.monitoring import alarms
from trex_paxos.core.monitoring.vitals import ETCD_TROUBLES, EtcdState
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.core.stream.listener_faults import (
    CANNOT_START,
    Fault,
    faults_of,
    is_failed_start,
    problems_of,
    worst_problem,
)
from trex_paxos.core.stream.roster import FORGET_MS_MIN, VANISHED_MS
from trex_paxos.core.wire.messages import Problem
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.heard import Heard, ListenerView, lag_slots
from trex_paxos.health.evidence.heartbeats import heard_now
from trex_paxos.health.evidence.majority import FULL_LINK_ADVICE
from trex_paxos.health.finding import (
    NAMES_SHOWN,
    Finding,
    Level,
    some_of,
    unchecked,
    well,
)
from trex_paxos.health.fmt import plural
from trex_paxos.health.judge.stream import NOT_ALLOWED

ASKS_MANY: Final = 20
"""A listener that sends this many repair requests a minute has a lossy network."""
FOUND_MS: Final = 3_000
"""A listener finds a voter that has started within this time."""
ETCD_START_S: Final = 30
"""Seconds that a listener's etcd endpoint may take to start before that is reported."""
NAMED_MAX: Final = 5
"""If more listeners than this are in one state, only the count and the worst listener are shown."""
SAME_MAX: Final = 32
"""Maximum number of listeners with the same name that are compared."""
PROBLEM_ADVICE: Final = (
    "For the cause, run `trex agent status` on that machine, or read the log of its `trex render`."
)
SILENCES: Final = (Code.LISTENER_SILENT, Code.LISTENER_VANISHED, Code.LISTENER_SILENT_AGENT)
"""The codes that have one cause: the listener does not report."""


class Text(NamedTuple):
    """What the tools say of a fault. ``state`` follows "are", and ``words`` a listener's name."""

    state: str
    words: str
    advice: str
    level: Level = "warn"


TEXTS: Final = {
    Fault.TOO_OLD: Text(
        "too old for the cluster",
        "is too old for the cluster's feature level, and cannot follow",
        "Upgrade TRex in the listener's program, and start the program again.",
    ),
    Fault.OLD_RING: Text(
        "serving an old ring",
        f"has an old ring: no majority of the voters has confirmed it for over {OLD_MS // 1000} s",
        "Check the listener's load, its network to the voters, and whether the leader's link is "
        f"full. The listener's log gives the cause. {FULL_LINK_ADVICE}",
    ),
    Fault.STORE_STOPPED: Text(
        "without a working store",
        "has a store that has stopped, so its SQL queries fail",
        "For an agent, `trex agent status` on its machine shows the cause and how to fix it. For "
        "another listener, free space on its disk, or repair the disk. That store then resumes "
        "automatically.",
    ),
    Fault.OLD_FILE: Text(
        "using an old cluster file",
        "has a cluster file that lists too few of the current voters, so it may find none after a "
        "restart",
        "Copy the new cluster file and new credentials to the listener, and restart it.",
    ),
    Fault.VANISHED: Text(
        "silent for over a minute",
        "has been silent for over a minute, and was not stopped cleanly",
        "If it still runs, it is paused or cut off, and its ring may be old.",
        level="note",
    ),
    Fault.STALE_FILE: Text(
        "unable to update a file", "has a file that is not up to date", PROBLEM_ADVICE
    ),
    Fault.CANNOT_JOIN: Text(
        "unable to join a member", "has a member that cannot join", PROBLEM_ADVICE
    ),
    Fault.RELOAD_REFUSED: Text(
        "not reloaded", "has rejected a reload, and still uses its old settings", PROBLEM_ADVICE
    ),
    Fault.IDLE_RING: Text(
        "rendering a file for an idle ring",
        "cannot list current members in a file, because its ring is idle",
        "The list is updated again when a member of the ring is up.",
        level="note",
    ),
    Fault.SILENT_AGENT: Text(
        "silent with files or DNS",
        "has fallen silent without a clean stop, so its files or its DNS may be out of date",
        "Start its agent or `trex render` again, or repair its network. If the machine is "
        f"permanently gone, this warning clears after {VANISHED_MS // 60_000} minutes.",
    ),
}
NOT_STARTED: Final = Text(
    "unable to start",
    "is an agent that cannot start, or cannot start its listener, so its files and its DNS fail",
    "For the cause, read the agent's log on that machine.",
)


def text_of(fault: Fault, problem: Problem | None) -> Text:
    """What the tools say of ``fault``, which a listener may have reported as ``problem``."""
    return NOT_STARTED if problem == CANNOT_START else TEXTS[fault]


def _advice(evidence: Evidence, fault: Fault, usual: str) -> str:
    """The advice for ``fault``: the ``usual`` one, unless the voters have caused the fault."""
    known = evidence.known_causes.of_lagging_listener() if fault == Fault.OLD_RING else ""
    return known or usual


def fault_words(fault: Fault, problem: Problem | None) -> str:
    """What follows the name of a listener with ``fault``. A ``problem`` adds its tables."""
    if problem is None or not problem.tables or problem == CANNOT_START:
        return text_of(fault, problem).words
    return f"{TEXTS[fault].words}: {some_of(problem.tables, problem.total)}"


def troubles(evidence: Evidence) -> Iterator[Finding]:
    """Judge each listener by its own reports."""
    view = evidence.view
    heard = {name for (name, _), each in view.listeners.items() if not each.silent}
    # Leave out the old instances of a listener that was restarted.
    by_age = sorted(view.listeners.values(), key=lambda each: each.heard_ms)
    newest = {each.report.name: each for each in by_age}
    silent = [each for name, each in newest.items() if name not in heard]
    lost = [each for each in view.listeners.values() if _is_lost(view, each)]
    behind = [
        each
        for each in view.listeners.values()
        if each.lags and not each.silent and not _is_lost(view, each)
        if each.report.age_ms is None  # with an age, the finding is an old ring
    ]
    running = [each for each in view.listeners.values() if not each.silent]
    yield from _faulty_listeners(evidence, running + silent)
    yield from _listeners(
        [each for each in view.listeners.values() if each.report.differs_since and not each.silent],
        Code.LISTENER_DIVERGED,
        "diverged",
        lambda each: alarms.listener_words(each.report.differs_since),
        alarms.LISTENER_ADVICE,
    )
    yield from _listeners(
        [each for each in lost if each.report.lacks_keys],
        Code.LISTENER_LACKS_KEYS,
        "without the voters' keys",
        lambda each: (
            f"is stuck at slot {fmt.count(each.report.applied)}: its keys.toml lacks the keys of "
            "today's voters"
        ),
        "Copy its credentials again from the machine that has the `authority` directory. It then "
        "resumes automatically.",
    )
    yield from _listeners(
        [each for each in lost if not each.report.lacks_keys],
        Code.LISTENER_LOST,
        "stuck",
        lambda each: f"is stuck at slot {fmt.count(each.report.applied)}: it can follow no voter",
        "Its log and `trouble` in its status.json say why. If the voters were changed or moved, "
        "give it the new cluster file and new credentials, and restart it.",
    )
    for port, child in (("etcd", "etcd endpoint"), ("http", "HTTP service")):
        for state, (words, advice) in ETCD_TROUBLES.items():
            yield from _listeners(
                [each for each in view.listeners.values() if _child_state(each, port) == state],
                Code(f"listener_{port}"),
                f"without a working {child}",
                f"has an {child} that {words}",
                advice,
            )
    yield from _silent_listeners(view, silent)
    yield from _listeners(
        sorted(behind, key=lambda each: -lag_slots(view, each)),
        Code.LISTENER_BEHIND,
        "behind",
        lambda each: (
            f"is {fmt.behind(lag_slots(view, each))}, for {fmt.age(each.report.behind_ms)}"
        ),
        evidence.known_causes.of_lagging_listener()
        or "It catches up automatically, and no commit waits for it. If it stays behind, its "
        "machine may be overloaded or losing packets: check its CPU and net.core.rmem_max. If all "
        f"listeners are behind, check first whether the leader's link is full. {FULL_LINK_ADVICE}",
    )


def losses(evidence: Evidence) -> Iterator[Finding]:
    """Name the listeners that need many repairs."""
    view = evidence.view
    lossy = [
        each
        for each in view.listeners.values()
        if each.asks_per_min >= ASKS_MANY and not each.silent and not each.lags
    ]
    for each in sorted(lossy, key=lambda each: -each.asks_per_min)[:NAMED_MAX]:
        yield Finding(
            "listeners", "note", f"listener {each.report.name}",
            f"loses packets: {fmt.count(each.asks_per_min)} repair requests a minute",
            "It keeps up by requesting the lost packets again. Run `trex doctor` on its machine: "
            "either the network loses packets, or the machine drops them because "
            "net.core.rmem_max is too small. If all listeners lose packets, check first whether "
            f"the leader's link is full. {FULL_LINK_ADVICE}",
            Code.LISTENER_LOSSY, "loses packets",
        )  # fmt: skip


def shared_names(evidence: Evidence) -> Iterator[Finding]:
    """Warn of listeners that run under one name."""
    view = evidence.view
    names: dict[str, list[ListenerView]] = {}
    for (name, _), each in view.listeners.items():
        if not each.silent:
            names.setdefault(name, []).append(each)
    for name in sorted(name for name, same in names.items() if len(same) > 1):
        number = _at_once(names[name])
        if number > 1:
            yield Finding(
                "listeners", "warn", f"listener {name}",
                f"is the name of {number} listeners that run at the same time",
                "Give each listener a unique name, so that you can tell their reports apart.",
                Code.LISTENER_TWICE, "used by several listeners",
            )  # fmt: skip


def known_to_voters(evidence: Evidence) -> Iterator[Finding]:
    """The faults that the voters have heard of. Of many listeners, only some are named."""
    statuses = evidence.statuses.values()
    reported = [each for status in statuses for each in status.listener_faults]
    for fault, text in TEXTS.items():
        same = [each for each in reported if each.fault == fault]
        names = sorted({name for each in same for name in each.names})
        problems = {name: one for each in same for name, one in each.problems.items()}
        code = Code(f"listener_{fault}")
        for name in names:
            subject, words = f"listener {name}", fault_words(fault, problems.get(name))
            own = text_of(fault, problems.get(name))
            advice = _advice(evidence, fault, own.advice)
            yield Finding("listeners", own.level, subject, words, advice, code, own.state)
        total = max((each.total for each in same), default=0)
        if total > len(names):
            words = f"the cluster has {plural(total, 'listener')} {text.state}"
            advice = _advice(evidence, fault, "`trex listeners` shows them.")
            yield Finding("listeners", text.level, "cluster", words, advice, code)
    differing = dict(pair for each in statuses for pair in each.differing_listeners)
    for name, since in sorted(differing.items()):
        yield Finding(
            "listeners", "warn", f"listener {name}", alarms.listener_words(since),
            alarms.LISTENER_ADVICE, Code.LISTENER_DIVERGED, "diverged",
        )  # fmt: skip
    words, advice = ETCD_TROUBLES[EtcdState.SILENT]
    for name, port in sorted({pair for each in statuses for pair in each.down_ports}):
        child = "etcd endpoint" if port == "etcd" else "HTTP service"
        yield Finding(
            "listeners", "warn", f"listener {name}", f"has an {child} that {words}", advice,
            Code(f"listener_{port}"), f"without a working {child}",
        )  # fmt: skip


def unseen_problems(evidence: Evidence) -> Iterator[Finding]:
    """Say why problems of agents may be missing from the other findings."""
    # A heartbeat lists few of many listeners. A status has the totals, for `known_to_voters`.
    digests = [each.digest for each in evidence.view.voters if each.digest and not each.silent]
    known = max((each.listeners.with_problem for each in digests), default=0)
    seen = [each for each in evidence.listeners if worst_problem(each)]
    silent = [
        each for each in evidence.view.listeners.values() if each.silent and each.report.keeps_files
    ]
    if known > len(seen) + len(silent) and not evidence.statuses:
        yield Finding(
            "listeners", "warn", "cluster",
            f"the voters know {plural(known, 'agent')} with a problem",
            "`trex listeners` shows them.", Code.LISTENER_PROBLEMS,
        )  # fmt: skip


def plain_text(evidence: Evidence) -> Iterator[Finding]:
    """Warn of listeners that serve other machines without TLS."""
    if plain := sorted(each.name for each in evidence.listeners if each.is_plain):
        yield Finding(
            "listeners", "warn", "cluster",
            f"{plural(len(plain), 'listener')} without TLS on an address that other machines "
            f"reach: {', '.join(plain[: NAMES_SHOWN])}",
            "Keys, values and passwords travel in plain text. Unless the network is private, "
            "remove --etcd-insecure and --http-insecure.",
            Code.LISTENERS_PLAIN, "listeners without TLS",
        )  # fmt: skip


def totals(evidence: Evidence) -> Iterator[Finding]:
    """Count the listeners."""
    digests = [each.digest.listeners for each in evidence.view.voters if each.digest is not None]
    if not digests:
        why = NOT_ALLOWED if evidence.no_stream else "not known: no voter sends heartbeats"
        yield unchecked("listeners", "cluster", why)
        return
    seen = len(evidence.view.listeners)
    most = max(digests, key=lambda each: each.known)
    if most.known <= seen:
        yield well("listeners", "cluster", f"{plural(seen, 'listener')} known")
        return
    # The heartbeats could not list all listeners in that time, so use a voter's totals.
    words = f"{plural(most.known, 'listener')} known, {most.behind} behind, {most.silent} silent"
    level: Level = "ok"
    advice = "`trex listeners` lists them."
    if most.behind:
        level, advice = "warn", evidence.known_causes.of_lagging_listener() or advice
    elif most.silent:
        level = "note"
    yield Finding("listeners", level, "cluster", words, advice, Code.LISTENER_TOTALS)


def one_per_silence(found: Iterable[Finding]) -> Iterator[Finding]:
    """``found``, with only the first finding on each listener's silence."""
    silent: set[str] = set()
    for each in found:
        if each.code in SILENCES and each.subject.startswith("listener "):
            if each.subject in silent:
                continue
            silent.add(each.subject)
        yield each


def _silent_listeners(view: Heard, silent: Iterable[ListenerView]) -> Iterator[Finding]:
    """An agent with files, or with DNS alone, has a fault of its own. Another is only a note, since
    its members have alarms. So is a plain listener after a minute, when it is taken for dead."""
    by_level: dict[Level, list[ListenerView]] = {"warn": [], "note": []}
    for each in sorted(silent, key=lambda each: each.heard_ms):
        if not is_failed_start(each.report) and not each.report.keeps_files:
            is_note = (
                each.report.keeps_files is False or view.now_ms - each.heard_ms > FORGET_MS_MIN
            )
            by_level["note" if is_note else "warn"].append(each)
    for level, which in by_level.items():
        yield from _listeners(
            which,
            Code.LISTENER_SILENT,
            "silent",
            lambda each: f"has not been heard from for {fmt.age(view.now_ms - each.heard_ms)}",
            "Check that its process runs and that its machine is reachable. No commit waits for "
            "it.",
            level,
        )


def _faulty_listeners(evidence: Evidence, listeners: Iterable[ListenerView]) -> Iterator[Finding]:
    view = evidence.view
    level = view.followed.level if view.followed else 0
    faulty: dict[tuple[Fault, Text], list[ListenerView]] = {each: [] for each in TEXTS.items()}
    for each in listeners:
        for fault in faults_of(each.report, level, is_silent=each.silent):
            text = text_of(fault, problems_of(each.report).get(fault))
            faulty.setdefault((fault, text), []).append(each)
    for (fault, text), which in faulty.items():
        which.sort(key=lambda each: (each.report.applied, each.report.name))
        code, words = Code(f"listener_{fault}"), partial(_reported_words, fault)
        advice = _advice(evidence, fault, text.advice)
        yield from _listeners(which, code, text.state, words, advice, text.level)


def _reported_words(fault: Fault, listener: ListenerView) -> str:
    return fault_words(fault, problems_of(listener.report).get(fault))


def _child_state(listener: ListenerView, port: str) -> int:
    """The state of the listener's child process that serves ``port``, as an ``EtcdState``. ``port``
    is the name of a field in the listener's report.

    Returns 0 if there is no such child, the listener is silent, or the child may still be starting.
    """
    state: int = getattr(listener.report, port)
    starts = state in (EtcdState.STARTS, EtcdState.SILENT)
    return 0 if listener.silent or (starts and listener.report.uptime_s < ETCD_START_S) else state


def _is_lost(view: Heard, listener: ListenerView) -> bool:
    """True if ``listener`` reports that it can follow no voter, although a voter is running.

    That voter must have run for ``FOUND_MS`` before the report, unless the listener reports that it
    lacks a voter's public key.
    """
    if not listener.report.lost or listener.silent:
        return False
    before_ms = view.now_ms - listener.heard_ms + FOUND_MS
    return any(
        each.digest is not None
        and heard_now(view, each)
        and (listener.report.lacks_keys or each.digest.uptime_s * 1_000 > before_ms)
        for each in view.voters
    )


def _at_once(same: Sequence[ListenerView]) -> int:
    """How many of these listeners, which share a name, ran at the same time.

    Two listeners overlap if each was heard from after the other started. A listener that was killed
    and restarted does not overlap itself.
    """
    live = same[:SAME_MAX]
    begun = {
        each.report.instance: each.heard_ms - max(0, each.report.uptime_s) * 1_000 for each in live
    }
    return sum(
        any(
            one is not other
            and one.heard_ms > begun[other.report.instance]
            and other.heard_ms > begun[one.report.instance]
            for other in live
        )
        for one in live
    )


def _listeners(
    which: Sequence[ListenerView],
    code: Code,
    state: str,
    words: str | Callable[[ListenerView], str],
    advice: str,
    level: Level = "warn",
) -> Iterator[Finding]:
    describe = words if callable(words) else lambda _: words
    if len(which) > NAMED_MAX:
        worst = which[0]
        yield Finding(
            "listeners", level, "listeners",
            f"{fmt.count(len(which))} are {state}; the worst, {worst.report.name}, "
            f"{describe(worst)}",
            advice,
            code, f"{fmt.count(len(which))} {state}",
        )  # fmt: skip
        return
    for each in which:
        yield Finding(
            "listeners", level, f"listener {each.report.name}", describe(each), advice, code, state
        )
