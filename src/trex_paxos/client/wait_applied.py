"""Lets a client wait until members have seen a write, that is, until they have applied its slot.

A member counts as having applied a slot when the listener with the same name has. Listeners
periodically report their progress to the voters, so the client asks a voter. If several listeners
have that name, ``roster.AppliedSlots`` decides whose reports count.
"""

from __future__ import annotations

import math
import random
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from enum import Enum
from functools import partial
from typing import Final

import anyio
import msgspec

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection import ROUND_TRIPS
from trex_paxos.core.metadata.awaited import Awaited, awaited, is_awaited
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.view import named
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.request_errors import Behind, NoQuorum, Rejected, TrexError, Unavailable
from trex_paxos.core.stream.roster import FORGET_INTERVALS, FORGET_MS_MIN, REPORTS_PER_S_MAX
from trex_paxos.core.wire.messages import APPLIED_NAMES_MAX, VOTERS_MAX

ASK_S: Final = 2.0
"""How long the first request waits. Then the members that are behind are read again, and the next
voter is asked for twice as long."""
ASK_S_MAX: Final = 8.0
"""The limit up to which the wait of ``ASK_S`` doubles."""
ANSWER_S: Final = 1.0
"""Extra time for a voter's answer after the wait, besides the time on the network. Then the next
voter is tried."""
ANSWER_S_MIN: Final = 0.2
"""Replaces ``ANSWER_S`` once the deadline is reached."""
PAUSE_S: Final = 0.2
"""The first pause after an answer that came too early. The pause doubles up to ASK_S."""
LEADER: Final = 0
"""Stands for the leader in place of a voter's id, on the connection that the client has already."""
OTHER_ONE_IN: Final = 8
"""The leader may miss reports that other voters receive. So one in this many of the leader's
answers that name a member is checked at any voter, which takes a new connection."""
SINGLY_MAX: Final = 32
"""Maximum number of members behind that are read one by one. For more, a list is cheaper."""
WATCHED_MAX: Final = 4
"""Maximum number of members that are behind and are watched for a change, such as going down."""
REREAD_S: Final = 1.0
"""Minimum time that a request waits before such a change ends the request. When many members go
down one after another, each waiting client would otherwise read the members again after each
change."""

_random = random.SystemRandom()


async def wait_applied(
    client: BaseClient,
    slot: int,
    where: Mapping[str, object] | None = None,
    *,
    deadline_s: float | None = None,
    waits: Callable[[str], None] = lambda _: None,
    ring: str | None = None,
    only: Collection[str] | None = None,
) -> None:
    """As :meth:`Client.wait_applied`. ``waits`` is called with a message that names the members
    that are behind. ``only`` names the members to wait for, in place of ``ring``."""
    if not isinstance(slot, int):
        raise TypeError(f"slot must be a whole number, not {slot!r:.100}")
    ends = anyio.current_time() + (float("inf") if deadline_s is None else deadline_s)
    members = await _read(client, ring, only, ends, is_listed=only is None)
    _check_names(members, where or {})
    was_behind: set[str] = set()
    patience, pause = Doubling(ASK_S, ASK_S_MAX), Doubling(PAUSE_S, ASK_S)
    turn: int | None = None
    while wanted := _matching(members, where or {}):
        if len(wanted) > APPLIED_NAMES_MAX:
            raise Rejected(
                "quota",
                f"{len(wanted)} members match, but one request can wait for at most "
                f"{APPLIED_NAMES_MAX}. Select fewer members",
            )
        since = anyio.current_time()
        wait_s = patience.current * _random.uniform(0.7, 1.0)
        # Near the deadline nothing is watched: a member that keeps changing must not put off the
        # deadline.
        watched = [each for each in wanted if each.id in was_behind and since + REREAD_S < ends]
        asked = awaited(wanted)
        ask = partial(_behind, client, slot, asked, wait_s, ends, turn)
        behind = await _unless_changed(client, watched[:WATCHED_MAX], ask)
        patience.double()
        # Many clients wait at once, and should not all ask the same voter.
        turn = _random.randrange(VOTERS_MAX) if turn is None else turn + 1
        if behind == ():
            return
        if behind is not None:
            was_behind = set(behind)
            if anyio.current_time() >= ends:
                raise Behind(why_behind(behind, slot), behind)
            waits(f"Waiting for {named(behind)} to apply slot {slot}")
            await anyio.sleep_until(min(ends, since + pause.take() * _random.uniform(0.5, 1.0)))
        names = behind or asked.names
        is_listed = only is None and len(names) > SINGLY_MAX
        members = await _read(client, ring, names, ends, is_listed=is_listed)


async def _read(
    client: BaseClient,
    ring: str | None,
    names: Collection[str] | None,
    ends: float,
    *,
    is_listed: bool,
) -> list[Member]:
    """Read the members among ``names`` that exist (None: all members of ``ring``). If
    ``is_listed``, they come from one list of the ring; else each is read singly. The time ``ends``
    limits the reads, but each read gets a minimum time to be answered."""
    deadline_s = min(max(ANSWER_S, ends - anyio.current_time()), client.driver.deadline_s)
    if is_listed:
        chosen = None if names is None else set(names)
        rows = await client.members(ring=ring, deadline_s=deadline_s)
        return [each for each in rows if chosen is None or each.id in chosen]
    found = [await client.member(name, deadline_s=deadline_s) for name in sorted(names or ())]
    return [each for each in found if each is not None]


async def ask_applied(client: BaseClient, slot: int, members: Iterable[Member]) -> tuple[str, ...]:
    """The ids among ``members`` that some voter does not know to have applied ``slot`` after a
    short wait. This function lists no members, so the cost does not grow with their ring."""
    asked, since = awaited(members), anyio.current_time()
    behind = await _behind(client, slot, asked, REREAD_S, math.inf, None)
    if behind and not _random.randrange(OTHER_ONE_IN):
        behind = await _behind(client, slot, asked, 0.0, math.inf, _random.randrange(VOTERS_MAX))
    if behind:  # a voter with too many waits answers at once, and must not be asked again at once
        await anyio.sleep_until(since + REREAD_S * _random.uniform(0.5, 1.0))
    return behind


def why_behind(behind: Sequence[str], slot: int) -> str:
    """The message for the members ``behind``, which have not applied ``slot`` in time."""
    have, it = ("have", "their names") if behind[1:] else ("has", "its name")
    forget_s = FORGET_MS_MIN // 1000
    listeners = forget_s * REPORTS_PER_S_MAX // FORGET_INTERVALS
    return (
        f"{named(behind)} {have} not applied slot {slot}. Check that a listener with {it} runs; a "
        "member that is gone should leave, or be set to down. Unless the listener runs in the "
        "process that holds the member's lease, the wait also includes any paused or killed "
        f"listener with the same name, until the voters forget it. That takes {forget_s} s, and "
        f"longer with more than {listeners} listeners"
    )


async def _unless_changed(
    client: BaseClient, watched: Sequence[Member], ask: Callable[[], Awaitable[tuple[str, ...]]]
) -> tuple[str, ...] | None:
    """The result of ``ask``; None if one of the ``watched`` members changes first."""
    earliest = anyio.current_time() + REREAD_S
    behind: tuple[str, ...] | None = None
    error: TrexError | None = None

    async def watch(member: Member) -> None:
        with suppress(TrexError):  # then the change is seen when the members are next read
            await client.driver.changed("member", member.id, member.updated_slot, math.inf)
            await anyio.sleep_until(earliest)
            group.cancel_scope.cancel()

    async with anyio.create_task_group() as group:
        for member in watched:
            group.start_soon(watch, member)
        try:
            behind = await ask()
        except TrexError as failure:  # raised below, not in a group
            error = failure
        group.cancel_scope.cancel()
    if error is not None:
        raise error
    return behind


async def _behind(
    client: BaseClient, slot: int, asked: Awaited, wait_s: float, ends: float, turn: int | None
) -> tuple[str, ...]:
    """The members in ``asked`` that are behind ``slot``, according to one voter. Each ``turn`` asks
    another voter, since a voter may miss reports that others receive. A ``turn`` of None asks the
    leader first. The voter waits up to ``wait_s`` for the members, but not beyond the time
    ``ends``. If a voter fails, the next is asked. If all fail, raises Unavailable."""
    voters = client.driver.cluster.voter_ids
    first = _random.randrange(VOTERS_MAX) if turn is None else turn
    order = [voters[(first + number) % len(voters)] for number in range(len(voters))]
    error: Unavailable | None = None
    for voter in [LEADER, *order] if turn is None else order:
        left_s = max(0.0, ends - anyio.current_time())
        wait_s = min(wait_s, left_s)
        answer_s = ANSWER_S + ROUND_TRIPS * client.driver.round_trip_s
        answer_s = min(answer_s, max(left_s, ANSWER_S_MIN))
        try:
            return await client.driver.behind(
                voter, slot, asked.names, wait_s, wait_s + answer_s, asked.holders
            )
        except Unavailable as failure:
            if voter != LEADER:  # the leader is asked again as one of the voters
                error = error or failure
        except NoQuorum:  # the leader is gone, and any voter can answer this
            continue
    raise error or Unavailable("the cluster file names no voter")


def _check_names(members: Sequence[Member], where: Iterable[str]) -> None:
    """Raise Rejected for a name in ``where`` that none of ``members`` has."""
    for name in where:
        if members and not any(name in _values(member) for member in members):
            raise Rejected("invalid", f"No member has an attribute {name!r}")


def _matching(members: Iterable[Member], where: Mapping[str, object]) -> list[Member]:
    """The live members that match ``where``."""
    return [
        member
        for member in members
        if is_awaited(member)
        and all(_values(member).get(name) in _texts(value) for name, value in where.items())
    ]


def _texts(value: object) -> tuple[str, ...]:
    """The texts that match ``value`` in ``where``. An enum is stored as its value."""
    return (str(value), str(value.value)) if isinstance(value, Enum) else (str(value),)


def _values(member: Member) -> dict[str, str]:
    """What ``where`` is compared with: the attributes of a member, and its fields."""
    fields = {
        name: str(value)
        for name, value in msgspec.structs.asdict(member).items()
        if isinstance(value, str | int)
    }
    return {**member.attributes, **fields}
