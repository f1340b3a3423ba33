"""The output of ``trex status``: table rows, sentences and JSON, built from the voters'
statuses."""

from __future__ import annotations

import ssl
from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet

import msgspec

from trex_paxos.core.addresses import with_port
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.core.machine import METADATA
from trex_paxos.core.monitoring import alarms
from trex_paxos.core.monitoring.certificates import first_to_end, is_reported_due
from trex_paxos.core.monitoring.vitals import ETCD_TROUBLES, EtcdState
from trex_paxos.core.request_errors import Unauthorized, Unavailable
from trex_paxos.core.wire.messages import Eras, Status
from trex_paxos.dashboard.fmt import age, plain, size
from trex_paxos.dashboard.health import (
    certificates,
    divergence,
    feature_levels,
    listener_faults,
    member_troubles,
    rules,
    uncompared,
)
from trex_paxos.dashboard.health.finding import Finding
from trex_paxos.dashboard.health.rules import Cause, Health
from trex_paxos.runtime.credentials import Credentials, TlsFault, tls_fault
from trex_paxos.voters.machines import how_to_start, in_words, machine_of, machine_of_cluster


def judge(
    config: ClusterConfig,
    found: Mapping[int, Status | Unavailable],
    revoked: AbstractSet[int] = frozenset(),
) -> Health:
    """Judge the cluster by the statuses of all voters. ``revoked`` are the voters whose
    certificates were revoked."""
    newest = max((each.fixed for each in found.values() if isinstance(each, Status)), default=0)
    known = [
        rules.from_status(each, newest, config.journal.free_bytes_min)
        if isinstance(each, Status)
        else rules.from_error(voter, why_silent(voter, each), silence_of(each))
        for voter, each in found.items()
    ]
    return rules.judge(rules.with_revoked(known, revoked))


def silence_of(error: Exception) -> rules.Silence:
    """Why a voter did not answer, judged by the connection error that caused ``error``."""
    cause = error.__cause__ or error.__context__
    while cause is not None and not isinstance(cause, OSError | Unavailable):
        cause = cause.__cause__
    if isinstance(cause, ssl.SSLCertVerificationError) and tls_fault(cause) is TlsFault.EXPIRED:
        return "expired"
    return "refused" if isinstance(cause, ConnectionRefusedError) else "unknown"


def why_silent(voter: int, error: Exception) -> str:
    """Why a voter did not answer, to follow "voter 3 ": the first sentence of the error."""
    reason = str(error).removeprefix(f"voter {voter}").lstrip(": ")
    return reason.partition("\n")[0].partition(". ")[0]


def raise_if_untrusted(found: Mapping[int, Status | Unavailable], held: Credentials) -> None:
    """Raise ``Unauthorized`` if the voters that run have hung up at the sight of ``held``, a
    certificate of another authority. They would otherwise seem to be down."""
    why = held.why_unanswered
    if not why or any(isinstance(each, Status) for each in found.values()):
        return
    for voter, error in found.items():
        if why in str(error):
            raise Unauthorized(f"voter {voter}: {why}")


def _problems(found: Mapping[int, Status | Unavailable], judged: Health) -> dict[int, list[Cause]]:
    """For each voter: the reasons why it does not count towards a majority, followed by its other
    faults, such as a diverged state."""
    problems = {each.voter: list(each.causes) for each in judged.voters}
    statuses = {voter: each for voter, each in found.items() if isinstance(each, Status)}
    for voter, cause in divergence.alarms_of(statuses):
        problems[voter].append(cause)
    return problems


def status_rows(
    config: ClusterConfig, found: Mapping[int, Status | Unavailable], judged: Health
) -> list[dict[str, object]]:
    """One table row for each voter. Problems are in the first column after the voter's id."""
    heard, problems = _heard(found, judged.leader), _problems(found, judged)
    rows: list[dict[str, object]] = []
    for each in judged.voters:
        voter, status = each.voter, found[each.voter]
        entry = config.voter(voter)
        row: dict[str, object] = {
            "voter": voter,
            "problem": ", ".join(cause.short for cause in problems[voter]) or None,
            "address": with_port(entry.host, entry.client_port),
        }
        learns = any(cause.code == "voter_learns" for cause in each.causes)
        if isinstance(status, Status):
            row |= {
                "role": rules.LEARNER if learns else status.role,
                "promised": str(status.promised),
                "accepted": status.last_accepted,
                "committed": status.fixed,
                "applied": status.applied,
                "journal": size(status.journal_bytes),
                "fsync p50/p99": f"{status.fsync_p50_us or '-'}/{status.fsync_p99_us or '-'} µs",
            }
        else:
            row |= {"role": "silent"} | dict.fromkeys(
                ("promised", "accepted", "committed", "applied", "journal", "fsync p50/p99")
            )
        heard_now = "now" if voter == judged.leader else heard.get(voter)
        row |= {"last heard": heard_now, "may stop": "yes" if each.may_stop else "no"}
        rows.append(row)
    if not any(problems.values()):
        for row in rows:
            del row["problem"]
    return rows


def status_words(found: Mapping[int, Status | Unavailable], judged: Health) -> list[str]:
    """The paragraphs below the table: the leader and whether writes succeed, each problem with its
    advice, and which voter may be stopped."""
    leads = ""
    if judged.leader:
        leads = f"Voter {judged.leader} leads since ballot {judged.ballot}. "
    if judged.writes:
        writes = "Writes succeed."
    elif judged.writes is None and judged.leader:
        writes = f"It is not certain that writes succeed: {judged.why}."
    elif judged.writes is None:
        writes = f"It is unknown whether writes succeed: {judged.why}."
    else:
        writes = f"Writes fail: {judged.why}. Nothing that was committed is lost."
    lines = [leads + writes]
    for voter, causes in _problems(found, judged).items():
        lines += [f"Voter {voter} {cause.words}. {cause.advice}" for cause in causes]
    lines += [f"The {each.subject} {each.words}. {each.advice}" for each in ring_troubles(found)]
    lines += _overloaded(found)
    lines += _machine(found)
    lines += [f"Warning from {voters}: {text}" for text, voters in service_warnings(found).items()]
    lines += _uncompared(found)
    lines += _differing_listeners(found)
    lines += _down_ports(found)
    lines += _faulty_listeners(found)
    lines += [f"{cut[0].upper()}{cut[1:]}. {rules.REPAIR_CUT}" for cut in judged.cuts]
    lines += coming(eras_of(found))
    lines += _expiring(found)
    lines += filter(None, [feature_levels.ready(found)])
    return [*lines, judged.advice]


def ring_troubles(found: Mapping[int, Status | Unavailable]) -> Iterator[Finding]:
    """What the voters report of the rings of ordinary members."""
    return member_troubles.findings([each for each in found.values() if isinstance(each, Status)])


def eras_of(found: Mapping[int, Status] | Mapping[int, Status | Unavailable]) -> Eras | None:
    """The voter sets that the most up-to-date voter reports.

    None if no voter reports any, as with older versions.
    """
    known = [each for each in found.values() if isinstance(each, Status) and each.eras is not None]
    return max(known, key=lambda each: each.fixed).eras if known else None


def coming(eras: Eras | None) -> Iterator[str]:
    """A sentence about the change of voters that is under way, if there is one."""
    if eras is not None and eras.coming is not None:
        voters = rules.listed(eras.coming.voters)
        yield f"The voters are being changed: from slot {eras.coming.first:,} on {voters} vote."


def _overloaded(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    for voter, each in found.items():
        if isinstance(each, Status) and (overload := each.overload):
            words, advice = alarms.overload_words(overload), alarms.overload_advice(overload)
            yield f"Voter {voter} {words}. {advice}"


def _machine(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    """Sentences on the cluster's state machine, and on each voter that must be started with it.

    The built-in machine is mentioned only if a voter runs another machine.
    """
    name = machine_of_cluster(each for each in found.values() if isinstance(each, Status))
    is_special = name not in ("", METADATA)
    if is_special:
        yield f"The cluster runs {in_words(name)}."
    for voter, each in found.items():
        start = how_to_start(name, voter)
        if not isinstance(each, Status):
            if is_special:
                yield f"If voter {voter} is stopped, start it with {start}."
        elif (its := machine_of(each)) not in ("", name):
            yield f"Voter {voter} runs {in_words(its)} instead. Restart it with {start}."


def service_warnings(
    found: Mapping[int, Status] | Mapping[int, Status | Unavailable],
) -> dict[str, str]:
    """Each warning about the service's class, with the voters that report it: "voters 1 and 2"."""
    voters: dict[str, list[int]] = {}
    for voter, each in found.items():
        for text in each.service_warnings if isinstance(each, Status) else ():
            voters.setdefault(text, []).append(voter)
    return {text: rules.listed(ids) for text, ids in voters.items()}


def _uncompared(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    """Sentences on voters whose states have not been compared for divergence.

    With the built-in state machine, which runs no user code, a comparison that is only late is left
    to ``trex doctor``.
    """
    statuses = {voter: each for voter, each in found.items() if isinstance(each, Status)}
    is_built_in = machine_of_cluster(statuses.values()) == METADATA
    for gap in uncompared.gaps(statuses):
        if gap.is_lasting or not is_built_in:
            yield f"{gap.words[0].upper()}{gap.words[1:]}. {gap.advice}"


def _differing_listeners(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    """A sentence for each listener that has reported a divergence to a voter."""
    statuses = [each for each in found.values() if isinstance(each, Status)]
    differing = dict(pair for each in statuses for pair in each.differing_listeners)
    for name, since in sorted(differing.items()):
        yield f"Listener {name} {alarms.listener_words(since)}. {alarms.LISTENER_ADVICE}"


def _faulty_listeners(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    """A sentence for each fault of a listener, as the voters have heard."""
    statuses = [each for each in found.values() if isinstance(each, Status)]
    for each in listener_faults.in_statuses(statuses):
        subject = each.subject
        yield f"{subject[0].upper()}{subject[1:]} {each.words}. {each.advice}"


def _down_ports(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    """A sentence for each port of a listener whose process is down, as the voters have heard."""
    statuses = [each for each in found.values() if isinstance(each, Status)]
    words, advice = ETCD_TROUBLES[EtcdState.SILENT]
    for name, port in sorted({pair for each in statuses for pair in each.down_ports}):
        child = "etcd endpoint" if port == "etcd" else "HTTP service"
        yield f"Listener {name} has an {child} that {words}. {advice}"


def _expiring(found: Mapping[int, Status | Unavailable]) -> Iterator[str]:
    """A sentence for each certificate that expires soon, by the clocks of the voters."""
    for voter, each in found.items():
        if not isinstance(each, Status):
            continue
        left_s, now_s = rules.certificate_left_s(each) or 0, each.time_ms // 1_000
        if left_s > 0 and is_reported_due(each.certificate_until_s, each.is_certificate_due, now_s):
            left = age(left_s * 1_000)
            yield f"The certificate of voter {voter} ends in {left}. {rules.RENEW}"
    statuses = [each for each in found.values() if isinstance(each, Status)]
    now_ms = max((each.time_ms for each in statuses), default=0)
    for ending in first_to_end(certificates.named_by(statuses)):
        subject, text, advice = certificates.words_for(ending, now_ms)
        yield f"{subject[0].upper()}{subject[1:]} {text}. {advice}"


def status_json(
    found: Mapping[int, Status | Unavailable], judged: Health
) -> list[dict[str, object]]:
    """One JSON object for each voter: the voter's status, or ``error`` if there was no answer.

    ``problems`` has the codes of the causes that keep the voter from counting towards a majority,
    and the codes of the alarms about the voter's state.
    """
    objects: list[dict[str, object]] = []
    problems = _problems(found, judged)
    for voter, each in found.items():
        seen = judged.voter(voter)
        common: dict[str, object] = {
            "leads": voter == judged.leader,
            "may_stop": seen.may_stop,
            "writes": judged.writes,
            "problems": [cause.code for cause in problems[voter]],
        }
        if isinstance(each, Status):
            fields = msgspec.structs.asdict(each)
            del fields["id"], fields["grant"]  # these are about the request, not the voter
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
                "ending_certificates": plain(each.ending_certificates),
                "listener_faults": [plain(fault) for fault in each.listener_faults],
                "member_troubles": plain(each.member_troubles),
                "differing_listeners": dict(each.differing_listeners),
            }
            objects.append(fields | common)
        else:
            objects.append({"voter": voter, "role": "silent", "error": str(each)} | common)
    return objects


def _heard(found: Mapping[int, Status | Unavailable], leader: int) -> dict[int, str]:
    """How long ago the leader last heard from each voter, as text. A voter that was never heard
    from is left out.

    Without a leader (0), the latest contact of any other voter counts.
    """
    ages: dict[int, int] = {}
    for voter, each in found.items():
        if isinstance(each, Status) and leader in (0, voter):
            for peer in each.peers:
                if peer.heard_ms >= 0:
                    ages[peer.voter] = min(ages.get(peer.voter, peer.heard_ms), peer.heard_ms)
    return {voter: age(age_ms) for voter, age_ms in ages.items()}
