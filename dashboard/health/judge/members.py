"""The doctor's checks of single members. They need no report of a voter, so they also work while
the voters are of an older version."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.wire.messages import Status
from trex_paxos.dashboard.fmt import age, one_line, plural
from trex_paxos.dashboard.health.finding import Finding
from trex_paxos.dashboard.health.member_troubles import CHECK, some_of
from trex_paxos.dashboard.health.topics import NAMES_SHOWN

LONG_GONE_MS: Final = 24 * 3_600_000
"""A drained member whose process has been away for this long may be forgotten."""
_ADVICE: Final = {
    "silent": "Check whether the member's process runs, and reaches the voters.",
    "failing": "Repair the server. The member comes up when its check passes.",
}


class MembersRead(msgspec.Struct, frozen=True):
    """The ordinary members that the doctor may read."""

    members: tuple[Member, ...] = ()
    unheld: tuple[str, ...] = ()
    """The kept members that are up although no lease holds them."""
    unread: str = ""
    """Why the members could not be read."""


def holding_lease(member: Member) -> int | None:
    """The lease of the process that holds a kept member, or 0. None if ``member`` is not kept."""
    marks = marks_of(member)
    return marks.lease if marks is not None and marks.grace_ms else None


def absence(member: Member, now_ms: int) -> str:
    """Why and for how long ``member`` is not up, in one line: "failing for 12 s: HTTP 500"."""
    why, since_ms, error = condition_of(member)
    words = why or ""
    if since_ms:
        words += f" for {age(now_ms - since_ms)}"
    return f"{words}: {one_line(error)}" if error else words


def findings(read: MembersRead, leader: Status | None, now_ms: int) -> Iterator[Finding]:
    """What is wrong with single members. ``leader`` is the status of the voter that leads."""
    members = read.members
    if read.unread:
        yield Finding(CHECK, "note", "cluster", f"not checked: {read.unread}")
    has_kept = any(holding_lease(each) is not None for each in members)
    if has_kept and leader is not None and not leader.keeps_members:
        words = "leads, and is too old to watch members with a grace time: dead ones stay up"
        yield Finding(CHECK, "warn", f"voter {leader.voter}", words, "Upgrade this voter.")
    if read.unheld:
        words = f"up and getting requests, but held by no process: {_named(read.unheld)}"
        advice = "Start the member's process, or run `trex members leave MEMBER`."
        yield Finding(CHECK, "bad", plural(len(read.unheld), "member"), words, advice)
    yield from _suspects(members, now_ms)
    if gone := [each.id for each in members if _is_long_gone(each, now_ms)]:
        words = f"drained, and gone for over a day: {_named(gone)}"
        advice = "If a machine will not return, run `trex members leave MEMBER`."
        yield Finding(CHECK, "note", plural(len(gone), "member"), words, advice)
    if members:
        up = sum(each.state == "up" for each in members)
        words = f"{up:,} of {plural(len(members), 'member')} up; none is silent or failing"
        yield Finding(CHECK, "ok", "cluster", words)


def _named(ids: Sequence[str]) -> str:
    return some_of(ids[:NAMES_SHOWN], len(ids))


def _suspects(members: Sequence[Member], now_ms: int) -> Iterator[Finding]:
    for why, advice in _ADVICE.items():
        alike = [each for each in members if condition_of(each).why == why]
        if len(alike) == 1:
            subject = f"member {one_line(alike[0].id)}"
            yield Finding(CHECK, "warn", subject, absence(alike[0], now_ms), advice)
        elif alike:
            named = _named([each.id for each in alike])
            words = f"{why}: {named}. The first is {absence(alike[0], now_ms)}"
            yield Finding(CHECK, "warn", plural(len(alike), "member"), words, advice)


def _is_long_gone(member: Member, now_ms: int) -> bool:
    marks = marks_of(member)
    if member.state != "draining" or marks is None or marks.down is None:
        return False
    return 0 < marks.since_ms < now_ms - LONG_GONE_MS
