"""The words for the troubles that voters report of rings of ordinary members
(``core.monitoring.members``), for ``trex status``, the doctor and the dashboard."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.serving import is_suspect
from trex_paxos.core.monitoring.members import OFTEN, RECENT_MS, Trouble, are_many
from trex_paxos.core.wire.messages import MemberTrouble, Status, VoterDigest
from trex_paxos.dashboard.fmt import age, count, one_line, plural
from trex_paxos.dashboard.health.finding import Finding, Level

CHECK: Final = "members"
CODE: Final = "ring"
"""With this code, the verdict treats a finding as it treats those on a store's ring."""
DOWN_CODE: Final = "members_down"
"""The verdict names a finding with this code, but stays "healthy": only a few are down."""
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
_LOSSES: Final = (Trouble.MANY_LOST, Trouble.MANY_RETURNED)


def some_of(names: Sequence[str], total: int) -> str:
    """``names``, and how many of ``total`` are left out: "a, b and 7 more"."""
    more = f" and {count(total - len(names))} more" if total > len(names) else ""
    return one_line(", ".join(names)) + more


def _subject(ring: str) -> str:
    return f"ring {ring}" if ring else "default ring"


def suspects(ring: str, members: Collection[Member]) -> Iterator[Finding]:
    """A finding if any of the ``members`` of ``ring`` are silent or failing, however few."""
    if down := sum(map(is_suspect, members)):
        share = f"{count(down)} of {plural(len(members), 'member')}"
        yield Finding(
            check=CHECK,
            level="warn",
            subject=_subject(one_line(ring)),
            words=f"has {share} silent or failing",
            advice="The tab Members says which, since when and why.",
            code=CODE if are_many(down, len(members)) else DOWN_CODE,
            short=f"{share} silent or failing",
        )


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
        subject=_subject(ring),
        words=text.words.format_map(parts),
        advice=text.advice.format_map(parts),
        code=CODE,
        short=text.short.format_map(parts),
    )


def findings(reports: Collection[Status | VoterDigest]) -> Iterator[Finding]:
    """The troubles in the voters' ``reports``, each once.

    The voter that has applied most knows the present. Any voter may know more of the past, because
    a restart can shorten a voter's record.
    """
    able = [each for each in reports if each.member_troubles is not None]
    able.sort(key=lambda each: -each.applied)
    told = set()
    for report in able:
        for trouble in report.member_troubles or ():
            topic = trouble.ring, Trouble.MANY_LOST if trouble.kind in _LOSSES else trouble.kind
            is_valid = report is able[0] or trouble.kind in (*_LOSSES, Trouble.UNSTEADY)
            if is_valid and topic not in told and trouble.kind in TEXTS:
                told.add(topic)
                yield _finding(trouble)
