"""One rule for each topic: elections, disks, quotas, certificates, clocks and versions.

The doctor and the dashboard collect :class:`Facts` in different ways and judge them here. The
warnings use the thresholds of ``deploy/prometheus/alerts.yml``: change both together. Whether a
voter counts towards a majority is decided by :mod:`~dashboard.health.rules`. Pure: the time is an
argument.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from statistics import median, median_low
from typing import Final, TypeAlias

import msgspec

from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.core.monitoring.certificates import first_to_end, is_reported_due
from trex_paxos.core.wire.messages import EndingCertificate, Status, VoterDigest
from trex_paxos.dashboard import fmt
from trex_paxos.dashboard.health import certificates, divergence, rules
from trex_paxos.dashboard.health.finding import Finding, Level

ELECTIONS_MS: Final = 600_000
"""The period over which changes of leader are counted."""
FREE_TIMES: Final = 4
"""Free disk space below this multiple of ``free_bytes_min`` is a warning."""
FREE_BYTES_LOW: Final = 256 << 20
"""Free disk space below this is at least a note, however small ``free_bytes_min`` is."""
SYNC_SLOW_US: Final = 50_000
"""A voter's disk is slow from this sync time on, and delays every commit that needs the vote."""
SYNC_ODD_US: Final = 20_000
"""From this sync time on, a disk is slow if it takes SYNC_ODD_TIMES the other disks' median."""
SYNC_ODD_TIMES: Final = 10
QUOTA_PERCENT: Final = 80
"""From this share on, the use of a quota is a warning."""
CLOCK_APART_MS: Final = 1_000
"""Wall clocks that differ by more than this get a note.

Clocks decide nothing, but a difference makes logs hard to read.
"""
NAMES_SHOWN: Final = 5
"""Maximum number of nodes named for each version."""

HERE: Final = "here"
"""The subject of a finding about this machine."""
Report: TypeAlias = Status | VoterDigest
"""What a voter reports about itself, over TCP or in a heartbeat."""


class Facts(msgspec.Struct, frozen=True, kw_only=True):
    """The input of the rules."""

    now_ms: int
    """The wall clock of this machine."""
    free_bytes_min: int
    """A voter with less free disk space accepts no writes."""
    reports: Mapping[int, Report]
    """The current report of each voter that has reported."""
    offsets_ms: Mapping[int, int]
    """How far each voter's wall clock is ahead of this machine's."""
    elected_ms: Sequence[int]
    """When each known leadership began."""
    versions: Sequence[tuple[str, str]]
    """The subject and the version of each known node."""
    ending_certificates: Sequence[EndingCertificate] = ()
    """The certificates of clients and listeners that are due for renewal."""


def findings(facts: Facts) -> Iterator[Finding]:
    """Run all checks of this module on ``facts``, and yield what they find."""
    yield from elections(facts)
    yield from versions(facts.versions)
    for voter, report in facts.reports.items():
        subject = f"voter {voter}"
        if rules.knows_free_space(report):
            yield from disk_space(subject, report.free_bytes, facts.free_bytes_min)
        if report.certificate_until_s:
            # The certificate must be valid by both clocks, so the later clock decides.
            now_s = max(facts.now_ms, report.time_ms) // 1_000
            if is_reported_due(report.certificate_until_s, report.is_certificate_due, now_s):
                yield certificate(subject, report.certificate_until_s - now_s)
    yield from ending_certificates(facts.ending_certificates, facts.now_ms)
    yield from states(facts.reports)
    yield from disk_speed(facts.reports)
    yield from quotas(facts.reports)
    yield from clocks(facts.offsets_ms)


def leader_changes(facts: Facts) -> int:
    """The number of leaderships that began in the last ELECTIONS_MS."""
    return sum(facts.now_ms - each <= ELECTIONS_MS for each in facts.elected_ms)


def elections(facts: Facts) -> Iterator[Finding]:
    """Warn if the leader changes too often."""
    changes = leader_changes(facts)
    if changes >= rules.LEADERS_OFTEN:
        yield Finding(
            "elections", "warn", "cluster",
            f"the leader changed {changes} times in the last {fmt.age(ELECTIONS_MS)}",
            "The logs of the voters and the timeline of `trex-dash` say why. The usual causes are "
            "slow disks and overloaded machines: [timing] election_ticks_min must be longer than "
            "their pauses.",
            "elections",
        )  # fmt: skip


def states(reports: Mapping[int, Report]) -> Iterator[Finding]:
    """Report each voter whose state differs from other voters', or in which a part such as the
    writing of snapshots fails."""
    for voter, each in divergence.alarms_of(reports):
        level: Level = "bad" if each.code in ("voter_diverged", "voters_differ") else "warn"
        check, subject = divergence.CHECKS[each.code], f"voter {voter}"
        yield Finding(check, level, subject, each.words, each.advice, each.code, each.short)


def disk_space(
    subject: str, free_bytes: int, free_bytes_min: int, directory: str = ""
) -> Iterator[Finding]:
    """Judge the free space of a voter's disk, or of ``directory`` on this machine. Yields one
    finding if space is low, and otherwise nothing."""
    where = f"in {directory}" if directory else "on its disk"
    words = f"{_has(subject)} only {fmt.size(free_bytes)} free {where}"
    least = fmt.size(free_bytes_min)
    if free_bytes < free_bytes_min:
        yield Finding(
            "disk room", "bad", subject, f"{words}, less than free_bytes_min ({least})",
            rules.FREE_SPACE, "disk_full", "disk full",
        )  # fmt: skip
    elif free_bytes < FREE_TIMES * free_bytes_min:
        yield Finding(
            "disk room", "warn", subject,
            f"{words}; below {least} a voter stops accepting writes",
            "Free some space soon, or keep less: [journal] retain_bytes, snapshots_kept.",
            "disk_low", "disk nearly full",
        )  # fmt: skip
    elif free_bytes < FREE_BYTES_LOW:
        yield Finding("disk room", "note", subject, words, code="disk_low")


def disk_speed(reports: Mapping[int, Report]) -> Iterator[Finding]:
    """Warn of each voter whose syncs are slow, in absolute terms or compared with the others.

    The larger of median and 99th percentile counts: a voter reports the percentile only after
    enough recent syncs, and the median is the first to show that a disk has become slow.
    """
    took_us = {voter: max(each.fsync_p50_us, each.fsync_p99_us) for voter, each in reports.items()}
    for voter, own_us in took_us.items():
        others = [each for other, each in took_us.items() if other != voter and each]
        odd = bool(others) and own_us >= max(SYNC_ODD_US, SYNC_ODD_TIMES * median(others))
        if own_us >= SYNC_SLOW_US or odd:
            which = "median" if own_us == reports[voter].fsync_p50_us else "p99"
            usual = f"; the others need {fmt.micros(int(median(others)))}" if others else ""
            yield Finding(
                "disk speed", "warn", f"voter {voter}",
                f"needs {fmt.micros(own_us)} ({which}) to sync its disk{usual}",
                "Commits wait for it whenever it is needed for a majority. Check whether another "
                "program writes to that disk. A disk of its own for the journal helps "
                "(`journal_directory`).",
                "slow_disk", "slow disk",
            )  # fmt: skip


def quotas(reports: Mapping[int, Report]) -> Iterator[Finding]:
    """Warn of each quota that is nearly used up, in the newest state that a voter reports."""
    known = [each for each in reports.values() if each.used]
    newest = max(known, key=lambda each: each.applied).used if known else ()
    for quota, used in zip(QUOTAS, newest, strict=False):
        if (percent := 100 * used // quota.limit) >= QUOTA_PERCENT:
            yield Finding(
                "quotas", "warn", "cluster",
                f"has {fmt.count(used)} of at most {fmt.count(quota.limit)} {quota.what} "
                f"({percent} %)",
                "Writes that would exceed the limit are rejected, and no setting raises it. Remove "
                "what is no longer needed.",
                f"quota_{quota.name}", f"{percent} % of the limit of {quota.name} used",
            )  # fmt: skip


def certificate(subject: str, left_s: int, advice: str = rules.RENEW) -> Finding:
    """The finding for a certificate that is due for renewal, and valid for ``left_s`` more seconds
    (0 or less: it has expired)."""
    ends = certificates.end_in_words(left_s)
    words = f"{_has(subject)} a certificate that {ends}"
    if left_s <= 0:
        return Finding(
            "certificates", "bad", subject, words, advice, "certificate_ended", "certificate ended"
        )
    return Finding(
        "certificates", "warn", subject, words, advice, "certificate_ends", f"certificate {ends}"
    )


def ending_certificates(ending: Iterable[EndingCertificate], now_ms: int) -> Iterator[Finding]:
    """Name the certificates of clients and listeners that expire first."""
    for each in first_to_end(ending):
        subject, text, advice = certificates.words_for(each, now_ms)
        found = certificate(subject, each.until_s - now_ms // 1_000, advice)
        yield msgspec.structs.replace(found, words=text)


def clocks(offsets_ms: Mapping[int, int]) -> Iterator[Finding]:
    """Name each wall clock that is off. ``offsets_ms`` has how far each voter's clock is ahead of
    this machine's. The median of the voters' clocks is the reference, so a wrong clock on this
    machine is not blamed on the voters."""
    if not offsets_ms:
        return
    usual_ms = median_low(offsets_ms.values())
    here_is_off = abs(usual_ms) > CLOCK_APART_MS
    if here_is_off:
        yield Finding(
            "clock", "note", HERE, f"the clock here is {_apart(-usual_ms)} the voters'",
            "No decision of the cluster depends on it, but times in logs and tables differ.",
            "clock",
        )  # fmt: skip
    for voter, offset_ms in sorted(offsets_ms.items()):
        if abs(offset_ms - usual_ms) > CLOCK_APART_MS:
            apart = f"{_apart(offset_ms - usual_ms)} the others'"
        elif abs(offset_ms) > CLOCK_APART_MS and not here_is_off:
            apart = f"{_apart(offset_ms)} the one here"
        else:
            continue
        yield Finding(
            "clock", "note", f"voter {voter}", f"has a clock that is {apart}",
            "No decision of the cluster depends on it, but the times of what it proposes are "
            "wrong (commits.time). Synchronise its clock.",
            "clock",
        )  # fmt: skip


def versions(nodes: Sequence[tuple[str, str]]) -> Iterator[Finding]:
    """Yield a note if the ``nodes``, given as (subject, version), run different versions.

    The code is "versions" if the voters differ among themselves, which makes the cluster degraded,
    and "node_versions" otherwise.
    """
    subjects: dict[str, list[str]] = {}
    for subject, version in nodes:
        subjects.setdefault(version, []).append(subject)
    if len(subjects) < 2:
        return
    listed = "; ".join(f"{version}: {_few(names)}" for version, names in sorted(subjects.items()))
    code, short = "node_versions", ""
    voters = Counter(version for subject, version in nodes if subject.startswith("voter "))
    if len(voters) > 1:
        several = ", ".join(f"{version} ({number})" for version, number in voters.most_common())
        code, short = "versions", f"voters run different versions: {several}"
    yield Finding(
        "versions", "note", "cluster", f"the versions differ. {listed}",
        "This is fine during an upgrade. Finish it.", code, short,
    )  # fmt: skip


def _has(subject: str) -> str:
    """The start of a sentence about ``subject``. The tools prefix every subject except "here"."""
    return "this machine has" if subject == HERE else "has"


def _apart(ahead_ms: int) -> str:
    return f"{fmt.age(abs(ahead_ms))} {'ahead of' if ahead_ms > 0 else 'behind'}"


def _few(names: Sequence[str]) -> str:
    shown = ", ".join(names[:NAMES_SHOWN])
    return shown if len(names) <= NAMES_SHOWN else f"{shown} and {len(names) - NAMES_SHOWN} more"
