"""The dashboard's state: one immutable :class:`View`, advanced only by ``reduce(view, event)``.

A view extends :class:`Heard`, which tracks the voters and listeners, with data that only the
screens need, such as recent slots and the event log.
"""

from __future__ import annotations

import functools
from typing import TYPE_CHECKING, Final, TypeAlias

import msgspec

from trex_paxos.core.metadata.rings.specs import RingSpec
from trex_paxos.core.wire.messages import Ballot, MemberTrouble, VoterDigest
from trex_paxos.dashboard.state.event_log import inserted
from trex_paxos.dashboard.state.member_moves import MemberMoved
from trex_paxos.dashboard.state.past import PastAwaited, PastRead, reach, with_past
from trex_paxos.dashboard.state.service_view import ServiceView, with_page
from trex_paxos.health import fmt
from trex_paxos.health.evidence.heard import (
    Answered,
    Clock,
    Dormant,
    Followed,
    Heard,
    LogLine,
    Opened,
    PastLed,
    Paused,
    Reported,
    Signal,
    Tipped,
    Trouble,
    advanced,
    hear,
    is_out_of_touch,
    shortened,
)
from trex_paxos.health.evidence.heartbeats import ballot_of
from trex_paxos.health.evidence.ring_counts import RingCount
from trex_paxos.health.evidence.ring_verdict import RingVerdicts

if TYPE_CHECKING:
    from trex_paxos.partitions.core.view import GroupInfo

SLOTS_MAX: Final = 128
"""Maximum number of recent slots kept."""
SECONDS_MAX: Final = 600
"""Seconds of history kept for rates and latencies."""
VOTER_LINES_MAX: Final = 120
"""Maximum lines a minute about voters in the event log, so that a flood does not push out the other
lines."""


class SlotSeen(msgspec.Struct, frozen=True):
    """A committed slot, decoded as far as one line of the screen needs.

    ``kind`` is as in the table ``commits``.
    """

    slot: int
    kind: str
    key: str
    size_bytes: int
    ballot: Ballot
    """The ballot under which the slot's value was first proposed."""


class Fixed(msgspec.Struct, frozen=True, tag=True):
    """The slots ``first``..``last`` were delivered as ``Fixed`` (committed).

    The event covers the slots since the previous such event. ``newest`` has the details of the last
    slots, at most SLOTS_MAX, in ascending order.
    """

    at_ms: int
    first: int
    last: int
    newest: tuple[SlotSeen, ...]


class Jumped(msgspec.Struct, frozen=True, tag=True):
    """The dashboard's listener skipped slots by installing a snapshot.

    The details of those slots are unknown.
    """

    at_ms: int
    from_slot: int
    to_slot: int


class RingsRead(msgspec.Struct, frozen=True, tag=True):
    """The ``stores`` that are not healthy now, and the ``counts`` of all rings."""

    at_ms: int
    stores: RingVerdicts
    counts: tuple[RingCount, ...]
    troubles: tuple[MemberTrouble, ...] = ()
    """What the voters' rules find in the dashboard's own copy. A heartbeat has room for the
    troubles of only a few rings."""
    specs: tuple[RingSpec, ...] = ()


class GroupsRead(msgspec.Struct, frozen=True, tag=True):
    """The ``groups`` of workers as they are now."""

    at_ms: int
    groups: tuple[GroupInfo, ...]


class Did(msgspec.Struct, frozen=True, tag=True):
    """The operator performed an action in the dashboard.

    ``words`` describes the action and the outcome.
    """

    at_ms: int
    good: bool
    words: str


Event: TypeAlias = (
    Signal | Fixed | Jumped | MemberMoved | PastAwaited | PastRead | RingsRead | GroupsRead | Did
)


class Second(msgspec.Struct, frozen=True):
    """The statistics of one second.

    ``commits`` is the number of slots committed in that second. The percentiles are the newest
    commit latencies that the leader reported (µs; 0: unknown).
    """

    at_s: int
    commits: int
    p50_us: int
    p99_us: int
    is_known: bool = True
    """False if the dashboard was paused or heard no voter, so that it may have missed commits."""


class View(Heard, frozen=True):
    """Everything that the dashboard shows. Start with ``View()`` and the event :class:`Opened`."""

    slots: tuple[SlotSeen, ...] = ()
    """The most recently delivered slots, in ascending order."""
    fixed_ms: int | None = None
    """When the last slot was delivered."""
    seconds: tuple[Second, ...] = ()
    """The statistics of each second, ascending and without gaps, up to the current second."""
    log: tuple[LogLine, ...] = ()
    """The event log, the oldest line first."""
    reach: str = ""
    """How far back the event log reaches, in words."""
    voter_lines: tuple[int, int] = (0, 0)
    """The current minute, and the number of log lines about voters in that minute."""
    service: ServiceView | None = None
    rings: RingsRead = RingsRead(0, RingVerdicts(), ())
    groups: tuple[GroupInfo, ...] = ()

    @property
    def commits_per_s(self) -> int:
        """The commits of the last whole second."""
        return self.seconds[-2].commits if len(self.seconds) > 1 else 0


_with: Final = msgspec.structs.replace


def reduce(view: View, event: Event) -> View:
    """The view after ``event``. Never raises. An event that is older than what the view already has
    changes nothing."""
    view = _logged(advanced(view, event.at_ms))
    match event:
        case Tipped():
            return _tipped(view, event)
        case Clock():
            return _count(_logged(hear(view, event)), view.now_ms // 1_000, 0)
        case Fixed():
            return _fixed(view, event)
        case Reported() | Followed() | Opened() | PastLed() | Paused() | Trouble():
            return _logged(hear(view, event))
        case Answered() | Dormant():
            return _logged(hear(view, event))
        case Jumped():
            about = f"{fmt.count(event.from_slot + 1)} to {fmt.count(event.to_slot)}"
            text = f"took slots {about} from a snapshot, so it lacks their details"
            is_start = not event.from_slot
            line = LogLine(event.at_ms, "info", "dashboard", text, is_provisional=is_start)
            return _add_line(view, _with(line, topic="took slots"))
        case MemberMoved():
            return _add_line(view, event.line(earliest_ms=view.since_ms))
        case PastAwaited(error=""):
            return _with(view, reach="from earlier are being fetched …")
        case PastAwaited():
            return _add_line(_with(view, reach=""), event.line())
        case PastRead():
            leaders = ((span.ballot, span.from_ms) for span in view.spans if span.role == "leader")
            log = with_past(view.log, event, leaders, view.since_ms)
            return _with(view, log=log, reach=reach(event))
        case RingsRead():
            return _with(view, rings=event)
        case GroupsRead():
            return _with(view, groups=event.groups)
        case Did():
            level = "good" if event.good else "bad"
            return _add_line(view, LogLine(event.at_ms, level, "", shortened(event.words)))


def _tipped(view: View, event: Tipped) -> View:
    before = view.voter(event.voter)
    view = _logged(hear(view, event))
    voter, page = view.voter(event.voter), event.tip.digest.service
    if page is None or voter is None or voter is before or voter.tip is not event.tip:
        return view  # no figures, or those of an outdated heartbeat
    return _with(view, service=with_page(view.service, event.tip.ballot, page, event.at_ms))


def _logged(view: Heard) -> View:
    """Move the news of ``view`` to its event log."""
    assert isinstance(view, View), "a copy keeps its class"
    return functools.reduce(_add_line, view.news, _with(view, news=())) if view.news else view


def _add_line(view: View, line: LogLine) -> View:
    """Add a line to the event log. Lines about voters have a quota for each minute: one notice
    replaces the first line beyond the quota, and further lines are dropped."""
    if line.subject.startswith("voter "):
        minute, had = view.voter_lines
        had = had + 1 if minute == view.now_ms // 60_000 else 1
        view = _with(view, voter_lines=(view.now_ms // 60_000, had))
        if had > VOTER_LINES_MAX + 1:
            return view
        if had > VOTER_LINES_MAX:
            text = "omits further voter events this minute"
            line = LogLine(line.at_ms, "warn", "dashboard", text, topic=text)
    return _with(view, log=inserted(view.log, [line]))


def _fixed(view: View, event: Fixed) -> View:
    last = view.slots[-1].slot if view.slots else 0
    fresh = {each.slot: each for each in event.newest if each.slot > last}
    newest = [fresh[slot] for slot in sorted(fresh)]
    slots = (*view.slots, *newest)[-SLOTS_MAX:] if newest else view.slots
    uncounted = max(0, event.last - max(view.counted, event.first - 1))
    commits = 0 if is_out_of_touch(view) else uncounted
    view = _with(
        view,
        slots=slots,
        fixed_ms=max(event.at_ms, view.fixed_ms or 0),
        counted=max(view.counted, event.last),
    )
    return _count(view, event.at_ms // 1_000, commits)


def _count(view: View, at_s: int, commits: int) -> View:
    """Add ``commits`` to second ``at_s``.

    A new second is appended, after any seconds that are missing. A second that is older than all
    kept seconds is ignored.
    """
    seconds = view.seconds
    if not seconds or at_s > seconds[-1].at_s:
        begin = seconds[-1].at_s + 1 if seconds else at_s
        begin = max(begin, at_s - SECONDS_MAX + 1)
        new = (Second(each, 0, 0, 0, each == at_s) for each in range(begin, at_s + 1))
        seconds = (*seconds, *new)[-SECONDS_MAX:]
    at = len(seconds) - 1 - (seconds[-1].at_s - at_s)
    if at < 0:
        return view
    second = seconds[at]
    p50_us, p99_us = second.p50_us, second.p99_us
    if at == len(seconds) - 1 and (digest := _leader_digest(view)) is not None:
        p50_us, p99_us = max(0, digest.commit_p50_us), max(0, digest.commit_p99_us)
    is_known = second.is_known and not is_out_of_touch(view)
    new_second = Second(at_s, second.commits + commits, p50_us, p99_us, is_known)
    if new_second != second or seconds is not view.seconds:
        view = _with(view, seconds=(*seconds[:at], new_second, *seconds[at + 1 :]))
    return view


def _leader_digest(view: View) -> VoterDigest | None:
    """The status in the leader's last heartbeat; None if there is no leader or it is silent."""
    leading = [
        each
        for each in view.voters
        if each.tip is not None and each.tip.leading and not each.silent
    ]
    return max(leading, key=ballot_of).digest if leading else None
