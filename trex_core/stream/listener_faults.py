"""Diagnoses a listener's faults from the report that it sends. Voters and all tools share these
rules."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from enum import StrEnum
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.stream.freshness import NEVER, OLD_MS
from trex_paxos.core.wire.messages import ListenerReport, Problem, Seat


class Fault(StrEnum):
    """A fault of a listener. The values travel in a voter's status."""

    TOO_OLD = "too_old"
    OLD_RING = "old_ring"
    STORE_STOPPED = "store_stopped"
    OLD_FILE = "old_file"
    VANISHED = "vanished"
    STALE_FILE = "stale_file"
    CANNOT_JOIN = "cannot_join"
    RELOAD_REFUSED = "reload_refused"
    IDLE_RING = "idle_ring"
    SILENT_AGENT = "silent_agent"


PROBLEMS: Final = (Fault.STALE_FILE, Fault.CANNOT_JOIN, Fault.RELOAD_REFUSED, Fault.IDLE_RING)
"""The faults of an agent, which its listener reports (``monitoring.problems``)."""
TABLES_MAX: Final = 3
TABLES_BYTES_MAX: Final = 72
"""The most tables that one problem names, and the most bytes of these names together. A report must
fit into what a voter's heartbeat leaves of a datagram."""
FAILED_START: Final = 0
"""The ``instance`` in each report of an agent that cannot start, so that all its tries count as one
listener. No running listener has it."""
CANNOT_START: Final = Problem(Fault.RELOAD_REFUSED.value, 1, ("cannot start",))
"""The problem in such a report."""


def is_failed_start(report: ListenerReport) -> bool:
    """True if ``report`` is from an agent that cannot start."""
    return report.instance == FAILED_START and report.problems == (CANNOT_START,)


def problems_of(report: ListenerReport) -> dict[Fault, Problem]:
    """The problems in ``report``, without those that only a later version knows."""
    return {Fault(each.fault): each for each in report.problems or () if each.fault in PROBLEMS}


def worst_problem(report: ListenerReport) -> Fault | None:
    """The first problem in ``report`` that is more than a note."""
    return next((each for each in problems_of(report) if each != Fault.IDLE_RING), None)


def with_problems_of(earlier: ListenerReport, report: ListenerReport) -> ListenerReport:
    """``report``, with the problems of the same listener's ``earlier`` one if it has lost its
    own."""
    if report.problems is None and earlier.problems is not None:
        return replace(report, problems=earlier.problems)
    return report


def unconfirmed_ms(report: ListenerReport) -> int:
    """How long the listener had run without a confirmation; 0 if its version reports no age."""
    if report.age_ms == NEVER:
        return report.uptime_s * 1000
    return report.age_ms or 0


def has_old_ring(report: ListenerReport) -> bool:
    """True if the listener's ring was too old to be healthy, at the time of ``report``."""
    return unconfirmed_ms(report) > OLD_MS


def faults_of(report: ListenerReport, level: int, *, is_silent: bool) -> Iterator[Fault]:
    """The faults of a listener in a cluster at the feature level ``level`` (0: unknown)."""
    if report.level_known < level:
        yield Fault.TOO_OLD  # such a listener stops, so it is usually silent
    if is_silent and not is_failed_start(report):  # which is silent between its tries
        if report.keeps_files:
            yield Fault.SILENT_AGENT
        return
    if has_old_ring(report):
        yield Fault.OLD_RING
    if report.is_store_stopped:
        yield Fault.STORE_STOPPED
    if report.has_old_file:
        yield Fault.OLD_FILE
    if report.problems:
        yield from problems_of(report)


def names_too_few(in_file: Iterable[VoterEntry], seats: Iterable[Seat]) -> bool:
    """True if a cluster file names no majority of the voters in ``seats``. The cluster could then
    run while every voter in the file is away."""
    addresses = {voter.id: (voter.host, voter.archive_port) for voter in in_file}
    voters, named = set(), set()
    for seat in seats:
        voters.add(seat.id)
        if seat.id not in addresses:
            continue
        if not seat.host or addresses[seat.id] == (seat.host, seat.archive_port):
            named.add(seat.id)
    return bool(voters) and 2 * len(named) <= len(voters)
