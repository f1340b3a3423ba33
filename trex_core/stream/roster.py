"""The roster of listeners, built from their reports, and the schedule of these reports.

Listeners periodically multicast a :class:`ListenerReport` to all nodes. As in RTCP (RFC 3550
§6.2-6.3), a listener's interval grows with the number of known listeners, so that all listeners
together send about REPORTS_PER_S_MAX reports a second, however many they are. When a report is due,
a listener counts again and waits longer if the number has grown ("timer reconsideration"). So
hundreds that start at once cause no flood. Beyond RTCP, a newcomer counts as several listeners for
a short time, because more are likely to follow. And a listener draws each interval only once,
because each further draw would wake the process.

Pure: callers pass the time (any monotonic clock, in milliseconds) and the random numbers. Memory is
bounded for any input, and the cost of a report does not depend on the number of listeners.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Iterable
from itertools import chain
from typing import Final

from msgspec.msgpack import encode
from msgspec.structs import replace

from trex_paxos.core.addresses import is_address, split_port
from trex_paxos.core.stream.freshness import NEVER
from trex_paxos.core.stream.listener_faults import (
    FAILED_START,
    PROBLEMS,
    Fault,
    faults_of,
    has_old_ring,
    is_failed_start,
    problems_of,
    worst_problem,
)
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.keys import EPOCH_MAX, KEYS_MAX
from trex_paxos.core.wire.messages import (
    VOTER_ID_MAX,
    FaultyListeners,
    LeaseHolder,
    ListenerDigest,
    ListenerReport,
    ListenerRow,
    ListenerSeen,
)

REPORT_MS_MIN: Final = 2_000
"""Mean time between two reports of a listener when they are few, in milliseconds."""
REPORTS_PER_S_MAX: Final = 50
"""Reports per second of all listeners together.

The mean rate is about 0.8 times this limit. A single second may have 1.5 times the limit, or twice
the limit when thousands start at once.
"""
NODE_REPORTS_PER_S: Final = 500
"""Early reports per second of all nodes of data stores together. The rate is higher, because a node
that returns or joins waits for all the others.
"""
LISTENERS_MAX: Final = 16_384
"""Maximum number of listeners in the roster.

A further listener replaces the listener with the oldest report if that listener is silent, and is
ignored otherwise. So a flood of names cannot evict known listeners.
"""
SILENT_INTERVALS: Final = 3
"""A listener counts as silent after this many mean intervals without a report: two reports in a row
were lost, or the listener died."""
LEFT_OUT_MS: Final = SILENT_INTERVALS * LISTENERS_MAX * 1000 // REPORTS_PER_S_MAX
"""The time within which a listener that found the roster full reports again, if still running."""
FORGET_INTERVALS: Final = 10
"""A listener is forgotten after this many mean intervals without a report, but not before
FORGET_MS_MIN."""
FORGET_MS_MIN: Final = 60_000
VANISHED_MS: Final = 900_000
"""A forgotten listener is still named for this long, because it may be frozen with an old ring.
Nothing waits for such a listener, because it is more likely dead."""
BEHIND_MS: Final = 3_000
"""A listener that reports no age counts as behind if it has lacked slots for this many
milliseconds.
"""
NAME_BYTES_MAX: Final = 128
"""Longest name of a listener, in bytes."""
VERSION_BYTES_MAX: Final = 64
"""Longest version in a report, in bytes."""
HELPS_CHARS_MAX: Final = 47
"""Longest ``address:port`` of a report."""
ETCD_ADDRESS_BYTES_MAX: Final = 96
"""Longest ``host:port`` of an etcd endpoint in a report."""
PROBLEMS_BYTES_MAX: Final = 512
"""Largest size of the encoded problems in a report."""
DIGEST_BYTES: Final = 31
"""An upper bound on the size of an encoded ListenerDigest without its rows."""

_NEW_MS: Final = 2_000
"""Milliseconds after a listener's first report during which the listener counts as new."""
_NEW_COUNTS: Final = 5
"""A new listener counts as this many in :meth:`Roster.expected`."""
_SURVEY_MS: Final = 1_000
"""Minimum milliseconds between two scans of the whole roster."""
_FEW: Final = 256
"""A roster of up to this many listeners may be scanned for each request."""
_NUMBER_MAX: Final = (1 << 63) - 1
_LATE: Final = 0.4
"""An exponent that moves uniform draws towards 1, about as far as RTCP's repeated draws do."""
_ROW_BYTES: Final = 10
"""An upper bound on the size of an encoded ListenerSeen without its report."""
_ROWS_TRIED: Final = 32
"""Maximum number of listeners' reports examined for one digest (a voter's summary of them)."""


def mean_interval_ms(known: int) -> int:
    """Mean time between two reports of one listener among ``known``, in milliseconds."""
    return max(REPORT_MS_MIN, known * 1000 // REPORTS_PER_S_MAX)


def report_interval_ms(known: int, draw: float) -> int:
    """A random time between two reports of one listener among ``known``: half to one and a half
    times the mean. ``draw`` is uniform in 0..1."""
    return int(mean_interval_ms(known) * (0.5 + draw))


def sane(report: ListenerReport) -> bool:
    """True if ``report`` is valid. Receivers must drop all other reports."""
    return (
        0 < len(report.name.encode(errors="replace")) <= NAME_BYTES_MAX
        and len(report.version.encode(errors="replace")) <= VERSION_BYTES_MAX
        and (not (report.helps or report.helps_ipv6) or _could_help(report))
        and len(report.etcd_address.encode(errors="replace")) <= ETCD_ADDRESS_BYTES_MAX
        and len(report.caller.encode(errors="replace")) <= NAME_BYTES_MAX
        and (not report.problems or len(encode(report.problems)) <= PROBLEMS_BYTES_MAX)
        and len(report.stream_epochs) <= KEYS_MAX
        and all(0 <= epoch <= EPOCH_MAX for epoch in (report.sent_epoch, *report.stream_epochs))
        and report.stored >= -1
        and NEVER <= (report.age_ms or 0) <= _NUMBER_MAX
        and min(_numbers(report)) >= 0
        and max(report.stored, *_numbers(report)) <= _NUMBER_MAX
    )


def is_behind(report: ListenerReport) -> bool:
    """True if the listener is not up to date: by its age, unless its version reports none."""
    if report.age_ms is None:
        return report.behind_ms >= BEHIND_MS
    return has_old_ring(report)


def helper_address(text: str) -> tuple[str, int] | None:
    """Parse the catch-up address in a report into address and port; None if it is invalid."""
    place = split_port(text) if len(text) <= HELPS_CHARS_MAX else None
    return place if place is not None and is_address(place[0]) else None


def helper_in(listeners: ListenerDigest, own: int, turn: int) -> ListenerReport | None:
    """A recent report in ``listeners`` of a listener that serves others and is up to date, but not
    of the instance ``own``. ``turn`` chooses among several."""
    recent_ms = report_interval_ms(listeners.known, 1.0)
    able = [
        report
        for row in listeners.rows
        if (report := row.report).helps and report.ready and not report.behind_ms
        if row.age_ms <= recent_ms and report.instance != own
    ]
    return able[turn % len(able)] if able else None


def outgoing(report: ListenerReport) -> ListenerReport:
    """Convert ``report`` for sending. On the wire, ``helps`` never holds an IPv6 address."""
    if not report.helps.startswith("["):
        return report
    return replace(report, helps="", helps_ipv6=report.helps)


def incoming(report: ListenerReport) -> ListenerReport:
    """The inverse of :func:`outgoing`."""
    if not report.helps_ipv6:
        return report
    return replace(report, helps=report.helps_ipv6, helps_ipv6="")


def _could_help(report: ListenerReport) -> bool:
    address = helper_address(incoming(report).helps)
    return report.instance > VOTER_ID_MAX and address is not None


def _numbers(report: ListenerReport) -> tuple[int, ...]:
    return (
        report.instance,
        report.applied,
        report.tip,
        report.behind_ms,
        report.gaps,
        report.repairs,
        report.catchups,
        report.resets,
        report.uptime_s,
        report.level_known,
        report.service_level_known,
        report.etcd_group,
        report.lease,
        report.port_certificate_until_s,
        report.certificate_until_s,
        report.caller_until_s,
    )


def _faulty(fault: Fault, reports: dict[str, ListenerReport], names_max: int) -> FaultyListeners:
    names = tuple(sorted(reports)[:names_max])
    problems = {name: problems_of(reports[name])[fault] for name in names if fault in PROBLEMS}
    return FaultyListeners(fault.value, len(reports), names, problems)


class Reporter:
    """The report schedule of one listener.

    Call :meth:`due` at ``next_ms``, or at any other time.
    """

    def __init__(self, now_ms: int) -> None:
        self._last_ms = now_ms
        self._promised_ms: int | None = None
        self._draw: float | None = None
        """The random number for the current interval; None until the first call of :meth:`due`."""
        self.next_ms = now_ms + report_interval_ms(1, 0.0)
        """No report is due before this time."""

    def soon(self, now_ms: int, known: int, draw: float) -> None:
        """Schedule an early report, because a client waits until this listener has applied a slot.
        The ``known`` listeners spread these reports to stay within REPORTS_PER_S_MAX. ``draw`` is
        uniform in 0..1."""
        within_ms = known * 1000 // REPORTS_PER_S_MAX
        self._promise(now_ms + int(draw * within_ms), now_ms + within_ms)

    def soon_as_node(self, now_ms: int, members: int, draw: float) -> None:
        """As :meth:`soon`, for a node of a data store. All ``members`` together stay within
        NODE_REPORTS_PER_S. ``members`` is the number of nodes, and ``draw`` is uniform in 0..1.
        """
        within_ms = members * 1000 // NODE_REPORTS_PER_S
        # Without this lower bound, changes that never pause would double the rate, because the mean
        # draw is a half.
        earliest_ms = self._last_ms + within_ms
        self._promise(max(earliest_ms, now_ms + int(draw * within_ms)), now_ms + within_ms)

    def _promise(self, at_ms: int, latest_ms: int) -> None:
        """Schedule an early report at ``at_ms``, unless one is already scheduled for ``latest_ms``
        or sooner. To take the earliest of many random times would make all listeners report at
        once.
        """
        if self._promised_ms is None or self._promised_ms > latest_ms:
            self._promised_ms = at_ms
            self.next_ms = min(self.next_ms, self._promised_ms)

    def due(self, now_ms: int, known: int, draw: float) -> bool:
        """True if the listener must report now; the report then counts as sent.

        ``known`` is the expected number of listeners (:meth:`Roster.expected`), including this
        listener. ``draw`` is a new random number, uniform in 0..1. The final report on leaving may
        be sent without this check.
        """
        if now_ms < self.next_ms:
            return False
        promised_ms = self._promised_ms
        if promised_ms is None or promised_ms > now_ms:
            if self._draw is None:
                self._draw = draw**_LATE
            due_ms = self._last_ms + report_interval_ms(known, self._draw)
            if due_ms > now_ms:  # the roster has grown, or only the shortest interval is over
                self.next_ms = due_ms if promised_ms is None else min(due_ms, promised_ms)
                return False
        self._last_ms = now_ms
        self._promised_ms = None
        self._draw = draw**_LATE
        # A long interval is checked half way, because the roster may have shrunk by then.
        check_ms = max(report_interval_ms(known, 0.0), report_interval_ms(1, 1.0))
        self.next_ms = now_ms + min(report_interval_ms(known, self._draw), check_ms)
        return True


class _KnownListener:
    """A roster entry.

    ``interval_ms`` is the mean interval at the time of the listener's latest report, and
    ``mean_ms`` is the current mean interval. Silence is judged by the longer of the two, so a
    listener does not turn silent early when the roster shrinks or grows.
    """

    __slots__ = (
        "behind",
        "gone",
        "heard_ms",
        "interval_ms",
        "lag",
        "report",
        "row_bytes",
        "until_ms",
    )

    def __init__(self) -> None:
        self.gone = False

    def take(self, report: ListenerReport, now_ms: int, mean_ms: int) -> None:
        self.report = report
        self.heard_ms = now_ms
        self.interval_ms = mean_ms
        self.until_ms = now_ms + SILENT_INTERVALS * mean_ms  # surely not silent before
        self.behind = is_behind(report)
        self.lag = report.tip - report.applied
        self.row_bytes = len(encode_body(report)) + _ROW_BYTES

    def silent(self, now_ms: int, mean_ms: int) -> bool:
        return now_ms - self.heard_ms > SILENT_INTERVALS * max(self.interval_ms, mean_ms)

    def forgotten(self, now_ms: int, mean_ms: int) -> bool:
        intervals_ms = FORGET_INTERVALS * max(self.interval_ms, mean_ms)
        return now_ms - self.heard_ms > max(FORGET_MS_MIN, intervals_ms)

    def seen(self, now_ms: int) -> ListenerSeen:
        return ListenerSeen(max(0, now_ms - self.heard_ms), self.report)


class _Lowest:
    """The lowest applied slots in the ``reports`` of one name. There must be at least one."""

    __slots__ = ("by_lease", "newest_lease", "of_all")

    def __init__(self, reports: Iterable[ListenerReport]) -> None:
        self.by_lease: dict[int, int] = {}
        for report in reports:
            so_far = self.by_lease.get(report.lease, report.applied)
            self.by_lease[report.lease] = min(so_far, report.applied)
        self.newest_lease = max(self.by_lease)
        self.of_all = min(self.by_lease.values())

    def counted_for(self, holder: LeaseHolder) -> int:
        by_lease = self.by_lease
        if holder.lease and holder.lease in by_lease:
            return by_lease[holder.lease]
        if holder.is_required:
            return -1
        if 0 not in by_lease and self.newest_lease < holder.lease:
            return -1  # all reports may be from the holder's predecessors
        # The holder has no listener of its own, or was paused before it could report its lease.
        return self.of_all


class AppliedSlots:
    """The slots that members have applied, according to ``reports`` and any reports heard later.

    Silent listeners are never forgotten, so replace this object about once a second
    (:meth:`Roster.applied`).

    Several listeners may have a member's name. If some of them report the member's lease, only
    those listeners count. Otherwise any of them may be the member's, so all count, even silent
    listeners: a paused process goes on later with its old state.
    """

    def __init__(self, reports: Iterable[ListenerReport]) -> None:
        self._reports: dict[str, dict[int, ListenerReport]] = {}
        """By name and instance."""
        for report in reports:
            self._reports.setdefault(report.name, {})[report.instance] = report
        self._lowest: dict[str, _Lowest] = {}

    def heard(self, report: ListenerReport) -> None:
        """Record a :func:`sane` report.

        If very many listeners share the name, the report may have no effect, so that the cost of a
        report stays bounded.
        """
        instances = self._reports.setdefault(report.name, {})
        if report.leaving:
            instances.pop(report.instance, None)
        else:
            instances[report.instance] = report
        if len(instances) <= _FEW:
            self._lowest.pop(report.name, None)

    def of(self, name: str, holder: LeaseHolder) -> int:
        """The slot that the member ``name`` has applied; -1 if no report counts for the member.

        ``holder`` describes the member's lease, and decides which reports of that name count.
        """
        lowest = self._lowest.get(name)
        if lowest is None:
            instances = self._reports.get(name)
            if not instances:
                return -1
            lowest = self._lowest[name] = _Lowest(instances.values())
        return lowest.counted_for(holder)


class Roster:
    """The listeners whose reports were received.

    A listener that keeps a roster is not included automatically, and must add its own report, or
    count itself.
    """

    def __init__(self) -> None:
        self._entries: dict[tuple[str, int], _KnownListener] = {}
        """Ordered by the time of the latest report, oldest first."""
        self._left: dict[tuple[str, int], _KnownListener] = {}
        """The listeners that have recently said that they leave. A client that waits must tell
        them from forgotten listeners, which may still run."""
        self._vanished: dict[str, _KnownListener] = {}
        """By name, the forgotten listeners whose name has not reported since."""
        self._newcomers_ms: deque[int] = deque(maxlen=LISTENERS_MAX // _NEW_COUNTS)
        """The times of the new listeners' first reports."""
        self._turns: dict[bool, deque[_KnownListener]] = {False: deque(), True: deque()}
        """The order in which entries appear in digests; some may be gone. Details have their own
        order, so that the tips for all listeners still cover every entry."""
        self._surveyed_ms: int | None = None
        self._counts = ListenerDigest()
        self._relays: tuple[str, ...] | None = None
        """The result of :meth:`relays`, until the next survey."""
        self._levels: Counter[tuple[int, int]] = Counter()
        """How many entries know each feature level and level of the service."""
        self._ignored_ms: int | None = None
        """When a report was last ignored because the roster was full."""
        self.problem_row_bytes = 0
        """The space that a digest needs for the largest report with problems."""

    def heard(self, report: ListenerReport, now_ms: int) -> bool:
        """Record a :func:`sane` report.

        Returns False if the report was ignored because the roster is full. A voter that misses a
        listener's final report, for example while cut off, sees it as silent despite a clean stop.
        """
        report = incoming(report)
        key = (report.name, report.instance)
        entry = self._remove(key) if key in self._entries else None
        if report.leaving:
            if entry is not None:
                entry.gone = True
                self._note_left(entry, report, now_ms)
            return True
        if entry is None:
            if len(self._entries) >= LISTENERS_MAX and not self._evict_silent(now_ms):
                self._ignored_ms = now_ms
                return False
            entry = _KnownListener()
            self._left.pop(key, None)
            self._vanished.pop(report.name, None)
            failed = self._entries.get((report.name, FAILED_START))
            if failed is not None and is_failed_start(failed.report):  # now it has started
                self._remove((report.name, FAILED_START)).gone = True
            self._newcomers_ms.append(now_ms)
            for is_detail, turns in self._turns.items():
                turns.append(entry)
                if len(turns) > 2 * LISTENERS_MAX:
                    self._turns[is_detail] = deque(each for each in turns if not each.gone)
        self._entries[key] = entry
        self._levels[report.level_known, report.service_level_known] += 1
        entry.take(report, now_ms, self._mean_ms(now_ms))
        return True

    def _note_left(self, entry: _KnownListener, report: ListenerReport, now_ms: int) -> None:
        if len(self._left) < LISTENERS_MAX:
            entry.take(report, now_ms, entry.interval_ms)
            self._left[report.name, report.instance] = entry

    def _remove(self, key: tuple[str, int]) -> _KnownListener:
        entry = self._entries.pop(key)
        levels = entry.report.level_known, entry.report.service_level_known
        self._levels[levels] -= 1
        if not self._levels[levels]:
            del self._levels[levels]
        return entry

    def _evict_silent(self, now_ms: int) -> bool:
        key, oldest = next(iter(self._entries.items()))
        if not oldest.silent(now_ms, self._mean_ms(now_ms)):
            return False
        self._remove(key).gone = True
        return True

    def size(self, now_ms: int) -> int:
        """How many listeners are known, the silent ones included."""
        self._survey(now_ms)
        return len(self._entries)

    def expected(self, now_ms: int) -> int:
        """The number of listeners to assume when scheduling a report: the known ones, plus those
        expected to follow the current newcomers. At most LISTENERS_MAX."""
        self._survey(now_ms)
        return self._expected(now_ms)

    def _expected(self, now_ms: int) -> int:
        newcomers_ms = self._newcomers_ms
        while newcomers_ms and newcomers_ms[0] <= now_ms - _NEW_MS:
            newcomers_ms.popleft()
        more = (_NEW_COUNTS - 1) * len(newcomers_ms)
        return min(len(self._entries) + more, LISTENERS_MAX)

    def _mean_ms(self, now_ms: int) -> int:
        return mean_interval_ms(self._expected(now_ms))

    def heard_all_ms(self, now_ms: int) -> int:
        """The milliseconds of listening after which every live listener has surely been heard
        from."""
        self._survey(now_ms)
        return SILENT_INTERVALS * self._mean_ms(now_ms)

    def leaves_out(self, now_ms: int) -> bool:
        """True if a listener that found the roster full may still be running, and missing from the
        roster.
        """
        return self._ignored_ms is not None and now_ms - self._ignored_ms <= LEFT_OUT_MS

    def levels(self, now_ms: int) -> tuple[tuple[int, int], ...]:
        """The different pairs of ``level_known`` and ``service_level_known`` among the listeners.
        The cost does not depend on how many have each."""
        self._survey(now_ms)
        return tuple(self._levels)

    @property
    def read_replicas(self) -> int:
        """How many of the known listeners have the class of a service."""
        return sum(number for (_, service_level), number in self._levels.items() if service_level)

    def entries(self, now_ms: int) -> tuple[ListenerSeen, ...]:
        """All listeners, the one with the oldest report first."""
        self._survey(now_ms)
        return tuple(entry.seen(now_ms) for entry in self._entries.values())

    def rows(
        self, after: tuple[str, int], prefixes: tuple[str, ...], rows_max: int, now_ms: int
    ) -> tuple[ListenerRow, ...]:
        """The next listeners after the name and instance ``after`` whose names begin with one of
        ``prefixes``, including those that have recently left. Reports do not change this order, so
        a reader of successive pages misses no listener."""
        self._survey(now_ms)
        mean_ms = self._mean_ms(now_ms)
        keys = chain(self._entries, self._left)
        wanted = [key for key in keys if key > after and key[0].startswith(prefixes)]
        heapq.heapify(wanted)
        rows: list[ListenerRow] = []
        while wanted and len(rows) < rows_max:
            key = heapq.heappop(wanted)
            entry = self._entries.get(key) or self._left[key]
            age_ms = max(0, now_ms - entry.heard_ms)
            rows.append(ListenerRow(age_ms, entry.report, entry.silent(now_ms, mean_ms)))
        return tuple(rows)

    def relays(self, now_ms: int) -> tuple[str, ...]:
        """The addresses of the listeners that serve others, are up to date and not silent. Of many
        listeners, the result may be a second old."""
        age_ms_max = self.heard_all_ms(now_ms)
        if self._relays is None or len(self._entries) <= _FEW:
            self._relays = tuple(
                report.helps
                for entry in self._entries.values()
                if (report := entry.report).helps and report.ready and not report.behind_ms
                if now_ms - entry.heard_ms <= age_ms_max
            )
        return self._relays

    def differing(self, now_ms: int) -> list[tuple[str, int]]:
        """The names of the running listeners that differ from the voters, sorted, each with the
        slot at which the difference began.

        If two listeners share a name, the later report wins.
        """
        running = self.running(now_ms)
        return sorted((each.name, each.differs_since) for each in running if each.differs_since > 0)

    def running(self, now_ms: int) -> Iterable[ListenerReport]:
        """The reports of the running listeners. If two share a name, the later report wins."""
        since_ms = now_ms - self.heard_all_ms(now_ms)
        recent = (entry.report for entry in self._entries.values() if entry.heard_ms >= since_ms)
        return {report.name: report for report in recent}.values()

    def ports_in_state(self, wanted: int, now_ms: int) -> list[tuple[str, str]]:
        """The ports of running listeners that report the state ``wanted``, sorted: each is the
        listener's name with "etcd" or "http"."""
        found = {
            (report.name, port)
            for report in self.running(now_ms)
            for port, state in (("etcd", report.etcd), ("http", report.http))
            if state == wanted
        }
        return sorted(found)

    def faults(self, level: int, now_ms: int, names_max: int) -> tuple[FaultyListeners, ...]:
        """The listeners' faults in a cluster at the feature level ``level``. A silent listener
        does not count if another has reported under its name since."""
        self._survey(now_ms)
        mean_ms = self._mean_ms(now_ms)
        left_ms = {name: each.heard_ms for (name, _), each in self._left.items()}
        found: dict[Fault, dict[str, ListenerReport]] = {}
        later: set[str] = set()
        for (name, _), entry in reversed(self._entries.items()):
            is_silent = entry.silent(now_ms, mean_ms)
            if is_silent and (name in later or left_ms.get(name, -1) > entry.heard_ms):
                continue
            later.add(name)
            for fault in faults_of(entry.report, level, is_silent=is_silent):
                found.setdefault(fault, {}).setdefault(name, entry.report)
        for name, entry in self._vanished.items():
            cause = Fault.TOO_OLD if entry.report.level_known < level else Fault.VANISHED
            found.setdefault(cause, {}).setdefault(name, entry.report)
            if entry.report.keeps_files:
                found.setdefault(Fault.SILENT_AGENT, {}).setdefault(name, entry.report)
        return tuple(_faulty(fault, found[fault], names_max) for fault in sorted(found))

    def applied(self) -> AppliedSlots:
        """A copy of the progress of all known listeners, the silent ones included."""
        return AppliedSlots(entry.report for entry in self._entries.values())

    def digest(self, now_ms: int, bytes_max: int, *, is_detail: bool = False) -> ListenerDigest:
        """A summary of the listeners, with their counts (at most a second old) and as many of the
        next reports as fit into ``bytes_max`` encoded bytes in total. Successive digests with the
        same ``is_detail`` cover every listener. ``is_detail`` is True for a heartbeat that only
        monitors get.
        """
        self._survey(now_ms)
        counts = self._counts
        left = bytes_max - DIGEST_BYTES
        rows: list[ListenerSeen] = []
        turns = self._turns[is_detail]
        for _ in range(min(_ROWS_TRIED, len(turns))):
            entry = turns[0]
            if not entry.gone:
                if entry.row_bytes <= left:
                    left -= entry.row_bytes
                    rows.append(entry.seen(now_ms))
                elif rows:
                    break  # this entry is first in the next digest, which may have more space
                turns.append(entry)
            turns.popleft()
        known, expected = len(self._entries), self._expected(now_ms)
        return replace(counts, known=known, rows=tuple(rows), expected=expected)

    def _survey(self, now_ms: int) -> None:
        """Forget expired listeners and count the others, unless that was done recently."""
        if self._surveyed_ms is not None and now_ms - self._surveyed_ms < _SURVEY_MS:
            return
        self._surveyed_ms = now_ms
        self._relays = None
        behind = silent = lag_max = with_problem = self.problem_row_bytes = 0
        forgotten = []
        mean_ms = self._mean_ms(now_ms)
        for key, entry in self._entries.items():
            if now_ms <= entry.until_ms or not entry.silent(now_ms, mean_ms):
                if entry.behind:
                    behind += 1
                if entry.report.problems:
                    with_problem += worst_problem(entry.report) is not None
                    self.problem_row_bytes = max(self.problem_row_bytes, entry.row_bytes)
                if entry.lag > lag_max:  # noqa: PLR1730 - half the time of max()
                    lag_max = entry.lag
            elif entry.forgotten(now_ms, mean_ms):
                forgotten.append(key)
            else:
                silent += 1
        self._forget(forgotten, now_ms)
        since_ms = now_ms - FORGET_MS_MIN
        self._left = {key: each for key, each in self._left.items() if each.heard_ms >= since_ms}
        self._counts = ListenerDigest(
            0, behind, silent, lag_max, vanished=len(self._vanished), with_problem=with_problem
        )

    def _forget(self, keys: list[tuple[str, int]], now_ms: int) -> None:
        """Remove the listeners ``keys``, and remember those that no other process has replaced."""
        for key in keys:
            entry = self._vanished[key[0]] = self._remove(key)
            entry.gone = True
        if keys:
            for name, _ in chain(self._entries, self._left):
                self._vanished.pop(name, None)
        newest = list(self._vanished.items())[-LISTENERS_MAX:]
        since_ms = now_ms - VANISHED_MS
        self._vanished = {name: each for name, each in newest if each.heard_ms >= since_ms}

    @property
    def has_silent(self) -> bool:
        """True if :meth:`faults` may name a silent or a forgotten listener."""
        return bool(self._vanished or self._counts.silent)
