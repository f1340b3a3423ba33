"""The doctor and the dashboard judge each topic alike, on both sides of its threshold."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from tests.health.evidence import (
    CLUSTER,
    NOW_MS,
    VOTERS,
    asked,
    evidence,
    status,
    tip,
    view,
)
from trex_paxos.core.credentials import CERTIFICATE_WARN_S
from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.core.wire.messages import Ballot, ListenerReport, Overflow
from trex_paxos.dashboard.state import judgement
from trex_paxos.dashboard.state.view import View, reduce
from trex_paxos.health.evidence.evidence import Place
from trex_paxos.health.evidence.heard import Opened, Span
from trex_paxos.health.evidence.known_causes import CLOCK_APART_MS
from trex_paxos.health.evidence.majority import RENEW
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.judge import feature_levels
from trex_paxos.health.judge.certificates import own_ends
from trex_paxos.health.judge.disks import (
    FREE_BYTES_LOW,
    FREE_TIMES,
    SYNC_ODD_US,
    SYNC_SLOW_US,
)
from trex_paxos.health.judge.leadership import ELECTIONS_MS, LEADERS_OFTEN
from trex_paxos.health.judge.replicas import QUOTA_PERCENT, quotas
from trex_paxos.health.judge.verdict import noteworthy
from trex_paxos.health.show import doctor, status_report
from trex_paxos.health.show.doctor import ALL_WELL, WRONG

MIB = 1 << 20
LEAST = CLUSTER.journal.free_bytes_min
WATCHED_MS = 800
"""Long enough for the links to be known, and within the second of ``NOW_MS``."""
NOW_S = NOW_MS // 1_000
replace = msgspec.structs.replace


def cluster_with(changes, *, others=None, cluster=CLUSTER, reports=()):
    """Evidence of a cluster in which voter 3 reports ``changes``, and the rest ``others``."""
    of = {voter: changes if voter == 3 else others or {} for voter in VOTERS}
    opened = reduce(View(), Opened.of(NOW_MS, cluster, "live"))
    tips = {voter: tip(voter, **of[voter]) for voter in VOTERS}
    answers = tuple(
        Reply(voter, status(voter, **{k: v for k, v in of[voter].items() if k != "has_room"}), 3)
        for voter in VOTERS
    )
    shown = view(tips, watched_ms=WATCHED_MS, after=opened, reports=reports)
    return evidence(cluster=cluster, view=shown, replies=answers)


def alike(found, check):
    """(level, subject) of what both tools find under ``check``. Fails if the tools differ."""
    diagnosis = doctor.examine(found)
    lines = [each for each in diagnosis.findings if each.check == check and each.level != "ok"]
    seen = [each for each in judgement.findings(found.view) if each.check == check]
    assert [(each.level, each.subject, each.code) for each in lines] == [
        (each.level, each.subject, each.code) for each in seen
    ]
    assert diagnosis.findings[-1].words.startswith(judgement.verdict(found.view).words)
    wrong = any(each.level in ("warn", "bad") for each in seen)
    assert diagnosis.exit_code == (WRONG if wrong else ALL_WELL)
    return [(each.level, each.subject) for each in seen]


@pytest.mark.parametrize(
    ("changes", "check", "level"),
    [
        ({"free_bytes": FREE_TIMES * LEAST}, "disk room", None),
        ({"free_bytes": FREE_TIMES * LEAST - 1}, "disk room", "warn"),
        ({"free_bytes": LEAST}, "disk room", "warn"),
        ({"free_bytes": LEAST - 1}, "disk room", "bad"),
        ({"free_bytes": LEAST - 1, "has_room": False}, "disk room", "bad"),
        ({"free_bytes": 0}, "disk room", "bad"),
        ({"fsync_p99_us": SYNC_ODD_US - 1}, "disk speed", None),
        ({"fsync_p99_us": SYNC_ODD_US}, "disk speed", "warn"),
        ({"certificate_until_s": NOW_S + CERTIFICATE_WARN_S}, "certificates", None),
        ({"certificate_until_s": NOW_S + CERTIFICATE_WARN_S - 1}, "certificates", "warn"),
        ({"certificate_until_s": NOW_S + 1}, "certificates", "warn"),
        ({"certificate_until_s": NOW_S}, "certificates", "bad"),
    ],
)
def test_what_a_voter_reports_is_judged_alike(changes, check, level):
    found = cluster_with(changes)
    assert alike(found, check) == ([(level, "voter 3")] if level else [])
    over_tcp = doctor.examine(replace(found, view=view({}, watched_ms=WATCHED_MS))).findings
    assert [each.level for each in over_tcp if each.check == check] == [level or "ok"]


@pytest.mark.parametrize(
    ("changes", "others_us", "slow"),
    [
        ({"fsync_p99_us": SYNC_SLOW_US - 1}, 10_000, False),
        ({"fsync_p99_us": SYNC_SLOW_US}, 10_000, True),
        ({"fsync_p50_us": SYNC_SLOW_US, "fsync_p99_us": 0}, 10_000, True),
        ({"fsync_p99_us": 29_999}, 3_000, False),
        ({"fsync_p99_us": 30_000}, 3_000, True),
    ],
)
def test_a_disk_is_slow_by_itself_or_compared_with_the_others(changes, others_us, slow):
    found = cluster_with(changes, others={"fsync_p99_us": others_us})
    assert alike(found, "disk speed") == ([("warn", "voter 3")] if slow else [])


@pytest.mark.parametrize(
    ("least", "free_bytes", "level"),
    [
        (1024 * MIB, 4096 * MIB, None),
        (1024 * MIB, 4096 * MIB - 1, "warn"),
        (MIB, FREE_BYTES_LOW, None),
        (MIB, FREE_BYTES_LOW - 1, "note"),
    ],
)
def test_disk_space_is_judged_by_the_limit_in_the_cluster_file(least, free_bytes, level):
    cluster = replace(CLUSTER, journal=replace(CLUSTER.journal, free_bytes_min=least))
    found = cluster_with({"free_bytes": free_bytes}, cluster=cluster)
    assert alike(found, "disk room") == ([(level, "voter 3")] if level else [])


@pytest.mark.parametrize(("oldest_ms", "often"), [(ELECTIONS_MS, True), (ELECTIONS_MS + 1, False)])
def test_changes_of_leader_are_counted_over_the_same_time(oldest_ms, often):
    found = cluster_with({})
    now_ms = found.view.now_ms
    ages_ms = (700_000, oldest_ms, 400_000, 300_000, 200_000)  # the first replaces no leader
    earlier = [
        Span(1, role, Ballot(0, number, 1), now_ms - age_ms, now_ms - age_ms + lasts_ms, "")
        for number, age_ms in enumerate(ages_ms, 1)
        for role, lasts_ms in (("polling", 0), ("candidate", 0), ("leader", 1_000))
    ]
    found = replace(found, view=replace(found.view, spans=(*earlier, *found.view.spans)))
    assert alike(found, "elections") == ([("warn", "cluster")] if often else [])
    assert judgement.verdict(found.view).state == ("degraded" if often else "healthy")


@pytest.mark.parametrize(
    ("others_ms", "third_ms", "subjects"),
    [
        (0, CLOCK_APART_MS, []),
        (0, CLOCK_APART_MS + 1, ["voter 3"]),
        (0, -CLOCK_APART_MS - 1, ["voter 3"]),
        (CLOCK_APART_MS, CLOCK_APART_MS, []),
        (CLOCK_APART_MS + 1, CLOCK_APART_MS + 1, ["here"]),
        (900, -500, ["voter 3"]),
        (900, 1_500, ["voter 3"]),
        (5_000, 0, ["here", "voter 3"]),
    ],
)
def test_the_same_clocks_are_named(others_ms, third_ms, subjects):
    found = cluster_with({})
    offsets_ms = dict.fromkeys(VOTERS, others_ms) | {3: third_ms}
    voters = []
    for each in found.view.voters:
        digest = replace(each.digest, time_ms=each.heard_ms + offsets_ms[each.voter])
        voters.append(replace(each, tip=replace(each.tip, digest=digest)))
    found = replace(found, view=replace(found.view, voters=tuple(voters)), offsets_ms=offsets_ms)
    assert alike(found, "clock") == [("note", subject) for subject in subjects]


@pytest.mark.parametrize(
    ("voter", "listener", "state"),
    [("1.0", "1.0", "healthy"), ("1.0", "1.1", "healthy"), ("1.1", "1.0", "degraded")],
)
def test_versions_of_voters_and_listeners_are_compared(voter, listener, state):
    report = ListenerReport("cache-1", 7, 900, 900, 900, 0, True, 0, 0, 0, 0, 50, listener)
    found = cluster_with({"version": voter}, reports=[report])
    assert alike(found, "versions") == ([] if voter == listener else [("note", "cluster")])
    assert judgement.verdict(found.view).state == state


@pytest.mark.parametrize("ahead_ms", [-5_000, 5_000])
def test_a_certificate_is_judged_by_the_later_of_the_two_clocks(ahead_ms):
    until_s = max(NOW_MS, NOW_MS + ahead_ms) // 1_000
    report = status(3, time_ms=NOW_MS + ahead_ms, certificate_until_s=until_s)
    assert [each.code for each in noteworthy(own_ends(asked({3: report})))] == ["certificate_ended"]


@pytest.mark.parametrize("left_s", [CERTIFICATE_WARN_S - 1, CERTIFICATE_WARN_S])
def test_the_status_warns_of_a_certificate_when_the_others_do(left_s):
    found = cluster_with({"certificate_until_s": NOW_S + left_s})
    words = status_report.status_words(asked(found.statuses))
    assert any(RENEW in each for each in words) == bool(alike(found, "certificates"))


def test_the_doctor_applies_the_same_rules_to_this_machine():
    found = evidence(
        places=(Place("here", "/data", LEAST, 150, 900),), certificate_until_s=NOW_S + 86_400
    )
    lines = [each for each in doctor.examine(found).findings[:-1] if each.level != "ok"]
    assert [(each.code, each.level, each.subject) for each in lines] == [
        ("disk_low", "warn", "here"),
        ("certificate_ends", "warn", "here"),
    ]
    assert lines[0].words.startswith("this machine has only 64.0 MiB free in /data")


@pytest.mark.parametrize("at", range(len(QUOTAS)))
def test_a_quota_is_one_warning_from_80_percent(at):
    def using(amount):
        used = {"used": tuple(amount * (each == at) for each in range(len(QUOTAS)))}
        return cluster_with(used, others=used)

    least = -(-QUOTAS[at].limit * 8 // 10)
    assert alike(using(least - 1), "quotas") == []
    assert alike(using(least), "quotas") == [("warn", "cluster")]
    assert f"80 % of the limit of {QUOTAS[at].name}" in judgement.verdict(using(least).view).words


def test_quotas_are_judged_by_the_newest_state_that_is_reported():
    reports = {
        1: status(1, applied=7, used=(0, 200_000)),
        2: status(2, applied=8, used=(0, 160_000)),
        3: status(3, applied=9),
    }
    (found,) = quotas(asked(reports))
    assert found.words == "the cluster has 160,000 of at most 200,000 configuration keys (80 %)"


def test_the_alerts_have_the_same_thresholds():
    alerts = (Path(__file__).parents[2] / "deploy/prometheus/alerts.yml").read_text()
    for expression in (
        f"changes_total[{ELECTIONS_MS // 60_000}m]) > {LEADERS_OFTEN - 1}\n",
        f"trex_disk_free_bytes < {FREE_TIMES} * trex_disk_free_min_bytes\n",
        f"fsync_seconds_bucket[5m])) > {SYNC_SLOW_US / 1e6}\n",
        f"trex_quota_limit) >= {QUOTA_PERCENT / 100}\n",
        f"- time() < {CERTIFICATE_WARN_S // 86_400} * 86400\n",
    ):
        assert expression in alerts


def test_the_status_loads_nothing_of_the_doctor_or_the_dashboard():
    code = "import sys, trex_paxos.health.show.status_report;print(*sys.modules)"
    ran = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    heavy = {f"trex_paxos.{each}" for each in ("dashboard", "listeners", "voters.server")}
    assert not set(ran.stdout.split()) & {*heavy, "textual", "duckdb"}


def test_the_status_says_in_a_whole_sentence_that_an_archive_turns_listeners_away():
    reports = {voter: status(voter) for voter in VOTERS}
    reports[2] = status(2, overflow=Overflow(followers=8, places=8, turned_away=3))
    (said,) = (each for each in status_report.status_words(asked(reports)) if "turns away" in each)
    assert said.startswith("Voter 2 has an archive that turns away 3 listeners without a relay. ")


@pytest.mark.parametrize(
    ("silent", "said"),
    [
        ((3,), "what voter 3 runs, because it does not answer. Start it, "),
        ((2, 3), "what voter 2 and voter 3 run, because they do not answer. Start them, "),
    ],
)
def test_the_upgrade_speaks_of_one_silent_voter_in_the_singular(silent, said):
    found = {voter: None if voter in silent else status(voter) for voter in VOTERS}
    assert said in feature_levels.judge(found, feature_levels.nodes_of(found, ())).words
