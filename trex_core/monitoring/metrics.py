"""The metrics of voters and listeners: names, help texts, and how each is computed.

The tables in ``docs/monitoring.md`` and ``docs/add-ons/metrics.md`` are generated from this file.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any, Final, Literal, NamedTuple, TypeAlias

from trex_paxos.core.eras import slots_between
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.core.monitoring.services import count_buckets
from trex_paxos.core.monitoring.vitals import (
    ETCD_TROUBLES,
    JOURNAL_CORRUPT,
    Durations,
    EtcdState,
    GroupVitals,
    ListenerVitals,
    is_ready,
)
from trex_paxos.core.stream.listener_faults import Fault
from trex_paxos.core.wire.messages import Divergence

Labelled: TypeAlias = Mapping[Any, float | Durations]
"""A value for each label value. Values of several labels that may hold commas are a tuple."""
Value: TypeAlias = float | Durations | Labelled | None
"""A number, a histogram, or one of them per label value. None if there is no value now."""


class Metric(NamedTuple):
    """The definition of one metric.

    ``of`` computes the metric's value from the vitals and the current monotonic time. The name of a
    counter ends with ``_total``. Commas separate several labels in ``label``, and their values.
    """

    name: str
    kind: Literal["gauge", "counter", "histogram"]
    text: str
    of: Callable[[Any, float], Value]
    label: str = ""


def _beginning(counters: Mapping[str, int], *prefixes: str) -> dict[str, float]:
    """The counters whose names start with one of ``prefixes``, with the prefix removed."""
    found: dict[str, float] = {}
    for name, value in counters.items():
        for prefix in prefixes:
            if name.startswith(prefix):
                found[name.removeprefix(prefix)] = value
    return found


def _differs_since(found: Divergence | None, *, only_bytes: bool) -> int:
    return found.since if found is not None and found.only_bytes == only_bytes else 0


def _by_method(name: str, text: str, field: str, per_unit: float = 1) -> Metric:
    return Metric(
        f"trex_service_{name}",
        "counter" if name.endswith("_total") else "gauge",
        text,
        lambda v, _: {each.name: getattr(each, field) / per_unit for each in v.service.methods},
        "method",
    )


def _by_group(name: str, text: str, of: Callable[[GroupVitals], float | None]) -> Metric:
    def values(vitals: ListenerVitals, _now_s: float) -> Value:
        found = {group.name: value for group in vitals.groups if (value := of(group)) is not None}
        return found or None

    return Metric(f"trex_partitions_{name}", "gauge", text, values, "group")


def _ring_age_s(vitals: ListenerVitals, now_s: float) -> float:
    """The age of a listener's ring, which goes on rising while the listener hangs."""
    if vitals.age_ms < 0:
        return math.inf
    return vitals.age_ms / 1000 + max(0.0, now_s - vitals.at_s)


def _due(until_s: int, is_due: bool | None) -> int | None:
    """The value of a metric ``…_certificate_due``; None without a certificate, or if unknown."""
    return int(is_due) if until_s and is_due is not None else None


_FIRST: Final = (
    Metric("trex_ready", "gauge", "1 if `/readyz` answers 200", is_ready),
    Metric(
        "trex_report_age_seconds",
        "gauge",
        "Age of these metrics. It grows if the process is stopped or overloaded",
        lambda v, now_s: max(0.0, now_s - v.at_s),
    ),
    Metric(
        "trex_http_port_certificate_expiry_timestamp_seconds",
        "gauge",
        "When the HTTP port's certificate, or one of its intermediate certificates, expires",
        lambda v, _: v.port_certificate_until_s or None,
    ),
    Metric(
        "trex_http_port_certificate_due",
        "gauge",
        "1 if the first certificate to expire in the HTTP port's chain is due for renewal",
        lambda v, _: _due(v.port_certificate_until_s, v.is_port_certificate_due),
    ),
)

VOTER: Final = (
    *_FIRST,
    Metric("trex_info", "gauge", "1", lambda v, _: {v.status.version: 1}, "version"),
    Metric(
        "trex_has_leader",
        "gauge",
        "1 if the voter knows a leader",
        lambda v, _: v.status.leader > 0,
    ),
    Metric(
        "trex_is_leader",
        "gauge",
        "1 if the voter is the leader",
        lambda v, _: v.status.role == "leader",
    ),
    Metric(
        "trex_quorum_age_seconds",
        "gauge",
        "Time since a majority answered the leader, as far as this voter knows; -1: never",
        lambda v, _: v.quorum_age_ms / 1000 if v.quorum_age_ms >= 0 else -1,
    ),
    Metric(
        "trex_era",
        "gauge",
        "Era of the voter's ballot, which increases by one with each change of the voters",
        lambda v, _: v.status.ballot.era,
    ),
    Metric(
        "trex_ballot", "gauge", "Round of the voter's ballot", lambda v, _: v.status.ballot.round
    ),
    Metric(
        "trex_leader_changes_total",
        "counter",
        "Changes of the leader since this voter started",
        lambda v, _: v.leader_changes,
    ),
    Metric(
        "trex_feature_level",
        "gauge",
        "Feature level of the cluster",
        lambda v, _: v.status.level,
    ),
    Metric(
        "trex_committed_slot",
        "gauge",
        "Newest slot that the voter knows to be committed",
        lambda v, _: v.status.fixed,
    ),
    Metric(
        "trex_applied_slot",
        "gauge",
        "Newest slot in the voter's state",
        lambda v, _: v.status.applied,
    ),
    Metric(
        "trex_stored_slot",
        "gauge",
        "Newest slot that the voter has accepted and written to its journal",
        lambda v, _: v.status.last_accepted,
    ),
    Metric(
        "trex_commit_seconds",
        "histogram",
        "Time from proposing a command to its commit, while this voter leads",
        lambda v, _: v.commits,
    ),
    Metric(
        "trex_commit_wait_seconds",
        "gauge",
        "How long the voter, as leader, has had pending proposals without committing any",
        lambda v, _: v.status.waits.commit_ms / 1000,
    ),
    Metric(
        "trex_vote_wait_seconds",
        "gauge",
        "At the leader: how long a voter has been answering heartbeats but not a proposal. Absent "
        "for waits of up to 2 s",
        lambda v, _: {str(each.voter): each.wait_ms / 1000 for each in v.status.waits.votes},
        "voter",
    ),
    Metric(
        "trex_journal_fsync_wait_seconds",
        "gauge",
        "Time that the running sync has taken so far",
        lambda v, _: v.status.waits.sync_ms / 1000,
    ),
    Metric(
        "trex_journal_fsync_longest_seconds",
        "gauge",
        "The longest sync of the last 5 minutes; 0 if none took over 1 s",
        lambda v, _: v.status.waits.longest_sync_ms / 1000,
    ),
    Metric(
        "trex_journal_fsync_seconds",
        "histogram",
        "Time to write and sync a batch of the journal",
        lambda v, _: v.syncs,
    ),
    Metric(
        "trex_journal_bytes",
        "gauge",
        "Size of the journal",
        lambda v, _: v.status.journal_bytes,
    ),
    Metric(
        "trex_snapshot_slot",
        "gauge",
        "Slot of the newest snapshot",
        lambda v, _: v.status.snapshot_slot,
    ),
    Metric(
        "trex_snapshot_bytes",
        "gauge",
        "Size of the newest snapshot",
        lambda v, _: v.snapshot_bytes,
    ),
    Metric(
        "trex_snapshot_age_seconds",
        "gauge",
        "Age of the newest snapshot; missing if there is none",
        lambda v, _: max(0.0, (v.status.time_ms - v.snapshot_ms) / 1000) if v.snapshot_ms else None,
    ),
    Metric(
        "trex_snapshot_failed",
        "gauge",
        "1 if the voter cannot write a snapshot, so that its journal grows",
        lambda v, _: bool(v.status.snapshot_error),
    ),
    Metric(
        "trex_diverged_slot",
        "gauge",
        "Slot since which results or state [differ](troubleshooting.md#replicas-differ) from "
        "another voter's, or 0 if they do not",
        lambda v, _: _differs_since(v.status.divergence, only_bytes=False),
    ),
    Metric(
        "trex_outvoted",
        "gauge",
        "1 if the voter differs from a majority that agrees, and no restore can explain that",
        lambda v, _: v.status.divergence is not None and v.status.divergence.outvoted,
    ),
    Metric(
        "trex_snapshots_differ_slot",
        "gauge",
        "Slot since which the voters' snapshots differ, if only their bytes are known to differ. "
        "Otherwise 0",
        lambda v, _: _differs_since(v.status.divergence, only_bytes=True),
    ),
    Metric(
        "trex_listener_diverged_slot",
        "gauge",
        "Slot since which a listener differs from the voters, for up to 16 such listeners",
        lambda v, _: dict(v.status.differing_listeners),
        "listener",
    ),
    Metric(
        "trex_agent_problem",
        "gauge",
        "Number of an agent's configuration tables that have a "
        "[problem](agent.md#troubleshoot-an-agent), for up to 16 agents per problem",
        lambda v, _: {
            (name, each.fault, ", ".join(problem.tables)): problem.total
            for each in v.status.listener_faults
            for name, problem in each.problems.items()
        },
        "listener,problem,tables",
    ),
    Metric(
        "trex_agent_silent",
        "gauge",
        "1 for an agent or renderer that has [stopped reporting](agent.md#troubleshoot-an-agent) "
        "although it should report, for up to 16 of them",
        lambda v, _: {
            name: 1
            for each in v.status.listener_faults
            if each.fault == Fault.SILENT_AGENT
            for name in each.names
        },
        "listener",
    ),
    Metric(
        "trex_journal_corrupt",
        "gauge",
        "1 if the voter's archive has found a "
        "[corrupt segment](troubleshooting.md#a-journal-segment-is-corrupt) in the journal",
        lambda v, _: v.status.counters.get(JOURNAL_CORRUPT, 0),
    ),
    Metric(
        "trex_voter_dormant",
        "gauge",
        "1 if the voter holds a [recovery](recovery.md) that is not in use",
        lambda v, _: v.status.dormancy is not None,
    ),
    Metric(
        "trex_voter_rivals",
        "gauge",
        "Number of voters from before a recovery that this voter finds serving as "
        "[a second cluster](troubleshooting.md#two-clusters-are-running)",
        lambda v, _: 0 if v.status.dormancy else len(v.status.rivals),
    ),
    Metric(
        "trex_voter_given_up_files",
        "gauge",
        "Number of files in which the voter has saved writes that a [recovery](recovery.md) may "
        "have lost",
        lambda v, _: len(v.status.given_up),
    ),
    Metric(
        "trex_disk_free_bytes",
        "gauge",
        "Free space on the disk of the journal",
        lambda v, _: v.status.free_bytes,
    ),
    Metric(
        "trex_disk_free_min_bytes",
        "gauge",
        "Minimum free disk space. Below it, the voter accepts no writes",
        lambda v, _: v.free_bytes_min,
    ),
    Metric(
        "trex_quota_used",
        "gauge",
        "How much the state uses of each [limit](limits.md#data): `bytes`, `keys`, `members`, "
        "`tokens`, `leases`, `claims` (holders and waiters of locks and elections)",
        lambda v, _: {name: used for name, (used, _limit) in v.quotas.items()},
        "quota",
    ),
    Metric(
        "trex_quota_limit",
        "gauge",
        "The value of each limit. A write that would exceed it is rejected",
        lambda v, _: {name: limit for name, (_used, limit) in v.quotas.items()},
        "quota",
    ),
    Metric("trex_clients", "gauge", "Connections of clients", lambda v, _: v.clients),
    Metric(
        "trex_relayed_clients",
        "gauge",
        "Clients that cannot reach this voter, and are connected through another one",
        lambda v, _: v.status.relayed_clients,
    ),
    Metric(
        "trex_sessions",
        "gauge",
        "Sessions of clients in the replicated state",
        lambda v, _: v.sessions,
    ),
    Metric(
        "trex_listeners", "gauge", "Listeners that are sending reports", lambda v, _: v.listeners
    ),
    Metric(
        "trex_overflow_listeners",
        "gauge",
        "Listeners that cannot reach a relay, and use the overflow capacity of this voter's "
        "archive",
        lambda v, _: v.status.overflow.followers,
    ),
    Metric(
        "trex_turned_away_listeners",
        "gauge",
        "Listeners that this voter's archive keeps refusing, and that get no stream elsewhere",
        lambda v, _: v.status.overflow.turned_away,
    ),
    Metric(
        "trex_lease_uncounted_seconds_total",
        "counter",
        "Time that the voter, as leader, did [not count](internals/protocol.md#leases) towards "
        "the expiry of leases",
        lambda v, _: v.status.counters.get("lease.uncounted_ms", 0) / 1000,
    ),
    Metric(
        "trex_leases_late_total",
        "counter",
        "Leases that lasted more than 1.5 times their TTL plus a second without a renewal",
        lambda v, _: v.status.counters.get("lease.late", 0),
    ),
    Metric(
        "trex_reject_total",
        "counter",
        "Requests and connections of clients that were refused",
        lambda v, _: _beginning(v.status.counters, "refused.", "client."),
        "reason",
    ),
    Metric(
        "trex_repair_total",
        "counter",
        "Listeners' requests for missing slots, by outcome",
        lambda v, _: _beginning(v.status.counters, "repair."),
        "outcome",
    ),
    Metric(
        "trex_peer_heard_age_seconds",
        "gauge",
        "Time since this voter last heard from another voter, or since it started if it never has",
        lambda v, _: {
            str(peer.voter): peer.heard_ms / 1000 if peer.heard_ms >= 0 else v.status.uptime_s
            for peer in v.status.peers
        },
        "voter",
    ),
    Metric(
        "trex_members",
        "gauge",
        "Members that are `up`, `joining`, `starting`, `standby`, `stopped`, `silent`, `failing`, "
        "`drained` or `set down`",
        lambda v, _: {
            (ring or "default", condition): number
            for ring, counts in v.members.counts.items()
            for condition, number in counts.items()
        },
        "ring,condition",
    ),
    Metric(
        "trex_member_down_timestamp_seconds",
        "gauge",
        "When a member stopped serving, or 0 if unknown. Reported for at most 32 members",
        lambda v, _: {
            (each.ring or "default", each.id, each.why): each.since_ms / 1000
            for each in v.members.absent
        },
        "ring,member,why",
    ),
    Metric(
        "trex_members_in_trouble",
        "gauge",
        "Members affected by a ring's [problem](troubleshooting.md#members-are-down), for the 16 "
        "worst problems",
        lambda v, _: {
            (each.ring or "default", each.kind): each.count for each in v.members.troubles
        },
        "ring,trouble",
    ),
    Metric(
        "trex_events_total",
        "counter",
        "All events that the voter counts, by name",
        lambda v, _: v.status.counters,
        "event",
    ),
    Metric(
        "trex_certificate_expiry_timestamp_seconds",
        "gauge",
        "When the voter's certificate expires",
        lambda v, _: v.status.certificate_until_s,
    ),
    Metric(
        "trex_certificate_due",
        "gauge",
        "1 if the voter's certificate is due for renewal",
        lambda v, _: _due(v.status.certificate_until_s, v.status.is_certificate_due),
    ),
    Metric(
        "trex_used_certificate_expiry_timestamp_seconds",
        "gauge",
        "When a client's or listener's certificate expires, for the first 8 that are due for "
        "renewal",
        lambda v, _: {
            (each.kind, each.name): each.until_s for each in v.status.ending_certificates or ()
        },
        "kind,name",
    ),
)

SERVICE: Final = (
    Metric(
        "trex_service_level",
        "gauge",
        "Level that the service has been raised to",
        lambda v, _: {v.status.machine.removeprefix(SERVICE_PREFIX): v.service.level},
        "service",
    ),
    Metric(
        "trex_service_state_bytes",
        "gauge",
        "Size of the encoded state, with the keys, when it was last checked; missing until then",
        lambda v, _: v.service.state_bytes or None,
    ),
    _by_method(
        "calls_total", "Calls run here: commands, and queries while this voter leads", "calls"
    ),
    _by_method("errors_total", "Calls that raised, or whose result was lost", "errors"),
    _by_method("call_seconds_total", "Time spent in the service's calls", "time_us", 1e6),
    _by_method("longest_call_seconds", "Longest call since the voter started", "longest_us", 1e6),
    Metric(
        "trex_service_read_replicas",
        "gauge",
        "Read replicas that report",
        lambda v, _: v.read_replicas,
    ),
    Metric(
        "trex_service_buckets",
        "gauge",
        "Buckets of a sharded class: `serving`, `leaving`, `arriving` or `elsewhere`",
        lambda v, _: count_buckets(v.service.buckets) or None,
        "state",
    ),
)
"""The further metrics of a voter with a service."""

LISTENER: Final = (
    *_FIRST,
    Metric("trex_info", "gauge", "1", lambda v, _: {v.version: 1}, "version"),
    Metric(
        "trex_committed_slot",
        "gauge",
        "Newest slot that the listener knows to be committed",
        lambda v, _: v.tip,
    ),
    Metric(
        "trex_applied_slot", "gauge", "Newest slot in the listener's memory", lambda v, _: v.applied
    ),
    Metric(
        "trex_stored_slot",
        "gauge",
        "Newest slot in the listener's tables, or -1 if it has no tables",
        lambda v, _: v.stored,
    ),
    Metric(
        "trex_listener_age_seconds",
        "gauge",
        "How old the listener's ring may be; `+Inf` until a voter has confirmed it",
        _ring_age_s,
    ),
    Metric(
        "trex_listener_lag_slots",
        "gauge",
        "Committed slots that the listener has not applied",
        lambda v, _: slots_between(v.applied, v.tip),
    ),
    Metric(
        "trex_listener_lag_seconds",
        "gauge",
        "How long the listener has been missing slots",
        lambda v, _: v.behind_ms / 1000,
    ),
    Metric(
        "trex_voter_heard_age_seconds",
        "gauge",
        "Time since the listener last heard from a voter. Absent if it never has",
        lambda v, _: v.heard_ms / 1000 if v.heard_ms >= 0 else None,
    ),
    Metric(
        "trex_stream",
        "gauge",
        "1 for the transport over which the stream arrives: `multicast`, `unicast` or `catch-up`",
        lambda v, _: {
            way: v.stream.startswith(way) for way in ("multicast", "unicast", "catch-up")
        },
        "way",
    ),
    Metric(
        "trex_store_failed",
        "gauge",
        "1 if the listener cannot write its DuckDB store, for example because the disk is full",
        lambda v, _: v.store_error is not None,
    ),
    Metric(
        "trex_store_size_bytes",
        "gauge",
        "Size of the listener's DuckDB store on the disk",
        lambda v, _: v.store and v.store.size_bytes,
    ),
    Metric(
        "trex_store_free_bytes",
        "gauge",
        "Free space on the disk of the listener's store",
        lambda v, _: v.store and v.store.free_bytes,
    ),
    Metric(
        "trex_store_reserve_bytes",
        "gauge",
        "Disk space that the listener keeps free for a voter, by dropping history or by not "
        "storing new slots",
        lambda v, _: v.store and v.store.reserve_bytes,
    ),
    Metric(
        "trex_history_oldest_slot",
        "gauge",
        "Oldest slot in `commits` and `history`",
        lambda v, _: v.store and v.store.oldest_slot,
    ),
    Metric(
        "trex_history_missing_slots",
        "gauge",
        "Slots in the gaps of the listener's history, without those that a recovery has skipped",
        lambda v, _: v.store and v.store.missing_slots,
    ),
    Metric(
        "trex_sql_stuck_queries",
        "gauge",
        "SQL queries that still run a second after they were interrupted",
        lambda v, _: v.stuck_queries,
    ),
    Metric(
        "trex_diverged_slot",
        "gauge",
        "Slot since which the listener's results differ from the voters', or 0 if they do not",
        lambda v, _: v.differs_since,
    ),
    Metric(
        "trex_nack_sent_total",
        "counter",
        "Requests for missing slots that the listener sent",
        lambda v, _: v.counters.get("repair_requested", 0),
    ),
    Metric(
        "trex_nack_suppressed_total",
        "counter",
        "Requests that the listener did not send, because another listener had asked",
        lambda v, _: v.counters.get("repair_suppressed", 0),
    ),
    Metric(
        "trex_repair_total",
        "counter",
        "Gaps in the stream that were filled, by what filled them",
        lambda v, _: _beginning(v.counters, "gap_closed_by_"),
        "by",
    ),
    Metric(
        "trex_events_total",
        "counter",
        "All events that the listener counts, by name",
        lambda v, _: v.counters,
        "event",
    ),
    Metric(
        "trex_certificate_expiry_timestamp_seconds",
        "gauge",
        "When the listener's certificate expires",
        lambda v, _: v.certificate_until_s,
    ),
    Metric(
        "trex_certificate_due",
        "gauge",
        "1 if the listener's certificate is due for renewal",
        lambda v, _: _due(v.certificate_until_s, v.is_certificate_due),
    ),
    Metric(
        "trex_partitions",
        "gauge",
        "Partitions that are `owned`, `moving`, `kept` for a worker in its grace time, or "
        "`unowned`. At most 64 groups, those with problems first",
        lambda v, _: (
            {(g.name, state): n for g in v.groups for state, n in g.partitions.items()} or None
        ),
        "group,state",
    ),
    _by_group(
        "unowned_since_timestamp_seconds",
        "Since when the oldest `unowned` partition has had no owner; missing if there is none",
        lambda group: None if group.unowned_since_ms is None else group.unowned_since_ms / 1000,
    ),
    _by_group("workers", "Workers that run", lambda group: group.workers),
    _by_group(
        "failing",
        "Functions that have raised or stalled, and have not worked since",
        lambda group: group.failing,
    ),
    _by_group(
        "failing_everywhere",
        "Failing partitions that no worker is left to try",
        lambda group: group.failing_everywhere,
    ),
    _by_group("stalled", "Functions that have missed a sign of progress", lambda g: g.stalled),
    _by_group("returned", "Functions that returned permanently", lambda group: group.returned),
    _by_group(
        "without_thread",
        "Workers at which a pool of threads is full",
        lambda group: group.without_thread,
    ),
    _by_group("deaths", "Workers that have lately died one after another", lambda g: g.deaths),
    _by_group(
        "overdue",
        "Functions that were asked to stop, and have not within their time",
        lambda group: group.overdue,
    ),
)

CLIENT: Final = (
    Metric(
        "trex_client_failures_total",
        "counter",
        "Requests to the voters that timed out, or whose certificate was revoked or had expired",
        lambda failures, _: failures[0],
    ),
    Metric(
        "trex_client_recent_failures",
        "gauge",
        "Requests that failed in one of those ways in the last minute",
        lambda failures, _: failures[1],
    ),
)
"""The metrics of a program's clients, computed from the total and the recent failures."""

RINGS: Final = (
    Metric(
        "trex_ring_nodes",
        "gauge",
        "Nodes that are `joining`, `current`, `down` or `returning`",
        lambda rings, _: {(r.name, status): n for r in rings for status, n in r.nodes.items()},
        "ring,status",
    ),
    Metric(
        "trex_ring_node_since_timestamp_seconds",
        "gauge",
        "Since when a node is not current, or reported. At most 32 of a ring, those that are down "
        "first",
        lambda rings, _: {
            (r.name, node.id, node.status): node.since_ms / 1000
            for r in rings
            for node in r.not_current
        },
        "ring,node,status",
    ),
    Metric(
        "trex_ring_short_share",
        "gauge",
        "Share of the ring (0 to 1) with fewer current copies than wanted (`degraded`), than a "
        "write needs (`unwritable`), or with none (`unreadable`)",
        lambda rings, _: {(r.name, lack): part for r in rings for lack, part in r.short.items()},
        "ring,lack",
    ),
    Metric(
        "trex_ring_zone_loss_share",
        "gauge",
        "The highest that this share would be if one zone failed now; missing without zones",
        lambda rings, _: {
            (r.name, lack): part for r in rings for lack, part in r.zone_loss.items()
        },
        "ring,lack",
    ),
    Metric(
        "trex_ring_plans",
        "gauge",
        "Plans that are under way, or wait for their turn",
        lambda rings, _: {r.name: r.plans for r in rings},
        "ring",
    ),
    Metric(
        "trex_ring_plan_waits",
        "gauge",
        "1 if the plan of `member` waits for `node`. At most 32 of a ring",
        lambda rings, _: {(r.name, *pair): 1 for r in rings for pair in r.waits},
        "ring,member,node",
    ),
    Metric(
        "trex_ring_stuck_plans",
        "gauge",
        "Plans that do not go on without an operator",
        lambda rings, _: {r.name: r.stuck_plans for r in rings},
        "ring",
    ),
    Metric(
        "trex_ring_stuck_nodes",
        "gauge",
        "Nodes that are reported or held out, or do not become current without an operator",
        lambda rings, _: {r.name: r.stuck_nodes for r in rings},
        "ring",
    ),
)
"""The further metrics of a listener whose cluster has nodes, computed from ``RingVitals``."""

ETCD: Final = (
    Metric(
        "trex_etcd_ready",
        "gauge",
        "1 if the endpoint serves; otherwise `/readyz` says why not",
        lambda v, now_s: v.state_at(now_s) not in ETCD_TROUBLES,
    ),
    Metric(
        "trex_etcd_read_only",
        "gauge",
        "1 if the endpoint has no credentials with which it can write",
        lambda v, _: v.state in (EtcdState.ONLY_READS, EtcdState.BAD_CREDENTIALS),
    ),
    Metric(
        "trex_etcd_calls_total",
        "counter",
        "Calls that have ended, by gRPC or JSON, with the name of their gRPC status",
        lambda v, _: v.calls,
        "method,code",
    ),
    Metric(
        "trex_etcd_call_seconds",
        "histogram",
        "Time to answer calls that do not stream",
        lambda v, _: v.durations,
        "method",
    ),
    Metric(
        "trex_etcd_refused_total",
        "counter",
        "Calls and watchers that a limit or the access control refused",
        lambda v, _: v.refused,
        "reason",
    ),
    Metric("trex_etcd_streams", "gauge", "Open streams", lambda v, _: v.streams),
    Metric("trex_etcd_watchers", "gauge", "Watchers on the open streams", lambda v, _: v.watchers),
    Metric(
        "trex_etcd_watchers_compacted_total",
        "counter",
        "Watchers that were cancelled, because they needed changes that are not kept",
        lambda v, _: v.watchers_lost,
    ),
    Metric(
        "trex_etcd_history_changes",
        "gauge",
        "Changes that the endpoint keeps for watchers and old revisions",
        lambda v, _: v.history_changes,
    ),
    Metric(
        "trex_etcd_history_bytes",
        "gauge",
        "Size of the kept changes, which `--etcd-history` limits",
        lambda v, _: v.history_bytes,
    ),
    Metric(
        "trex_etcd_certificate_expiry_timestamp_seconds",
        "gauge",
        "When the certificate with which the endpoint writes ends",
        lambda v, _: v.certificate_until_s or None,
    ),
    Metric(
        "trex_etcd_certificate_due",
        "gauge",
        "1 if that certificate is due for renewal",
        lambda v, _: _due(v.certificate_until_s, v.is_certificate_due),
    ),
    Metric(
        "trex_etcd_port_certificate_expiry_timestamp_seconds",
        "gauge",
        "When the etcd port's certificate ends, or one of its intermediate certificates",
        lambda v, _: v.port_certificate_until_s or None,
    ),
    Metric(
        "trex_etcd_port_certificate_due",
        "gauge",
        "1 if that certificate is due for renewal",
        lambda v, _: _due(v.port_certificate_until_s, v.is_port_certificate_due),
    ),
)
"""The further metrics of a listener with an etcd endpoint, computed from ``EtcdVitals``."""
