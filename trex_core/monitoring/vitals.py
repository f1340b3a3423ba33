"""Health reports (*vitals*) of voters and listeners, and the readiness checks based on them.

A voter or listener gives its vitals to the process that serves its metrics and health endpoints.
A report is already a little old when that process checks it. For example, a voter may have
reported 1 s ago that it last had a quorum 2 s earlier. The check adds the two, and uses 3 s.
"""

from __future__ import annotations

import enum
from bisect import bisect_left
from collections.abc import Iterator
from typing import Final, NamedTuple, TypeAlias

import msgspec

from trex_paxos.core.addresses import with_port
from trex_paxos.core.eras import JUMP_SLOTS
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.monitoring.alarms import divergence_words, listener_words
from trex_paxos.core.stream.freshness import NEVER, OLD_MS
from trex_paxos.core.wire.messages import MemberTrouble, ServiceFigures, Status

VITALS: Final = b"="
"""The prefix of a report among the lines sent to a child process.

A reader that does not know such a line ignores it.
"""
JOURNAL_CORRUPT: Final = "journal.corrupt"
"""The key in ``Status.counters`` that is 1 while a voter's journal retains a segment that its
archive could not read."""
REST_TIMES: Final = 20
"""A thread that computes figures shares the GIL with the listener's loop, and so rests for this
multiple of the time spent computing."""
REPORT_S: Final = 0.25
"""Interval between the reports of a voter or a busy listener, in seconds."""
SILENT_MS: Final = 1_000
"""A voter that has not reported for longer than this is stopped or overloaded."""
LISTENER_SILENT_MS: Final = 2_000
"""A listener that has not reported for longer than this is stopped or overloaded.

At rest, a listener reports only when woken by a heartbeat of the stream, about once a second.
"""
DEAD_MS: Final = 30_000
"""A node that has not reported for longer than this will not recover and needs a restart."""
QUORUM_MS: Final = 2_000
"""A voter has a quorum if a majority has answered the leader within this time. This is longer than
a typical election."""
LONG_SYNC_KEPT_MS: Final = 300_000
"""For how long a voter reports a sync that took longer than ``waits.LONG_SYNC_MS``."""
STALL_MS: Final = 2_000
"""A commit, a sync or a vote that has been waited for longer than this is stalled. Even on a busy
cluster they take far less."""
SKIPPED_MAX: Final = 3
"""Maximum number of consecutive snapshots that are skipped while the writer rests after a
snapshot."""
BEHIND_SLOTS: Final = 1_000
"""A voter or listener that lacks more slots than this is behind. Such a voter cannot step in when
another voter fails."""
ETCD_SILENT_MS: Final = 3_000
"""An etcd endpoint that has not reported for longer than this is down or overloaded."""
NO_METADATA: Final = (
    "the cluster runs a custom Machine, which has no keys, members or locks, so a listener can "
    "follow only its log. To read the state in other processes, write the machine as a service"
)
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
"""Upper bounds of the histogram buckets for durations, in microseconds."""


class Durations(msgspec.Struct, frozen=True):
    """A histogram of durations.

    ``counts`` has the count in each bucket of DURATIONS_US, and then the count of longer durations.
    ``sum_us`` is the sum of all durations.
    """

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
        """The histogram so far."""
        return Durations(tuple(self._counts), self._sum_us)


class AbsentMember(msgspec.Struct, frozen=True, array_like=True):
    """A member that is not up. ``since_ms`` is 0 if the time is unknown."""

    ring: str
    id: str
    why: str
    since_ms: int


class MemberVitals(msgspec.Struct, frozen=True):
    """A voter's view of the rings of ordinary members."""

    counts: dict[str, dict[str, int]] = {}
    """For each ring, the number of members in each condition."""
    absent: tuple[AbsentMember, ...] = ()
    """Some members that are not up. Silent and failing members are first."""
    troubles: tuple[MemberTrouble, ...] = ()


class VoterVitals(msgspec.Struct, frozen=True, kw_only=True, tag="voter"):
    """A voter's health report, measured at ``at_s`` on the machine's monotonic clock.

    ``quorum_age_ms`` is the time since a majority answered the leader, as far as this voter knows
    (-1: never). ``listeners`` is the number of listeners that report. ``votes`` is false if the
    voter's disk is not among those that vote. ``lacks`` is the number of committed slots that the
    voter knows of but does not have. ``revoked`` is true if the voter's certificate has been
    revoked.
    """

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
    quotas: dict[str, tuple[int, int]] = {}
    """For each quota of the state: how much is used, and the limit."""
    service: ServiceFigures | None = None
    read_replicas: int = 0
    members: MemberVitals = MemberVitals()
    port_certificate_until_s: int = 0
    """When the certificate of the voter's HTTP port expires; 0: the port has no certificate."""
    is_port_certificate_due: bool | None = None


class EtcdState(enum.IntEnum):
    """The state of a listener's etcd endpoint or HTTP service, as a number for
    listeners' reports.
    """

    SERVES = 1
    ONLY_READS = 2
    STARTS = 3
    SILENT = 4
    LOW_LEVEL = 5
    BAD_CREDENTIALS = 6
    CUT_OFF = 7
    BAD_USERS = 8
    BAD_CERTIFICATE = 9
    BAD_AUTHORITIES = 10
    BAD_TOKENS = 11


ETCD_TROUBLES: Final[dict[int, tuple[str, str]]] = {
    EtcdState.STARTS: (
        "has not caught up yet",
        "It will catch up automatically, together with its listener.",
    ),
    EtcdState.SILENT: (
        "is down or overloaded",
        "The listener restarts it if it exits. Check the listener's log and the machine's load.",
    ),
    EtcdState.LOW_LEVEL: (
        "refuses all calls, because it needs feature level 4",
        "Run `trex upgrade raise`.",
    ),
    EtcdState.BAD_CREDENTIALS: (
        (
            "cannot write, and may reject reads, because its write credentials are missing, "
            "expired, revoked or damaged, or match no trust rule"
        ),
        (
            "Copy a valid certificate to the listener's --write-credentials, by default "
            "credentials/etcd next to the cluster file. `trex cert issue` makes one, and with "
            "--role reader the port is read-only. If it comes from another authority, allow it "
            "with `trex cert trust`."
        ),
    ),
    EtcdState.BAD_USERS: (
        "rejects all users, because the --users file cannot be used",
        "Fix the file: `users.refused` in the listener's log says what is wrong.",
    ),
    EtcdState.BAD_CERTIFICATE: (
        "presents a certificate that has expired or is not valid yet, so clients refuse it",
        "Replace it: `port.certificate.invalid` in the listener's log names the file.",
    ),
    EtcdState.BAD_AUTHORITIES: (
        "rejects all certificates that rely on --client-ca, because that file cannot be used",
        "Fix the file: `authorities.refused` in the listener's log says what is wrong.",
    ),
    EtcdState.BAD_TOKENS: (
        "rejects all tokens, because the --http-token file cannot be used",
        "Fix the file: `tokens.refused` in the listener's log says what is wrong.",
    ),
    EtcdState.CUT_OFF: (
        "cannot write, because it cannot reach the leader",
        "Run `trex doctor` on its machine: the voters' client ports must be open to it.",
    ),
}
"""For each state in which a listener's child process is not ready: the rest of a sentence whose
subject is that process, and what to do.
"""


class EtcdVitals(msgspec.Struct, frozen=True, kw_only=True):
    """An etcd endpoint's report to the listener. ``at_s`` is as in :class:`VoterVitals`."""

    at_s: float
    state: EtcdState = EtcdState.STARTS
    calls: dict[str, int] = {}
    """The calls that have ended, by "METHOD,CODE"."""
    durations: dict[str, Durations] = {}
    """How long calls that do not stream took, by method."""
    refused: dict[str, int] = {}
    """Refusals, by the name of the limit or rule."""
    streams: int = 0
    watchers: int = 0
    watchers_lost: int = 0
    history_changes: int = 0
    history_bytes: int = 0
    certificate_until_s: int = 0
    """When the certificate with which the endpoint writes expires; 0: no certificate."""
    is_certificate_due: bool | None = None
    port_certificate_until_s: int = 0
    """When the certificate of the endpoint's port expires; 0: the port has no certificate."""
    is_port_certificate_due: bool | None = None
    first_caller: tuple[int, str] = (0, "")
    """The expiry and the name of the callers' certificate that is due for renewal first, if any."""
    address: str = ""
    group: int = 0
    """``address`` and ``group`` are for the member lists of other endpoints: see
    ``ListenerReport``.
    """

    def state_at(self, now_s: float) -> EtcdState:
        """The endpoint's state at monotonic time ``now_s``, if this is the newest report. SILENT if
        the report is older than ETCD_SILENT_MS.
        """
        return EtcdState.SILENT if 1000 * (now_s - self.at_s) > ETCD_SILENT_MS else self.state


class NodeVitals(msgspec.Struct, frozen=True):
    """A node of a data store, which has had ``status`` since ``since_ms`` (milliseconds since
    1970).
    """

    id: str
    status: str
    since_ms: int


class RingVitals(msgspec.Struct, frozen=True, kw_only=True):
    """A listener's view of a ring of nodes."""

    name: str
    nodes: dict[str, int]
    """The number of nodes with each status."""
    short: dict[str, float]
    """The shares of the ring that are degraded, unwritable and unreadable."""
    zone_loss: dict[str, float]
    """The highest that each share in ``short`` would be if one zone failed; empty without zones."""
    plans: int
    stuck_plans: int
    stuck_nodes: int
    not_current: tuple[NodeVitals, ...]
    """Some of the nodes that are not current. The nodes that have been down longest are first."""
    waits: tuple[tuple[str, str], ...]
    """Some pairs of a member that a plan (a change of the ring) is about, and a node that the plan
    waits for.
    """


class GroupVitals(msgspec.Struct, frozen=True, kw_only=True):
    """A listener's view of a group of workers."""

    name: str
    partitions: dict[str, int]
    """The number of partitions in each state."""
    unowned_since_ms: int | None
    """Since when the oldest "unowned" partition has had no owner; None if no partition
    is unowned.
    """
    workers: int
    """The number of running workers."""
    failing: int
    overdue: int
    stalled: int = 0
    returned: int = 0
    without_thread: int = 0
    failing_everywhere: int = 0
    deaths: int = 0


class StoreVitals(msgspec.Struct, frozen=True, kw_only=True):
    """Figures about a listener's store (its DuckDB file) and the disk of that file."""

    size_bytes: int
    free_bytes: int | None
    """The free space on the disk; None if unknown."""
    reserve_bytes: int | None
    """How many of the free bytes the listener's DuckDB file leaves to others."""
    oldest_slot: int
    missing_slots: int
    """The number of slots in the gaps of the history in the listener's DuckDB file."""


class ListenerVitals(msgspec.Struct, frozen=True, kw_only=True, tag="listener"):
    """A listener's health report.

    ``at_s`` and ``pid`` are as in :class:`VoterVitals`. ``stored`` is -1 without a DuckDB file.
    ``store_error`` is the reason why the listener cannot store now. Two figures are only for
    metrics: ``heard_ms`` is the time since the listener last heard from a voter (-1: never), and
    ``behind_ms`` is how long the listener has lacked slots.
    """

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
    trouble: str | None = None
    """Why no voter confirms the listener's state, and what to do."""
    age_ms: int = NEVER
    """The age of the listener's state (``stream.freshness``)."""
    machine: str = ""
    """The name of the cluster's state machine; "" if unknown."""
    differs_since: int = 0
    """The slot at which the listener was first seen to differ from the voters; 0: no difference."""
    stuck_queries: int = 0
    """The number of SQL queries that were interrupted and still run."""
    etcd: EtcdVitals | None = None
    """The newest report of the listener's etcd endpoint; None without an endpoint."""
    http: int = 0
    """The :class:`EtcdState` of the listener's HTTP service, set by that service; 0: no service."""
    rings: tuple[RingVitals, ...] = ()
    """The rings that have nodes."""
    groups: tuple[GroupVitals, ...] = ()
    """Some of the groups of workers, those with problems first."""
    port_certificate_until_s: int = 0
    """When the certificate of the listener's HTTP port expires; 0: the port has no certificate."""
    is_port_certificate_due: bool | None = None
    store: StoreVitals | None = None
    is_certificate_due: bool | None = None


Vitals: TypeAlias = VoterVitals | ListenerVitals


class Check(NamedTuple):
    """One readiness condition.

    ``why`` explains a failure to a person; "" if the condition holds.
    """

    name: str
    why: str


def checks(vitals: Vitals | None, now_s: float) -> tuple[Check, ...]:
    """The readiness conditions at monotonic time ``now_s``, each with the reason why the condition
    fails, or "". ``vitals`` is None if the node has not reported yet.
    """
    if vitals is None:
        return (Check("reports", "it has not reported yet"),)
    silent_ms = _since_ms(vitals, now_s)
    why = f"it has not reported for {silent_ms / 1000:.1f} s: it is stopped or overloaded"
    own = _voter(vitals, silent_ms) if isinstance(vitals, VoterVitals) else _listener(vitals)
    silent_ms_max = SILENT_MS if isinstance(vitals, VoterVitals) else LISTENER_SILENT_MS
    return Check("reports", why if silent_ms > silent_ms_max else ""), *own


def is_ready(vitals: Vitals | None, now_s: float) -> bool:
    """True if all :func:`checks` hold."""
    return not any(check.why for check in checks(vitals, now_s))


def is_alive(vitals: Vitals | None, now_s: float) -> bool:
    """True if the node has reported within DEAD_MS, or has not sent a first report yet."""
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
    waits = status.waits
    why = (
        "it is the leader, but has committed none of its proposals for "
        f"{waits.commit_ms / 1000:.1f} s. `trex status` shows the likely cause"
    )
    yield Check("commits", why if waits.commit_ms > STALL_MS else "")
    has_quorum = 0 <= age_ms <= QUORUM_MS
    votes = vitals.votes and status.dormancy is None
    yield Check("vote", "" if votes else _why_no_vote(status, has_quorum=has_quorum))
    behind = f"it is missing {vitals.lacks:,} slots of the log, and is fetching them"
    if vitals.lacks >= JUMP_SLOTS:
        behind = "it is behind a recovery or restore, and is fetching the data"
    yield Check("log", behind if vitals.lacks > BEHIND_SLOTS else "")
    full = f"its disk is full: {status.free_bytes >> 20} MiB are free. It accepts no writes"
    stalled = f"its disk has not finished a sync for {waits.sync_ms / 1000:.1f} s"
    why = stalled if waits.sync_ms > STALL_MS else ""
    yield Check("disk", full if status.free_bytes < vitals.free_bytes_min else why)
    why = "its certificate was revoked. Renew it" if vitals.revoked else ""
    ended = status.certificate_until_s <= status.time_ms // 1000
    yield Check("certificate", "its certificate has expired. Renew it" if ended else why)
    found = status.divergence
    yield Check("state", f"it {divergence_words(found)}" if found and found.outvoted else "")


def _why_no_vote(status: Status, *, has_quorum: bool) -> str:
    if status.dormancy is not None:
        return (
            "it is dormant: it holds a recovery that is not in use. `trex status` says what to do"
        )
    if status.eras is not None and status.voter not in status.eras.now.voters:
        seat = status.seat
        address = with_port(seat.host, seat.client_port) if seat else "HOST:PORT"
        return (
            "it is not one of the cluster's voters. If it was removed, stop it. To make it a "
            f"voter, run `trex voters add {address}`"
        )
    why = "it is not allowed to vote with its current disk"
    if not has_quorum:
        return (
            f"{why}, and only a majority of the voters can change that. `trex doctor` says "
            "whether to start other voters or to recover the cluster"
        )
    return (
        f"{why}. If another process already runs as voter {status.voter}, stop this one. "
        f"Otherwise, run `trex voters replace {status.voter}`"
    )


def _listener(vitals: ListenerVitals) -> Iterator[Check]:
    why = ""
    if vitals.age_ms == NEVER:
        why = "no voter has confirmed its ring yet"
    elif vitals.age_ms > OLD_MS:
        why = f"no voter has confirmed its ring for {vitals.age_ms / 1000:.0f} s"
    yield Check("stream", why and ". ".join(filter(None, (why, vitals.trouble))))
    behind = f"it is at slot {vitals.applied} of {vitals.tip}"
    if vitals.applied == vitals.tip:
        behind = f"no leader or majority has confirmed that slot {vitals.applied} is the newest"
    yield Check("applied", "" if vitals.ready else behind)
    why = NO_METADATA if vitals.machine == OWN_MACHINE else ""
    since = vitals.differs_since
    yield Check("state", f"it {listener_words(since)}" if since else why)
    if trouble := ETCD_TROUBLES.get(vitals.http):
        yield Check("http", "its HTTP service {}. {}".format(*trouble))
    if vitals.etcd is not None:
        trouble = ETCD_TROUBLES.get(vitals.etcd.state_at(vitals.at_s))
        yield Check("etcd", "its etcd endpoint {}. {}".format(*trouble) if trouble else "")


def encode_vitals(vitals: Vitals) -> bytes:
    """Encode a report as one line."""
    return VITALS + msgspec.json.encode(vitals) + b"\n"


def decode_vitals(line: bytes) -> Vitals:
    """Decode a report. Raises ``ValueError`` for any other line."""
    return _decoder.decode(line.removeprefix(VITALS))


def decode_etcd_vitals(line: bytes) -> EtcdVitals:
    """Decode an endpoint's report, which is JSON. Raises ``ValueError`` for any other line."""
    return msgspec.json.decode(line, type=EtcdVitals)


_decoder: Final = msgspec.json.Decoder(Vitals)
