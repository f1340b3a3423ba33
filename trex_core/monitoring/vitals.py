"""How a voter or a listener is, as it reports to the process that serves metrics and health for it;
and whether it is ready.

The times in a report are measured when it is made, so a judgement adds how long ago that was: an
old report says nothing of now.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias

import msgspec

from trex_paxos.core.wire.messages import Status

VITALS: Final = b"="
"""A line that a child process is told begins so if it is a report. Older versions ignore it."""
REPORT_S: Final = 0.25
"""A voter or listener reports so often, in seconds."""
SILENT_MS: Final = 1_000
"""Who has not reported for longer is stopped or overloaded."""
DEAD_MS: Final = 30_000
"""Who has not reported for longer does not recover by itself: start it again."""
QUORUM_MS: Final = 2_000
"""A voter knows a quorum if a majority answered its leader in this time. It is longer than an
election usually takes."""
BEHIND_SLOTS: Final = 1_000
"""A voter or listener that lacks more slots is behind: such a voter is no help when another one
fails."""
BEHIND_MS: Final = 5_000
"""A listener is ready while it has not been behind for longer."""
HEARD_MS: Final = 10_000
"""A listener that has heard from no voter for longer does not know what is new."""
DURATIONS_US: Final = (
    250,
    500,
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    500_000,
    1_000_000,
    2_500_000,
)
"""The upper ends of the classes in which durations are counted, in microseconds."""


class Durations(msgspec.Struct, frozen=True):
    """How many durations were in each class of DURATIONS_US, the longer ones last; and their
    sum."""

    counts: tuple[int, ...]
    sum_us: int


class Histogram:
    """Counts durations."""

    def __init__(self) -> None:
        self._counts = [0] * (len(DURATIONS_US) + 1)
        self._sum_us = 0

    def add(self, took_us: int, times: int = 1) -> None:
        """Count ``times`` durations of ``took_us`` microseconds."""
        self._counts[bisect_left(DURATIONS_US, took_us)] += times
        self._sum_us += times * took_us

    @property
    def durations(self) -> Durations:
        """What was counted until now."""
        return Durations(tuple(self._counts), self._sum_us)


class VoterVitals(msgspec.Struct, frozen=True, kw_only=True, tag="voter"):
    """How a voter is. ``at_s`` is when this was measured, by the monotonic clock of the machine.
    ``quorum_age_ms`` is how long ago a majority answered the leader, as far as this voter knows;
    -1: never. ``listeners`` is how many are heard. ``votes`` is false if its disk has no vote.
    ``lacks`` is how many fixed slots it knows of and does not have. ``revoked``: its certificate
    was."""

    at_s: float
    pid: int
    status: Status
    quorum_age_ms: int
    votes: bool
    leader_changes: int
    clients: int
    sessions: int
    listeners: int
    free_bytes_min: int
    syncs: Durations
    commits: Durations
    lacks: int = 0
    revoked: bool = False
    snapshot_bytes: int = 0
    snapshot_ms: int = 0
    """When the newest snapshot was written, in milliseconds since 1970; 0: there is none."""


class ListenerVitals(msgspec.Struct, frozen=True, kw_only=True, tag="listener"):
    """How a listener is. ``at_s`` and ``pid`` as in :class:`VoterVitals`. ``stored`` is -1 without
    a store. ``heard_ms`` is how long ago it heard from a voter; -1: never. ``behind_ms``: since
    when it lacks slots. ``store_error`` says why nothing is stored now."""

    at_s: float
    pid: int
    name: str
    version: str
    uptime_s: int
    applied: int
    stored: int
    tip: int
    filled: int | None
    ready: bool
    behind_ms: int
    heard_ms: int
    stream: str
    store_error: str | None
    certificate_until_s: int
    time_ms: int
    counters: dict[str, int]


Vitals: TypeAlias = VoterVitals | ListenerVitals


class Check(NamedTuple):
    """One condition of being ready: why it does not hold, for people; "" if it does."""

    name: str
    why: str


def checks(vitals: Vitals | None, now_s: float) -> tuple[Check, ...]:
    """What is to hold for being ready, and whether it does at ``now_s``, by the monotonic clock.
    None: there was no report yet."""
    if vitals is None:
        return (Check("reports", "it has not reported yet"),)
    silent_ms = _since_ms(vitals, now_s)
    why = f"it has not reported for {silent_ms / 1000:.1f} s: it is stopped or overloaded"
    own = _voter(vitals, silent_ms) if isinstance(vitals, VoterVitals) else _listener(vitals)
    return Check("reports", why if silent_ms > SILENT_MS else ""), *own


def is_ready(vitals: Vitals | None, now_s: float) -> bool:
    """Whether all :func:`checks` hold."""
    return not any(check.why for check in checks(vitals, now_s))


def is_alive(vitals: Vitals | None, now_s: float) -> bool:
    """Whether it reports, or has not been silent for long."""
    return vitals is None or _since_ms(vitals, now_s) <= DEAD_MS


def _since_ms(vitals: Vitals, now_s: float) -> int:
    return round(1000 * max(0.0, now_s - vitals.at_s))


def _voter(vitals: VoterVitals, silent_ms: int) -> Iterator[Check]:
    status = vitals.status
    age_ms = vitals.quorum_age_ms + silent_ms if vitals.quorum_age_ms >= 0 else -1
    why = ""
    if age_ms < 0:
        why = "it knows of no leader that a majority of the voters follows"
    elif age_ms > QUORUM_MS:
        why = f"no leader has had a majority for {age_ms / 1000:.1f} s, as far as it knows"
    yield Check("quorum", why)
    no_vote = f"its disk has no vote. Next: `trex voters replace {status.voter}`"
    yield Check("vote", "" if vitals.votes else no_vote)
    behind = f"it lacks {vitals.lacks:,} slots of the log, and fetches them"
    yield Check("log", behind if vitals.lacks > BEHIND_SLOTS else "")
    full = f"its disk is full: {status.free_bytes >> 20} MiB are free. It accepts no writes"
    yield Check("disk", full if status.free_bytes < vitals.free_bytes_min else "")
    why = "its certificate was revoked. Renew it" if vitals.revoked else ""
    ended = status.certificate_until_s <= status.time_ms // 1000
    yield Check("certificate", "its certificate has ended. Renew it" if ended else why)


def _listener(vitals: ListenerVitals) -> Iterator[Check]:
    why = ""
    if vitals.heard_ms < 0:
        why = "it has not heard from any voter yet"
    elif vitals.heard_ms > HEARD_MS:
        why = f"it has not heard from any voter for {vitals.heard_ms / 1000:.0f} s"
    yield Check("stream", why)
    lacks = vitals.tip - vitals.applied
    behind = f"it is at slot {vitals.applied} of {vitals.tip}"
    if vitals.ready:
        behind = f"it has lacked slots for {vitals.behind_ms / 1000:.0f} s, now {lacks}"
    yield Check("applied", "" if vitals.ready and vitals.behind_ms <= BEHIND_MS else behind)
    yield Check("store", vitals.store_error or "")


def encode_vitals(vitals: Vitals) -> bytes:
    """As a line."""
    return VITALS + msgspec.json.encode(vitals) + b"\n"


def decode_vitals(line: bytes) -> Vitals:
    """The inverse. Raises ``ValueError``, also for any other line."""
    return _decoder.decode(line.removeprefix(VITALS))


_decoder: Final = msgspec.json.Decoder(Vitals)
