"""Health rules for the voters as a group: whether they have a quorum and a working leader, and how
often they lose it.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from trex_paxos.core.wire.messages import Ballot
from trex_paxos.health import fmt
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence, Report
from trex_paxos.health.evidence.heard import Heard, Span
from trex_paxos.health.evidence.heartbeats import claimants, heard_now
from trex_paxos.health.evidence.majority import (
    FULL_LINK_ADVICE,
    QUORUM_LATE_MS,
    Health,
    listed,
)
from trex_paxos.health.finding import Finding, well
from trex_paxos.health.fmt import age, plural

ELECTIONS_MS: Final = 600_000
"""The period over which losses of the leader are counted."""
LEADERS_OFTEN: Final = 4
"""This many lost leaders within ELECTIONS_MS are too many.

One loss is normal, and two can result from a failed start.
"""
STUCK_MS: Final = 1_000
"""Proposed slots that are not committed after this time are stuck. Commits take far less."""


def quorum(evidence: Evidence) -> Iterator[Finding]:
    """Say whether writes succeed, and how many voters may fail."""
    judged = evidence.health
    fit = sum(each.counts for each in judged.voters)
    words = (
        f"{fit} of {plural(len(judged.voters), 'voter')} {'counts' if fit == 1 else 'count'} "
        f"towards a majority, {judged.majority} {'is' if judged.majority == 1 else 'are'} needed"
    )
    if judged.writes is None and judged.leader == 0:
        yield Finding(
            "quorum", "bad", "cluster", f"it is unknown whether writes succeed: {judged.why}",
            judged.advice,
            Code.WRITES_UNKNOWN,
        )  # fmt: skip
    elif judged.writes is False:
        code = Code.QUORUM_LATE if judged.leader else Code.NO_QUORUM
        if judged.state == "no leader":
            code = Code.WRITES_WAIT
        yield Finding(
            "quorum", "bad", "cluster", f"writes fail: {judged.why}",
            _how_to_write_again(judged),
            code, judged.why,
        )  # fmt: skip
    elif judged.can_lose == 0 and len(judged.voters) > 1:
        yield Finding(
            "quorum", "warn", "cluster", f"{words}: the cluster can lose no more voters",
            "Fix the problems that are listed here.",
            Code.NO_RESERVE,
        )  # fmt: skip
    else:
        yield well("quorum", "cluster", f"{words}; {judged.can_lose} more may fail")


def _how_to_write_again(judged: Health) -> str:
    if judged.state == "disks stalled":
        return (
            "Nothing is lost. Clients' reads and leases still work. Check those disks, and do not "
            "restart any voter."
        )
    if not judged.has_majority or judged.are_disks_empty:
        return judged.advice
    if judged.is_link_full:
        return f"Nothing is lost. Write fewer or smaller values. {FULL_LINK_ADVICE}"
    return "Nothing is lost. Repair or start the voters that are named in this list."


def leader(evidence: Evidence) -> Iterator[Finding]:
    """Say who leads, or what the voters do to elect a leader."""
    judged = evidence.health
    if judged.leader:
        yield well("leader", f"voter {judged.leader}", f"leads, ballot {judged.ballot}")
        return
    if judged.writes is None:
        yield Finding(
            "leader",
            "bad",
            "cluster",
            f"it is unknown who leads: {judged.why}",
            "",
            Code.LEADER_UNKNOWN,
        )
        return
    code = Code.NO_LEADER if judged.state == "no leader" else Code.NONE_ELECTABLE
    doing = _doing(evidence.reports)
    short = f"no leader for {age(_leaderless_ms(evidence.view))}{doing}"
    advice = (
        "If a majority runs, it elects a leader within seconds. If it does not, check that the "
        "voters reach each other on their peer_port (UDP), and that every voter ran at least once "
        "since `trex-voter format`."
    )
    if judged.is_majority_lost or judged.awaits_add or judged.are_disks_empty or evidence.revoked:
        advice = ""
    if code == Code.NO_LEADER:
        advice = evidence.known_causes.of_cut_link() or advice
    yield Finding(
        "leader", "bad", "cluster",
        f"no voter leads, so writes fail{doing}",
        advice,
        code, short,
    )  # fmt: skip


def _leaderless_ms(view: Heard) -> int:
    """For how long there has been no leader."""
    ended = [each.heard_ms for each in view.voters if each.tip and each.tip.leading]
    ended += [each.to_ms for each in view.spans if each.role == "leader"]
    known = [each for each in ended if each is not None and each <= view.now_ms]
    return view.now_ms - max(max(known, default=view.since_ms), view.since_ms)


def _doing(reports: Mapping[int, Report]) -> str:
    """Describe the voters that are trying to elect a leader."""
    doing = []
    for voter, each in reports.items():
        if each.role == "candidate":
            doing.append(f"voter {voter} is a candidate under ballot {each.promised}")
        elif each.role == "polling":
            doing.append(f"voter {voter} is polling")
    return f": {', '.join(doing)}" if doing else ""


def heartbeats(evidence: Evidence) -> Iterator[Finding]:
    """Warn if the leader's heartbeats are late, have a rival, or show no progress."""
    view, judged = evidence.view, evidence.health
    old = sorted(each.voter for each in claimants(view) if each.voter != judged.leader)
    leader = view.voter(judged.leader)
    if leader is None:
        return
    if old:
        claims = "claims" if len(old) == 1 else "claim"
        yield Finding(
            "leader", "warn", "cluster",
            f"{listed(old)} still {claims} to lead, under a lower ballot than voter "
            f"{judged.leader}",
            "Nothing can be committed under the lower ballot. If this lasts for more than a "
            "second, that voter is cut off from the others: check its network.",
            Code.TWO_LEADERS,
        )  # fmt: skip
    if judged.writes is not False and judged.voter(judged.leader).is_silent:
        yield Finding(
            "leader", "warn", "cluster",
            judged.why,
            evidence.known_causes.of_missing_stream()
            or "This machine hears the other voters. The leader may have just stopped, or the "
            "fault may be in its address, its credentials, its [stream] interface or ttl, or "
            "the switches between.",
            Code.LEADER_UNHEARD,
        )  # fmt: skip
    if leader.stuck_ms is not None and heard_now(view, leader):
        reported_ms = leader.digest.waits.commit_ms if leader.digest else 0
        # The stall may have begun before the dashboard started.
        stuck_ms = max(view.now_ms - leader.stuck_ms, reported_ms)
        if stuck_ms > STUCK_MS and judged.state != "disks stalled":  # `quorum` names that cause
            yield Finding(
                "leader", "bad", "cluster",
                f"no slot has been committed for {fmt.age(stuck_ms)}, although some are proposed",
                "They have not reached the disks of a majority. Check whether the leader's link "
                "is full, and then the network and the disks of the other voters. "
                f"{FULL_LINK_ADVICE}",
                Code.STUCK, "nothing is committed",
            )  # fmt: skip
    late_ms = view.now_ms - (leader.heard_ms or 0)
    if heard_now(view, leader) and late_ms > QUORUM_LATE_MS:
        yield Finding(
            "voters", "warn", f"voter {leader.voter}",
            f"leads, but has not been heard from for {fmt.age(late_ms)}",
            "It sends ten heartbeats a second. It may have just stopped or paused, or this machine "
            "may be losing them.",
            Code.LEADER_LATE, f"not heard from for {fmt.age(late_ms)}",
        )  # fmt: skip


def elections(evidence: Evidence) -> Iterator[Finding]:
    """Warn if the cluster loses its leader too often."""
    view = evidence.view
    losses = sum(view.now_ms - each <= ELECTIONS_MS for each in _failovers_ms(view.spans))
    if losses >= LEADERS_OFTEN:
        yield Finding(
            "elections", "warn", "cluster",
            f"the voters lost their leader {losses} times in the last {age(ELECTIONS_MS)}",
            "The logs of the voters and the timeline of `trex-dash` say why. The usual causes are "
            "crashes, slow disks, full links and overloaded machines: [timing] election_ticks_min "
            "must be longer than their pauses.",
            Code.ELECTIONS,
        )  # fmt: skip
    words = f"{plural(losses, 'lost leader')} seen in the last {age(ELECTIONS_MS)}"
    yield well("elections", "cluster", words)


def _failovers_ms(spans: Iterable[Span]) -> Iterator[int]:
    """The times at which a voter replaced a lost leader.

    Such a voter polls before it becomes a candidate, which it skips in a hand-over. The first
    election of an era (a set of voters) replaces no lost leader either.
    """
    has_polled: dict[int, bool] = {}
    led: Ballot | None = None
    for span in spans:
        if span.role == "leader" and (led is None or span.ballot > led):
            if led is not None and led.era == span.ballot.era and has_polled.get(span.voter):
                yield span.from_ms
            led = span.ballot
        if span.role != "candidate":
            has_polled[span.voter] = span.role == "polling"
