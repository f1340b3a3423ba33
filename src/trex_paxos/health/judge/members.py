"""Health rules for members and their rings, such as a ring in which no member is serving.

Storage nodes have their own rules. The code calls all other members *ordinary*.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import Cause, marks_of
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.core.monitoring.members import OFTEN, RECENT_MS, RESTORED, Trouble, are_many
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.health.codes import Code
from trex_paxos.health.evidence.evidence import Evidence
from trex_paxos.health.finding import (
    Finding,
    Level,
    first_of,
    some_of,
    subject_of,
    unchecked,
    well,
)
from trex_paxos.health.fmt import age, count, one_line, plural

LONG_GONE_MS: Final = 24 * 3_600_000
"""A drained member whose process has been away for this long may be forgotten."""
_LOSSES: Final = (Trouble.MANY_LOST, Trouble.MANY_RETURNED)
_PAST: Final = (*_LOSSES, Trouble.UNSTEADY, Trouble.RESTARTING)
_REPAIR: Final = "Repair the server. The member comes up when its check passes."
_ADVICE: Final = {
    "silent": "Check whether the member's process runs, and reaches the voters.",
    "failing": _REPAIR,
}
_BY_CAUSE: Final = {
    Cause.BROKEN: Trouble.OUT_OF_ORDER,
    Cause.OVERDUE: Trouble.NEVER_UP,
    Cause.STARTING: Trouble.STARTING,
}
CHECK: Final = "members"
_RECENTLY: Final = f"in the last {age(RECENT_MS)}"


class Text(NamedTuple):
    """What the tools say of a trouble. ``short`` is for the verdict."""

    level: Level
    short: str
    words: str
    advice: str


TEXTS: Final[dict[str, Text]] = {
    Trouble.NONE_SERVES: Text(
        "bad",
        "no member serves",
        "has {members}{names}, but none serves",
        "`trex members{option}` says why. Start or repair a member.",
    ),
    Trouble.HEALTH_IGNORED: Text(
        "bad",
        "{share} silent or failing",
        "has {share} silent or failing{names}. Once two thirds are affected, such members still "
        "get requests",
        "Check their network to the voters, their load, and anything that their health checks "
        "have in common. If the silent ones are dead, remove them: `trex members leave "
        "--silent{option}`.",
    ),
    Trouble.MANY_LOST: Text(
        "warn",
        "{share} lost",
        f"has lost {{share}} {_RECENTLY}{{names}}: their leases have expired",
        "Check whether their machines run, and reach the voters' client ports.",
    ),
    Trouble.OUT_OF_ORDER: Text(
        "warn",
        "{share} out of order",
        "has {share} failing and getting no requests{names}{error}",
        _REPAIR,
    ),
    Trouble.NEVER_UP: Text(
        "warn",
        "{share} not coming up",
        "has {share} not coming up{names}{error}",
        "The log of the member's process has the check's output. Repair the server or the check, "
        "or roll the release back.",
    ),
    Trouble.STARTING: Text(
        "note",
        "{share} starting",
        "has {share} starting{names}{error}",
        "A member comes up when its check passes.",
    ),
    Trouble.UNSTEADY: Text(
        "warn",
        "{members} coming and going",
        f"has {{members}} coming and going{{names}}: silent or failing at least {OFTEN} times "
        + _RECENTLY,
        "Look in the member's log for a crash loop, or for a check that fails under load.",
    ),
    Trouble.MANY_RETURNED: Text(
        "note",
        "{share} were lost",
        f"had lost {{share}} {_RECENTLY}{{names}}, whose leases expired. Enough are back",
        "Look in their logs for crashes, or for a period when they could not reach the voters.",
    ),
    Trouble.RESTARTING: Text(
        "note",
        "{members} restarting",
        f"has {{members}} restarting{{names}}: stopped at least {OFTEN} times {_RECENTLY}",
        "That is normal for a job. For a server, look in its log for a crash loop.",
    ),
    Trouble.IDLE: Text(
        "note",
        "idle",
        "is idle: it has {members}{names}, but none serves",
        "`trex members{option}` says why. To use the ring, start a member, or undo a drain.",
    ),
}
_EMPTIED: Final = Text(
    "bad",
    "no member is left",
    "has no member left: the last one{names} was silent or failing",
    "Start a member. If the ring is no longer needed, this finding clears after a day, or when a "
    "member has joined and left: `trex members join MEMBER`, then `trex members leave MEMBER`.",
)
_RESTORED: Final = TEXTS[Trouble.NONE_SERVES]._replace(
    words="has {members}{names}, but none serves since the cluster was restored from a backup",
    advice="Start their agents, or the other processes that register them, with the new cluster "
    "file and credentials. If they will not return, remove them: `trex members leave MEMBER...`.",
)
CODES: Final = {
    kind: Code.MEMBERS_MANY_DOWN if kind == Trouble.HEALTH_IGNORED else Code(f"members_{kind}")
    for kind in TEXTS
}
"""The code of each trouble. A warning with one of these makes the cluster degraded."""


def absence(member: Member, now_ms: int) -> str:
    """Why and for how long ``member`` is not up, in one line: "failing for 12 s: HTTP 500"."""
    why, since_ms, error = condition_of(member)
    words = why or ""
    if since_ms:
        words += f" for {age(now_ms - since_ms)}"
    return f"{words}: {one_line(error)}" if error else words


def single(evidence: Evidence) -> Iterator[Finding]:
    """Say what is wrong with single members."""
    read, now_ms = evidence.members, evidence.view.now_ms
    members = read.members
    if read.unread:
        yield unchecked(CHECK, "cluster", f"not checked: {read.unread}")
    if read.unheld:
        words = f"up and getting requests, but held by no process: {first_of(read.unheld)}"
        advice = "Start the member's process, or run `trex members leave MEMBER`."
        yield Finding(
            CHECK,
            "bad",
            plural(len(read.unheld), "member"),
            words,
            advice,
            Code.MEMBERS_UNHELD,
            "held by no process",
        )
    yield from _suspects(members, now_ms)
    if gone := [each.id for each in members if _is_long_gone(each, now_ms)]:
        words = f"drained, and gone for over a day: {first_of(gone)}"
        advice = "If a machine will not return, run `trex members leave MEMBER`."
        yield Finding(CHECK, "note", plural(len(gone), "member"), words, advice, Code.MEMBERS_GONE)
    if members:
        up = sum(each.state == "up" for each in members)
        words = f"{up:,} of {plural(len(members), 'member')} up; none is silent or failing"
        yield well(CHECK, "cluster", words)


def _suspects(members: Sequence[Member], now_ms: int) -> Iterator[Finding]:
    for why, advice in _ADVICE.items():
        alike = [each for each in members if condition_of(each).why == why and is_suspect(each)]
        code = Code(f"member_{why}")
        if len(alike) == 1:
            subject = f"member {one_line(alike[0].id)}"
            yield Finding(CHECK, "warn", subject, absence(alike[0], now_ms), advice, code, why)
        elif alike:
            named = first_of([each.id for each in alike])
            words = f"{why}: {named}. The first is {absence(alike[0], now_ms)}"
            yield Finding(CHECK, "warn", plural(len(alike), "member"), words, advice, code, why)


def _is_long_gone(member: Member, now_ms: int) -> bool:
    marks = marks_of(member)
    if member.state != "draining" or marks is None or marks.down is None:
        return False
    return 0 < marks.since_ms < now_ms - LONG_GONE_MS


def troubles(evidence: Evidence) -> Iterator[Finding]:
    """The troubles in the voters' reports, each once."""
    return map(_finding, _told(evidence))


def _told(evidence: Evidence) -> Iterator[MemberTrouble]:
    """The voter that has applied most knows the present. Any voter may know more of the past,
    because a restart can shorten a voter's record."""
    able = [each for each in evidence.reports.values() if each.member_troubles is not None]
    able.sort(key=lambda each: -each.applied)
    told = set()
    for report in able:
        for trouble in report.member_troubles or ():
            topic = trouble.ring, Trouble.MANY_LOST if trouble.kind in _LOSSES else trouble.kind
            is_valid = report.applied == able[0].applied or trouble.kind in _PAST
            if is_valid and topic not in told and trouble.kind in TEXTS:
                told.add(topic)
                yield trouble


def _finding(trouble: MemberTrouble) -> Finding:
    ring = one_line(trouble.ring)
    parts = {
        "members": plural(trouble.count, "member"),
        "share": f"{count(trouble.count)} of {plural(trouble.total, 'member')}",
        "names": f" ({some_of(trouble.names, trouble.count)})" if trouble.names else "",
        "error": f". One error: {one_line(trouble.error)}" if trouble.error else "",
        "option": f" --ring {ring}" if ring else "",
    }
    text = TEXTS[trouble.kind]
    if trouble.kind == Trouble.NONE_SERVES and not trouble.total:
        text = _EMPTIED
    elif trouble.kind == Trouble.NONE_SERVES and trouble.error == RESTORED:
        text = _RESTORED
    return Finding(
        check=CHECK,
        level=text.level,
        subject=subject_of(ring),
        words=text.words.format_map(parts),
        advice=text.advice.format_map(parts),
        code=CODES[trouble.kind],
        short=text.short.format_map(parts),
    )


def not_serving(evidence: Evidence) -> Iterator[Finding]:
    """The members that are known not to serve, by the tool's own count. A heartbeat has only a few
    troubles."""
    late = {each.ring: each.count for each in _told(evidence) if each.kind == Trouble.NEVER_UP}
    for each in (*evidence.counts, *evidence.members.counts):
        if each.missed and not (each.up or each.suspect):  # T9
            yield _finding(
                MemberTrouble(
                    Trouble.NONE_SERVES, each.ring, each.total, each.total, error=RESTORED
                )
            )
        overdue, _ = each.causes.get(Cause.OVERDUE, (0, ""))
        for cause, (number, error) in each.causes.items():
            if cause is Cause.STARTING and late.get(each.ring, 0) > overdue:
                continue  # only the voters know which of these are overdue after several starts
            if kind := _BY_CAUSE.get(cause):
                yield _finding(MemberTrouble(kind, each.ring, number, each.total, error=error))


def suspects(evidence: Evidence) -> Iterator[Finding]:
    """Count the members of each ring that are silent or failing, however few."""
    for each in evidence.counts:
        ring, down, total = each.ring, each.suspect, each.total
        if not down:
            continue
        share = f"{count(down)} of {plural(total, 'member')}"
        yield Finding(
            check=CHECK,
            level="warn",
            subject=subject_of(one_line(ring)),
            words=f"has {share} silent or failing",
            advice="The Members tab shows which members, since when, and why.",
            code=Code.MEMBERS_MANY_DOWN if are_many(down, total) else Code.MEMBERS_DOWN,
            short=f"{share} silent or failing",
        )
