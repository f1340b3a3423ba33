"""The findings in one line. A cluster is called healthy only if it is known to be healthy now."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from trex_paxos.dashboard.health.evidence.majority import Health, listed
from trex_paxos.dashboard.health.finding import Finding, Level
from trex_paxos.dashboard.health.judge import members

WRITES_FAIL: Final = ("no_leader", "no_quorum", "quorum_late")
_IMPLIED: Final = (
    "no_reserve",
    "writes_unknown",
    "writes_wait",
    "leader_unknown",
    "none_electable",
)
"""The codes of findings that only repeat the verdict, under a heading of the doctor."""


class Verdict(msgspec.Struct, frozen=True):
    """The first line of the screen: "healthy: voter 3 leads since ballot 0.17.3, can lose 2 more".
    ``state`` is "healthy", "degraded", "no leader", "no quorum", "disks stalled" or "unknown" (no
    recent heartbeat has arrived). ``leader`` is 0 if no current leader is known."""

    level: Level
    state: str
    words: str
    leader: int
    can_lose: int


def noteworthy(found: Iterable[Finding]) -> tuple[Finding, ...]:
    """``found`` without the lines that only complete the doctor's checklist."""
    return tuple(
        each for each in found if each.level != "ok" and each.code not in ("unchecked", *_IMPLIED)
    )


def sum_up(judged: Health, found: Sequence[Finding], if_healthy: str = "") -> Verdict:
    """The one-line summary of the cluster: the overall state in ``judged``, followed by the short
    forms of the problems in ``found``. ``if_healthy`` is a sentence in place of that word."""
    wrong = [each for each in found if each.level in ("warn", "bad")]
    # A failing feed may hide faults, so the cluster is then never called healthy.
    ours = [
        each
        for each in wrong
        if each.subject.split()[0] in ("cluster", "voter") and each.code != "certificate_ends"
        if each.check != "listeners"
    ]
    ours += [each for each in wrong if each.code == "feed"]
    # An upgrade or a start is no fault, but nobody knows yet whether it will succeed.
    pending = [each for each in found if each.code in ("versions", members.STARTING)]
    state, level = judged.state, "ok"
    if state == "unknown":
        here = [each for each in found if each.code in ("cut_off", "paused")]
        text = judged.why if judged.may_run else "no voter has been heard from yet"
        text = here[0].words if here else text
        return Verdict(here[0].level if here else "note", state, f"unknown: {text}", 0, 0)
    if state in ("no leader", "no quorum", "disks stalled"):
        first = [each for each in ours if each.code in WRITES_FAIL]
        text = "; ".join(each.short for each in first if each.code == "no_leader")
        more = _in_short(each for each in ours if each not in first and each.code != "stuck")
        text = f"{text or f'{state}: {judged.why}'}. Nothing is lost{more}"
        return Verdict("bad", state, text, judged.leader, 0)
    rings = [each for each in wrong if each.code in ("ring", *members.CODES.values())]
    if ours or state == "degraded":
        state = "degraded"
        level = "warn" if judged.can_lose or len(judged.voters) == 1 else "bad"
    elif rings:
        state, level = "degraded", "warn"
    elif pending:
        state, level = "degraded", "note"
    elif wrong:
        level = "note"
    spare = f"can lose {judged.can_lose} more" if judged.can_lose else "can lose no more"
    leads = f"voter {judged.leader} leads since ballot {judged.ballot}, {spare}"
    if stopped := [each for each in rings if each.level == "bad"]:
        others = _in_short(each for each in (*wrong, *pending) if each not in stopped)
        text = f"{_in_short(stopped).removeprefix('. ')}. {leads.capitalize()}{others}"
        return Verdict("bad", state, text, judged.leader, judged.can_lose)
    opening = f"{state}: {leads}"
    if if_healthy and state == "healthy":
        opening = f"{if_healthy}. {leads.capitalize()}"
    return Verdict(
        level,  # type: ignore[arg-type]
        state,
        f"{opening}{_in_short([*wrong, *pending])}",
        judged.leader,
        judged.can_lose,
    )


def _in_short(found: Iterable[Finding]) -> str:
    """The short forms of the findings, with equal texts merged.

    For example: ". Voters 4 and 5: disk full. Voter 2: behind".
    """
    grouped: dict[tuple[str, str], list[str]] = {}
    for each in found:
        kind, _, name = each.subject.partition(" ")
        if kind not in ("voter", "listener"):
            kind = each.subject
        grouped.setdefault((kind, each.short or each.words), []).append(name)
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
