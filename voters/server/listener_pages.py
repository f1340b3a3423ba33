"""Serves the voter's list of listeners to ``trex listeners``.

The list is paginated, so that building a response does not delay votes.
"""

from __future__ import annotations

import asyncio

from trex_paxos.core.access import Grant
from trex_paxos.core.stream.census import Listening
from trex_paxos.core.stream.freshness import Confirmation
from trex_paxos.core.stream.roster import LISTENERS_MAX, Roster
from trex_paxos.core.wire.messages import LISTENER_ROWS_MAX, ListenerPage, ListenerQuery


class ListenerPages:
    """The pages of ``roster``, each with what the voter may have missed."""

    def __init__(self, roster: Roster) -> None:
        self._roster = roster
        self._loop = asyncio.get_running_loop()
        self._listening = Listening()
        self._confirmed: Confirmation | None = None

    def each_second(self, confirmed: Confirmation | None) -> None:
        """Take the voter's newest confirmation by a majority."""
        if confirmed != self._confirmed:
            self._confirmed = confirmed
            self._listening.in_touch(self._now_ms())

    def hears_all(self) -> bool:
        """True if the voter has listened for long enough to hear each running listener."""
        now_ms = self._now_ms()
        return self._listening.length_ms(now_ms) >= self._roster.heard_all_ms(now_ms)

    def page(self, grant: Grant, request: ListenerQuery) -> ListenerPage:
        """The page for ``request``, with the listeners whose names ``grant`` may read."""
        roster, now_ms = self._roster, self._now_ms()
        prefixes = grant.readable or ("",)
        rows = roster.rows(request.after, prefixes, LISTENER_ROWS_MAX, now_ms)
        listened_ms = self._listening.length_ms(now_ms)
        return ListenerPage(
            rows=rows,
            is_last=len(rows) < LISTENER_ROWS_MAX,
            listened_ms=listened_ms,
            has_gap=self._listening.has_gap,
            has_heard_all=self.hears_all(),
            is_full=roster.leaves_out(now_ms) or roster.size(now_ms) >= LISTENERS_MAX,
            is_limited="" not in prefixes,
        )

    def _now_ms(self) -> int:
        return int(self._loop.time() * 1000)
