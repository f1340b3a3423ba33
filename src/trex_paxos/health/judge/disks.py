"""Health rules for disks: free space, sync latency, snapshots and the journal."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from statistics import median
from typing import Final

from trex_paxos.core.eras import slots_between
from trex_paxos.core.monitoring.vitals import (
    JOURNAL_CORRUPT,
    LONG_SYNC_KEPT_MS,
    SKIPPED_MAX,
    STALL_MS,
)
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence, Report
from trex_paxos.health.evidence.majority import FREE_SPACE, knows_free_space
from trex_paxos.health.finding import Finding, subject_has, unchecked, well
from trex_paxos.health.fmt import count, micros, plural, size

FREE_TIMES: Final = 4
"""Free disk space below this multiple of ``free_bytes_min`` is a warning."""
FREE_BYTES_LOW: Final = 256 << 20
"""Free disk space below this is at least a note, however small ``free_bytes_min`` is."""
SYNC_SLOW_US: Final = 50_000
"""A voter's disk is slow from this sync time on, and delays every commit that needs the vote."""
SYNC_ODD_US: Final = 20_000
"""From this sync time on, a disk is slow if it takes SYNC_ODD_TIMES the other disks' median."""
SYNC_ODD_TIMES: Final = 10
PROBED_US_MAX: Final = 20_000
"""A local disk is slow if the median of a few test syncs is above this."""
SNAPSHOT_STEPS: Final = 2 * (SKIPPED_MAX + 1)
"""A voter's newest snapshot is too old after this multiple of ``snapshot_slots``.

Under full load a voter skips some snapshots, and writing a snapshot may last until the next is due.
"""
JOURNAL_TIMES: Final = 3
"""A journal is too large above this multiple of the size that the settings allow."""
_SLOW_ADVICE: Final = (
    "Commits wait for it whenever it is needed for a majority. Check whether another program "
    "writes to that disk. A dedicated disk for the journal helps (`journal_directory`)."
)


def _low_space(
    subject: str, free_bytes: int, free_bytes_min: int, directory: str = ""
) -> Iterator[Finding]:
    """Judge the free space of a voter's disk, or of ``directory`` on this machine. Yields one
    finding if space is low, and otherwise nothing."""
    where = f"in {directory}" if directory else "on its disk"
    words = f"{subject_has(subject)} only {fmt.size(free_bytes)} free {where}"
    least = fmt.size(free_bytes_min)
    if free_bytes < free_bytes_min:
        yield Finding(
            "disk room", "bad", subject, f"{words}, less than free_bytes_min ({least})",
            FREE_SPACE, Code.DISK_FULL, "disk full",
        )  # fmt: skip
    elif free_bytes < FREE_TIMES * free_bytes_min:
        yield Finding(
            "disk room", "warn", subject,
            f"{words}; below {least} a voter stops accepting writes",
            "Free some space soon, or lower retain_bytes or snapshots_kept in [journal].",
            Code.DISK_LOW, "disk nearly full",
        )  # fmt: skip
    elif free_bytes < FREE_BYTES_LOW:
        yield Finding("disk room", "note", subject, words, "", Code.DISK_LOW)


def _slow_voters(reports: Mapping[int, Report]) -> Iterator[Finding]:
    """Warn of each voter whose syncs are slow, in absolute terms or compared with the others.

    The larger of median and 99th percentile counts: a voter reports the percentile only after
    enough recent syncs, and the median is the first to show that a disk has become slow. Both
    miss a disk that stands still now and then, so the longest recent sync counts too.

    If all disks are slow, that is one finding, and only a voter that stands out is blamed.
    """
    took_us = {voter: max(each.fsync_p50_us, each.fsync_p99_us) for voter, each in reports.items()}
    are_all_slow = len(took_us) > 1 and min(took_us.values()) >= SYNC_SLOW_US
    if are_all_slow:
        times = ", ".join(f"{micros(us)} at voter {voter}" for voter, us in sorted(took_us.items()))
        yield Finding(
            "disk speed", "warn", "cluster", f"the voters' disks are slow: a sync takes {times}",
            "Every commit waits for them. Check what they share, such as a host or a storage "
            "system, and whether other programs write to them.",
            Code.SLOW_DISK, "slow disks",
        )  # fmt: skip
    for voter, own_us in took_us.items():
        others = [each for other, each in took_us.items() if other != voter and each]
        odd = bool(others) and own_us >= max(SYNC_ODD_US, SYNC_ODD_TIMES * median(others))
        waits = reports[voter].waits
        if waits.sync_ms > STALL_MS:
            continue  # the rule on voters reports a stall that goes on
        if waits.longest_sync_ms:
            yield Finding(
                "disk speed", "warn", f"voter {voter}",
                f"needed {micros(1000 * waits.longest_sync_ms)} for one sync of its disk within "
                f"the last {LONG_SYNC_KEPT_MS // 60_000} minutes",
                _SLOW_ADVICE,
                Code.SLOW_DISK, "disk stalled lately",
            )  # fmt: skip
        elif odd or (own_us >= SYNC_SLOW_US and not are_all_slow):
            which = "median" if own_us == reports[voter].fsync_p50_us else "p99"
            usual = ""
            if others and own_us >= 2 * max(others):  # otherwise they are no example
                usual = f"; the others need {fmt.micros(int(median(others)))}"
            yield Finding(
                "disk speed", "warn", f"voter {voter}",
                f"needs {fmt.micros(own_us)} ({which}) to sync its disk{usual}",
                _SLOW_ADVICE,
                Code.SLOW_DISK, "slow disk",
            )  # fmt: skip


def space(evidence: Evidence) -> Iterator[Finding]:
    """Check the free space that the voters report, and that of this machine's disks."""
    least = evidence.view.journal.free_bytes_min
    reported = {
        f"voter {voter}": each.free_bytes
        for voter, each in evidence.reports.items()
        if knows_free_space(each)
    }
    for subject, free_bytes in reported.items():
        yield from _low_space(subject, free_bytes, least)
    free = list(reported.values())
    for place in evidence.places:
        if place.free_bytes is not None and place.subject not in reported:
            free.append(place.free_bytes)
            yield from _low_space(place.subject, place.free_bytes, least, place.directory)
    if free:
        yield well("disk room", "cluster", f"at least {size(min(free))} free on each disk")
    else:
        yield unchecked("disk room", "cluster", "not known: no voter has reported it")


def speed(evidence: Evidence) -> Iterator[Finding]:
    """Check the sync times that the voters report, and those of this machine's disks."""
    yield from _slow_voters(evidence.reports)
    slowest = max((each.fsync_p99_us for each in evidence.reports.values()), default=0)
    for place in evidence.places:
        if place.trouble:
            yield Finding(
                "disk speed", "note" if place.free_bytes is not None else "warn", place.subject,
                f"{place.directory}: {place.trouble}",
                "" if place.free_bytes is not None
                else "Check this disk and how it is mounted. No voter or listener can run on it.",
                Code.DISK_TROUBLE, "disk unusable",
            )  # fmt: skip
            continue
        slowest = max(slowest, place.sync_p99_us)
        if place.sync_p50_us > PROBED_US_MAX:
            yield Finding(
                "disk speed", "warn", place.subject,
                f"a sync in {place.directory} takes {micros(place.sync_p50_us)}, and the slowest "
                f"test sync took {micros(place.sync_p99_us)}",
                "This was measured just now. Check whether another program writes to that disk.",
                Code.SLOW_DISK, "slow disk",
            )  # fmt: skip
    if slowest:
        yield well("disk speed", "cluster", f"the slowest syncs take {micros(slowest)} (p99)")
    else:
        yield unchecked("disk speed", "cluster", "not known: no voter has reported it")


def journal(evidence: Evidence) -> Iterator[Finding]:
    """Warn of a snapshot that is too old, and of a journal that is too large or corrupt."""
    for voter, status in evidence.statuses.items():
        # Only a note: the voter still works, and an upgrade waits until no warning is left.
        if status.counters.get(JOURNAL_CORRUPT):
            yield Finding(
                "snapshots", "note", f"voter {voter}",
                "has a corrupt or missing segment in its journal, and cannot serve those slots",
                f"Check its disk, and run `trex-voter verify --id {voter}` on its machine before "
                'you restart it. See "A journal segment is corrupt" in docs/troubleshooting.md.',
                Code.JOURNAL_CORRUPT, "corrupt journal",
            )  # fmt: skip
    settings = evidence.view.journal
    most = JOURNAL_TIMES * (settings.retain_bytes + 2 * settings.segment_bytes)
    step = settings.snapshot_slots
    largest = oldest = 0
    known = evidence.reports
    for voter, each in known.items():
        largest = max(largest, each.journal_bytes)
        age_slots = slots_between(each.snapshot_slot, each.applied)
        oldest = max(oldest, age_slots)
        if age_slots > SNAPSHOT_STEPS * step:
            yield Finding(
                "snapshots", "warn", f"voter {voter}",
                f"has a last snapshot that is {plural(age_slots, 'slot')} old; it should "
                f"write one every {count(step)}",
                f"`trex snapshot --voter {voter}` writes one now. If that fails, its log says why.",
                Code.OLD_SNAPSHOT, "old snapshot",
            )  # fmt: skip
        if each.journal_bytes > most:
            yield Finding(
                "snapshots", "warn", f"voter {voter}",
                f"has a journal of {size(each.journal_bytes)}; it should keep "
                f"{size(settings.retain_bytes)}",
                "Old segments are deleted once a snapshot covers them. Check that it writes "
                "snapshots.",
                Code.LARGE_JOURNAL, "large journal",
            )  # fmt: skip
    if known:
        yield well(
            "snapshots", "cluster",
            f"the newest is at most {plural(oldest, 'slot')} old; the largest journal has "
            f"{size(largest)}",
        )  # fmt: skip
    else:
        yield unchecked("snapshots", "cluster", "not known: no voter answers")
