"""Tracks the state of voters and listeners from the heartbeats and reports on the stream.

The *observer* is the tool that is listening, such as the dashboard or ``trex doctor``. What it
knows is one immutable :class:`Heard`, and :func:`hear` returns an updated copy for each event. Its
size is bounded, whatever events arrive.

Time comes from each event's ``at_ms``. That is the observer's wall-clock time in milliseconds,
advanced by a monotonic clock so that it never goes backwards.
"""

from __future__ import annotations

import re
from bisect import bisect_right
from collections import Counter, defaultdict
from itertools import pairwise
from operator import itemgetter
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.cluster import ClusterConfig, JournalConfig
from trex_paxos.core.maps import Map
from trex_paxos.core.monitoring.vitals import BEHIND_SLOTS, STALL_MS
from trex_paxos.core.stream.listener_faults import (
    FAILED_START,
    has_old_ring,
    is_failed_start,
    with_problems_of,
)
from trex_paxos.core.stream.roster import LISTENERS_MAX as ROSTER_MAX
from trex_paxos.core.stream.roster import SILENT_INTERVALS, is_behind, mean_interval_ms
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    ListenerReport,
    StreamTip,
    Transition,
    VoterDigest,
)
from trex_paxos.health import fmt
from trex_paxos.health.evidence.majority import DORMANT, LEARNER

SPANS_MAX: Final = 4_000
"""Maximum number of spans (periods of one voter in one role) kept for the ballot timeline."""
OVERDUE_INTERVALS: Final = 2
"""A listener's report is overdue after this many mean reporting intervals."""
LISTENERS_MAX: Final = 4_096
"""Maximum number of listeners kept."""
FSYNCS_MAX: Final = 120
"""Seconds of history kept for a voter's sync times."""
BOOTS_MAX: Final = 8
"""Maximum number of recent restarts kept for a voter."""

LEADER_SILENT_MS: Final = 600
"""A leader is silent after this time without a heartbeat.

A leader sends a heartbeat at least every 100 ms, so six in a row were lost, or the voter no longer
leads.
"""
VOTER_SILENT_MS: Final = 3_000
"""A voter that does not lead is silent after this time without a heartbeat.

Such a voter sends a heartbeat at least every second, so three in a row were lost, or the voter is
down.
"""
HERE_SILENT_MS: Final = 1_500
"""If no voter has been heard from for this long, the stream has a *gap*: this machine is
disconnected, or all voters are down. A gap does not count as the silence of any node."""
ANSWER_VALID_MS: Final = 2_000
"""For this long after it has answered directly, a voter is not silent."""
LEADER_HEARTBEAT_MS_MAX: Final = 200
HEARTBEAT_MS_MAX: Final = 1_000
"""The interval between two heartbeats of a leader, or of any voter, is shorter than this."""
PAUSED_MS: Final = 1_500
"""This long without any event means that the observer was suspended or overloaded, because
:class:`Clock` arrives four times a second. Such a pause does not count as the silence of any
node. A live feed also reports shorter ones, as :class:`Paused`."""
PAUSE_SHARE: Final = 10
"""One part in this many of a pause still counts as waiting, so that every wait ends."""
PAUSE_COUNTED_MS_MAX: Final = 100
MINUTE_S: Final = 60
"""The period over which a listener's repair requests are counted. A short burst is no sign of a bad
network."""
FORGET_MS: Final = 600_000
"""A listener that has not been heard from for longer than this is forgotten."""
LEFT_MS: Final = 120_000
"""For this time after a listener has left, other nodes' reports about that listener are ignored."""
SNAPSHOT_LINE_MS: Final = 60_000
"""Minimum time between two log lines about snapshots, which are frequent under load."""
PAST_WHY: Final = "seen in the slots it proposed"
"""The reason that the timeline shows for a leadership from before watching began."""
WAS_PAUSED: Final = "was paused for "
"""The beginning, and so the topic, of the line about a long pause of the observer."""
CHARS_MAX: Final = 200
"""Untrusted texts are truncated to this many characters."""


class LogLine(msgspec.Struct, frozen=True):
    """A line of the event log.

    ``level`` is "info", "good", "warn" or "bad". ``subject`` is what the line is about: "voter 3",
    "listener cache-17", "member …" or "dashboard". ``words`` go on with the sentence that the
    subject begins. Without a subject, they are the whole sentence.
    """

    at_ms: int
    level: str
    subject: str
    words: str
    summary: str = ""
    """What is said of many such lines, as in "25 members *joined*"; "" if they are no burst."""
    zone: str = ""
    is_gone: bool = False
    """True if the event has removed a member."""
    is_election: bool = False
    """True if a voter has become the leader."""
    is_step: bool = False
    """True for a voter's change of role, which the story of an election may replace."""
    is_provisional: bool = False
    """True if the line is only of use until the history has been read."""
    parts: tuple[LogLine, ...] = ()
    """The like lines that this line stands for, the oldest first."""
    topic: str = ""
    """What a line without a summary shares with its repeats; "" if each must be shown."""


# --- events -----------------------------------------------------------------------------------


class Opened(msgspec.Struct, frozen=True, tag=True):
    """The first event, which names the cluster and marks when watching began.

    ``source`` is "live" or the name of the recording.
    """

    at_ms: int
    cluster: str
    voters: tuple[int, ...]
    election_ms: int
    """The longest election timeout, in milliseconds."""
    source: str
    journal: JournalConfig = JournalConfig()

    @classmethod
    def of(cls, at_ms: int, cluster: ClusterConfig, source: str) -> Opened:
        """The event for the cluster that a cluster file describes."""
        election_ms = cluster.timing.tick_ms * cluster.timing.election_ticks_max
        return cls(at_ms, cluster.name, cluster.voter_ids, election_ms, source, cluster.journal)


class Tipped(msgspec.Struct, frozen=True, tag=True):
    """The event that a heartbeat of ``voter`` arrived on the stream.

    ``tip`` has the voter's newest committed slot and status.
    """

    at_ms: int
    voter: int
    tip: StreamTip


class Reported(msgspec.Struct, frozen=True, tag=True):
    """The event that a listener's status report arrived on the multicast group for repairs."""

    at_ms: int
    report: ListenerReport


class Followed(msgspec.Struct, frozen=True, tag=True):
    """The progress of the dashboard's own listener. ``stored`` is -1 without a DuckDB file."""

    at_ms: int
    applied: int
    stored: int
    tip: int
    ready: bool
    members: int
    counters: dict[str, int]
    level: int = 0
    """The cluster's feature level; 0 in older recordings."""


class PastLed(msgspec.Struct, frozen=True, tag=True):
    """A leadership from before watching began, read once at the start from the table ``ballots``.

    The times come from the proposers' clocks.
    """

    at_ms: int
    ballot: Ballot
    first_slot: int
    last_slot: int
    from_ms: int
    to_ms: int


class Clock(msgspec.Struct, frozen=True, tag=True):
    """Time has passed. Arrives about four times a second, regardless of other events."""

    at_ms: int


class Paused(msgspec.Struct, frozen=True, tag=True):
    """The observer has not run for the last ``paused_ms``. Comes before what arrived meanwhile."""

    at_ms: int
    paused_ms: int


class Answered(msgspec.Struct, frozen=True, tag=True):
    """``voter`` was asked directly, and is in touch with a majority."""

    at_ms: int
    voter: int


class Dormant(msgspec.Struct, frozen=True, tag=True):
    """All voters were asked directly, and ``voters`` are dormant: they hold a recovery that nobody
    has put to use yet, and send no heartbeats."""

    at_ms: int
    voters: tuple[int, ...]


class Trouble(msgspec.Struct, frozen=True, tag=True):
    """The feed itself has a problem, described by ``text``. An empty text ends the problem."""

    at_ms: int
    text: str


Signal: TypeAlias = (
    Opened | Tipped | Reported | Followed | PastLed | Clock | Paused | Answered | Dormant | Trouble
)


# --- the view ---------------------------------------------------------------------------------


class VoterView(msgspec.Struct, frozen=True):
    """The last known state of a voter. A new disk begins with a new ``VoterView``.

    - ``tip``: the voter's last heartbeat, which arrived at ``heard_ms`` (None: never).
    - ``told``: the number of the newest transition of boot ``boot`` that is already in ``spans``.
    - ``fsync_p99s_us``: one value a second, the newest last (0: no heartbeat in that second).
    - ``silent``: the voter has stopped sending heartbeats (:func:`has_fallen_silent`).
    - ``lag``: how many slots the voter was behind the tip at the last heartbeat. ``lags`` is True
      if that counts as behind.
    - ``stuck_ms``: the time since which the voter has led and proposed slots without committing
      any.
    - ``boots_ms``: the times of the recent restarts.
    - ``rolled_ms``: when the voter last reported a boot number below ``boot``.
    """

    voter: int
    heard_ms: int | None = None
    tip: StreamTip | None = None
    boot: int = 0
    told: int = 0
    fsync_p99s_us: tuple[int, ...] = ()
    fsync_s: int = 0
    """The second to which the last value of ``fsync_p99s_us`` belongs."""
    silent: bool = False
    lag: int = 0
    lags: bool = False
    stuck_ms: int | None = None
    boots_ms: tuple[int, ...] = ()
    rolled_ms: int | None = None
    seated_ms: int = 0
    """When the voter was added to the cluster; 0 if the dashboard did not see that."""
    polled: bool = False
    """True if the event log already shows that the voter, having lost its leader, looks for one."""
    stood: bool = False
    """True if the event log already shows that the voter stands for the current election."""
    missed_ms: int = 0
    """The view's ``missed_ms`` at the last heartbeat."""
    skipped_ms: int | None = None
    """When the stream first brought another voter's heartbeat although this voter's was due."""
    answered_ms: int | None = None
    """When the voter last answered directly, if that was after its last heartbeat."""

    @property
    def digest(self) -> VoterDigest | None:
        """What the voter reported about itself in the last heartbeat; None before the first."""
        return None if self.tip is None else self.tip.digest


class Span(msgspec.Struct, frozen=True):
    """A period in one voter's lane of the ballot timeline. ``role`` is "polling" (runs a pre-vote),
    "candidate", "leader", "follower", "dormant", "down" (silent) or "unknown" (a gap in the
    stream). ``to_ms`` is None while the period lasts."""

    voter: int
    role: str
    ballot: Ballot
    from_ms: int
    to_ms: int | None
    why: str
    unheard_ms: tuple[tuple[int, int], ...] = ()
    """For a leader: each voter, and for how long it had not heard that voter when it won."""


class ListenerView(msgspec.Struct, frozen=True):
    """The last known state of a listener, reported by itself (``direct``) or in a voter's
    heartbeat.

    ``lags`` is True if the event log shows the listener as behind. ``silent`` is True if the event
    log shows that the listener has missed several reports.
    """

    report: ListenerReport
    heard_ms: int
    direct: bool
    lags: bool = False
    silent: bool = False
    counted: tuple[int, int] = (0, 0)
    """The listener's uptime in seconds and total of repair requests, at the last count."""
    asks_per_min: int = 0
    """The listener's repair requests in the last full minute that was counted.

    The count of the current minute is used if that count is already higher.
    """
    missed_ms: int = 0
    """The view's ``missed_ms`` at the last report."""


class Heard(msgspec.Struct, frozen=True):
    """What an observer has heard. Start with ``Heard()`` and the event :class:`Opened`."""

    now_ms: int = 0
    since_ms: int = 0
    """When watching began."""
    cluster: str = ""
    source: str = ""
    election_ms: int = 1000
    journal: JournalConfig = JournalConfig()
    voters: tuple[VoterView, ...] = ()
    """The voters in order of id, from the cluster file until a voter reports the current set."""
    spans: tuple[Span, ...] = ()
    """The periods that each voter spent in one role, ascending by (from_ms, voter)."""
    listeners: Map[tuple[str, int], ListenerView] = Map()
    """The known listeners, by (name, instance)."""
    news: tuple[LogLine, ...] = ()
    """What the last event has changed, for an event log."""
    followed: Followed | None = None
    trouble: str = ""
    led: Ballot = NO_BALLOT
    """The highest ballot known to have led."""
    counted: int = 0
    """Slots up to this one are counted in the rate, or were committed while nobody watched."""
    left: Map[tuple[str, int], int] = Map()
    """The listeners that announced their shutdown, and when."""
    swept_s: int = 0
    """The second in which the listeners were last checked for silence."""
    snapshot_slot: int = 0
    """The newest snapshot that any voter reported."""
    snapshot_ms: int | None = None
    """When a snapshot was last logged."""
    resumed_ms: int = 0
    """When the observer resumed after its last pause, which lasted ``paused_ms``."""
    paused_ms: int = 0
    missed_ms: int = 0
    """The time that the observer has missed in all its pauses. It is nobody's silence."""
    dormant: tuple[int, ...] = ()
    """The voters that were dormant when they were last asked, and have sent no heartbeat since."""
    is_in_gap: bool = False
    gap_ended_ms: int = 0
    """When the stream last had a gap, for all voters or for some."""

    def voter(self, voter: int) -> VoterView | None:
        """The voter with that id; None if there is none."""
        return next((each for each in self.voters if each.voter == voter), None)

    @property
    def ballot(self) -> Ballot:
        """The highest ballot that any voter reported as led or followed."""
        return max((each.tip.ballot for each in self.voters if each.tip), default=NO_BALLOT)

    @property
    def tip_slot(self) -> int:
        """The highest slot that any voter reported as committed."""
        return max((each.tip.tip_slot for each in self.voters if each.tip), default=0)

    @property
    def commits_per_s(self) -> int:
        """The rate of commits; 0 for an observer that counts no slots."""
        return 0


_with: Final = msgspec.structs.replace


def silent_after_ms(voter: VoterView) -> int:
    """The time without a heartbeat after which ``voter`` is silent."""
    leads = voter.tip is not None and voter.tip.leading
    return LEADER_SILENT_MS if leads else VOTER_SILENT_MS


def awaited_ms(view: Heard, voter: VoterView) -> int:
    """The time since which a first heartbeat of ``voter`` has been expected."""
    return max(view.since_ms, voter.seated_ms)


def counted_ms(paused_ms: float) -> float:
    """The part of a pause that counts as waiting."""
    return min(paused_ms / PAUSE_SHARE, PAUSE_COUNTED_MS_MAX)


def unheard_ms(view: Heard, voter: VoterView) -> int:
    """For how long no heartbeat of ``voter`` has arrived."""
    return view.now_ms - (awaited_ms(view, voter) if voter.heard_ms is None else voter.heard_ms)


def waited_ms(view: Heard, voter: VoterView) -> int:
    """As :func:`unheard_ms`, without the observer's own pauses."""
    return unheard_ms(view, voter) - (view.missed_ms - voter.missed_ms)


def is_missing(view: Heard, voter: VoterView) -> bool:
    """True if the heartbeat of ``voter`` is overdue, and no pause of the observer explains that.

    A slow observer need not wait long: it is enough that the other voters miss ``voter`` too.
    """
    limit_ms = silent_after_ms(voter)
    if unheard_ms(view, voter) <= limit_ms:
        return False
    return waited_ms(view, voter) > limit_ms or _is_missed_by_others(view, voter)


def has_fallen_silent(view: Heard, voter: VoterView) -> bool:
    """True if ``voter`` is missing although the stream works, as the heartbeats of others show.

    The first of those may only be the end of a gap, so ``voter`` gets one more interval after it.
    """
    if voter.skipped_ms is None or not is_missing(view, voter) or has_answered(view, voter):
        return False
    return view.now_ms - voter.skipped_ms > _interval_ms(voter) or _is_missed_by_others(view, voter)


def has_answered(view: Heard, voter: VoterView) -> bool:
    """True if ``voter`` is known to work, whatever the stream brings."""
    return voter.answered_ms is not None and view.now_ms - voter.answered_ms < ANSWER_VALID_MS


def _interval_ms(voter: VoterView) -> int:
    leads = voter.tip is not None and voter.tip.leading
    return LEADER_HEARTBEAT_MS_MAX if leads else HEARTBEAT_MS_MAX


def _is_missed_by_others(view: Heard, voter: VoterView) -> bool:
    others_ms = [
        dict(zip(each.digest.voters, each.digest.heard_ms, strict=False)).get(voter.voter, 0)
        for each in view.voters
        if each.digest and not each.silent and unheard_ms(view, each) < unheard_ms(view, voter)
    ]
    least_ms = min((each for each in others_ms if each >= 0), default=0)  # -1: never heard
    return least_ms > silent_after_ms(voter)


def behind_slots(view: Heard) -> int:
    """The lag in slots above which a node is behind.

    The limit grows with the commit rate, because more slots are then in flight.
    """
    return BEHIND_SLOTS + view.commits_per_s


def advanced(view: Heard, at_ms: int) -> Heard:
    """``view`` at the time ``at_ms``, unless it is later already."""
    if at_ms > view.now_ms:
        paused_ms = at_ms - view.now_ms
        view = _with(view, now_ms=at_ms)
        if paused_ms > PAUSED_MS and view.voters:
            view = _paused(view, Paused(at_ms, paused_ms))
            text = f"{WAS_PAUSED}{fmt.age(paused_ms)} and received nothing"
            view = _log(view, at_ms, "info", "dashboard", text)
    return view


def _paused(view: Heard, event: Paused) -> Heard:
    if event.at_ms <= view.resumed_ms:
        return view  # a long pause was already seen in the gap between two events
    missed_ms = view.missed_ms + event.paused_ms - int(counted_ms(event.paused_ms))
    return _with(view, resumed_ms=event.at_ms, paused_ms=event.paused_ms, missed_ms=missed_ms)


def hear(view: Heard, event: Signal) -> Heard:
    """``view`` after ``event``. Never raises. An outdated event changes nothing."""
    view = advanced(_with(view, news=()) if view.news else view, event.at_ms)
    match event:
        case Tipped():
            return _tipped(view, event)
        case Clock():
            return _clock(view)
        case Paused():
            return _paused(view, event)
        case Answered():
            return _answered(view, event)
        case Dormant():
            return _dormant(view, event)
        case Reported():
            return _reported(view, event.report, event.at_ms, direct=True)
        case Followed():
            return _followed(view, event)
        case Opened():
            return _opened(view, event)
        case PastLed():
            return _past_led(view, event)
        case Trouble():
            return _trouble(view, event)


def _opened(view: Heard, event: Opened) -> Heard:
    known = {each.voter: each for each in view.voters}
    again = known.keys() == set(event.voters) and view.cluster == event.cluster
    voters = tuple(known.get(each) or VoterView(each) for each in sorted(set(event.voters)))
    return _with(
        view,
        since_ms=view.since_ms if again else event.at_ms,
        cluster=event.cluster,
        source=event.source,
        election_ms=max(1, event.election_ms),
        journal=event.journal,
        voters=voters,
    )


def _seated(view: Heard, tip: StreamTip, at_ms: int) -> Heard:
    """Adopt the set of voters that the heartbeat ``tip`` lists, unless another voter has reported a
    higher committed slot."""
    ids = tuple(sorted(set(tip.digest.voters)))
    if not ids or tip.tip_slot < view.tip_slot or ids == tuple(v.voter for v in view.voters):
        return view
    known = {each.voter: each for each in view.voters}
    voters = tuple(
        known.get(each) or VoterView(each, seated_ms=at_ms, missed_ms=view.missed_ms)
        for each in ids
    )
    text = f"now has the voters {', '.join(map(str, ids))}, not {', '.join(map(str, known))}"
    return _add_line(_with(view, voters=voters), LogLine(at_ms, "info", "cluster", text))


def _followed(view: Heard, event: Followed) -> Heard:
    before = view.followed
    if before is not None and event.at_ms < before.at_ms:
        return view
    return _with(view, followed=event)


def _trouble(view: Heard, event: Trouble) -> Heard:
    text = shortened(event.text)
    if text == view.trouble:
        return view
    view = _with(view, trouble=text)
    if text:
        return _log(view, event.at_ms, "bad", "dashboard", f"has a problem: {text}")
    return _log(view, event.at_ms, "good", "dashboard", "no longer has that problem")


# --- the event log ----------------------------------------------------------------------------


def _log(
    view: Heard, at_ms: int, level: str, subject: str, text: str, *, is_step: bool = False
) -> Heard:
    """Log an event that may repeat. Repeats have the same words up to the first figure."""
    topic = re.split(r"\d", text, maxsplit=1)[0]
    line = LogLine(at_ms, level, subject, text, is_step=is_step, topic=topic)
    return _add_line(view, line)


def _add_line(view: Heard, line: LogLine) -> Heard:
    return _with(view, news=(*view.news, line))


# --- voters -----------------------------------------------------------------------------------


def _set(view: Heard, voter: VoterView) -> Heard:
    return _with(
        view,
        voters=tuple(voter if each.voter == voter.voter else each for each in view.voters),
    )


def _is_old(known: VoterView, digest: VoterDigest) -> bool:
    """True if ``digest`` (the status in a heartbeat) is older than the voter's known status, or is
    a duplicate."""
    before = known.digest
    if before is None:
        return False
    if digest.boot != known.boot:
        return digest.boot < known.boot
    if digest.uptime_s != before.uptime_s:
        return digest.uptime_s < before.uptime_s
    if not digest.time_ms:
        return False
    # Same second of uptime. A larger step back means that the voter's wall clock was set back.
    return 0 <= before.time_ms - digest.time_ms < 2_000


def _is_other_disk(before: VoterDigest, digest: VoterDigest) -> bool:
    """True if two status reports of one voter come from different disks.

    If only one report names its disk, a higher boot number counts as a restart.
    """
    if before.incarnation and digest.incarnation:
        return before.incarnation != digest.incarnation
    return before.incarnation != digest.incarnation and digest.boot <= before.boot


def _rank(digest: VoterDigest) -> tuple[bool, int]:
    """A sort key for two disks that run as one voter.

    The disk that votes ranks higher, and then the disk that is further ahead.
    """
    return (digest.role != LEARNER, digest.fixed)


def _tipped(view: Heard, event: Tipped) -> Heard:
    known = view.voter(event.voter)
    if known is None:
        return view
    if event.voter in view.dormant:
        view = _with(view, dormant=tuple(each for each in view.dormant if each != event.voter))
    before, digest = known.digest, event.tip.digest
    if before is not None and _is_other_disk(before, digest):
        if not known.silent and _rank(digest) <= _rank(before):
            return view
        known = VoterView(event.voter)
        view = _set(view, known)
        view = _log(view, event.at_ms, "info", f"voter {event.voter}", "runs on another disk")
    return _with_tip(view, known, event)


def _with_tip(view: Heard, known: VoterView, event: Tipped) -> Heard:
    """Apply a heartbeat from the disk that ``known`` describes."""
    tip, digest, name = event.tip, event.tip.digest, f"voter {event.voter}"
    if _is_old(known, digest):
        return _rolled_back(view, known, event)
    at_ms = event.at_ms if known.heard_ms is None else max(event.at_ms, known.heard_ms)
    if known.heard_ms is not None and has_fallen_silent(view, known):
        view = _fall_silent(view, known, at_ms)
        known = view.voter(event.voter) or known
    first = known.tip is None
    if first or is_out_of_touch(view):
        view = _with(view, counted=max(view.counted, tip.tip_slot))
    view = _stream_works(view, at_ms)
    if not first and digest.boot > known.boot:
        view = _restarted(view, known, digest, at_ms)
        known = view.voter(event.voter) or known
    elif known.silent:
        away_ms = at_ms - (view.since_ms if known.heard_ms is None else known.heard_ms)
        text = "has been heard at last" if first else f"is back after {fmt.age(away_ms)}"
        view = _log(view, at_ms, "good", name, text)
    if not first:
        view = _noted(view, known, digest, at_ms)

    lag = max(0, max(view.tip_slot, tip.tip_slot) - max(digest.fixed, 0))
    bound = behind_slots(view)
    lags = lag > (bound // 4 if known.lags else bound)
    if lags != known.lags:
        text = f"is {fmt.behind(lag)}" if lags else "has caught up"
        view = _log(view, at_ms, "warn" if lags else "good", name, text)
    stuck_ms = None
    if tip.leading and digest.proposed > digest.fixed:
        same = known.digest is not None and known.digest.fixed == digest.fixed
        stuck_ms = known.stuck_ms if same and known.stuck_ms is not None else at_ms
    second = at_ms // 1_000
    fsyncs = known.fsync_p99s_us
    if second > known.fsync_s:
        holes = min(FSYNCS_MAX, second - known.fsync_s - 1) if known.fsync_s else 0
        fsyncs = (*fsyncs, *(0,) * holes, digest.fsync_p99_us)[-FSYNCS_MAX:]
    newest = max((each.number for each in digest.transitions), default=0)
    view = _set(
        view,
        _with(
            known,
            heard_ms=at_ms,
            missed_ms=view.missed_ms,
            tip=tip,
            boot=digest.boot,
            told=max(known.told, newest),
            fsync_p99s_us=fsyncs,
            fsync_s=max(second, known.fsync_s),
            silent=False,
            skipped_ms=None,
            answered_ms=None,
            lag=lag,
            lags=lags,
            stuck_ms=stuck_ms,
        ),
    )
    view = _merge_transitions(view, known, digest, at_ms)
    view = _settled(view, event.voter, tip, at_ms)
    view = _seated(view, tip, at_ms)
    for row in digest.listeners.rows:
        view = _reported(view, row.report, at_ms - max(0, row.age_ms), direct=False)
    return view


def _rolled_back(view: Heard, known: VoterView, event: Tipped) -> Heard:
    """Ignore an outdated heartbeat, but note if it shows that the voter's disk was rolled back.

    A recent heartbeat with a low boot number (the count of the voter's starts) means that the disk
    was restored from an older copy. Such a voter must not run, and its reports are ignored.
    """
    before, digest = known.digest, event.tip.digest
    if before is None or digest.boot >= known.boot or digest.time_ms <= before.time_ms + 1_000:
        return view
    logged = known.rolled_ms is not None
    view = _set(view, _with(known, rolled_ms=max(event.at_ms, known.rolled_ms or 0)))
    if logged:
        return view
    text = (
        f"reports boot number {digest.boot}, but reported {known.boot} before: its disk was "
        "restored from an older copy"
    )
    return _log(view, event.at_ms, "bad", f"voter {known.voter}", text)


def _restarted(view: Heard, known: VoterView, digest: VoterDigest, at_ms: int) -> Heard:
    """Record the restart of a voter.

    The voter's changes of role are numbered from 1 again, and the time from the last heartbeat
    until the start is shown as down.
    """
    times = min(BOOTS_MAX, digest.boot - known.boot)
    boots_ms = (*known.boots_ms, *(at_ms,) * times)[-BOOTS_MAX:]
    if not known.silent and known.heard_ms is not None:
        began_ms = _clamp(at_ms - max(0, digest.uptime_s) * 1_000, known.heard_ms, at_ms)
        gap = Span(known.voter, "down", NO_BALLOT, known.heard_ms, began_ms, "restarted")
        view = _begin(view, gap)
    known = _with(
        known, told=0, boots_ms=boots_ms, rolled_ms=None, polled=False, stood=False, lags=False
    )
    view = _set(view, known)
    text = f"restarted (boot {digest.boot})"
    if known.silent and known.heard_ms is not None:
        text += f" and is back after {fmt.age(at_ms - known.heard_ms)}"
    return _log(view, at_ms, "warn", f"voter {known.voter}", text)


def _noted(view: Heard, known: VoterView, digest: VoterDigest, at_ms: int) -> Heard:
    """Log what changed since a voter's previous heartbeat: its disk, the version, a snapshot."""
    before, name = known.digest, f"voter {known.voter}"
    if before is None:
        return view
    if before.has_room and not digest.has_room:
        text = f"has a full disk ({fmt.size(digest.free_bytes)} free) and accepts no writes"
        view = _log(view, at_ms, "bad", name, text)
    elif digest.has_room and not before.has_room:
        view = _log(view, at_ms, "good", name, "has free disk space again and accepts writes")
    if before.waits.sync_ms <= STALL_MS < digest.waits.sync_ms:
        view = _log(view, at_ms, "bad", name, "has a stalled disk, which does not finish a sync")
    elif digest.waits.sync_ms <= STALL_MS < before.waits.sync_ms:
        view = _log(view, at_ms, "good", name, "no longer waits for its disk")
    if before.version != digest.version:
        text = (
            f"now runs version {shortened(digest.version)} instead of {shortened(before.version)}"
        )
        view = _log(view, at_ms, "info", name, text)
    if digest.snapshot_slot > view.snapshot_slot:
        logged_ms = view.snapshot_ms
        if logged_ms is None or at_ms - logged_ms >= SNAPSHOT_LINE_MS:
            text = f"has written a snapshot at slot {fmt.count(digest.snapshot_slot)}"
            view = _with(_log(view, at_ms, "info", name, text), snapshot_ms=at_ms)
        view = _with(view, snapshot_slot=digest.snapshot_slot)
    return view


def _fall_silent(view: Heard, voter: VoterView, now_ms: int) -> Heard:
    """Mark a voter as silent. The timeline shows the voter as down from its last heartbeat on."""
    if voter.silent:
        return view
    name = f"voter {voter.voter}"
    if voter.heard_ms is None:
        began = "it became a voter" if voter.seated_ms else "watching began"
        from_ms, why = awaited_ms(view, voter), f"not heard from since {began}"
        text = f"has not been heard from since {began} {fmt.age(now_ms - from_ms)} ago"
    else:
        from_ms, why, text = voter.heard_ms, "not heard from", "fell silent"
        now_ms = from_ms  # so that the event stands before the election that it causes
    from_ms = max(from_ms, view.gap_ended_ms)
    view = _begin(view, Span(voter.voter, "down", NO_BALLOT, from_ms, None, why))
    view = _set(view, _with(voter, silent=True))
    return _log(view, max(now_ms, from_ms), "bad", name, text)


# --- gaps in the stream -----------------------------------------------------------------------


def last_heard_ms(view: Heard) -> int | None:
    """When the last heartbeat of any voter arrived."""
    return max((each.heard_ms for each in view.voters if each.heard_ms is not None), default=None)


def _has_gap(view: Heard) -> bool:
    # At the start, a listener first waits for multicast, and only then connects to a voter.
    limit_ms = VOTER_SILENT_MS if last_heard_ms(view) is None else HERE_SILENT_MS
    return bool(view.voters) and all(waited_ms(view, each) > limit_ms for each in view.voters)


def _begin_gap(view: Heard) -> Heard:
    from_ms = last_heard_ms(view) or view.since_ms
    for voter in view.voters:
        if not voter.silent:
            view = _begin(view, Span(voter.voter, "unknown", NO_BALLOT, from_ms, None, ""))
            view = _set(view, _with(voter, skipped_ms=None))
    text = "hears no voter: either all are down, or its stream is cut"
    return _log(_with(view, is_in_gap=True), from_ms, "bad", "dashboard", text)


def _stream_works(view: Heard, at_ms: int) -> Heard:
    """Note that a heartbeat has arrived: a gap is over, and voters that are due were skipped."""
    if view.is_in_gap:
        gap_ms = at_ms - (last_heard_ms(view) or view.since_ms)
        view = _log(view, at_ms, "good", "dashboard", f"hears a voter after {fmt.age(gap_ms)}")
        view = _with(view, is_in_gap=False, gap_ended_ms=at_ms)
    for voter in view.voters:
        if voter.skipped_ms is None and unheard_ms(view, voter) > _interval_ms(voter):
            view = _set(view, _with(voter, skipped_ms=at_ms))
    return view


def _answered(view: Heard, event: Answered) -> Heard:
    """If a voter works and yet is missing, the stream has a gap for that voter."""
    voter = view.voter(event.voter)
    if voter is None or voter.silent or voter.heard_ms is None:
        return view
    view = _set(view, _with(voter, answered_ms=event.at_ms))
    if not is_missing(view, voter):
        return view
    if (now := _lasting(view, voter.voter)) is None or now.role != "unknown":
        view = _begin(view, Span(voter.voter, "unknown", NO_BALLOT, voter.heard_ms, None, ""))
    return _with(view, gap_ended_ms=event.at_ms)


def _dormant(view: Heard, event: Dormant) -> Heard:
    for voter in view.voters:
        is_dormant = voter.voter in event.voters
        if is_dormant != (voter.voter in view.dormant):
            role = DORMANT if is_dormant else "down"  # until its first heartbeat
            view = _begin(view, Span(voter.voter, role, NO_BALLOT, event.at_ms, None, ""))
            view = _set(view, _with(voter, silent=True))  # so that nobody awaits its heartbeats
            if is_dormant:
                text = "is dormant after a recovery, and so sends no heartbeats"
                view = _log(view, event.at_ms, "warn", f"voter {voter.voter}", text)
    return _with(view, dormant=event.voters)


def is_hidden_by_gap(view: Heard, limit_ms: int) -> bool:
    """True if the stream has not worked for the last ``limit_ms``, so that a node which has not
    been heard from in that time need not be silent."""
    if view.is_in_gap:  # what has arrived before any heartbeat does not depend on the voters
        return last_heard_ms(view) is not None
    return view.gap_ended_ms > 0 and view.now_ms - view.gap_ended_ms <= limit_ms


# --- the ballot timeline ----------------------------------------------------------------------


def _clamp(value: int, low: int, high: int) -> int:
    return max(low, min(value, high))


def _order(span: Span) -> tuple[int, int]:
    return (span.from_ms, span.voter)


def _begin(view: Heard, span: Span) -> Heard:
    """Append ``span`` (a period in one role) to the voter's lane of the timeline.

    The previous span ends where ``span`` begins, so spans of a lane never overlap. Beyond
    SPANS_MAX, the oldest finished spans are dropped.
    """
    kept = list(view.spans)
    at = next((at for at in reversed(range(len(kept))) if kept[at].voter == span.voter), None)
    if at is not None:
        last = kept[at]
        if span.from_ms < last.from_ms:
            span = _with(span, from_ms=last.from_ms)
        if last.to_ms is None or last.to_ms > span.from_ms:
            kept[at] = _with(last, to_ms=span.from_ms)
    if span.to_ms is not None and span.to_ms < span.from_ms:
        span = _with(span, to_ms=span.from_ms)
    kept.insert(bisect_right(kept, _order(span), key=_order), span)
    return _with(view, spans=_at_most(kept))


def _at_most(spans: list[Span]) -> tuple[Span, ...]:
    if len(spans) > SPANS_MAX:
        surplus = len(spans) - SPANS_MAX + SPANS_MAX // 16
        ended = [at for at, span in enumerate(spans) if span.to_ms is not None][:surplus]
        for at in reversed(ended):
            del spans[at]
    return tuple(spans)


def _lasting(view: Heard, voter: int) -> Span | None:
    """The period in the timeline of ``voter`` that has not ended; None if there is none.

    Only the newest period can be open.
    """
    newest = next((span for span in reversed(view.spans) if span.voter == voter), None)
    return newest if newest is not None and newest.to_ms is None else None


def _merge_transitions(view: Heard, known: VoterView, digest: VoterDigest, at_ms: int) -> Heard:
    """Merge the changes of role that the voter reports into the timeline, each change once."""
    fresh = sorted(
        (each for each in digest.transitions if each.number > known.told),
        key=lambda each: each.number,
    )
    restarted = known.tip is not None and digest.boot > known.boot
    begun = known.tip is None or restarted
    for change in fresh:
        is_over = change is not fresh[-1]
        view = _changed(view, known.voter, digest, change, at_ms, begun=begun, over=is_over)
    return view


def _changed(
    view: Heard,
    voter: int,
    digest: VoterDigest,
    change: Transition,
    at_ms: int,
    *,
    begun: bool,
    over: bool,
) -> Heard:
    from_ms = at_ms - max(0, change.age_ms)
    view = _drop_past(view, voter, from_ms)
    was = _lasting(view, voter)  # often "down": the transition fills in the silent period
    span = Span(voter, change.role, change.ballot, from_ms, None, shortened(change.why))
    if change.role == "leader":
        heard = zip(digest.voters, digest.heard_ms, strict=False)
        span = _with(span, unheard_ms=tuple((other, ms - change.age_ms) for other, ms in heard))
        view = _superseded(view, change.ballot, from_ms)
        if change.ballot < view.led:
            span = _with(span, to_ms=_led_since(view, change.ballot, at_ms))
        view = _with(view, led=max(view.led, change.ballot))
    view = _begin(view, span)
    past = begun and span.from_ms < view.since_ms
    if past and (over or span.to_ms is not None):
        return view  # the span had ended when watching began
    return _log_change(view, voter, change, span, was, past=past)


def _log_change(
    view: Heard, voter: int, change: Transition, span: Span, was: Span | None, *, past: bool
) -> Heard:
    """Log a change of role that matters to an operator, once. A voter that repeats its pre-vote and
    candidacy causes only two lines. ``span`` is the period in the new role, and ``was`` is the
    period before. ``past`` means that the change happened before watching began: then only a
    leadership is logged."""
    known = view.voter(voter)
    if known is None:
        return view
    name, reason = f"voter {voter}", f". Reason: {span.why}" if span.why else ""
    level = text = ""
    polled, stood = known.polled, known.stood
    if change.role == "leader":
        polled = stood = False
        ago = f", {fmt.age(view.since_ms - span.from_ms)} earlier" if past else ""
        level, text = "good", f"became the leader under ballot {change.ballot}{ago}"
    elif change.role == "candidate":
        if not stood and not past:
            level, text = "warn", f"is a candidate under ballot {change.ballot}"
        stood = True
    elif change.role == "polling":
        if not polled and not past:
            level, text = "warn", "is polling"
        polled = True
    else:
        if change.leader:
            polled = stood = False
        if was is not None and was.role == "leader" and not past:
            level, text = "warn", f"no longer leads{reason}"
    view = _set(view, _with(known, polled=polled, stood=stood))
    at_ms = max(span.from_ms, view.since_ms)
    if change.role != "leader":
        return _log(view, at_ms, level, name, text, is_step=True) if text else view
    line = LogLine(
        at_ms, level, name, text, is_provisional=past, is_election=not past, is_step=not past
    )
    return _add_line(view, line)


def _settled(view: Heard, voter: int, tip: StreamTip, at_ms: int) -> Heard:
    """Update the timeline to the voter's current role, and end leaderships that are over."""
    digest = tip.digest
    if (tip.leading or digest.role == "follower") and tip.ballot > view.led:
        view = _superseded(view, tip.ballot, at_ms)
        view = _with(view, led=tip.ballot)
    role = "follower" if digest.role == LEARNER else digest.role  # both copy the leader's log
    now = _lasting(view, voter)
    if now is not None and now.role == role:
        return view
    if role == "leader" and tip.ballot < view.led:
        return view  # the voter has not noticed that it no longer leads
    ballot = digest.promised if role in ("candidate", "polling") else tip.ballot
    why = "heard again" if now is not None and now.role == "down" else ""
    return _begin(view, Span(voter, role, ballot, at_ms, None, why))


def _superseded(view: Heard, ballot: Ballot, at_ms: int) -> Heard:
    """End the leaderships under ballots below ``ballot``, which has led since ``at_ms``."""
    spans = view.spans
    for at in range(len(spans) - 1, -1, -1):
        span = spans[at]
        if span.role != "leader" or span.ballot >= ballot:
            continue
        if span.to_ms is not None and span.to_ms <= at_ms:
            break  # this leadership has already ended all earlier ones
        ended = _with(span, to_ms=max(span.from_ms, at_ms))
        view = _with(view, spans=(*view.spans[:at], ended, *view.spans[at + 1 :]))
    return view


def _led_since(view: Heard, ballot: Ballot, at_ms: int) -> int:
    """When a ballot above ``ballot`` is known to have begun to lead; ``at_ms`` if no such ballot is
    known."""
    begun = (span.from_ms for span in view.spans if span.role == "leader" and span.ballot > ballot)
    return min(begun, default=at_ms)


def _drop_past(view: Heard, voter: int, from_ms: int) -> Heard:
    """Cut the past leaderships of ``voter`` that were inferred from the log off at ``from_ms``.

    The voter itself reports its roles from that time on.
    """
    if not any(span.why == PAST_WHY and span.voter == voter for span in view.spans):
        return view
    spans = []
    for span in view.spans:
        if span.why == PAST_WHY and span.voter == voter and (span.to_ms or 0) > from_ms:
            if span.from_ms >= from_ms:
                continue
            spans.append(_with(span, to_ms=from_ms))
        else:
            spans.append(span)
    return _with(view, spans=tuple(spans))


def _past_led(view: Heard, event: PastLed) -> Heard:
    """Insert a past leadership into the timeline, where no other role of that voter is known."""
    ballot, voter = event.ballot, event.ballot.voter
    lane = [span for span in view.spans if span.voter == voter]
    if view.voter(voter) is None or any(
        span.role == "leader" and span.ballot == ballot for span in lane
    ):
        return view
    from_ms, to_ms = event.from_ms, min(event.to_ms, view.since_ms)
    for span in lane:
        if span.from_ms > from_ms:
            to_ms = min(to_ms, span.from_ms)
        else:
            from_ms = max(from_ms, view.now_ms if span.to_ms is None else span.to_ms)
    if from_ms >= to_ms:
        return view
    span = Span(voter, "leader", ballot, from_ms, to_ms, PAST_WHY)
    spans = list(view.spans)
    spans.insert(bisect_right(spans, _order(span), key=_order), span)
    return _with(view, spans=_at_most(spans), led=max(view.led, ballot))


# --- slots and time ---------------------------------------------------------------------------


def is_out_of_touch(view: Heard) -> bool:
    """True at the start, after a cut and after a pause. The slots that arrive then may be old, and
    say nothing about the rate of commits."""
    if view.paused_ms > PAUSED_MS and view.now_ms - view.resumed_ms < PAUSED_MS:
        return True
    return view.is_in_gap or all(each.tip is None or each.silent for each in view.voters)


def _clock(view: Heard) -> Heard:
    now_ms = view.now_ms
    if not view.is_in_gap and _has_gap(view):
        view = _begin_gap(view)
    for voter in view.voters:
        if not voter.silent and has_fallen_silent(view, voter):
            view = _fall_silent(view, voter, now_ms)
    if now_ms // 1_000 > view.swept_s:
        view = _swept(_with(view, swept_s=now_ms // 1_000))
    return view


# --- listeners --------------------------------------------------------------------------------


def listener_silent_ms(view: Heard) -> int:
    """The time without a report after which a listener is silent.

    The more listeners there are, the less often each listener reports.
    """
    kept = len(view.listeners)  # if the view is full, the voters may know many more
    # Listeners go by the voters' count. A tool that has just started has heard of only some.
    digests = [each.digest.listeners for each in view.voters if each.digest]
    counts = [max(each.known, each.expected) for each in digests]
    known = max([kept if kept < LISTENERS_MAX else ROSTER_MAX, *counts])
    return SILENT_INTERVALS * mean_interval_ms(known)


def listener_lags(view: Heard, report: ListenerReport) -> bool:
    """True if a listener is behind, according to the listener's own report."""
    if report.age_ms is None and report.tip - report.applied > behind_slots(view):
        return True
    return is_behind(report)


def lag_slots(view: Heard, listener: ListenerView) -> int:
    """The number of slots that ``listener`` lacks, counted from the cluster's newest slot.

    A healthy listener applies more slots between two reports. So until its next report is overdue,
    only the slots count that were committed at its last report.
    """
    report = listener.report
    newest = report.tip
    if has_old_ring(report) or is_overdue(listener, view.now_ms, listener_silent_ms(view)):
        newest = max(newest, view.tip_slot)
    return max(0, newest - report.applied)


def is_overdue(listener: ListenerView, now_ms: int, silent_ms: int) -> bool:
    """True if a report of ``listener`` is missing. ``silent_ms`` is :func:`listener_silent_ms`."""
    return (now_ms - listener.heard_ms) * SILENT_INTERVALS > silent_ms * OVERDUE_INTERVALS


def _lag_words(report: ListenerReport) -> str:
    if has_old_ring(report):
        return "has an old ring"
    return f"is {fmt.behind(max(0, report.tip - report.applied))}"


def _reported(view: Heard, report: ListenerReport, heard_ms: int, *, direct: bool) -> Heard:
    key = (report.name, report.instance)
    known = view.listeners.get(key)
    if known is not None:
        report = with_problems_of(known.report, report)
        older = heard_ms <= known.heard_ms or report.uptime_s < known.report.uptime_s
        is_copy = not direct and report == known.report and not is_failed_start(report)
        if older or is_copy:
            return view
    elif view.left or len(view.listeners) >= LISTENERS_MAX or heard_ms < view.now_ms - FORGET_MS:
        left_ms = view.left.get(key)
        too_many = len(view.listeners) >= LISTENERS_MAX
        if left_ms is not None or too_many or heard_ms < view.now_ms - FORGET_MS:
            return view
    name = f"listener {shortened(report.name)}"
    if report.leaving:
        view = _with(view, left=_cleared_if_full(view.left).set(key, heard_ms))
        if known is None:
            return view
        view = _with(view, listeners=view.listeners.delete(key))
        return _add_line(view, LogLine(heard_ms, "info", name, "was stopped", "stopped"))
    lags = listener_lags(view, report)
    if known is not None:
        if known.lags and not lags and report.age_ms is None:
            lags = report.behind_ms > 0 and report.applied < report.tip
        if lags != known.lags:
            text = _lag_words(report) if lags else "has caught up"
            level, summary = ("warn", "fell behind") if lags else ("good", "caught up")
            view = _add_line(view, LogLine(heard_ms, level, name, text, summary))
        elif known.silent:
            text = f"is back after {fmt.age(heard_ms - known.heard_ms)}"
            view = _add_line(view, LogLine(heard_ms, "good", name, text, "came back"))
        if report.resets > known.report.resets:
            text = "was too far behind and started again from a snapshot"
            view = _add_line(view, LogLine(heard_ms, "warn", name, text, "skipped to a snapshot"))
    elif lags:
        view = _add_line(view, LogLine(heard_ms, "warn", name, _lag_words(report), "fell behind"))
    if known is None:
        view = _without_failed_start(view, report.name, heard_ms)
    counted, asks = _repair_rate(known, report)
    heard = ListenerView(
        report, heard_ms, direct, lags, counted=counted, asks_per_min=asks, missed_ms=view.missed_ms
    )
    return _with(view, listeners=view.listeners.set(key, heard))


def _without_failed_start(view: Heard, name: str, started_ms: int) -> Heard:
    failed = view.listeners.get((name, FAILED_START))
    if failed is None or not is_failed_start(failed.report) or failed.heard_ms > started_ms:
        return view
    return _with(view, listeners=view.listeners.delete((name, FAILED_START)))


def _repair_rate(known: ListenerView | None, report: ListenerReport) -> tuple[tuple[int, int], int]:
    """Update a listener's rate of repair requests (requests for missed slots) from ``report``.
    ``known`` is what the view had of the listener before, if anything.

    Returns the (uptime in seconds, total of requests) at which the current count began, and the
    requests per minute.
    """
    now = (report.uptime_s, report.repairs)
    if known is not None:
        before, asks = known.counted, known.asks_per_min
    else:
        before, asks = ((0, 0) if report.uptime_s <= MINUTE_S else now), 0
    passed_s = now[0] - before[0]
    lately = max(0, now[1] - before[1]) * MINUTE_S // max(MINUTE_S, passed_s)
    return (before, max(asks, lately)) if passed_s < MINUTE_S else (now, lately)


def _cleared_if_full(
    left: Map[tuple[str, int], int],
) -> Map[tuple[str, int], int]:
    return left if len(left) < LISTENERS_MAX else Map()


def replaced_listeners(view: Heard) -> set[tuple[str, int]]:
    """The listeners that ran alone under their name, and were last heard before its next process
    started. That is how a reload or a restart looks if the last report has not arrived here."""
    times = Counter(map(itemgetter(0), view.listeners))
    if len(times) == len(view.listeners):
        return set()
    by_name = defaultdict(list)
    for (name, instance), each in view.listeners.items():
        if times[name] > 1:
            began_ms = each.heard_ms - 1_000 * each.report.uptime_s
            by_name[name].append((began_ms, each.heard_ms, instance))
    replaced = set()
    for name, runs in by_name.items():
        earlier_heard_ms = 0
        for (began_ms, heard_ms, instance), (next_began_ms, _, _) in pairwise(sorted(runs)):
            if earlier_heard_ms <= began_ms and heard_ms <= next_began_ms:
                replaced.add((name, instance))
            earlier_heard_ms = max(earlier_heard_ms, heard_ms)
    return replaced


def _voters_have_seen_it_leave(view: Heard) -> bool:
    """True if the voters know fewer listeners than this view, and miss none. Their heartbeats do
    not pass on a listener's last report, so by unicast only this shows a clean stop."""
    digests = [each.digest.listeners for each in view.voters if each.digest and not each.silent]
    kept = len(view.listeners)
    return bool(digests) and all(
        0 < each.known < kept and not (each.silent or each.vanished) for each in digests
    )


def _swept(view: Heard) -> Heard:
    """Mark silent listeners and forget old ones. Runs once a second."""
    now_ms, bound_ms = view.now_ms, listener_silent_ms(view)
    late = [
        (key, each) for key, each in view.listeners.items() if now_ms - each.heard_ms > bound_ms
    ]
    if late:
        listeners, forgotten = view.listeners, []
        replaced, may_judge = replaced_listeners(view), not is_hidden_by_gap(view, bound_ms)
        for key, each in late:
            missed_ms = view.missed_ms - each.missed_ms
            if now_ms - each.heard_ms > FORGET_MS:
                listeners = listeners.delete(key)
            elif may_judge and not each.silent and now_ms - each.heard_ms - missed_ms > bound_ms:
                if not each.direct and _voters_have_seen_it_leave(view):
                    listeners = listeners.delete(key)
                    continue
                listeners = listeners.set(key, _with(each, silent=True))
                if key not in replaced:
                    forgotten.append((key[0], now_ms - each.heard_ms))
        if listeners is not view.listeners:
            view = _with(view, listeners=listeners)
        for name, silent_ms in sorted(forgotten):
            text = f"has not been heard from for {fmt.age(silent_ms)}"
            subject = f"listener {shortened(name)}"
            view = _add_line(view, LogLine(now_ms, "warn", subject, text, "fell silent"))
    over = [key for key, left_ms in view.left.items() if now_ms - left_ms > LEFT_MS]
    if over:
        left = view.left
        for key in over:
            left = left.delete(key)
        view = _with(view, left=left)
    return view


def shortened(text: str) -> str:
    """``text`` in at most CHARS_MAX characters."""
    return text if len(text) <= CHARS_MAX else text[: CHARS_MAX - 1] + "…"
