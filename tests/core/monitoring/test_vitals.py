"""The health reports of voters and listeners: readiness checks and metrics."""

from __future__ import annotations

import msgspec
import pytest
from msgspec.structs import replace

from tests.core.monitoring.metric_tables import add_on_tables, tables
from tests.core.monitoring.samples import LISTENER_A, NOW_S
from trex_paxos.core.monitoring.metrics import ETCD, LISTENER, RINGS, SERVICE, VOTER
from trex_paxos.core.monitoring.vitals import (
    DEAD_MS,
    DURATIONS_US,
    ETCD_SILENT_MS,
    LISTENER_SILENT_MS,
    QUORUM_MS,
    SILENT_MS,
    STALL_MS,
    EtcdState,
    EtcdVitals,
    Histogram,
    VoterVitals,
    checks,
    decode_etcd_vitals,
    decode_vitals,
    encode_vitals,
    is_alive,
    is_ready,
)
from trex_paxos.core.stream.freshness import OLD_MS
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    Ballot,
    Divergence,
    Era,
    Eras,
    MissingVote,
    PeerView,
    Seat,
    Status,
    Waits,
)
from trex_paxos.runtime.http.monitor import Monitor

STATUS = Status(
    id=0, voter=2, role="follower", leader=1, ballot=Ballot(1, 7, 1), promised=NO_BALLOT,
    first_slot=0, last_accepted=12, fixed=11, applied=10, chain=b"c", boot=1, incarnation=5,
    journal_bytes=4096, segments=1, snapshot_slot=8, free_bytes=9, fsync_p50_us=1, fsync_p99_us=2,
    quorum_age_ms=10, peers=(PeerView(1, 20, 0, 0, 0), PeerView(3, -1, 0, 0, 0)), version="1.0",
    counters={"refused.busy": 3, "client.tls_refused": 1, "repair.sent": 5, "loop.late_tick": 2},
    uptime_s=1, time_ms=60_000, certificate_until_s=61,
)  # fmt: skip
VOTER_2 = VoterVitals(
    at_s=NOW_S, pid=7, status=STATUS, quorum_age_ms=10, votes=True, leader_changes=4, clients=2,
    sessions=1, listeners=3, free_bytes_min=5, syncs=Histogram().durations,
    commits=Histogram().durations, snapshot_bytes=99, snapshot_ms=50_000,
    quotas={"keys": (3, 10)},
)  # fmt: skip


def waiting(waits: Waits) -> VoterVitals:
    return replace(VOTER_2, status=replace(STATUS, waits=waits))


@pytest.mark.parametrize(
    ("voters", "quorum_age_ms", "advice"),
    [
        ((1, 3), -1, "If it was removed, stop it. To make it a voter, run `trex voters add b:7`"),
        ((1, 3), 10, "If it was removed, stop it. To make it a voter, run `trex voters add b:7`"),
        ((1, 2, 3), 10, "stop this one. Otherwise, run `trex voters replace 2`"),
        ((1, 2, 3), -1, "or to recover the cluster"),
        ((1, 2, 3), QUORUM_MS + 1, "or to recover the cluster"),
    ],
)
def test_a_voter_is_told_to_replace_its_disk_only_if_that_can_work(voters, quorum_age_ms, advice):
    eras = Eras(Era(0, 0, 0, tuple(Seat(voter, 1) for voter in voters)))
    status = replace(STATUS, eras=eras, seat=Seat(2, 5, host="b", client_port=7))
    vitals = replace(VOTER_2, status=status, votes=False, quorum_age_ms=quorum_age_ms)
    why = dict(checks(vitals, NOW_S))["vote"]
    assert why.endswith(advice) and ("voters replace" in why) == ("voters replace" in advice)


def failed(vitals, after_ms=0) -> list[str]:
    now_s = NOW_S + after_ms / 1000
    found = [check.name for check in checks(vitals, now_s) if check.why]
    assert is_ready(vitals, now_s) == (not found)
    return found


@pytest.mark.parametrize(
    ("vitals", "after_ms", "names"),
    [
        (None, 0, ["reports"]),
        (VOTER_2, 0, []),
        (VOTER_2, SILENT_MS, []),
        (VOTER_2, SILENT_MS + 1, ["reports"]),
        (VOTER_2, QUORUM_MS, ["reports", "quorum"]),
        (replace(VOTER_2, quorum_age_ms=-1), 0, ["quorum"]),
        (replace(VOTER_2, quorum_age_ms=QUORUM_MS), 0, []),
        (replace(VOTER_2, quorum_age_ms=QUORUM_MS), 1, ["quorum"]),
        (replace(VOTER_2, votes=False), 0, ["vote"]),
        (replace(VOTER_2, status=replace(STATUS, divergence=Divergence(9, (1, 3)))), 0, []),
        (
            replace(VOTER_2, status=replace(STATUS, divergence=Divergence(9, (1, 3), True))),
            0,
            ["state"],
        ),
        (replace(VOTER_2, free_bytes_min=10), 0, ["disk"]),
        (waiting(Waits(STALL_MS, STALL_MS)), 0, []),
        (waiting(Waits(commit_ms=STALL_MS + 1)), 0, ["commits"]),
        (waiting(Waits(sync_ms=STALL_MS + 1)), 0, ["disk"]),
        (replace(VOTER_2, status=replace(STATUS, certificate_until_s=60)), 0, ["certificate"]),
        (LISTENER_A, 0, []),
        (LISTENER_A, LISTENER_SILENT_MS, []),
        (LISTENER_A, LISTENER_SILENT_MS + 1, ["reports"]),
        (replace(LISTENER_A, age_ms=-1), 0, ["stream"]),
        (replace(LISTENER_A, age_ms=OLD_MS + 1), 0, ["stream"]),
        (replace(LISTENER_A, ready=False), 0, ["applied"]),
        (replace(LISTENER_A, ready=False, applied=1, tip=1), 0, ["applied"]),
        (replace(LISTENER_A, ready=False, applied=1, tip=2), 0, ["applied"]),
        (replace(LISTENER_A, http=EtcdState.CUT_OFF), 0, ["http"]),
        (replace(LISTENER_A, http=EtcdState.STARTS), 0, ["http"]),
        (replace(LISTENER_A, http=EtcdState.ONLY_READS), 0, []),
        (replace(LISTENER_A, age_ms=OLD_MS), 0, []),
        (replace(LISTENER_A, store_error="the disk is full"), 0, []),  # that fails only SQL
    ],
)
def test_who_is_ready(vitals, after_ms, names):
    assert failed(vitals, after_ms) == names


def test_only_who_is_silent_for_long_is_dead():
    assert is_alive(None, NOW_S)
    assert is_alive(VOTER_2, NOW_S + DEAD_MS / 1000)
    assert not is_alive(VOTER_2, NOW_S + DEAD_MS / 1000 + 1)


@pytest.mark.parametrize("vitals", [VOTER_2, LISTENER_A])
def test_a_report_is_a_line_that_is_no_json(vitals):
    line = encode_vitals(vitals)
    assert line.endswith(b"\n") and line.count(b"\n") == 1
    assert decode_vitals(line.rstrip()) == vitals
    for other in (b"", b"{}", b'["serial"]', b"="):
        with pytest.raises(ValueError):  # noqa: PT011 - msgspec's own
            decode_vitals(other)


def test_durations_are_counted_by_their_upper_ends():
    histogram = Histogram()
    for took_us in (0, DURATIONS_US[0], DURATIONS_US[0] + 1):
        histogram.add(took_us)
    histogram.add(DURATIONS_US[-1] + 1, 5)
    counts = histogram.durations.counts
    assert counts[:2] == (2, 1) and counts[-1] == 5 and sum(counts) == 8
    assert histogram.durations.sum_us == 2 * DURATIONS_US[0] + 1 + 5 * (DURATIONS_US[-1] + 1)


def values(metrics, vitals):
    return {metric.name: metric.of(vitals, NOW_S + 0.5) for metric in metrics}


def test_the_metrics_of_what_a_voter_waits_for():
    found = values(VOTER, waiting(Waits(3_000, 500, (MissingVote(3, 2_500, 9),), 4_000)))
    assert found["trex_journal_fsync_longest_seconds"] == 4
    assert found["trex_commit_wait_seconds"] == 3
    assert found["trex_journal_fsync_wait_seconds"] == 0.5
    assert found["trex_vote_wait_seconds"] == {"3": 2.5}


def test_the_metrics_of_a_voter():
    found = values(VOTER, VOTER_2)
    assert found["trex_ready"] and found["trex_report_age_seconds"] == 0.5
    assert found["trex_has_leader"] and not found["trex_is_leader"]
    assert (found["trex_era"], found["trex_ballot"]) == (1, 7)
    slots = [found[f"trex_{name}_slot"] for name in ("applied", "committed", "stored")]
    assert slots == [10, 11, 12]
    assert found["trex_reject_total"] == {"busy": 3, "tls_refused": 1}
    assert found["trex_repair_total"] == {"sent": 5}
    assert found["trex_peer_heard_age_seconds"] == {"1": 0.02, "3": 1}, "3 was never heard from"
    assert found["trex_snapshot_age_seconds"] == 10
    assert found["trex_quorum_age_seconds"] == 0.01
    new = replace(VOTER_2, snapshot_ms=0, quorum_age_ms=-1)
    assert values(VOTER, new)["trex_snapshot_age_seconds"] is None
    assert values(VOTER, new)["trex_quorum_age_seconds"] == -1


def test_a_listener_that_is_not_ready_says_what_it_lacks():
    lost = replace(LISTENER_A, age_ms=-1, trouble="It lacks a key")
    assert dict(checks(lost, lost.at_s))["stream"].endswith("ring yet. It lacks a key")
    assert not dict(checks(replace(lost, age_ms=OLD_MS), lost.at_s))["stream"]


def test_a_listener_that_differs_or_has_no_metadata_is_not_ready():
    assert failed(replace(LISTENER_A, machine="service:Accounts")) == []
    assert failed(replace(LISTENER_A, machine="machine")) == ["state"]
    differing = replace(LISTENER_A, differs_since=2048)
    assert failed(differing) == ["state"]
    assert "since slot 2,048" in dict(checks(differing, NOW_S))["state"]
    assert values(LISTENER, differing)["trex_diverged_slot"] == 2048


def test_the_slots_that_a_recovery_skips_are_not_reported_as_missing():
    assert values(LISTENER, replace(LISTENER_A, tip=2**45 + 7))["trex_listener_lag_slots"] == 7
    assert "behind a recovery" in dict(checks(replace(VOTER_2, lacks=2**45), NOW_S))["log"]


def test_the_metrics_of_a_listener():
    found = values(LISTENER, LISTENER_A)
    assert (found["trex_listener_lag_slots"], found["trex_listener_lag_seconds"]) == (2, 1.5)
    assert found["trex_stream"] == {"multicast": False, "unicast": True, "catch-up": False}
    assert (found["trex_nack_sent_total"], found["trex_nack_suppressed_total"]) == (2, 0)
    assert found["trex_repair_total"] == {"stream": 1}
    assert found["trex_voter_heard_age_seconds"] == 0.03
    unheard = replace(LISTENER_A, heard_ms=-1, age_ms=-1)
    assert found["trex_listener_age_seconds"] == 1.6 + found["trex_report_age_seconds"] == 2.1
    assert values(LISTENER, unheard)["trex_listener_age_seconds"] == float("inf")
    assert values(LISTENER, unheard)["trex_voter_heard_age_seconds"] is None


def test_a_listener_is_ready_only_while_its_etcd_endpoint_serves():
    for state in EtcdState:
        etcd = EtcdVitals(at_s=NOW_S, state=state)
        serves = state in (EtcdState.SERVES, EtcdState.ONLY_READS)
        assert failed(replace(LISTENER_A, etcd=etcd)) == ([] if serves else ["etcd"])
        assert values(ETCD, etcd)["trex_etcd_ready"] == serves
        assert decode_etcd_vitals(msgspec.json.encode(etcd)) == etcd
    silent = EtcdVitals(at_s=NOW_S - ETCD_SILENT_MS / 1000 - 0.1, state=EtcdState.SERVES)
    assert "is down" in dict(checks(replace(LISTENER_A, etcd=silent), NOW_S))["etcd"]


async def test_metrics_of_the_etcd_endpoint_have_their_labels():
    histogram, monitor = Histogram(), Monitor()
    histogram.add(300, 2)
    durations = {"Put": histogram.durations}
    etcd = EtcdVitals(at_s=NOW_S, calls={"Put,OK": 2}, durations=durations, watchers=7)
    monitor.vitals = replace(LISTENER_A, etcd=etcd)
    assert {
        'trex_etcd_calls_total{code="OK",method="Put"} 2.0',
        'trex_etcd_call_seconds_bucket{le="0.00025",method="Put"} 0.0',
        'trex_etcd_call_seconds_bucket{le="+Inf",method="Put"} 2.0',
        "trex_etcd_watchers 7.0",
    } <= set((await monitor.metrics(None)).body.decode().splitlines())
    monitor.vitals = LISTENER_A
    assert b"trex_etcd" not in (await monitor.metrics(None)).body


def test_names_follow_the_conventions_of_prometheus():
    for metrics in (VOTER + SERVICE, LISTENER + RINGS + ETCD):
        names = [metric.name for metric in metrics]
        assert len(set(names)) == len(names)
        assert all(m.name.endswith("_total") == (m.kind == "counter") for m in metrics)
    listed = tables() + add_on_tables()
    assert all(metric.name in listed for metric in (*VOTER, *SERVICE, *LISTENER, *RINGS, *ETCD))


async def test_before_the_first_report_no_other_process_is_taken_for_the_node():
    """Its start time would count as one more restart."""
    assert b"process_" not in (await Monitor().metrics(None)).body


def test_each_quota_has_its_use_and_its_limit():
    vitals = decode_vitals(encode_vitals(VOTER_2))
    found = {each.name: each.of(vitals, NOW_S) for each in VOTER if each.label == "quota"}
    assert found == {"trex_quota_used": {"keys": 3}, "trex_quota_limit": {"keys": 10}}
