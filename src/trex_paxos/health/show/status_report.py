"""The output of ``trex status``: table rows, sentences and JSON."""

from __future__ import annotations

from collections.abc import Iterator, Mapping

import msgspec

from trex_paxos.client.machines import how_to_start, in_words, machine_of_cluster
from trex_paxos.core.machine import METADATA
from trex_paxos.core.wire.messages import Status
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.majority import DORMANT, LEARNER, Cause
from trex_paxos.health.finding import Finding
from trex_paxos.health.fmt import age, plain, size
from trex_paxos.health.judge import recovery, replicas
from trex_paxos.health.judge.rules import apply_rules
from trex_paxos.health.judge.verdict import WRITES_FAIL, noteworthy


def _problems(evidence: Evidence) -> dict[int, list[Cause | Finding]]:
    """For each voter: the reasons why it does not count towards a majority, followed by its other
    faults, such as a diverged state."""
    alarms = [*replicas.voter_alarms(evidence), *recovery.given_up(evidence)]
    return {
        each.voter: [*each.causes, *(one for one in alarms if one.subject == f"voter {each.voter}")]
        for each in evidence.health.voters
    }


def status_rows(evidence: Evidence) -> list[dict[str, object]]:
    """One table row for each voter. Problems are in the first column after the voter's id."""
    judged = evidence.health
    heard, problems = _heard(evidence.statuses, judged.leader), _problems(evidence)
    rows: list[dict[str, object]] = []
    for reply in evidence.replies:
        voter, status, each = reply.voter, reply.status, judged.voter(reply.voter)
        row: dict[str, object] = {
            "voter": voter,
            "problem": ", ".join(cause.short for cause in problems[voter]) or None,
            "address": reply.address,
        }
        learns = any(cause.code == Code.VOTER_LEARNS for cause in each.causes)
        if isinstance(status, Status) and voter not in judged.dormant:
            row |= {
                "role": LEARNER if learns else status.role,
                "promised": str(status.promised),
                "accepted": status.last_accepted,
                "committed": status.fixed,
                "applied": status.applied,
                "journal": size(status.journal_bytes),
                "fsync p50/p99": f"{status.fsync_p50_us or '-'}/{status.fsync_p99_us or '-'} µs",
            }
        else:
            row |= {"role": DORMANT if status else "silent"} | dict.fromkeys(
                ("promised", "accepted", "committed", "applied", "journal", "fsync p50/p99")
            )
        heard_now = "now" if voter == judged.leader else heard.get(voter)
        row |= {"last heard": heard_now, "may stop": "yes" if each.may_stop else "no"}
        rows.append(row)
    if not any(problems.values()):
        for row in rows:
            del row["problem"]
    return rows


def status_words(evidence: Evidence) -> list[str]:
    """The paragraphs below the table: the leader and whether writes succeed, each problem with its
    advice, and which voter may be stopped. A second cluster or a failed store comes first."""
    judged, leads, are_two = evidence.health, "", any(recovery.two_clusters(evidence))
    if judged.leader:
        leads = f"Voter {judged.leader} leads since ballot {judged.ballot}. "
    if judged.writes:
        writes = "Writes succeed."
    elif judged.writes is None and judged.leader:
        writes = f"It is not certain that writes succeed: {judged.why}."
    elif judged.writes is None:
        writes = f"It is unknown whether writes succeed: {judged.why}."
    elif judged.is_majority_lost or judged.awaits_add or judged.are_disks_empty or are_two:
        writes = f"Writes fail: {judged.why}."
    else:
        unseen = not judged.has_majority and any(each.is_silent for each in judged.voters)
        condition = ", if the silent voters' disks are intact" if unseen else ""
        writes = f"Writes fail: {judged.why}. Nothing that was committed is lost{condition}."
    urgent, others = [], []
    for each in noteworthy(apply_rules(evidence)):
        if each.code == Code.TWO_CLUSTERS or (each.check == "rings" and evidence.stores.is_bad):
            urgent.append(_sentence(each))
        elif each.code not in WRITES_FAIL:
            others.append(_sentence(each))
    advice = [] if are_two else [judged.advice]
    return [*urgent, leads + writes, *_machine(evidence), *others, *advice]


def is_well(evidence: Evidence) -> bool:
    """True if the voters and all rings serve, and no second cluster does."""
    if any(recovery.two_clusters(evidence)):
        return False
    levels = (each.level for each in apply_rules(evidence) if each.check == "members")
    return evidence.health.serves and not evidence.stores.is_bad and "bad" not in levels


def _sentence(finding: Finding) -> str:
    text = finding.words.removesuffix(".")
    if finding.subject not in ("cluster", "here"):
        article = "the " if finding.check in ("rings", "members") else ""
        text = f"{article}{finding.subject} {text}"
    return f"{text[0].upper()}{text[1:]}. {finding.advice}".rstrip()


def _machine(evidence: Evidence) -> Iterator[str]:
    """Sentences on a state machine that is not the built-in one, and how to start its voters."""
    name = machine_of_cluster(evidence.statuses.values())
    if name not in ("", METADATA):
        yield f"The cluster runs {in_words(name)}."
        for voter in (each.voter for each in evidence.replies if each.status is None):
            yield f"If voter {voter} is stopped, start it with {how_to_start(name, voter)}."


def status_json(evidence: Evidence) -> list[dict[str, object]]:
    """One JSON object for each voter: the voter's status, or ``error`` if there was no answer.

    ``problems`` has the codes of the causes that keep the voter from counting towards a majority,
    and the codes of the alarms about the voter's state.
    The help of ``trex status`` lists the causes.

    ``writes`` is only about the voters. ``rings`` lists each ring of nodes with its ``ring``,
    ``state`` (healthy, degraded, unwritable or unreadable) and ``why``, or is null if the rings
    could not be read.
    """
    objects: list[dict[str, object]] = []
    judged, problems = evidence.health, _problems(evidence)
    for reply in evidence.replies:
        voter, each = reply.voter, reply.status
        seen = judged.voter(voter)
        common: dict[str, object] = {
            "leads": voter == judged.leader,
            "may_stop": seen.may_stop,
            "writes": judged.writes,
            "problems": [cause.code for cause in problems[voter]],
            "rings": evidence.stores.as_json(),
        }
        if isinstance(each, Status):
            fields = msgspec.structs.asdict(each)
            # These are about the request, not the voter.
            del fields["id"], fields["grant"], fields["has_few_askers"]
            fields |= {
                "chain": each.chain.hex(),
                "incarnation": f"{each.incarnation:016x}",
                "ballot": str(each.ballot),
                "promised": str(each.promised),
                "peers": [msgspec.structs.asdict(peer) for peer in each.peers],
                "eras": plain(each.eras),
                "seat": plain(each.seat),
                "divergence": plain(each.divergence),
                "compared": plain(each.compared),
                "waits": plain(each.waits),
                "overload": plain(each.overload),
                "overflow": plain(each.overflow),
                "ending_certificates": plain(each.ending_certificates),
                "listener_faults": [plain(fault) for fault in each.listener_faults],
                "member_troubles": plain(each.member_troubles),
                "dormancy": plain(each.dormancy),
                "given_up": plain(each.given_up),
                "differing_listeners": dict(each.differing_listeners),
            }
            objects.append(fields | common)
        else:
            objects.append({"voter": voter, "role": "silent", "error": reply.error} | common)
    return objects


def _heard(found: Mapping[int, Status], leader: int) -> dict[int, str]:
    """How long ago the leader last heard from each voter, as text. A voter that was never heard
    from is left out.

    Without a leader (0), the latest contact of any other voter counts.
    """
    ages: dict[int, int] = {}
    for voter, each in found.items():
        if leader in (0, voter):
            for peer in each.peers:
                if peer.heard_ms >= 0:
                    ages[peer.voter] = min(ages.get(peer.voter, peer.heard_ms), peer.heard_ms)
    return {voter: age(age_ms) for voter, age_ms in ages.items()}
