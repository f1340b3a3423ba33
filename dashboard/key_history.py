"""The history of one configuration key, read from the DuckDB file of the dashboard's listener."""

from __future__ import annotations

from typing import Final

import msgspec

from trex_paxos.listeners.listener import Listener, ListenerStoppedError, NoStoreError
from trex_paxos.listeners.sql.queries import SqlError, SqlMemoryError

VERSIONS_MAX: Final = 100
"""Only this many of the newest changes of a key are read."""
PREVIEW_CHARS: Final = 200
"""This many characters of a value are read for the preview in a table row."""
DEADLINE_S: Final = 10.0
"""Time limit of a query, in seconds."""
FAILURES: Final = (SqlError, NoStoreError, ListenerStoppedError, TimeoutError)
"""The errors that reading can raise."""

_OF_KEY: Final = "kind = 'config' AND key = decode(unhex('{key}'))"
_PREVIEW: Final = f"left(new ->> 'value', {PREVIEW_CHARS})"
_VERSIONS: Final = f"""
WITH newest AS (SELECT slot FROM history WHERE {_OF_KEY} ORDER BY slot DESC LIMIT {VERSIONS_MAX}),
changes AS (
    SELECT slot, op, {{preview}} AS preview FROM history
    WHERE {_OF_KEY} AND slot >= (SELECT min(slot) FROM newest)
)
SELECT history_from_slot, slot, epoch_ms(time), op, preview,
    commits.* EXCLUDE (slot, ballot, voter, time, kind, key, bytes, chain)
FROM listener LEFT JOIN (changes LEFT JOIN commits USING (slot)) ON true ORDER BY slot DESC
"""
"""The query for a key's changes.

The last columns are ``writer`` and ``caller``, if the listener's DuckDB file has them at its
feature level.
"""
_VALUE: Final = f"""
SELECT new ->> 'value', from_base64(new ->> 'value_base64'), (new ->> 'lease')::BIGINT
FROM history WHERE slot = {{slot}} AND {_OF_KEY}
"""


class KeyVersion(msgspec.Struct, frozen=True):
    """One change of a key.

    ``op`` is as in the table ``history``. ``preview`` is the beginning of the new value; None if
    the value is absent, is not text, or was not read.
    """

    slot: int
    time_ms: int | None
    op: str
    preview: str | None
    writer: str | None = None
    caller: str | None = None


class KeyPast(msgspec.Struct, frozen=True):
    """The newest changes of a key, newest first.

    The listener's DuckDB file has no changes from before ``from_slot``. ``previews`` is False if
    the values were too large to read them all.
    """

    versions: tuple[KeyVersion, ...]
    from_slot: int
    previews: bool


class KeyWritten(msgspec.Struct, frozen=True):
    """What ``slot`` wrote to a key. ``lease`` is 0 for none."""

    value: str | bytes
    slot: int
    lease: int


async def read_past(listener: Listener, key: str, slot: int, *, previews: bool = True) -> KeyPast:
    """The history of ``key``, at least up to ``slot``. With ``previews`` each version has the start
    of its value, unless that takes too much memory. Raises one of FAILURES if the query fails."""
    sql = _VERSIONS.format(key=_hex(key), preview=_PREVIEW if previews else "NULL")
    try:
        rows = (await listener.sql(sql, at_least=slot, deadline_s=DEADLINE_S)).rows
    except SqlMemoryError:
        if not previews:
            raise
        return await read_past(listener, key, slot, previews=False)
    versions = tuple(KeyVersion(*row[1:]) for row in rows if row[1] is not None)
    return KeyPast(versions, (rows[0][0] or 1) if rows else 1, previews)


async def read_written(listener: Listener, key: str, slot: int) -> KeyWritten:
    """What ``slot`` wrote to ``key``. Raises ``SqlError`` if the history no longer has that write,
    and one of FAILURES if the query fails."""
    sql = _VALUE.format(key=_hex(key), slot=slot)
    for text, data, lease in (await listener.sql(sql, read="stale", deadline_s=DEADLINE_S)).rows:
        return KeyWritten(data if text is None else text, slot, lease or 0)
    raise SqlError(f"the history no longer has slot {slot:,}")


def _hex(key: str) -> str:
    return key.encode(errors="replace").hex()
