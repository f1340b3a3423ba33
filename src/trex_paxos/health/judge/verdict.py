"""Summarizes all findings in one line, the *verdict*.

The verdict says "healthy" only if the cluster is known to be healthy right now.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.majority import Health, listed
from trex_paxos.health.finding import Finding, Level
from trex_paxos.health.fmt import plural
from trex_paxos.health.judge import members

WRITES_FAIL: Final = (Code.NO_LEADER, Code.NO_QUORUM, Code.QUORUM_LATE)
_IMPLIED: Final = (
    Code.NO_RESERVE,
    Code.WRITES_UNKNOWN,
    Code.WRITES_WAIT,
    Code.LEADER_UNKNOWN,
    Code.NONE_ELECTABLE,
)
"""The codes of findings that only repeat the verdict, under a heading of the doctor."""
_WHY_UNKNOWN: Final = (Code.CUT_OFF, Code.IN_DOUBT, Code.PAUSED, Code.TOO_SLOW)


class Verdict(msgspec.Struct, frozen=True):
    """The first line of the screen: "healthy: voter 3 leads, and the cluster can lose 2 voters".
    ``state`` is "healthy", "degraded", "no leader", "no quorum", "disks stalled" or "unknown" (no
    recent heartbeat has arrived). It is about the voters and rings, so it may be "healthy" while
    ``words`` warn of something else. ``leader`` is 0 if no current leader is known."""

    level: Level
    state: str
    words: str
    leader: int
    can_lose: int


def noteworthy(found: Iterable[Finding]) -> tuple[Finding, ...]:
    """``found`` without the lines that only complete the doctor's checklist."""
    return tuple(
        each
        for each in found
        if each.level != "ok" and each.code not in (Code.UNCHECKED, *_IMPLIED)
    )


def sum_up(judged: Health, found: Sequence[Finding]) -> Verdict:
    """The one-line summary of the cluster: the overall state in ``judged``, followed by the short
    forms of the problems in ``found``. It begins with "healthy" only if no warning stands."""
    wrong = [each for each in found if each.level in ("warn", "bad")]
    if any(each.code == Code.TWO_CLUSTERS for each in wrong):
        at_best = "degraded" if judged.state == "healthy" else judged.state
        others = _in_short(each for each in wrong if each.code != Code.TWO_CLUSTERS)
        text = f"failure: two clusters are running{others}"
        return Verdict("bad", at_best, text, judged.leader, judged.can_lose)
    # A failing feed may hide faults, so the cluster is then never called healthy.
    ours = [
        each
        for each in wrong
        if each.subject.split()[0] in ("cluster", "voter") and each.code != Code.CERTIFICATE_ENDS
        if each.check != "listeners"
    ]
    ours += [each for each in wrong if each.code == Code.FEED]
    # An upgrade or a start is no fault, but nobody knows yet whether it will succeed.
    pending = [each for each in found if each.code in (Code.VERSIONS, Code.MEMBERS_STARTING)]
    state = judged.state
    if state == "unknown":
        here = [each for each in found if each.code in _WHY_UNKNOWN]
        text = judged.why if judged.may_run else "no voter has been heard from yet"
        text = here[0].words if here else text
        return Verdict(here[0].level if here else "note", state, f"unknown: {text}", 0, 0)
    if state in ("no leader", "no quorum", "disks stalled"):
        first = [each for each in ours if each.code in WRITES_FAIL]
        text = "; ".join(each.short for each in first if each.code == Code.NO_LEADER)
        said, effect = {Code.STUCK}, "Nothing is lost"
        if state == "disks stalled":  # its reason names the voters
            said, effect = {Code.STUCK, Code.DISK_STALLED}, "Writes wait, and nothing is lost"
        elif judged.awaits_add:
            said, effect = {Code.STUCK, Code.VOTER_DORMANT}, "`trex voters add` puts it to use"
            effect = "It would discard the newest data" if judged.goes_back else effect
        elif judged.is_majority_lost:
            effect = "Recovery is needed"
        elif judged.are_disks_empty:
            effect = "The disks are empty, so the cluster is new or needs a recovery"
        elif judged.has_new_disks and not judged.has_majority:
            effect = "The remaining disks are needed"
        more = _in_short(each for each in ours if each not in first and each.code not in said)
        text = f"{text or f'{state}: {judged.why}'}. {effect}{more}"
        return Verdict("bad", state, text, judged.leader, 0)
    rings = [each for each in wrong if each.code in (Code.RING, *members.CODES.values())]
    stopped = [each for each in rings if each.level == "bad"]
    has_reserve = judged.can_lose > 0 or len(judged.voters) == 1
    leads = _who_leads(judged)
    text = f"degraded: {leads}{_in_short([*wrong, *pending])}"
    level: Level
    if stopped:
        others = _in_short(each for each in (*wrong, *pending) if each not in stopped)
        text = f"{_in_short(stopped).removeprefix('. ')}. {leads.capitalize()}{others}"
        level = "bad"
    elif ours or state == "degraded":
        level = "warn" if has_reserve else "bad"
    elif rings:
        level = "warn"
    elif wrong or not has_reserve:
        level = "bad" if any(each.level == "bad" for each in wrong) else "warn"
        text = f"{_in_short(wrong)}. {leads.capitalize()}{_in_short(pending)}".removeprefix(". ")
        text = f"{'failure' if level == 'bad' else 'warning'}: {text[0].lower()}{text[1:]}"
    elif pending:
        level, text = "note", f"changing: {leads}{_in_short(pending)}"
    else:
        level, text = "ok", f"healthy: {leads}"
    if ours or rings or pending:
        state = "degraded"
    return Verdict(level, state, text, judged.leader, judged.can_lose)


def _who_leads(judged: Health) -> str:
    """The leader, and how many voters may fail before writes do."""
    voter = "voter" if judged.state == "healthy" else "more voter"
    if judged.can_lose:
        spare = f"and the cluster can lose {plural(judged.can_lose, voter)}"
    else:
        spare = f"but the cluster can lose no {voter}s"
    return f"voter {judged.leader} leads, {spare}"


def _in_short(found: Iterable[Finding]) -> str:
    """The short forms of the findings, with equal texts merged.

    For example: ". Voters 4 and 5: disk full. Voter 2: behind".
    """
    grouped: dict[tuple[str, str], dict[str, None]] = {}
    for each in found:
        kind, _, name = each.subject.partition(" ")
        if kind not in ("voter", "listener"):
            kind = each.subject
        grouped.setdefault((kind, each.short or each.words), {})[name] = None
    parts = []
    for (kind, short), names in grouped.items():
        if kind == "voter" and all(names):
            who = listed(sorted({int(name) for name in names}))
        elif kind == "listener":
            who = f"listener{'s' if len(names) > 1 else ''} {', '.join(names)}"
        else:
            who = {"cluster": "", "here": "this machine"}.get(kind, kind)
        text = f"{who}: {short}" if who else short
        parts.append(f". {text[:1].upper()}{text[1:]}")
    return "".join(parts)
