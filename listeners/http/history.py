"""Reads past changes from the listener's ``history`` table, for HTTP clients that resume a watch.

The HTTP service keeps only recent changes, in memory, so it has none from before it started. The
listener's store usually has the older ones.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from itertools import groupby
from typing import Any, Final, TypeAlias

import anyio
import msgspec

from trex_paxos.listeners.changes import Lagged
from trex_paxos.listeners.http import responses
from trex_paxos.listeners.http.parameters import Level, Since
from trex_paxos.listeners.http.queries import SqlSocketClient
from trex_paxos.listeners.listener import Listener
from trex_paxos.listeners.sql.queries import SqlError
from trex_paxos.runtime.http.read_access import ReadAccess

GAP_SLOTS_MAX: Final = 100_000
"""The longest gap that is read from the store, in slots."""
PAGE_BYTES: Final = 256 << 10
"""Approximate size of the changes that one query reads. A slot is never divided."""
QUERY_S: Final = 15
"""How long one query may take, in seconds, including the wait for a turn and for the store."""

_PAGE_ENDS: Final = """
SELECT history_from_slot, (
    SELECT list(last_slot ORDER BY last_slot) FROM (
        SELECT max(slot) AS last_slot FROM (
            SELECT slot, sum(size) OVER (ORDER BY slot) - size AS start FROM (
                SELECT slot, sum(coalesce(strlen(old), 0) + coalesce(strlen(new), 0)) AS size
                FROM history WHERE slot BETWEEN {first} AND {last} AND {wanted} GROUP BY slot
            )
        ) GROUP BY start // {page_bytes}
    )
) FROM listener"""
_PAGE: Final = """
SELECT * EXCLUDE (op) FROM history
WHERE slot BETWEEN {first} AND {last} AND {wanted}
    AND (SELECT history_from_slot FROM listener) <= {first}
ORDER BY slot, row_number() OVER ()"""
"""The query for a page. The columns are slot, kind, key, old and new; from feature level 6 on also
writer and caller. The result has no rows if the beginning of the page has been removed meanwhile.
"""

Page: TypeAlias = list[tuple[int, list[responses.ChangeShown], Sequence[str | None]]]
"""Slots in ascending order, each with its changes and the names of the writer and the caller."""


class NotStoredError(Exception):
    """The listener's DuckDB file lacks some of the requested changes, or cannot be read now."""


class StoredChanges:
    """The history of ``listener``, read through ``sql``. Only one query runs at a time, so that
    followers, which all return after a restart, leave capacity for users' queries."""

    def __init__(self, listener: Listener, sql: SqlSocketClient) -> None:
        self._listener = listener
        self._sql = sql
        self._turn = anyio.Lock()

    async def pages(self, gap: Lagged, about: Since, access: ReadAccess) -> AsyncIterator[Page]:
        """The changes in the slots of ``gap``, read page by page from the listener's DuckDB file.
        Only those that match ``about`` and are readable with ``access`` are included. Raises
        :class:`NotStoredError`, possibly after some pages, if the gap is too long, the file lacks
        these slots, or a query fails."""
        first, last = gap.from_slot, gap.to_slot
        if last - first >= GAP_SLOTS_MAX:
            raise NotStoredError
        wanted = f"starts_with(key, decode(unhex('{about.prefix.encode().hex()}')))"
        if about.kind is not None:
            wanted += f" AND kind = '{about.kind}'"
        sql = _PAGE_ENDS.format(first=first, last=last, wanted=wanted, page_bytes=PAGE_BYTES)
        ((kept_from, ends),) = await self._rows(sql, last)
        if kept_from > first:
            raise NotStoredError
        for end in ends or ():
            rows = await self._rows(_PAGE.format(first=first, last=end, wanted=wanted), end)
            if shown := [row for row in rows if _is_in(access, *row[1:5])]:
                yield _page(shown)
            first = end + 1

    async def _rows(self, sql: str, slot: int) -> Sequence[Sequence[Any]]:
        """The rows of ``sql``, once ``slot`` is stored. Raises :class:`NotStoredError` if the query
        fails or has no rows.
        """
        # Later slots do not matter here, so a store that has stopped after ``slot`` may answer.
        level = Level(read="stale", at_least=slot, wait=f"{QUERY_S}s")
        try:
            with anyio.fail_after(QUERY_S):
                async with self._turn:
                    rows = await self._sql.rows(self._listener, sql, level)
        except (SqlError, TimeoutError) as error:
            raise NotStoredError from error
        if not rows:
            raise NotStoredError
        return rows


def _is_in(
    access: ReadAccess, kind: str, key: str, old: dict[str, Any] | None, new: dict[str, Any] | None
) -> bool:
    return access.has_row(kind, (new or old or {}).get("name", "") if kind == "claim" else key)


def _page(rows: Sequence[Sequence[Any]]) -> Page:
    try:
        return [
            (slot, [responses.stored_change(*row[1:5]) for row in of_slot], names)
            for (slot, *names), of_slot in groupby(rows, lambda row: (row[0], *row[5:]))
        ]
    except msgspec.ValidationError as error:  # another version of TRex wrote the row
        raise NotStoredError from error
