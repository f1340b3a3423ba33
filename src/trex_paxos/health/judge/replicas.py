"""Health rules for the replicated state: divergence between replicas, quotas and mixed versions.

The voters compare their states with each other (see ``core.monitoring.comparison``). The absence of
an alert does not prove that they agree, so these rules also report what has not been compared.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from trex_paxos.client.machines import machine_of_cluster
from trex_paxos.core.machine import METADATA
from trex_paxos.core.metadata.rings.specs import FEWER_TOKENS
from trex_paxos.core.metadata.state import QUOTAS
from trex_paxos.core.monitoring import alarms
from trex_paxos.core.wire.messages import ComparedSoFar, Status, VoterDigest
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import differs, listed
from trex_paxos.health.finding import HERE, Finding, Level, first_of, well
from trex_paxos.health.fmt import count
from trex_paxos.health.judge import feature_levels
from trex_paxos.version import OLDEST_PEER

QUOTA_PERCENT: Final = 80
"""From this share on, the use of a quota is a warning."""
WHY_BYTES_MAX: Final = 4000
"""Maximum length at which the error of a voter's failed snapshot is shown. Voters send less."""
TEXT_BYTES_MAX: Final = 2000
"""Maximum length at which a voter's versions, or its reason for not comparing states, are shown."""


def comparison(evidence: Evidence) -> Iterator[Finding]:
    """Report whether the states of the voters and listeners have been compared for divergence.

    A missing comparison is only a note, so that an upgrade changes no exit code.
    """
    found = gaps(evidence.statuses)
    yield from found
    names = sorted({report.name for report in evidence.listeners if report.is_uncompared})
    for name in names:
        yield Finding(
            "replicas", "note", f"listener {name}", alarms.UNCOMPARED_WORDS,
            alarms.UNCOMPARED_ADVICE, Code.NOT_COMPARED,
        )  # fmt: skip
    if names or found:
        return
    known = [each.digest.agreed for each in evidence.view.voters if each.digest is not None]
    slots = [slot for each in known if each for slot, _ in each.states]
    slots += [each.compared.states for each in evidence.statuses.values() if each.compared]
    words = "; their states have not been compared"
    if any(slots):
        words = f"; the states of a majority were last equal at slot {count(max(slots))}"
    yield well("replicas", "cluster", f"no voter reports a difference{words}")


def quotas(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each quota that is nearly used up, in the newest state that a voter reports."""
    known = [each for each in evidence.reports.values() if each.used]
    newest = max(known, key=lambda each: each.applied).used if known else ()
    for quota, used in zip(QUOTAS, newest, strict=False):
        if (percent := 100 * used // quota.limit) >= QUOTA_PERCENT:
            cure = FEWER_TOKENS if quota.name == "tokens" else "Remove what is no longer needed"
            yield Finding(
                "quotas", "warn", "cluster",
                f"the cluster has {fmt.count(used)} of at most {fmt.count(quota.limit)} "
                f"{quota.what} ({percent} %)",
                "Writes that would exceed the limit are rejected, and no setting raises it. "
                f"{cure}.",
                Code(f"quota_{quota.name}"), f"{percent} % of the limit of {quota.name} used",
            )  # fmt: skip


def versions(evidence: Evidence) -> Iterator[Finding]:
    """Yield a note if versions differ, or if a higher feature level can be used.

    The code is "versions" if the voters differ among themselves, which makes the cluster degraded,
    and "node_versions" otherwise.
    """
    if not (nodes := list(_node_versions(evidence))):
        return
    subjects: dict[str, list[str]] = {}
    for subject, version in nodes:
        subjects.setdefault(version, []).append(subject)
    words = f"{nodes[0][1]} everywhere" if len(subjects) == 1 else "an upgrade is under way"
    upgrade = feature_levels.ready({each.voter: each.status for each in evidence.replies})
    if upgrade and not evidence.health.are_disks_empty:  # a new cluster gets its level by itself
        advice = _unless_diverged(evidence.reports.values(), upgrade)
        yield Finding("versions", "note", "cluster", words, advice, Code.LEVEL_UNUSED)
    if len(subjects) < 2:
        yield well("versions", "cluster", words)
        return
    listed = "; ".join(
        f"{version}: {first_of(subjects[version])}"
        for version in sorted(subjects, key=fmt.version_order)
    )
    code, short = Code.NODE_VERSIONS, ""
    voters = Counter(version for subject, version in nodes if subject.startswith("voter "))
    if len(voters) > 1:
        several = ", ".join(f"{version} ({number})" for version, number in voters.most_common())
        code, short = Code.VERSIONS, f"voters run different versions: {several}"
    advice = "This is normal during an upgrade. Finish the upgrade."
    yield Finding(
        "versions", "note", "cluster", f"the versions differ. {listed}",
        _unless_diverged(evidence.reports.values(), advice), code, short,
    )  # fmt: skip


def _unless_diverged(reports: Iterable[Status | VoterDigest], advice: str) -> str:
    """``advice`` to continue an upgrade, or "" if the voters have diverged. An upgrade restarts
    them, which could destroy the only correct copy."""
    return "" if any(map(differs, reports)) else advice


def unsupported_versions(evidence: Evidence) -> Iterator[Finding]:
    """Warn of voters and listeners whose version is too old to work beside this one."""
    if evidence.here is None:  # the evidence may be a recording, made by a tool of that version
        return
    reported = [(f"voter {voter}", each.version) for voter, each in evidence.reports.items()]
    reported += [(f"listener {each.name}", each.version) for each in evidence.listeners]
    oldest = fmt.version_order(OLDEST_PEER)
    if old := [
        f"{subject} ({fmt.one_line(version)})"
        for subject, version in sorted(reported)
        if version and fmt.version_order(version) < oldest
    ]:
        advice = f"Upgrade these processes to {OLDEST_PEER}: see docs/operations.md."
        yield Finding(
            "versions", "warn", "cluster",
            f"older than {OLDEST_PEER}, and not supported beside this version: {first_of(old)}",
            _unless_diverged(evidence.reports.values(), advice),
            Code.VERSION_UNSUPPORTED, f"processes older than {OLDEST_PEER}",
        )  # fmt: skip


def _node_versions(evidence: Evidence) -> Iterator[tuple[str, str]]:
    if evidence.here:
        yield HERE, evidence.here.version
    last = {each.voter: each.digest for each in evidence.view.voters if each.digest}
    for voter, report in sorted({**last, **evidence.reports}.items()):
        yield f"voter {voter}", report.version
    for each in evidence.view.listeners.values():
        yield f"listener {each.report.name}", each.report.version


def voter_alarms(evidence: Evidence) -> Iterator[Finding]:
    """Report each voter whose state differs, or whose snapshots, archive or credentials fail.

    Unlike other problems, an alarm does not keep a voter from voting. A voter gets no alarm for
    differing only from outvoted voters (those against which a majority agrees), because those
    voters are at fault.
    """
    reports = evidence.reports
    outvoted = {v for v, each in reports.items() if (found := each.divergence) and found.outvoted}
    for voter, report in reports.items():
        who, found = f"voter {voter}", report.divergence
        if found and (found.outvoted or not outvoted.issuperset(found.voters)):
            code, short = Code.VOTERS_DIFFER, "state differs"
            if found.only_bytes:
                code, short = Code.SNAPSHOTS_DIFFER, "snapshots differ"
            elif found.outvoted:
                code, short = Code.VOTER_DIVERGED, "diverged"
            advice = alarms.divergence_advice(found, voter, report.machine)
            level: Level = "warn" if found.only_bytes else "bad"
            words = alarms.divergence_words(found) + _other_pythons(evidence.statuses)
            yield Finding("replicas", level, who, words, advice, code, short)
        if report.snapshot_error:
            # The text comes from the network.
            why = alarms.one_line(report.snapshot_error, WHY_BYTES_MAX)
            words = f"cannot write a snapshot: {why.rstrip('.')}"
            advice = alarms.SNAPSHOT_ADVICE.format(voter)
            yield Finding(
                "snapshots", "warn", who, words, advice, Code.SNAPSHOT_FAILED, "no snapshot"
            )
        if report.is_archive_down:
            words = "has lost its archive process, which serves catch-up, backups and its metrics"
            advice = (
                "The voter restarts that process if it can. If the problem persists, see "
                "`voter.archive.ended` in the voter's log."
            )
            yield Finding("archives", "warn", who, words, advice, Code.ARCHIVE_DOWN, "archive down")
        if report.are_credentials_refused:
            words = "cannot use the files in its folder of credentials, and may not start again"
            advice = "`voter.credentials.refused` in the voter's log says what to fix."
            code, short = Code.CREDENTIALS_REFUSED, "credentials refused"
            yield Finding("certificates", "warn", who, words, advice, code, short)


def _other_pythons(statuses: Mapping[int, Status]) -> str:
    """A sentence to append to a divergence, if the voters run a user's code and may have different
    Pythons. Such code may then give other results, as ``sum`` of floats does from 3.12 on."""
    voters: dict[str, list[int]] = {}
    for voter, each in sorted(statuses.items()):
        python = f"Python {each.python}" if each.python else f"not reported by TRex {each.version}"
        voters.setdefault(alarms.one_line(python, TEXT_BYTES_MAX), []).append(voter)
    if len(voters) < 2 or machine_of_cluster(statuses.values()) == METADATA:
        return ""
    verb = "differ" if all(each.python for each in statuses.values()) else "may differ"
    sides = "; ".join(f"{listed(ids)}: {python}" for python, ids in voters.items())
    return f". The voters' Pythons {verb}, which can change results ({sides})"


def gaps(statuses: Mapping[int, Status]) -> list[Finding]:
    """Why the states of these voters are not known to be equal at their newest slot. Empty if there
    is no such reason. While a voter reports a divergence, a comparison that is only late is left
    out."""
    compared = {voter: each.compared for voter, each in statuses.items() if each.compared}
    if lasting := [*_without_hash(statuses, compared), *_apart(statuses, compared)]:
        return lasting
    if any(each.divergence for each in statuses.values()):
        return []
    return list(_behind(statuses, compared))


def _gap(words: str, advice: str, code: Code = Code.NOT_COMPARED) -> Finding:
    return Finding("replicas", "note", "cluster", words, advice, code)


def _without_hash(
    statuses: Mapping[int, Status], compared: Mapping[int, ComparedSoFar]
) -> Iterator[Finding]:
    voters: dict[str, list[int]] = {}
    for voter, each in compared.items():
        if statuses[voter].snapshot_error:
            why = (
                "Comparing the state needs a snapshot, and none can be written. Repair that first."
            )
            voters.setdefault(why, []).append(voter)
        elif each.why_not:
            voters.setdefault(alarms.one_line(each.why_not, TEXT_BYTES_MAX), []).append(voter)
    for why, ids in voters.items():
        yield _gap(f"the state of {listed(ids)} is not compared, only the results", why)


def _apart(
    statuses: Mapping[int, Status], compared: Mapping[int, ComparedSoFar]
) -> Iterator[Finding]:
    """One sentence for each set of voters whose states cannot be compared with those of the same
    other voters."""
    sides: dict[tuple[int, ...], list[int]] = {}
    for voter, each in sorted(compared.items()):
        if each.apart:
            sides.setdefault(each.apart, []).append(voter)
    for others, voters in sides.items():
        if list(others) < voters and sides.get(tuple(voters)) == list(others):
            continue  # already reported for the other side
        what = "results and states" if compared[voters[0]].results_apart else "states"
        yield _gap(
            f"the {what} of {listed(voters)} are not compared with those of {listed(others)}: "
            + _other_versions(compared, sorted([*voters, *others])),
            _unless_diverged(
                statuses.values(),
                "A difference between them may go undetected. This is fine during an upgrade. "
                "Finish it, so that all voters run the same versions.",
            ),
        )


def _other_versions(compared: Mapping[int, ComparedSoFar], voters: list[int]) -> str:
    versions = {voter: set(compared[voter].versions) for voter in voters if voter in compared}
    common = set.intersection(*versions.values())
    having: dict[str, list[int]] = {}
    for voter, each in versions.items():
        if own := ", ".join(sorted(each - common)):
            having.setdefault(alarms.one_line(own, TEXT_BYTES_MAX), []).append(voter)
    if not having:
        return "they run different versions of the service's class or of TRex"
    each_side = "; ".join(f"{own} at {listed(ids)}" for own, ids in having.items())
    return f"their snapshots depend on versions that differ ({each_side})"


def _behind(
    statuses: Mapping[int, Status], compared: Mapping[int, ComparedSoFar]
) -> Iterator[Finding]:
    behind = [voter for voter, each in compared.items() if each.states < statuses[voter].applied]
    if behind:
        slot = min(compared[voter].states for voter in behind)
        when = f"after slot {slot:,}" if slot else "yet"
        # The built-in machine runs no user code, so there a late comparison is no news.
        is_built_in = machine_of_cluster(statuses.values()) == METADATA
        yield _gap(
            f"the state of {listed(behind)} has not been compared with a majority {when}",
            "Voters compare their states automatically, and do so sooner when writes pause. To do "
            "it now, pause the writes and run `trex snapshot --voter N` for each voter.",
            Code.UNCHECKED if is_built_in else Code.NOT_COMPARED,
        )
