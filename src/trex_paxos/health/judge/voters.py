"""Health rules for individual voters: whether each one responds, counts towards a majority, and
keeps up with the log.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from trex_paxos.client.machines import how_to_start, in_words, machine_of_cluster
from trex_paxos.core.monitoring import alarms
from trex_paxos.core.monitoring.vitals import BEHIND_SLOTS
from trex_paxos.core.wire.messages import Eras
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.evidence.heard import Heard, awaited_ms, silent_after_ms
from trex_paxos.health.evidence.heartbeats import is_waking
from trex_paxos.health.evidence.known_causes import eras_of
from trex_paxos.health.evidence.majority import (
    FULL_LINK_ADVICE,
    RENEW,
    REPAIR_CUT,
    Health,
    listed,
    silence_advice,
    unreachable_causes,
)
from trex_paxos.health.evidence.reply import Reply
from trex_paxos.health.finding import Finding, Level, unchecked, well
from trex_paxos.health.fmt import age, behind, count, plural
from trex_paxos.health.judge.stream import ARCHIVE_CAUSES, NOT_ALLOWED

TCP_MS_MAX: Final = 300
"""A voter that takes longer than this to send its status is reported as slow."""
START: Final = (
    "Check that its machine is up, and read the end of its log. If it has stopped, start the voter "
    "with {}, or with its systemd unit. If it runs, check its host and listen_host, and the "
    "network."
)
_LEVELS_OF: Final[dict[Code, Level]] = {
    Code.DISK_FULL: "bad",
    Code.DISK_STALLED: "bad",
    Code.ROLLED_BACK: "bad",
    Code.CERTIFICATE_ENDED: "bad",
    Code.VOTER_STARTING: "note",
}
"""The severity of a voter's problem, by the problem's code. The default is a warning."""
_CHECKS_OF: Final = {
    Code.VOTER_BEHIND: "lag of voters",
    Code.DISK_FULL: "disk room",
    Code.DISK_STALLED: "disk speed",
    Code.CERTIFICATE_ENDED: "certificates",
    Code.CERTIFICATE_REVOKED: "certificates",
}
"""The heading under which ``trex doctor`` lists a voter's problem, by the problem's code. The
default is "voters"."""


def answers(evidence: Evidence) -> Iterator[Finding]:
    """Compare the replies over TCP with the heartbeats, to tell a dead voter from a closed port."""
    if evidence.reception is None:
        return
    heard = set(evidence.heard)
    is_deaf = evidence.no_stream or (evidence.reception.key_trouble and not heard)
    for reply in evidence.replies:
        where = reply.address
        subject = f"voter {reply.voter}"
        clue = evidence.known_causes.clue_to_silence(reply.voter)
        if reply.status is not None:
            if reply.took_ms > TCP_MS_MAX and not reply.status.relayed_by:  # it waited first
                yield Finding(
                    "voters", "warn", subject,
                    f"it takes {age(reply.took_ms)} to answer at {where}",
                    "The voter may be overloaded, or its link may be full or slow. Check its load "
                    f"and its traffic. {FULL_LINK_ADVICE}",
                    Code.VOTER_SLOW, "slow to answer",
                )  # fmt: skip
        elif reply.voter in heard:
            code, short = Code.VOTER_UNREACHABLE, "does not answer"
            if evidence.health.voter(reply.voter).is_silent:
                code, short = Code.VOTER_SILENT, "silent"
            yield Finding(
                "voters", "warn", subject,
                f"it sends heartbeats, but does not answer at {where}: {reply.why}"
                if reply.voter in evidence.heard_now
                else f"it stopped a moment ago, and does not answer at {where}: {reply.why}",
                clue + _open(evidence, reply),
                code, short,
            )  # fmt: skip
        else:
            yield Finding(
                "voters", "warn", subject,
                f"it does not answer at {where} ({reply.why})"
                + ("" if is_deaf else " and sends no heartbeats"),
                clue + _start(evidence, reply),
                Code.VOTER_SILENT, "silent",
            )  # fmt: skip
    answered = evidence.statuses
    if len(answered) == len(evidence.replies):
        slowest = max((each.took_ms for each in evidence.replies), default=0)
        yield well(
            "voters", "cluster",
            f"{len(answered)} of {plural(len(evidence.replies), 'voter')} answer over TCP, the "
            f"slowest after {age(slowest)}",
        )  # fmt: skip
    elif not answered and not heard:
        advice = (
            "They may all be down, this machine may be disconnected, or its cluster file may be "
            "outdated. Try from another machine."
        )
        if any(each.silence not in ("refused", "unknown") for each in evidence.replies):
            advice = "A connection was accepted but then failed. See the advice for each voter."
        yield Finding(
            "voters", "bad", "cluster", "no voter answers, and none sends heartbeats", advice,
            Code.NO_VOTER, "no voter answers",
        )  # fmt: skip


def _start(evidence: Evidence, reply: Reply) -> str:
    """What to do about a voter that neither answers nor sends heartbeats."""
    voter = reply.voter
    if reply.silence == "expired":
        return RENEW
    if advice := silence_advice(reply.silence, is_heard=evidence.health.voter(voter).is_heard):
        return advice
    machine = machine_of_cluster(evidence.statuses.values()) or evidence.machine
    return START.format(how_to_start(machine, voter)) + evidence.health.if_lost(voter)


def _open(evidence: Evidence, reply: Reply) -> str:
    """What to do about a voter that sends heartbeats and does not answer over TCP."""
    if reply.voter not in evidence.heard_now:
        return _start(evidence, reply)
    if reply.silence != "expired":
        return silence_advice(reply.silence, is_heard=False) or unreachable_causes(reply.silence)
    report = evidence.reports.get(reply.voter)
    reported = report and report.certificate_until_s
    return "" if reported else RENEW  # else the certificate check advises


def causes(evidence: Evidence) -> Iterator[Finding]:
    """Say why a voter does not count towards a majority."""
    view, judged = evidence.view, evidence.health
    left = _what_is_left(judged)
    for voter in judged.voters:
        name = f"voter {voter.voter}"
        for cause in voter.causes:
            if cause.code == Code.VOTER_SILENT and (is_waking(view) or _is_new(view, voter.voter)):
                continue
            level = _LEVELS_OF.get(cause.code, "warn")
            advice = f"{cause.advice} {left}" if left and level != "note" else cause.advice
            advice = _by_known_cause(evidence, voter.voter, cause.code, advice)
            check = _CHECKS_OF.get(cause.code, "voters")
            yield Finding(check, level, name, cause.words, advice, cause.code, cause.short)


def _by_known_cause(evidence: Evidence, voter: int, code: Code, usual: str) -> str:
    """The advice for a voter's problem: the ``usual`` one, unless the evidence shows the cause."""
    known = evidence.known_causes
    match code:
        case Code.VOTER_MISSED | Code.VOTER_ALONE | Code.ONE_WAY | Code.VOTER_ISOLATED:
            return known.of_cut_link(voter) or usual
        case Code.VOTER_SILENT if voter in evidence.statuses:
            return known.of_missing_heartbeats(voter) or usual
        case Code.VOTER_SILENT:
            return known.clue_to_silence(voter) + usual
        case Code.CERTIFICATE_ENDED:
            return known.clue_to_expiry(voter) + usual
        case _:
            return usual


def _is_new(view: Heard, voter_id: int) -> bool:
    """True if it is too early to expect the voter's first heartbeat."""
    if (voter := view.voter(voter_id)) is None:
        return False
    unheard_ms = view.now_ms - awaited_ms(view, voter)
    return voter.heard_ms is None and unheard_ms <= silent_after_ms(voter)


def _what_is_left(judged: Health) -> str:
    if judged.state == "unknown" or judged.is_majority_lost or judged.awaits_add:
        return ""
    if not judged.has_majority or judged.are_disks_empty:
        return "No write succeeds until more voters are healthy."
    if judged.leader == 0 or judged.writes is False:
        return "Nothing is lost, but no write succeeds until more voters are healthy."
    if judged.can_lose:
        return f"Nothing is lost, and the cluster can lose {plural(judged.can_lose, 'more voter')}."
    return "Nothing is lost, but the cluster can lose no more voters: repair this first."


def links(evidence: Evidence) -> Iterator[Finding]:
    """Name the followers that cannot reach each other."""
    for cut in evidence.health.cuts:
        advice = evidence.known_causes.of_cut_link() or REPAIR_CUT
        yield Finding("voters", "warn", "cluster", cut, advice, Code.LINK_CUT)


def change(evidence: Evidence) -> Iterator[Finding]:
    """Note a change of voters that is under way."""
    for words in coming(eras_of(evidence.awake)):
        yield Finding("voters", "note", "cluster", words, "", Code.VOTERS_CHANGE)


def coming(eras: Eras | None) -> Iterator[str]:
    """A sentence about the change of voters that is under way, if any, without a full stop."""
    if eras is not None and eras.coming is not None:
        voters = listed(eras.coming.voters)
        yield f"The voters are being changed: from slot {eras.coming.first:,} on {voters} vote"


def machines(evidence: Evidence) -> Iterator[Finding]:
    """Name each voter that runs another state machine than the cluster."""
    name = machine_of_cluster(evidence.statuses.values())
    for voter, status in evidence.statuses.items():
        if (its := status.machine) not in ("", name):
            words = f"runs {in_words(its)} instead"
            advice = f"Restart it with {how_to_start(name, voter)}."
            yield Finding("voters", "note", f"voter {voter}", words, advice, Code.OTHER_MACHINE)


def archives(evidence: Evidence) -> Iterator[Finding]:
    """Name each archive that did not answer."""
    if evidence.reception is None:
        return
    if evidence.no_stream:
        yield unchecked("archives", "here", NOT_ALLOWED)
        return
    for reply in evidence.replies:
        # An archive that the voter reports as down has an alarm of its own.
        if reply.archive and not (reply.status and reply.status.is_archive_down):
            yield Finding(
                "archives", "warn", f"voter {reply.voter}",
                f"its archive does not answer {reply.archive}",
                evidence.known_causes.of_unverified_data(reply.voter)
                or "Voters and listeners that are behind download missing slots from this port. "
                f"Any voter's archive will do. {ARCHIVE_CAUSES}",
                Code.ARCHIVE_SILENT, "archive does not answer",
            )  # fmt: skip
    answered = sum(not each.archive for each in evidence.replies if each.voter in evidence.awake)
    if answered:
        yield well("archives", "cluster", f"{plural(answered, 'archive')} answered")
    elif not evidence.statuses:
        yield unchecked("archives", "cluster", "not checked: no voter answers")


def lag(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each voter that applies its committed slots too slowly."""
    dormant = evidence.health.dormant
    known = {voter: each for voter, each in evidence.reports.items() if voter not in dormant}
    if not known:
        why = "only dormant voters answer" if dormant else "no voter answers"
        yield unchecked("lag of voters", "cluster", f"not known: {why}")
        return
    newest = max(each.fixed for each in known.values())
    for voter, each in known.items():
        if each.fixed - each.applied > BEHIND_SLOTS:
            yield Finding(
                "lag of voters", "warn", f"voter {voter}",
                f"has applied {count(each.applied)} of {count(each.fixed)} committed slots",
                "It may be overloaded, or some commands may be slow. Check its load and its log.",
                Code.APPLIES_SLOWLY, "applies too slowly",
            )  # fmt: skip
    worst = newest - min(each.fixed for each in known.values())
    yield well(
        "lag of voters", "cluster",
        f"committed up to slot {count(newest)}; the slowest voter is {behind(worst)}",
    )  # fmt: skip


def relays(evidence: Evidence) -> Iterator[Finding]:
    """Warn of clients that reach the leader only through other voters, which hides a fault."""
    for reply in evidence.replies:
        if (status := reply.status) is None:
            continue
        subject, where = f"voter {reply.voter}", reply.address or "its client_port"
        advice = (
            "Requests still succeed. Possible causes are packet loss, a busy machine, a firewall, "
            "a missing route, and a host name that resolves to another address. Check the "
            f"connection to {where}"
        )
        if status.relayed_by:
            yield Finding(
                "voters", "warn", subject,
                f"is reached from this machine only through voter {status.relayed_by}",
                f"{advice} from here.", Code.VOTER_RELAYED, "reached through another",
            )  # fmt: skip
        if status.relayed_clients:
            yield Finding(
                "voters", "warn", subject,
                f"is reached by {plural(status.relayed_clients, 'client')} only through other "
                "voters",
                f"{advice} from the clients' machines.", Code.CLIENTS_RELAYED, "relayed clients",
            )  # fmt: skip


def leases(evidence: Evidence) -> Iterator[Finding]:
    """Warn of leases that have lasted much longer than their time to live."""
    for voter, status in {**evidence.reports, **evidence.statuses}.items():
        if status.late_leases:
            words = f"{alarms.LATE_LEASE_WORDS} ({count(status.late_leases)} in the last 5 minutes)"
            advice = alarms.LATE_LEASE_ADVICE
            yield Finding(
                "leases", "warn", f"voter {voter}", words, advice, Code.LEASES_LATE, "late leases"
            )


def crowds(evidence: Evidence) -> Iterator[Finding]:
    """Report each voter to which a fleet is connecting. At a follower, that is a part of every
    restart, and delays nothing. Also report a leader that waits for late holders."""
    for voter, status in evidence.reports.items():
        if status.has_late_holders and status.role == "leader":
            yield Finding(
                "leases", "warn", f"voter {voter}",
                "keeps expired leases while delayed clients reconnect, so a dead client's lease "
                "or lock may end up to 60 s late",
                "This is normal after a network outage, and clears automatically. If it recurs, "
                "check the leader's CPU load and the clients' network, or use longer leases.",
                Code.HOLDERS_LATE, "late holders",
            )  # fmt: skip
        if not status.is_crowded:
            continue
        words, leads = "has hundreds of clients waiting to connect", status.role == "leader"
        if leads:
            words += ", so a dead client's lease or lock may end up to 60 s late"
        yield Finding(
            "load", "warn" if leads else "note", f"voter {voter}", words,
            "This is normal after a restart or a network outage. Do not stop any voter until it "
            "is over. If it lasts, see who connects to its client_port: run `ss -tn` on its "
            "machine.",
            Code.VOTER_CROWDED, "clients connecting",
        )  # fmt: skip


def load(evidence: Evidence) -> Iterator[Finding]:
    """Warn of each voter that refuses or puts off work."""
    for voter, status in {**evidence.reports, **evidence.statuses}.items():
        if found := status.overload:
            words, advice = alarms.overload_words(found), alarms.overload_advice(found)
            yield Finding(
                "load", "warn", f"voter {voter}", words, advice, Code.VOTER_OVERLOADED, "overloaded"
            )
