"""Reads earlier changes of leader and of members from the listener's DuckDB file, so that the
dashboard can show what happened before it was opened.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

import msgspec

from trex_paxos.core.metadata.commands import Member, NodeState, with_node
from trex_paxos.core.wire.messages import Ballot
from trex_paxos.dashboard.state.member_moves import Cause, moved
from trex_paxos.dashboard.state.past import PastRead
from trex_paxos.health.evidence.heard import PastLed
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.sql.queries import DEADLINE_MS_MAX

LEADERS_MAX: Final = 500
CHANGES_MAX: Final = 3_000
CHANGES_BYTES_MAX: Final = 8 << 20
"""Only the newest leaderships and changes of members are read, up to these limits."""

_LEADERS: Final = """
SELECT ballot, first_slot, last_slot, epoch_ms(first_time), epoch_ms(last_time) FROM ballots
WHERE epoch_ms(first_time) < {opened_ms} ORDER BY first_slot DESC LIMIT {most}
"""
_NEWEST_LEFT_OUT: Final = """
WITH newest AS (
    SELECT slot, coalesce(strlen(old), 0) + coalesce(strlen(new), 0) AS bytes FROM history
    WHERE kind = 'member' AND slot <= {last} ORDER BY slot DESC LIMIT {most} + 1
), beyond AS (
    SELECT slot FROM newest WINDOW newer AS (ORDER BY slot DESC)
    QUALIFY count(*) OVER newer > {most} OR sum(bytes) OVER newer > {most_bytes}
)
SELECT greatest((SELECT max(slot) FROM beyond), history_from_slot - 1, 0) FROM listener
"""
_FIRST_TIME: Final = "SELECT epoch_ms(arg_min(time, slot)) FROM commits WHERE slot >= {first}"
_CHANGES: Final = """
SELECT slot, epoch_ms(time), commits.kind, old::VARCHAR, new::VARCHAR
FROM history JOIN commits USING (slot)
WHERE history.kind = 'member' AND slot BETWEEN {first} AND {last} ORDER BY slot, history.key
"""


async def read_leaders(listener: Listener, opened_ms: int) -> list[PastLed]:
    """The leaderships that began before ``opened_ms``, the oldest first. Raises like
    ``Listener.sql``."""
    rows = await _rows(listener, _LEADERS.format(opened_ms=opened_ms, most=LEADERS_MAX))
    return [
        PastLed(opened_ms, Ballot(*map(int, ballot.split("."))), *slots_and_times)
        for ballot, *slots_and_times in reversed(rows)
    ]


async def read_events(
    listener: Listener, leaders: Sequence[PastLed], last: int, at_ms: int
) -> PastRead:
    """The events up to the slot ``last``, which was applied at ``at_ms``. Raises like
    ``Listener.sql``."""
    sql = _NEWEST_LEFT_OUT.format(last=last, most=CHANGES_MAX, most_bytes=CHANGES_BYTES_MAX)
    ((left_out,),) = await _rows(listener, sql)
    first = left_out + 1
    if len(leaders) == LEADERS_MAX:
        first = max(first, leaders[0].first_slot)
    ((first_ms,),) = await _rows(listener, _FIRST_TIME.format(first=first))
    changes = await _rows(listener, _CHANGES.format(first=first, last=last))
    moves = (
        moved(at_ms, Cause(slot, time_ms or 0, kind), _member(old), _member(new))
        for slot, time_ms, kind, old, new in changes
    )
    return PastRead(
        at_ms,
        from_slot=first,
        from_ms=first_ms or 0,
        moves=tuple(filter(None, moves)),
        leaders=tuple((each.ballot, each.from_ms) for each in leaders),
    )


async def _rows(listener: Listener, sql: str) -> Sequence[Sequence[Any]]:
    # The first query waits until the listener has fetched the history from the voters.
    return (await listener.sql(sql, deadline_s=DEADLINE_MS_MAX / 1000)).rows


def _member(text: str | None) -> Member | None:
    """The member in the column ``old`` or ``new`` of ``history``."""
    if text is None:
        return None
    fields = msgspec.json.decode(text)
    node = fields.pop("node", None)
    fields["lease"] = fields["lease"] or 0
    if fields["tokens"] is not None:
        fields["tokens"] = tuple(fields["tokens"])
    member = Member(**fields)
    return member if node is None else with_node(member, NodeState(**node))
