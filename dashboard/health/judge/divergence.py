"""The alarms about voters that still vote: a state differs, or some part of a voter fails.

The voters compare themselves (``core.monitoring.comparison``). This module only phrases the voters'
reports, for ``trex status``, the doctor and the dashboard alike.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.monitoring import alarms
from trex_paxos.core.wire.messages import Divergence, Status, VoterDigest
from trex_paxos.dashboard.health.rules import Cause

CHECKS: Final = {
    "voter_diverged": "replicas",
    "voters_differ": "replicas",
    "snapshots_differ": "replicas",
    "snapshot_failed": "snapshots",
    "archive_down": "archives",
    "credentials_refused": "certificates",
}
"""The heading under which ``trex doctor`` lists an alarm, by the alarm's code."""
WHY_BYTES_MAX: Final = 4000
"""Maximum length at which the error of a voter's failed snapshot is shown. Voters send less."""


def _divergence(report: Status | VoterDigest) -> Divergence | None:
    """How the reporting voter differs from other voters; None if it reports no difference.

    ``outvoted`` (a majority agrees against the voter) is cleared for a voter of an older version.
    Such a voter ignores that restoring a snapshot may cause a difference, so its flag proves
    nothing.
    """
    found = report.divergence
    return replace(found, outvoted=False) if found and found.restored is None else found


def alarms_of(reports: Mapping[int, Status | VoterDigest]) -> Iterator[tuple[int, Cause]]:
    """Yield (voter, alarm) for each voter whose state differs, or whose snapshots, archive process
    or credentials fail.

    Unlike other problems, an alarm does not keep a voter from voting. A voter gets no alarm for
    differing only from outvoted voters (those against which a majority agrees), because those
    voters are at fault.
    """
    outvoted = {v for v, each in reports.items() if (found := _divergence(each)) and found.outvoted}
    for voter, report in reports.items():
        found = _divergence(report)
        if found and (found.outvoted or not outvoted.issuperset(found.voters)):
            code, short = "voters_differ", "state differs"
            if found.only_bytes:
                code, short = "snapshots_differ", "snapshots differ"
            elif found.outvoted:
                code, short = "voter_diverged", "diverged"
            advice = alarms.divergence_advice(found, voter, report.machine)
            yield voter, Cause(code, short, alarms.divergence_words(found), advice)
        if report.snapshot_error:
            # Older voters send the text unsanitised.
            why = alarms.one_line(report.snapshot_error, WHY_BYTES_MAX)
            words = f"cannot write a snapshot: {why.rstrip('.')}"
            advice = alarms.SNAPSHOT_ADVICE.format(voter)
            yield voter, Cause("snapshot_failed", "no snapshot", words, advice)
        if report.is_archive_down:
            words = "has lost its archive process, which serves catch-up, backups and its metrics"
            advice = (
                "The voter keeps trying to start that process. If this stays, see "
                "`voter.archive.ended` in the voter's log."
            )
            yield voter, Cause("archive_down", "archive down", words, advice)
        if report.are_credentials_refused:
            words = "cannot use the files in its folder of credentials, and may not start again"
            advice = "`voter.credentials.refused` in the voter's log says what to mend."
            yield voter, Cause("credentials_refused", "credentials refused", words, advice)
