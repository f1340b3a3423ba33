"""The health rules for what a recovery leaves behind: old voters that still serve (IP4), and data
that a voter gave up when it followed the recovery (IP5)."""

from __future__ import annotations

from collections.abc import Iterator

from trex_paxos.core.dormancy import dormancy_of
from trex_paxos.core.eras import generation_of
from trex_paxos.core.wire.messages import VoterDigest
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.finding import Finding
from trex_paxos.health.fmt import count, one_line


def two_clusters(evidence: Evidence) -> Iterator[Finding]:
    """Report voters that have missed an established recovery, and still have a majority."""
    statuses = (*evidence.statuses.values(), *evidence.unseated.values())
    awake = [each for each in statuses if each.eras and not dormancy_of(each)]
    newest = max((generation_of(each.eras) for each in awake), default=0)
    # The recovered voters may not have looked yet, or may run a version that does not report it.
    old = sorted({rival for each in awake for rival in each.rivals}) or [
        f"voter {each.voter}" for each in awake if each.leader and generation_of(each.eras) < newest
    ]
    heartbeats = (each for each in evidence.reports.values() if isinstance(each, VoterDigest))
    if old:
        who = f"these voters have missed a recovery, and still serve: {one_line(', '.join(old))}"
    elif not awake and any(each.rivals for each in heartbeats):
        who = "voters from before a recovery still serve. `trex status` lists them"
    else:
        return
    yield Finding(
        "quorum", "bad", "cluster", f"two clusters have this id, because {who}",
        "They accept writes that the recovered cluster does not get, and grant the same locks. "
        "Stop them. If the recovery was a practice or a mistake, stop the recovered voters "
        "instead. See docs/troubleshooting.md#two-clusters-are-running.",
        Code.TWO_CLUSTERS, "two clusters are running",
    )  # fmt: skip


def given_up(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each saved file with slots that the recovered cluster may be missing."""
    for voter, status in {**evidence.statuses, **evidence.unseated}.items():
        for each in status.given_up:
            words = f"saved its data up to slot {count(each.slot)} in {one_line(each.file)}"
            words += " before it followed a recovery"
            if each.recovered:
                words += f", whose data ends at slot {count(each.recovered)}"
            advice = "The file may have acknowledged writes that the cluster has lost."
            if each.recovered:  # else the cluster runs a user's own machine, and has no keys
                advice += " `trex snapshot restore FILE --dry-run` shows how its keys differ."
            yield Finding(
                "snapshots", "warn", f"voter {voter}", words,
                f"{advice} See docs/recovery.md. To clear this warning, move the file out of the "
                "voter's directory.",
                Code.DATA_GIVEN_UP, "has data that a recovery lost",
            )  # fmt: skip


def lost_revocations(evidence: Evidence) -> Iterator[Finding]:
    """Name the certificates that such files have revoked, and that the cluster accepts."""
    statuses = (*evidence.statuses.values(), *evidence.unseated.values())
    files = [each for status in statuses for each in status.given_up]
    if serials := sorted({serial for each in files for serial in each.revoked}):
        yield Finding(
            "certificates", "bad", "cluster",
            "a recovery has lost the revocations of these certificates, so they are accepted "
            f"again: {one_line(', '.join(serials))}",
            "Run `trex cert revoke SERIAL` for each. Then check again, because the list may be "
            "incomplete, and only then move the voters' before-recovery files.",
            Code.REVOCATIONS_LOST, "accepts revoked certificates",
        )  # fmt: skip
