"""Finds out for how long a member has had its state, and a claim has held or waited.

The cluster's state has only slots. The times are in the history of the dashboard's listener, and
are read only for the rows on the screen.
"""

from __future__ import annotations

import math
import time
from typing import Final, Literal

from trex_paxos.dashboard.key_history import FAILURES
from trex_paxos.health.fmt import age
from trex_paxos.listeners.listener import Listener

PAUSE_S: Final = 1.0
RETRY_S: Final = 10.0
"""The time between two queries, and after a query that has failed."""
KNOWN_MAX: Final = 10_000
SECONDS_MS: Final = 120_000
"""Shorter durations are shown in seconds, and longer ones in minutes or more."""

_BEGAN: Final = """
WITH changed AS (
    SELECT key, max(slot) AS slot FROM history
    WHERE kind = $kind AND slot >= $first AND key IN $keys
        AND (old IS NULL OR (old ->> $field) IS DISTINCT FROM (new ->> $field))
    GROUP BY key
), gapless AS (
    SELECT slot, time FROM commits WHERE slot >= (SELECT history_from_slot FROM listener)
)
SELECT key, epoch_ms(time) FROM changed JOIN gapless USING (slot)
UNION ALL
SELECT NULL, epoch_ms(arg_min(time, slot)) FROM gapless
"""
"""When ``field`` of each row last changed. The row without a key is the start of the history. A
change before a gap in the history does not count, because the gap may hide a later one."""


class Durations:
    """For the rows of one ``kind`` in the table ``history``: the time since ``field`` changed."""

    def __init__(self, kind: Literal["member", "claim"], field: str) -> None:
        self._params: Final = {"kind": kind, "field": field}
        self._known: dict[str, tuple[int, int | None, bool]] = {}
        """By key: the row's version, the time, and whether the change was before that time."""
        self._wanted: dict[str, tuple[int, int]] = {}
        self._next_s = 0.0
        self._due_ms = math.inf

    def text(self, key: str, created: int, version: int, now_ms: int) -> str:
        """The duration for a row that was ``created`` in one slot, and last written in ``version``.
        It is "" until :meth:`read` has run, and begins with ">" if the history is shorter."""
        known, since_ms, is_older = self._known.get(key, (None, None, False))
        if known != version:
            self._wanted[key] = (created, version)
            return ""
        if since_ms is None:
            return "?"
        return (">" if is_older else "") + self.since(since_ms, now_ms)

    def since(self, since_ms: int, now_ms: int) -> str:
        """The duration from a time that is known already."""
        seconds = max(0, now_ms - since_ms) // 1_000
        step_ms = 1_000 if seconds * 1_000 < SECONDS_MS else 60_000
        self._due_ms = min(self._due_ms, now_ms + step_ms - (now_ms - since_ms) % step_ms)
        return f"{seconds} s" if step_ms == 1_000 else age(seconds * 1_000)

    def have_changed(self, now_ms: int) -> bool:
        """True, once, if a duration that was asked for now has another text."""
        is_due = now_ms >= self._due_ms
        if is_due:
            self._due_ms = math.inf
        return is_due

    def should_read(self) -> bool:
        """True, once, if the caller is to run :meth:`read` now."""
        if not self._wanted or time.monotonic() < self._next_s:
            return False
        self._next_s = math.inf
        return True

    async def read(self, listener: Listener) -> None:
        """Read the times that :meth:`text` has missed."""
        wanted, self._wanted = self._wanted, {}
        created, versions = zip(*wanted.values(), strict=True)
        params = {**self._params, "first": min(created), "keys": list(wanted)}
        try:
            result = await listener.sql(_BEGAN, params=params, at_least=max(versions))
        except FAILURES:
            self._next_s = time.monotonic() + RETRY_S
        else:
            self._next_s = time.monotonic() + PAUSE_S
            times: dict[str | None, int | None] = dict(result.rows)
            if len(self._known) > KNOWN_MAX:
                self._known.clear()
            for key, (_, version) in wanted.items():
                self._known[key] = (version, times.get(key, times.get(None)), key not in times)
        self._due_ms = 0
