"""Builds the SQL views and macros that show why members are down.

They express ``core.metadata.members.conditions`` in SQL: for the present, for a past slot, and as a
list of events. Any writer can put anything into a member's attributes, so no value there may cause
a query to fail.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.core.metadata.members import marks
from trex_paxos.core.metadata.members.conditions import BY_STATE, LATEST_MS

IS_PREFIX: Final = "kind = 'config' AND key LIKE 'ring/%/prefix'"
"""The condition for a row of ``history`` that makes, changes or deletes a named ring."""
_FIELDS: Final = (
    "state",
    "zone",
    "lease",
    "node",
    *(f"attributes/{name}" for name in sorted(marks.NAMES)),
)
_LAST_SLOT: Final = (1 << 63) - 1


def _parsed(member: str) -> str:
    """The list of the _FIELDS of ``member``, which is a row as JSON. Without ``unnest``, DuckDB
    would parse the row again for each field that a condition uses."""
    paths = ", ".join(f"'/{field}'" for field in _FIELDS)
    return f"unnest([json_extract_string({member}, [{paths}])])"


class _Member:
    """SQL expressions for the member in ``column``, which is made by :func:`_parsed`."""

    def __init__(self, column: str) -> None:
        self._column: Final = column

    def field(self, name: str) -> str:
        return f"{self._column}[{_FIELDS.index(name) + 1}]"

    def why(self) -> str:
        state, down = self.field("state"), self._mark(marks.DOWN)
        return f"""CASE
            WHEN {state} = 'draining' THEN '{BY_STATE["draining"]}'
            WHEN {state} IS DISTINCT FROM 'down' THEN NULL
            WHEN {self._mark(marks.GRACE)} IS NULL
                OR {self._mark(marks.SET_STATE)} IN ('joining', 'draining', 'down')
                THEN '{BY_STATE["down"]}'
            WHEN {self._has_cause(marks.Cause.BROKEN)} THEN 'failing'
            WHEN {self._has_cause(marks.Cause.STANDBY)} THEN 'standby'
            WHEN {self._has_cause(marks.Cause.STARTING)} THEN 'starting'
            WHEN {down} IN ('stopped', 'silent', 'failing') THEN {down}
            ELSE '{BY_STATE["down"]}'
        END"""

    def since_ms(self) -> str:
        set_at = f"nullif({self._number(marks.SET_AT)}, 0)"
        return self._if_out(f"coalesce({set_at}, {self._number(marks.SINCE)})")

    def error(self) -> str:
        return self._if_out(f"nullif({self._mark(marks.ERROR)}, '')")

    def _mark(self, name: str) -> str:
        return self.field(f"attributes/{name}")

    def _number(self, name: str) -> str:
        return f"TRY_CAST(regexp_extract({self._mark(name)}, '^[0-9]+$') AS BIGINT)"

    def _has_cause(self, cause: marks.Cause) -> str:
        error = self._mark(marks.ERROR)
        is_stopped = f"{self._mark(marks.DOWN)} = 'stopped'"
        return f"{is_stopped} AND {error} <> '' AND starts_with({error}, '{cause.value}')"

    def _if_out(self, value: str) -> str:
        is_out = f"{self.field('state')} IN ('down', 'draining')"
        return f"CASE WHEN {is_out} AND {self._mark(marks.GRACE)} IS NOT NULL THEN {value} END"


def member_health(members: str, members_at: str) -> tuple[str, str]:
    """The statements that make ``member_health`` and ``member_health_at``. The arguments are
    queries for the ordinary members, each with its ring: now, and at the slot ``health_slot``."""
    return (
        f"CREATE OR REPLACE VIEW main.member_health AS {_health_of(members)}",
        f"""CREATE OR REPLACE MACRO main.member_health_at(health_slot) AS TABLE
        {_health_of(members_at)}""",
    )


def _health_of(members: str) -> str:
    member, row = _Member("fields"), "json_object('state', state, 'attributes', attributes)"
    return f"""SELECT ring, id, state, {member.why()} AS why,
        epoch_ms(CASE WHEN since_ms > 0 AND since_ms < {LATEST_MS} THEN since_ms END) AS since,
        {member.error()} AS error
    FROM (
        SELECT *, {member.since_ms()} AS since_ms
        FROM (SELECT ring, id, state, {_parsed(row)} AS fields FROM ({members}))
    ) ORDER BY ring, id"""  # noqa: S608 - texts of our own


# A prefix holds from the slot that wrote it to the slot that replaced it. If that slot is in a gap
# without a bridge, the prefix holds up to the gap.
_PREFIXES: Final = f"""WITH edits AS (
        SELECT slot, key, old, new FROM main.history WHERE {IS_PREFIX}
        UNION ALL SELECT slot, key, old, new FROM internal.bridges WHERE {IS_PREFIX}
    ), seen AS (
        SELECT key, old->>'value' AS prefix, (old->>'slot')::BIGINT AS first_slot,
            slot - 1 AS last_slot FROM edits
        UNION ALL SELECT key, new->>'value', (new->>'slot')::BIGINT, NULL FROM edits
        UNION ALL SELECT key, value, slot, {_LAST_SLOT} FROM main.config
        WHERE key LIKE 'ring/%/prefix'
    )
    SELECT split_part(key, '/', 2) AS ring, prefix, first_slot, coalesce(max(last_slot), (
        SELECT min(last_slot) FROM internal.earlier_history WHERE last_slot >= seen.first_slot
    )) AS last_slot
    FROM seen WHERE prefix IS NOT NULL GROUP BY key, prefix, first_slot"""  # noqa: S608

# The slots that changed a member. DuckDB holds the smaller side of a join in memory. That must be
# this side, not history with its JSON. Then a condition on `time` spares the other slots' JSON.
_MEMBER_SLOTS: Final = """SELECT slot, time, kind = 'lease_expire' AS is_expiry, ended_leases
    FROM main.commits LEFT JOIN (
        SELECT slot, list(key) AS ended_leases FROM main.history
        WHERE kind = 'lease' AND op = 'delete'
            AND slot IN (SELECT slot FROM main.history WHERE kind = 'member' AND op = 'delete')
        GROUP BY slot
    ) USING (slot)
    WHERE slot IN (SELECT slot FROM main.history WHERE kind = 'member')"""


def member_events(writer: str) -> str:
    """The statement that makes ``member_events``. ``writer`` is the expression of that column, for
    a row of ``history``."""
    old, new = _Member("earlier"), _Member("later")
    return f"""CREATE OR REPLACE VIEW main.member_events AS
    WITH changes AS (
        SELECT time, history.slot, key AS id, op, is_expiry, ended_leases, {writer} AS writer,
            {_parsed("old")} AS earlier, {_parsed("new")} AS later
        FROM main.history JOIN ({_MEMBER_SLOTS}) USING (slot) WHERE kind = 'member'
    )
    SELECT time, slot, coalesce(ring, 'default') AS ring, id,
        CASE op WHEN 'delete' THEN {old.field("zone")} ELSE {new.field("zone")} END AS zone,
        CASE op WHEN 'insert' THEN 'joined' WHEN 'delete' THEN 'left'
            ELSE {new.field("state")} END AS event,
        CASE WHEN op = 'delete' AND list_contains(ended_leases, {old.field("lease")})
            THEN CASE WHEN is_expiry THEN 'lease expired' ELSE 'lease revoked' END
            WHEN op = 'delete' THEN {old.why()} ELSE {new.why()} END AS why,
        CASE op WHEN 'delete' THEN {old.error()} ELSE {new.error()} END AS error, writer
    FROM changes LEFT JOIN ({_PREFIXES}) ON starts_with(id, prefix)
        AND CASE op WHEN 'delete' THEN slot - 1 ELSE slot END BETWEEN first_slot AND last_slot
    WHERE coalesce({new.field("node")}, {old.field("node")}) IS NULL AND CASE
        WHEN {old.field("state")} = {new.field("state")}
        THEN {old.why()} IS DISTINCT FROM {new.why()} ELSE true END"""  # noqa: S608


# The argument is used once, where no column of ours is in scope: see ``slot_times``.
MEMBERS_DOWN_AT: Final = """CREATE OR REPLACE MACRO main.members_down_at(down_time) AS TABLE
    WITH down_asked(text) AS MATERIALIZED (SELECT CAST(down_time AS VARCHAR)),
    down_moment AS MATERIALIZED (
        SELECT main.slot_at((FROM down_asked)) AS slot, utc FROM internal.in_utc((FROM down_asked))
    )
    FROM main.member_health_at((SELECT slot FROM down_moment)) WHERE state <> 'up'
    UNION ALL SELECT ring, id, event, why, time, error FROM main.member_events
    WHERE slot <= (SELECT slot FROM down_moment)
        AND time >= (SELECT utc - INTERVAL 1 HOUR FROM down_moment)
    QUALIFY event = 'left' AND slot = max(slot) OVER (PARTITION BY id)
    ORDER BY ring, id"""
"""The statement that makes ``members_down_at``. A member whose machine dies is soon removed, so the
result also has the members that left in the hour before."""
