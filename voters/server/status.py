"""Builds a voter's status reports.

These are the response to a status request, the short status in the stream's heartbeats (tips), and
the reasons for changes of role. :class:`StatusReporter` only counts and measures. It makes no
decisions and sends no messages.
"""

from __future__ import annotations

import logging
import os
import sysconfig
import time
from collections import deque
from collections.abc import Iterable
from typing import Final

import msgspec

from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.dormancy import shown
from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.core.monitoring.alarms import (
    LATE_LEASE_ADVICE,
    LATE_LEASE_WORDS,
    SNAPSHOT_ADVICE,
    one_line,
)
from trex_paxos.core.monitoring.certificates import SHORT_NAME_BYTES
from trex_paxos.core.monitoring.vitals import JOURNAL_CORRUPT, Histogram, VoterVitals
from trex_paxos.core.paxos.state import (
    Candidate,
    Config,
    Event,
    Leader,
    Polling,
    Receive,
    Role,
    State,
    Tick,
    contiguous,
    voters_now,
)
from trex_paxos.core.replica import name_of
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    ComparedSoFar,
    Divergence,
    FaultyListeners,
    Fingerprints,
    GivenUp,
    HandOver,
    Overflow,
    Overload,
    PeerView,
    Refused,
    Status,
    Transition,
    VoterDigest,
)
from trex_paxos.runtime.identity.certificate_expiry import own_standing
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.runtime.processes.process import product_version
from trex_paxos.runtime.system.portable import clock_ms
from trex_paxos.voters.logs import log
from trex_paxos.voters.net.address_book import AddressBook
from trex_paxos.voters.net.clients import ClientServer
from trex_paxos.voters.net.relay import Relays
from trex_paxos.voters.server.certificates import CertificateWatch
from trex_paxos.voters.server.replica import Replica
from trex_paxos.voters.server.stalls import StallWatch
from trex_paxos.voters.server.voter_age import VoterAge
from trex_paxos.voters.storage.journal import Journal

TRANSITIONS_PER_TIP: Final = 8
"""Number of recent role changes in each tip (the stream's heartbeat)."""
TROUBLES_PER_TIP: Final = 3
"""Number of the rings' troubles in each tip."""
WHY_CHARS_MAX: Final = 96
"""Maximum length of the reason for each role change, in ASCII characters."""
ERROR_BYTES_MAX: Final = 112
"""Maximum length in the stream's heartbeat of the reason why a snapshot failed, in bytes."""
RUNNING_MS: Final = 2_500
"""A voter counts as running if it was heard from within this time. Each greets once a second."""
LATE_LEASES_S: Final = 300.0
"""For how many seconds a status reports a late lease. The log warns at most once in that time."""


def wall_ms() -> int:
    """The wall clock, in milliseconds since 1970."""
    return time.time_ns() // 1_000_000


def role_name(state: State) -> str:
    """The role in one word, as in ``VoterDigest.role``."""
    return type(state.role).__name__.lower()


def _own_ballot(role: Role) -> Ballot:
    return role.ballot if type(role) is Leader or type(role) is Candidate else NO_BALLOT


class RoleChange(msgspec.Struct, frozen=True):
    """A change of role or of leader, as shown to an operator. ``ballot`` is the voter's own ballot
    as a candidate or leader, and otherwise the ballot that the voter follows.
    """

    role: str
    was: str
    ballot: Ballot
    leader: int
    fixed: int
    why: str


def difference(
    before: State, after: State, event: Event, *, has_leader_ended: bool = False
) -> RoleChange | None:
    """The change of role or leader that ``event`` has caused, with the reason; None if there is
    none. ``has_leader_ended`` says that the leader's process was found to have ended (R11)."""
    role, was = after.role, before.role
    same_role = type(role) is type(was) and _own_ballot(role) == _own_ballot(was)
    if same_role and after.leader == before.leader:
        return None
    match role:
        case Leader(ballot=ballot):
            why = "a quorum promised"
        case Candidate(ballot=ballot):
            if isinstance(event, Receive) and isinstance(event.message, HandOver):
                why = f"voter {event.sender} handed over"
            elif isinstance(was, Leader | Candidate):
                why = _why_given_up(was, after, event) or "more slots must be recovered"
            else:
                why = "no other voter hears from a leader"
        case Polling():
            ballot, why = after.promised, _why_polling(before.leader, has_ended=has_leader_ended)
        case _:
            ballot, why = after.leader, _why_following(was, after, event)
    return RoleChange(
        role_name(after), role_name(before), ballot, after.leader.voter, after.fixed, why
    )


def _why_polling(leader: Ballot, *, has_ended: bool) -> str:
    if leader == NO_BALLOT:
        return "no leader is known"
    if has_ended:
        return f"voter {leader.voter} seems to have stopped: its port refuses connections"
    return "no message from a leader for an election timeout"


def _why_following(was: Role, after: State, event: Event) -> str:
    if isinstance(was, Leader | Candidate):
        if after.promised > was.ballot:
            return f"ballot {after.promised} is higher"
        if why := _why_given_up(was, after, event):
            return why
    if after.leader != NO_BALLOT:
        return f"voter {after.leader.voter} leads"
    return f"promised ballot {after.promised}"


def _why_given_up(was: Leader | Candidate, after: State, event: Event) -> str:
    """Why a leader or candidate has given up its ballot; "" if it is none of the usual reasons."""
    if isinstance(event, Receive) and isinstance(event.message, Refused):
        return f"ballot {event.message.promised} is higher"
    if after.eras is not None and after.eras.now.number != was.ballot.era:
        return "the set of voters changed"
    if not isinstance(event, Tick):
        return ""
    if isinstance(was, Leader):
        return "no answer from an accept quorum for an election timeout"
    return "its election did not finish in time"


def percentiles_us(samples: Iterable[tuple[int, int]]) -> tuple[int, int]:
    """Median and 99th percentile of (value, weight) pairs; zeros if there are none."""
    ranked = sorted(samples)
    total = sum(weight for _, weight in ranked)
    found = [0, 0]
    for index, wanted in enumerate((total // 2, total * 99 // 100)):
        below = 0
        for value, weight in ranked:
            below += weight
            if below > wanted:
                found[index] = value
                break
    return found[0], found[1]


class StatusReporter:
    """The counters and measurements of a running voter, and the reports built from them."""

    def __init__(
        self,
        cluster: ClusterConfig,
        config: Config,
        state: State,
        journal: Journal,
        replica: Replica,
        credentials: Credentials,
        seats: AddressBook,
        snapshot_slot: int,
    ) -> None:
        self.counters: Final[dict[str, int]] = {}
        self.relays: Relays | None = None
        self.port: ClientServer | None = None
        self.heard_s: Final[dict[int, float]] = {}
        """The time of the last message from each other voter, by the event loop's clock."""
        self.stalls: Final = StallWatch(cluster.timing.tick_ms, config.voter)
        self.age: Final = VoterAge(config, cluster.timing.tick_ms)
        self.still_links: tuple[int, ...] = ()
        """The voters that are heard, but not reached by TCP (``loop.sickness``)."""
        self.free_bytes = 0
        self.snapshot_slot = snapshot_slot
        """The slot of the newest durable snapshot; 0: none."""
        self.state_size = (0, 0)
        """The size in bytes of the encoded state at the last hash, and the slot of that hash."""
        self._service = replica.service
        self.divergence: Divergence | None = None
        self.compared: ComparedSoFar | None = None
        self.overload: Overload | None = None
        self.agreed: Fingerprints | None = None
        self.differing_listeners: tuple[tuple[str, int], ...] = ()
        self.listener_faults: tuple[FaultyListeners, ...] = ()
        self.down_ports: tuple[tuple[str, str], ...] = ()
        self.is_unreachable = False
        """True if a certificate or the clock keeps new clients from connecting."""
        self.is_archive_down = False
        self.overflow = Overflow()
        self.given_up: tuple[GivenUp, ...] = ()
        self.rivals: tuple[str, ...] = ()
        self.certificates: Final = CertificateWatch()
        self._write_error = self._read_error = ""
        """Why the last snapshot failed, and why the last hash of the state failed."""
        self._tick_ms = cluster.timing.tick_ms
        self._config = config
        self._journal = journal
        self._replica = replica
        self._credentials = credentials
        self._seats = seats
        self._version = product_version()
        self._started_s = time.monotonic()
        self._sync_figures_us = (0, 0)
        self._transitions: deque[tuple[int, float, RoleChange]] = deque(maxlen=TRANSITIONS_PER_TIP)
        self._changed = 0
        self._late_leases: deque[tuple[float, int]] = deque()
        """When leases became late, and how many."""
        self._late_logged_s = -LATE_LEASES_S
        self.commits: Final = Histogram()
        """Commit times of all periods in which this voter led."""
        self._free_bytes_min = cluster.journal.free_bytes_min
        self._leader = NO_BALLOT
        self._leaders = 0
        """The number of leader changes, counted by ballot."""
        self._quorum_s: float | None = None
        """When a majority last answered a leader, as far as this voter knows."""
        started = RoleChange(role_name(state), "", NO_BALLOT, 0, state.fixed, "started")
        self.changed(started, self._started_s)

    def count(self, name: str) -> None:
        """Increment the counter ``name`` (see ``Status.counters``)."""
        self.counters[name] = self.counters.get(name, 0) + 1

    def note_corrupt(self, segment: int) -> None:
        """Report the corrupt ``segment`` (0: none) until the journal's retention has passed it."""
        if self._journal.retains(segment):
            self.counters[JOURNAL_CORRUPT] = 1
        else:
            self.counters.pop(JOURNAL_CORRUPT, None)

    def changed(self, change: RoleChange, at_s: float) -> None:
        """Record a role change that happened at ``at_s``, by ``time.monotonic()``."""
        self._changed += 1
        self._transitions.append((self._changed, at_s, change))
        if (
            change.role in ("leader", "follower")
            and change.leader
            and change.ballot != self._leader
        ):
            self._leaders += self._leader != NO_BALLOT  # the first leader found is not a change
            self._leader = change.ballot

    def leases_delayed(self, now_s: float, uncounted_ms: int, late: int) -> None:
        """Record time that the lease clock did not count, and how many leases became late."""
        counters = self.counters
        if uncounted_ms:
            counters["lease.uncounted_ms"] = counters.get("lease.uncounted_ms", 0) + uncounted_ms
        if not late:
            return
        counters["lease.late"] = counters.get("lease.late", 0) + late
        self._recent_late_leases(now_s)  # forget old entries, even if nobody asks for a status
        self._late_leases.append((now_s, late))
        if now_s >= self._late_logged_s + LATE_LEASES_S:
            self._late_logged_s = now_s
            voter = self._config.voter
            why = f"Voter {voter} {LATE_LEASE_WORDS}"
            log(
                logging.WARNING, "voter.leases.late", voter=voter, why=why, advice=LATE_LEASE_ADVICE
            )

    def _recent_late_leases(self, now_s: float) -> int:
        """How many leases became late within LATE_LEASES_S. Forgets the earlier entries."""
        while self._late_leases and self._late_leases[0][0] < now_s - LATE_LEASES_S:
            self._late_leases.popleft()
        return sum(late for _, late in self._late_leases)

    def snapshot_ended(self, why: str) -> None:
        """Record why a snapshot failed; "" means that the snapshot was written."""
        self._write_error, self._read_error = why, ""

    def state_read(self, why: str) -> None:
        """Record why the state could not be hashed; "" means that hashing succeeded. A snapshot
        would fail for the same reason.
        """
        if why and not self.snapshot_error:
            voter = self._config.voter
            advice = SNAPSHOT_ADVICE.format(voter)
            log(logging.ERROR, "voter.state.unwritable", voter=voter, why=why, advice=advice)
        self._read_error = why

    @property
    def snapshot_error(self) -> str:
        """Why this voter cannot write a snapshot; "" if no obstacle is known."""
        return self._read_error or self._write_error

    def measure(self) -> None:
        """Refresh the journal's figures that are too expensive to compute for each heartbeat of the
        stream."""
        self.free_bytes = self._journal.free_bytes()
        self._sync_figures_us = self._journal.sync_percentiles_us()

    def heard_ms(self, voter: int, now_s: float) -> int:
        """Milliseconds since the last message from ``voter``; -1 if there was none."""
        heard_s = self.heard_s.get(voter)
        return -1 if heard_s is None else int((now_s - heard_s) * 1000)

    def is_running(self, voter: int, now_s: float) -> bool:
        """True if ``voter`` was heard from within RUNNING_MS."""
        return 0 <= self.heard_ms(voter, now_s) <= RUNNING_MS

    def _quorum_age_ms(self, state: State) -> int:
        """Milliseconds since an accept quorum last answered the leader, as far as this voter
        knows."""
        role = state.role
        heard_tick = role.quorum_tick if isinstance(role, Leader) else state.heard_tick
        return (state.tick - heard_tick) * self._tick_ms

    def _role(self, state: State) -> str:
        """Like :func:`role_name`, but "learner" if the voter has no right to vote with its present
        disk."""
        config, eras = self._config, state.eras
        seated = eras is None or eras.now.has(config.voter, config.incarnation)
        return role_name(state) if seated else "learner"

    def _is_crowded(self, now_s: float) -> bool:
        return self.port is not None and self.port.crowds.is_reported(now_s)

    def _has_late_holders(self, now_s: float) -> bool:
        return self.port is not None and self.port.crowds.has_late_holders(now_s)

    def status(self, state: State, now_s: float, request_id: int) -> Status:
        """This voter's view of itself and the cluster, as shown by ``trex status``."""
        config, journal, role = self._config, self._journal, state.role
        acks = {ack.voter: ack for ack in role.acks} if isinstance(role, Leader) else {}
        era = state.eras.now if state.eras is not None else None
        boots = {v: boot for v, disk, boot in state.boots if era is None or era.has(v, disk)}
        p50, p99 = self._sync_figures_us  # cached, because every client polls the status
        if not p99:  # few syncs are cheap to sort, and the cached figures may predate them
            p50, p99 = journal.sync_percentiles_us()
        keys = self._credentials.keys
        peers = []
        for voter in voters_now(config, state):
            if voter == config.voter:
                continue
            ack = acks.get(voter)
            peers.append(
                PeerView(
                    voter,
                    self.heard_ms(voter, now_s),
                    ack.fixed if ack else 0,
                    ack.last_accepted if ack else 0,
                    boots.get(voter, 0),
                    voter in self.still_links,
                )
            )
        unsettled = contiguous(state.accepted, state.fixed + 1, state.last_accepted)
        status = Status(
            id=request_id,
            voter=config.voter,
            role=self._role(state),
            leader=state.leader.voter,
            ballot=role.ballot if isinstance(role, Leader | Candidate) else state.leader,
            promised=state.promised,
            first_slot=role.first if isinstance(role, Leader | Candidate) else 0,
            last_accepted=state.last_accepted,
            fixed=state.fixed,
            applied=self._replica.applied,
            chain=state.chain,
            boot=config.boot,
            incarnation=config.incarnation,
            journal_bytes=journal.size_bytes,
            segments=journal.segments,
            snapshot_slot=self.snapshot_slot,
            free_bytes=self.free_bytes,
            fsync_p50_us=p50,
            fsync_p99_us=p99,
            quorum_age_ms=self._quorum_age_ms(state),
            counters=dict(sorted(self.counters.items())),
            peers=tuple(peers),
            version=self._version,
            python=sysconfig.get_python_version(),
            uptime_s=int(time.monotonic() - self._started_s),
            time_ms=wall_ms(),
            certificate_until_s=self._credentials.until_s,
            is_certificate_due=own_standing(self._credentials).is_due,
            greets=True,
            eras=state.eras,
            seat=self._seats.me,
            level=self._replica.level,
            level_known=self._replica.level_known,
            service_level=self._replica.service_level,
            service_level_known=self._replica.service_level_known,
            others=self._seats.others,
            divergence=self.divergence,
            snapshot_error=self.snapshot_error,
            listener_faults=self.listener_faults,
            differing_listeners=self.differing_listeners,
            restored_slot=self._replica.hashes.restored,
            compared=self.compared,
            used=self._replica.used,
            machine=name_of(self._replica.machine),
            service_warnings=self._replica.service_warnings,
            waits=self.stalls.waits,
            late_leases=self._recent_late_leases(now_s),
            level_pending=self._replica.is_level_pending,
            overload=self.overload,
            is_archive_down=self.is_archive_down,
            are_credentials_refused=self._credentials.are_files_refused,
            down_ports=self.down_ports,
            ending_certificates=self.certificates.ending,
            issuers_in_use=tuple(self.certificates.issuers_seen_ms),
            keeps_members=True,
            lists_listeners=True,
            knows_problems=True,
            offers_relay=self.relays is not None and self.relays.is_offered,
            relayed_clients=self.relays.clients if self.relays else 0,
            clients=self.port.clients if self.port else 0,
            is_crowded=self._is_crowded(now_s),
            has_late_holders=self._has_late_holders(now_s),
            overflow=self.overflow,
            has_rules=True,
            voter_epochs=keys.voter.epochs if keys.voter else (),
            stream_epochs=keys.stream.epochs if keys.stream else (),
            prunes_revoked=True,
            member_troubles=self._replica.member_watch.report().troubles,
            given_up=self.given_up,
            complete=state.fixed + len(unsettled),
            rivals=self.rivals,
        )
        return shown(status)

    def vitals(
        self,
        state: State,
        now_s: float,
        *,
        clients: int,
        listeners: int,
        revoked: bool,
        read_replicas: int = 0,
    ) -> VoterVitals:
        """The figures for the metrics and health endpoints. ``clients``, ``listeners`` and
        ``read_replicas`` are counts, and ``revoked`` says whether this voter's own certificate is
        revoked.
        """
        status = self.status(state, now_s, 0)
        if status.leader:
            alone = isinstance(state.role, Leader) and len(voters_now(self._config, state)) == 1
            age_s = 0.0 if alone else self._quorum_age_ms(state) / 1000
            self._quorum_s = max(self._quorum_s or 0.0, now_s - age_s)
        known_s = self._quorum_s
        return VoterVitals(
            at_s=time.monotonic(),
            pid=os.getpid(),
            status=status,
            quorum_age_ms=-1 if known_s is None else int(1000 * (now_s - known_s)),
            votes=self._role(state) != "learner",
            leader_changes=self._leaders,
            lacks=0 if state.chase is None else max(0, state.chase.goal - state.fixed),
            revoked=revoked,
            clients=clients,
            sessions=len(self._replica.sessions.open),
            listeners=listeners,
            free_bytes_min=self._free_bytes_min,
            syncs=self._journal.sync_times.durations,
            commits=self.commits.durations,
            quotas={
                quota.name: (used, quota.limit)
                for quota, used in zip(QUOTAS, self._replica.used, strict=False)
            },
            service=self._service.figures(self.state_size) if self._service else None,
            read_replicas=read_replicas,
            members=self._replica.member_watch.report(),
        )

    def digest(self, state: State, now_s: float, commit_us: tuple[int, int]) -> VoterDigest:
        """The short status that goes into each tip (the stream's heartbeat). ``commit_us`` is the
        median and 99th percentile of a leader's recent commit times."""
        config, journal, role = self._config, self._journal, state.role
        sync_us = self._sync_figures_us
        since_s = time.monotonic()
        voters = voters_now(config, state)
        service = self._service if isinstance(role, Leader) else None
        now_ms, stream = clock_ms(), self._credentials.keys.stream
        return VoterDigest(
            role=self._role(state),
            promised=state.promised,
            last_accepted=state.last_accepted,
            fixed=state.fixed,
            applied=self._replica.applied,
            journal_bytes=journal.size_bytes,
            free_bytes=self.free_bytes,
            fsync_us=journal.last_sync_us,
            version=self._version,
            boot=config.boot,
            incarnation=config.incarnation,
            uptime_s=int(since_s - self._started_s),
            time_ms=wall_ms(),
            proposed=role.next_slot - 1 if isinstance(role, Leader) else 0,
            quorum_age_ms=self._quorum_age_ms(state) if state.leader != NO_BALLOT else -1,
            age_ms=self.age.age_ms(now_ms),
            clock_ms=now_ms,
            stream_epochs=stream.epochs if stream and isinstance(role, Leader) else None,
            member_troubles=tuple(
                msgspec.structs.replace(each, prefix="", names=(), error="")
                for each in self._replica.member_watch.report().troubles[:TROUBLES_PER_TIP]
            ),
            is_crowded=self._is_crowded(now_s),
            has_late_holders=self._has_late_holders(now_s),
            rivals=len(self.rivals),
            has_room=state.has_room,
            snapshot_slot=self.snapshot_slot,
            fsync_p50_us=sync_us[0],
            fsync_p99_us=sync_us[1],
            commit_p50_us=commit_us[0],
            commit_p99_us=commit_us[1],
            heard_ms=tuple(
                0 if voter == config.voter else self.heard_ms(voter, now_s) for voter in voters
            ),
            transitions=tuple(
                Transition(
                    number,
                    int((since_s - at_s) * 1000),
                    change.role,
                    change.ballot,
                    change.leader,
                    change.fixed,
                    change.why[:WHY_CHARS_MAX],
                )
                for number, at_s, change in self._transitions
            ),
            certificate_until_s=self._credentials.until_s,
            is_certificate_due=own_standing(self._credentials).is_due,
            machine=name_of(self._replica.machine),
            greets=True,
            voters=voters,
            agreed=self.agreed,
            divergence=self.divergence,
            snapshot_error=one_line(self.snapshot_error, ERROR_BYTES_MAX),
            service=service.figures_page(self.state_size, now_s) if service else None,
            used=self._replica.used,
            waits=self.stalls.waits,
            late_leases=self._recent_late_leases(now_s),
            overload=self.overload,
            is_archive_down=self.is_archive_down,
            are_credentials_refused=self._credentials.are_files_refused,
            ending_certificates=tuple(
                msgspec.structs.replace(first, name=one_line(first.name, SHORT_NAME_BYTES))
                for first in self.certificates.ending[:1]
            ),
        )
