"""Waiting until members have applied a slot.

A member's progress is that of the listener of the same name, which periodically reports it to the
voters.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

import anyio
import msgspec

from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.wire.messages import APPLIED_NAMES_MAX, VOTERS_MAX
from trex_paxos.voters.driver.connection import ROUND_TRIPS
from trex_paxos.voters.driver.errors import Behind, Rejected, Unavailable

if TYPE_CHECKING:
    from trex_paxos.voters.client.api import Client

ASK_S: Final = 2.0
"""How long the request to the first voter waits. Then the members are read again, and the next
voter is asked for twice as long."""
ASK_S_MAX: Final = 8.0
"""The limit of that doubling."""
ANSWER_S: Final = 1.0
"""Extra time for a voter's answer after the wait, besides the time on the network. Then the next
voter is tried."""
ANSWER_S_MIN: Final = 0.2
"""The same when the deadline is reached."""
PAUSE_S: Final = 0.2
"""Pause after an answer that came too early."""
NAMES_SHOWN: Final = 5
"""Maximum number of members that a message names. It counts the others."""

_random = random.SystemRandom()


async def wait_applied(
    client: Client,
    slot: int,
    where: Mapping[str, object] | None = None,
    *,
    deadline_s: float | None = None,
    waits: Callable[[str], None] = lambda _: None,
    ring: str | None = None,
) -> None:
    """As :meth:`Client.wait_applied`. ``waits`` is called with a message that names the members
    that are behind."""
    if not isinstance(slot, int):
        raise TypeError(f"slot must be a whole number, not {slot!r:.100}")
    ends = anyio.current_time() + (float("inf") if deadline_s is None else deadline_s)
    applied: set[str] = set()
    patience_s = ASK_S
    turn = _random.randrange(VOTERS_MAX)  # many wait at once, and should not all ask the same
    while True:
        left_s = max(ANSWER_S, ends - anyio.current_time())
        members = await client.members(ring=ring, deadline_s=min(left_s, client.driver.deadline_s))
        wanted = [each.id for each in _matching(members, where or {}) if each.id not in applied]
        if not wanted:
            return
        if len(wanted) > APPLIED_NAMES_MAX:
            raise Rejected(
                "quota",
                f"{len(wanted)} members match, and one request names {APPLIED_NAMES_MAX} "
                "at most. Wait for fewer at once",
            )
        since = anyio.current_time()
        wait_s = patience_s * _random.uniform(0.7, 1.0)
        behind = await _behind(client, slot, tuple(wanted), wait_s, ends, turn)
        patience_s = min(2 * patience_s, ASK_S_MAX)
        turn += 1
        applied.update({*wanted}.difference(behind))
        now = anyio.current_time()
        if behind and now >= ends:
            have, it = ("have", "their names") if behind[1:] else ("has", "its name")
            raise Behind(
                f"{named(behind)} {have} not applied slot {slot}. Check that a listener with {it} "
                "runs; a member that is gone should leave, or be set to down",
                behind,
            )
        if behind:
            waits(f"Waiting for {named(behind)} to apply slot {slot}")
            await anyio.sleep(max(0.0, since + PAUSE_S - now))


async def _behind(
    client: Client, slot: int, names: tuple[str, ...], wait_s: float, ends: float, turn: int
) -> tuple[str, ...]:
    """Those of ``names`` that are behind ``slot``, according to one voter. Each ``turn`` asks
    another voter, since one may miss reports that others receive."""
    voters = client.driver.cluster.voter_ids
    error: Unavailable | Rejected | None = None
    for number in range(len(voters)):
        voter = voters[(turn + number) % len(voters)]
        left_s = max(0.0, ends - anyio.current_time())
        wait_s = min(wait_s, left_s)
        answer_s = ANSWER_S + ROUND_TRIPS * client.driver.round_trip_s
        answer_s = min(answer_s, max(left_s, ANSWER_S_MIN))
        try:
            return await client.driver.behind(voter, slot, names, wait_s, wait_s + answer_s)
        except Unavailable as failure:
            error = error or failure
        except Rejected:
            error = Rejected(
                "refused",
                f"Voter {voter} runs an older version, which cannot say who has applied a slot. "
                "Upgrade the voters first",
            )
    raise error or Unavailable("the cluster file names no voter")


def _matching(members: Iterable[Member], where: Mapping[str, object]) -> list[Member]:
    """The live members that match ``where``. Raises Rejected for a name that no member has."""
    rows = [(member, _values(member)) for member in members]
    for name in where:
        if rows and not any(name in values for _, values in rows):
            raise Rejected("invalid", f"No member has an attribute {name!r}")
    return [
        member
        for member, values in rows
        if member.state != "down"
        and all(values.get(name) == str(value) for name, value in where.items())
    ]


def _values(member: Member) -> dict[str, str]:
    """What ``where`` is compared with: the attributes of a member, and its fields."""
    fields = {
        name: str(value)
        for name, value in msgspec.structs.asdict(member).items()
        if isinstance(value, str | int)
    }
    return {**member.attributes, **fields}


def named(members: Sequence[str]) -> str:
    """A list of ``members`` for a message. There must be at least one."""
    shown = list(members[:NAMES_SHOWN])
    if more := len(members) - len(shown):
        shown.append(f"{more} more")
    *most, last = shown
    return f"{', '.join(most)} and {last}" if most else last
