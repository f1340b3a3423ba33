"""Defines the SQL macro ``slot_at``, which finds the slot for a given time.

The macro has to avoid a name clash. DuckDB expands a macro by substituting the argument into its
body. If a user passes a column named ``time``, for example, that name could then refer to the
``time`` column of a table that the macro itself reads. So the macro uses its argument only once, in
a place where none of its own columns is in scope.

A listener whose data is old sets the variable ``known_until`` for the query (``sql.queries``). In a
saved copy, the variable is never set.
"""

from __future__ import annotations

from typing import Final

from trex_paxos.listeners.sql.offsets import AMBIGUOUS_ADVICE, AMBIGUOUS_ZONES

_ZONED: Final = r"'^(.*?\d:\d\d)(:[\d.]+)?\s*([A-Za-z+-].*)$'"
"""A time with a zone, in three parts: up to the minutes, the seconds, and the zone."""

# A cast to TIMESTAMP drops an offset, and one to TIMESTAMPTZ takes a time without an offset as
# local. So the text of the argument decides. DuckDB reads a zone only behind seconds, and wants a
# space before a name but none before an offset.
_IN_UTC: Final = f"""CREATE OR REPLACE MACRO internal.in_utc(asked) AS TABLE
    SELECT text, upper(part.zone) AS zone, CASE
        WHEN part.zone = '' THEN TRY_CAST(text AS TIMESTAMP)
        ELSE timezone('UTC', TRY_CAST(
            part.minutes || coalesce(nullif(part.seconds, ''), ':00') || CASE
                WHEN upper(part.zone) = 'Z' THEN '+00'
                WHEN part.zone[1] IN ('+', '-') THEN part.zone
                ELSE ' ' || part.zone END
            AS TIMESTAMPTZ))
        END AS utc
    FROM (
        SELECT text, regexp_extract(text, {_ZONED}, ['minutes', 'seconds', 'zone']) AS part
        FROM (SELECT trim(CAST(asked AS VARCHAR))) AS argument(text)
    )"""  # noqa: S608 - texts of our own

_SLOT_AT: Final = f"""CREATE OR REPLACE MACRO main.slot_at(at_time) AS (
    WITH asked AS (FROM internal.in_utc(at_time)),
    found AS (
        SELECT max(slot) AS slot, arg_max(time, slot) AS time FROM main.commits
        WHERE time <= (SELECT utc FROM asked)
    ),
    following AS (
        SELECT min(slot) AS slot FROM main.commits
        WHERE slot > (SELECT coalesce(slot, 0) FROM found) AND time IS NOT NULL
    ),
    gap AS (
        SELECT min(last_slot) + 1 AS first_slot, min(gap_end) AS last_slot
        FROM internal.earlier_history WHERE last_slot >= (SELECT slot FROM found)
    ),
    known AS (SELECT CAST(getvariable('known_until') AS TIMESTAMP) AS until)
    SELECT CASE
        WHEN zone IN {AMBIGUOUS_ZONES} THEN error(
            'the abbreviation ' || zone || ' is ambiguous. {AMBIGUOUS_ADVICE}')
        WHEN utc IS NULL THEN error(
            coalesce('"' || text || '"', 'NULL') || ' is not a time. Give a date and a time, '
            || 'such as ''2027-01-03 14:03'' in UTC, or ''2027-01-03 14:03+01''')
        WHEN found.slot IS NULL AND following.slot IS NULL THEN error(
            'history has no slot with a time here. Ask a listener that keeps history')
        WHEN found.slot IS NULL THEN error(
            utc || ' UTC is before the history of this listener, which begins at '
            || (SELECT min(time) FROM main.commits) || ' UTC. Ask another listener, or for a '
            || 'later time')
        WHEN utc > found.time AND gap.first_slot < coalesce(following.slot, gap.last_slot + 1)
        THEN error(
            utc || ' UTC is in a gap of history, which begins after ' || found.time
            || ' UTC: slots ' || gap.first_slot || ' to ' || gap.last_slot || ' were skipped by a '
            || 'recovery, or had left the log of the voters before this listener got them. Ask '
            || 'another listener')
        WHEN following.slot IS NULL AND utc > found.time AND utc > known.until THEN error(
            utc || ' UTC is too recent: the data of this listener may be out of date, so the last '
            || 'time that it can answer is ' || greatest(known.until, found.time)
            || ' UTC. Ask another listener, or for an earlier time')
        ELSE found.slot END
    FROM asked, found, following, gap, known
)"""  # noqa: S608

SLOT_TIMES: Final = (_IN_UTC, _SLOT_AT)
"""The statements that make ``slot_at``."""
