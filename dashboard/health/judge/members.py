"""The rules on ordinary members and their rings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.monitoring.members import OFTEN, RECENT_MS, Trouble, are_many
from trex_paxos.core.wire.messages import MemberTrouble
from trex_paxos.dashboard.fmt import age, count, one_line, plural
from trex_paxos.dashboard.health.evidence.evidence import Evidence, holding_lease
from trex_paxos.dashboard.health.finding import (
    Finding,
    Level,
    first_of,
    some_of,
    subject_of,
    unchecked,
    well,
)

LONG_GONE_MS: Final = 24 * 3_600_000
"""A drained member whose process has been away for this long may be forgotten."""
_LOSSES: Final = (Trouble.MANY_LOST, Trouble.MANY_RETURNED)
_ADVICE: Final = {
    "silent": "Check whether the member's process runs, and reaches the voters.",
    "failing": "Repair the server. The member comes up when its check passes.",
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
        "`trex members{option}` says why. Start a member, or undo a drain.",
    ),
    Trouble.HEALTH_IGNORED: Text(
        "bad",
        "{share} silent or failing",
        "has {share} silent or failing{names}. From two thirds on, such members still get requests",
        "Check their network to the voters, their load, and what their checks share. If the silent "
        "ones are dead, remove them: `trex members leave --silent{option}`.",
    ),
    Trouble.MANY_LOST: Text(
        "warn",
        "{share} lost",
        f"has lost {{share}} {_RECENTLY}{{names}}: their leases have expired",
        "Check whether their machines run, and reach the voters' client ports.",
    ),
    Trouble.UNSTEADY: Text(
        "warn",
        "{members} coming and going",
        f"has {{members}} coming and going{{names}}: down or gone at least {OFTEN} times "
        + _RECENTLY,
        "Look in the member's log for a crash loop, or for a check that fails under load.",
    ),
    Trouble.MANY_RETURNED: Text(
        "note",
        "{share} were lost",
        f"had lost {{share}} {_RECENTLY}{{names}}, whose leases expired. Enough are back",
        "Look in their logs for crashes, or for a time without voters.",
    ),
}
MANY_DOWN: Final = "members_many_down"
CODES: Final = {kind: f"members_{kind}" for kind in TEXTS} | {Trouble.HEALTH_IGNORED: MANY_DOWN}
"""The code of each trouble. A warning with one of these makes the cluster degraded."""


def absence(member: Member, now_ms: int) -> str:
    """Why and for how long ``member`` is not up, in one line: "failing for 12 s: HTTP 500"."""
    why, since_ms, error = condition_of(member)
    words = why or ""
    if since_ms:
        words += f" for {age(now_ms - since_ms)}"
    return f"{words}: {one_line(error)}" if error else words


def single(evidence: Evidence) -> Iterator[Finding]:
    """Say what is wrong with single members. This also works with voters of an older version."""
    read, now_ms = evidence.members, evidence.view.now_ms
    leader = evidence.statuses.get(evidence.health.leader)
    members = read.members
    if read.unread:
        yield unchecked(CHECK, "cluster", f"not checked: {read.unread}")
    has_kept = any(holding_lease(each) is not None for each in members)
    if has_kept and leader is not None and not leader.keeps_members:
        words = "leads, and is too old to watch members with a grace time: dead ones stay up"
        yield Finding(
            CHECK,
            "warn",
            f"voter {leader.voter}",
            words,
            "Upgrade this voter.",
            "members_unwatched",
            "too old to watch members",
        )
    if read.unheld:
        words = f"up and getting requests, but held by no process: {first_of(read.unheld)}"
        advice = "Start the member's process, or run `trex members leave MEMBER`."
        yield Finding(
            CHECK,
            "bad",
            plural(len(read.unheld), "member"),
            words,
            advice,
            "members_unheld",
            "held by no process",
        )
    yield from _suspects(members, now_ms)
    if gone := [each.id for each in members if _is_long_gone(each, now_ms)]:
        words = f"drained, and gone for over a day: {first_of(gone)}"
        advice = "If a machine will not return, run `trex members leave MEMBER`."
        yield Finding(CHECK, "note", plural(len(gone), "member"), words, advice, "members_gone")
    if members:
        up = sum(each.state == "up" for each in members)
        words = f"{up:,} of {plural(len(members), 'member')} up; none is silent or failing"
        yield well(CHECK, "cluster", words)


def _suspects(members: Sequence[Member], now_ms: int) -> Iterator[Finding]:
    for why, advice in _ADVICE.items():
        alike = [each for each in members if condition_of(each).why == why]
        if len(alike) == 1:
            subject = f"member {one_line(alike[0].id)}"
            yield Finding(
                CHECK, "warn", subject, absence(alike[0], now_ms), advice, f"member_{why}", why
            )
        elif alike:
            named = first_of([each.id for each in alike])
            words = f"{why}: {named}. The first is {absence(alike[0], now_ms)}"
            yield Finding(
                CHECK, "warn", plural(len(alike), "member"), words, advice, f"member_{why}", why
            )


def _is_long_gone(member: Member, now_ms: int) -> bool:
    marks = marks_of(member)
    if member.state != "draining" or marks is None or marks.down is None:
        return False
    return 0 < marks.since_ms < now_ms - LONG_GONE_MS


def troubles(evidence: Evidence) -> Iterator[Finding]:
    """The troubles in the voters' reports, each once.

    The voter that has applied most knows the present. Any voter may know more of the past, because
    a restart can shorten a voter's record.
    """
    able = [each for each in evidence.reports.values() if each.member_troubles is not None]
    able.sort(key=lambda each: -each.applied)
    told = set()
    for report in able:
        for trouble in report.member_troubles or ():
            topic = trouble.ring, Trouble.MANY_LOST if trouble.kind in _LOSSES else trouble.kind
            is_valid = report is able[0] or trouble.kind in (*_LOSSES, Trouble.UNSTEADY)
            if is_valid and topic not in told and trouble.kind in TEXTS:
                told.add(topic)
                yield _finding(trouble)


def _finding(trouble: MemberTrouble) -> Finding:
    ring = one_line(trouble.ring)
    parts = {
        "members": plural(trouble.count, "member"),
        "share": f"{count(trouble.count)} of {plural(trouble.total, 'member')}",
        "names": f" ({some_of(trouble.names, trouble.count)})" if trouble.names else "",
        "option": f" --ring {ring}" if ring else "",
    }
    text = TEXTS[trouble.kind]
    return Finding(
        check=CHECK,
        level=text.level,
        subject=subject_of(ring),
        words=text.words.format_map(parts),
        advice=text.advice.format_map(parts),
        code=CODES[trouble.kind],
        short=text.short.format_map(parts),
    )


def suspects(evidence: Evidence) -> Iterator[Finding]:
    """Count the members of each ring that are silent or failing, however few."""
    for ring, down, total in evidence.suspects:
        share = f"{count(down)} of {plural(total, 'member')}"
        yield Finding(
            check=CHECK,
            level="warn",
            subject=subject_of(one_line(ring)),
            words=f"has {share} silent or failing",
            advice="The tab Members says which, since when and why.",
            code=MANY_DOWN if are_many(down, total) else "members_down",
            short=f"{share} silent or failing",
        )
