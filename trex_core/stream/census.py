"""Decides whether all listeners have applied a given slot.

The difficulty is that there is no list of the listeners that should exist. Each voter knows only
the listeners whose periodic reports it has received (its *roster*), and it misses reports while it
is stopped, paused or cut off. A *census* therefore combines the rosters of several voters, and
checks whether they could have missed a listener.

In the rules below, a voter *listens* while it is able to receive reports, and a listener is
*silent* if its reports have stopped arriving. The rules define what "all listeners" means:

- N1. Every process counts that any voter knows, even if another process has the same name.
- N2. A listener that was seen once counts until it says that it leaves, even if voters forget it.
- N3. A listener has the slot only if it has said so since the census began, and is not silent.
- N4. One voter must have listened for so long that it would know a listener that fell silent
  shortly before the census began. In a new cluster, a majority that has always listened is enough.
- N5. Nothing is said about all listeners if some may be left out, or if none is known.

This module is pure: callers pass in the time, in milliseconds on any monotonic clock.
"""

from __future__ import annotations

from collections.abc import Sequence
from enum import Enum, auto
from typing import NamedTuple

from trex_paxos.core.stream.freshness import NEVER, OLD_MS
from trex_paxos.core.stream.listener_faults import is_failed_start, with_problems_of
from trex_paxos.core.stream.roster import FORGET_MS_MIN
from trex_paxos.core.wire.messages import ListenerPage, ListenerReport


class Listening:
    """For how long a voter has listened without a gap (N4). A voter that was paused or cut off
    has missed reports, just as a voter that was restarted."""

    def __init__(self) -> None:
        self.has_gap = False
        self._first_ms = 0
        self._last_ms: int | None = None

    def in_touch(self, at_ms: int) -> None:
        """Note that the voter was running, and in touch with a majority, at ``at_ms``."""
        if self._last_ms is None:
            self._first_ms = at_ms
        elif at_ms - self._last_ms > OLD_MS:
            self._first_ms = at_ms
            self.has_gap = True
        self._last_ms = at_ms

    def length_ms(self, now_ms: int) -> int:
        """The time that the voter has listened since the last gap; 0 during a gap."""
        if self._last_ms is None or now_ms - self._last_ms > OLD_MS:
            return 0
        return self._last_ms - self._first_ms


class Doubt(Enum):
    """A reason why there may be listeners that a census lacks."""

    NO_LIST = auto()
    NOT_HEARD_ALL = auto()
    SHORT_MEMORY = auto()
    FULL = auto()
    HIDDEN = auto()
    NOBODY = auto()


class VoterList(NamedTuple):
    """All pages of one voter's roster, which were asked for from ``asked_ms`` on."""

    asked_ms: int
    pages: Sequence[ListenerPage]
    is_first_run: bool = False
    """True if the cluster began with this voter, and the voter was never restarted."""

    @property
    def has_heard_all(self) -> bool:
        """True if each running listener has had the time to report to this voter."""
        return all(page.has_heard_all for page in self.pages)

    def has_listened_since(self, since_ms: int) -> bool:
        """True if the voter has listened without a gap since ``since_ms``."""
        return all(self.asked_ms - page.listened_ms <= since_ms for page in self.pages)

    @property
    def has_missed_nothing(self) -> bool:
        """True if the voter has listened ever since its first start."""
        return self.is_first_run and not any(page.has_gap for page in self.pages)


class Counted(NamedTuple):
    """A listener's last report, which a voter received at ``heard_ms`` or slightly later."""

    report: ListenerReport
    heard_ms: int
    is_silent: bool

    def ring_age_ms(self, now_ms: int) -> int | None:
        """The greatest age that the listener's ring can have now; None if the report has no age."""
        if self.report.age_ms is None or self.report.age_ms == NEVER:
            return None
        return self.report.age_ms + now_ms - self.heard_ms


class Census:
    """The listeners that voters have listed since ``began_ms``."""

    def __init__(self, began_ms: int) -> None:
        self._began_ms = began_ms
        self._known: dict[tuple[str, int], Counted] = {}
        self.doubts = [Doubt.NO_LIST]

    def take(self, lists: Sequence[VoterList], voters: int) -> None:
        """Add the ``lists`` of those of the cluster's ``voters`` that have just answered."""
        rows = [
            Counted(row.report, each.asked_ms - row.age_ms, row.is_silent)
            for each in lists
            for page in each.pages
            for row in page.rows
        ]
        rows.sort(key=lambda row: row.heard_ms)
        newest: dict[tuple[str, int], Counted] = {}
        for row in rows:
            key = row.report.name, row.report.instance  # N1
            report = with_problems_of(newest.get(key, row).report, row.report)
            newest[key] = Counted(report, row.heard_ms, row.is_silent)
        earlier = {key: row._replace(is_silent=True) for key, row in self._known.items()}
        merged = earlier | newest  # N2
        latest = {row.report.name: row for row in rows}
        self._known = {
            key: row
            for key, row in merged.items()
            if not row.report.leaving and not _has_started(row, latest.get(key[0], row))
        }
        self.doubts = _doubts(lists, voters, since_ms=self._began_ms - FORGET_MS_MIN)
        if lists and not self._known:  # N5
            self.doubts.append(Doubt.NOBODY)

    def listeners(self) -> list[Counted]:
        """All listeners, sorted by name."""
        return [self._known[key] for key in sorted(self._known)]

    def has_slot(self, listener: Counted, slot: int) -> bool | None:
        """Whether ``listener`` has reported ``slot``. None if so, but not recently (N3)."""
        if listener.report.applied < slot:
            return False
        if listener.is_silent or listener.heard_ms < self._began_ms:
            return None
        return True

    def known_have(self, slot: int) -> bool:
        """True if each known listener has ``slot``. There may be others: see ``doubts``."""
        return all(self.has_slot(each, slot) for each in self._known.values())

    def all_have(self, slot: int) -> bool:
        """True if all listeners of the cluster have ``slot``."""
        return not self.doubts and self.known_have(slot)


def _has_started(row: Counted, latest: Counted) -> bool:
    """True if ``row`` is a failed start, and a process of that name has reported ``latest``."""
    return is_failed_start(row.report) and not is_failed_start(latest.report)


def _doubts(lists: Sequence[VoterList], voters: int, since_ms: int) -> list[Doubt]:
    if not lists:
        return [Doubt.NO_LIST]
    doubts = []
    witnesses = [each for each in lists if each.has_listened_since(since_ms)]
    founders = [each for each in lists if each.has_missed_nothing]
    if 2 * len(founders) > voters:
        witnesses += founders
    if not any(each.has_heard_all for each in witnesses or lists):  # N4
        doubts.append(Doubt.NOT_HEARD_ALL)
    elif not witnesses:
        doubts.append(Doubt.SHORT_MEMORY)
    pages = [page for each in lists for page in each.pages]
    if any(page.is_full for page in pages):  # N5
        doubts.append(Doubt.FULL)
    if any(page.is_limited for page in pages):
        doubts.append(Doubt.HIDDEN)
    return doubts
