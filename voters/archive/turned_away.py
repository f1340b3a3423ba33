"""Counts the listeners that are not receiving the stream because this archive was full and they
found no other source.

It is normal for a full archive to reject a listener: it refers the listener to *relays*, which are
other listeners that forward the stream. But a listener that finds no relay can only poll for new
slots, and its status reports reach nobody. The archive that rejected it is then the only place
where the problem can be seen.

This module does no I/O: the caller passes in the time, in seconds.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from trex_paxos.core.stream.roster import LISTENERS_MAX

SEARCH_S: Final = 20.0
"""A listener that finds a relay at all finds one within this time."""
KEPT_S: Final = 60.0
"""For each voter, how long a refused listener is kept. It searches again within 45 s, and in a
crowd it asks one archive in each search."""


class _Refused(NamedTuple):
    first_s: float
    last_s: float
    is_for_good: bool


class TurnedAway:
    """Remembers refused listeners by their instance, until there is a sign that they follow."""

    def __init__(self) -> None:
        self._refused: dict[int, _Refused] = {}
        """The longest ago refused first."""

    def refused(self, instance: int, now_s: float, *, report_s: float, is_final: bool) -> None:
        """Record a refusal. ``report_s`` is the longest time between two reports of a listener.
        ``is_final`` is True if the listener has already tried the relays."""
        first_s, _, is_for_good = self._refused.pop(instance, _Refused(now_s, now_s, False))
        # With a feed in between, it would have reported.
        is_for_good |= is_final or now_s - first_s >= max(SEARCH_S, report_s)
        self._refused[instance] = _Refused(first_s, now_s, is_for_good)
        if len(self._refused) > LISTENERS_MAX:
            del self._refused[next(iter(self._refused))]

    def follows(self, instance: int) -> None:
        """Record that the listener was accepted, or that its report has arrived."""
        self._refused.pop(instance, None)

    def count(self, now_s: float, voters: int) -> int:
        """The number of listeners that get no stream. Forgets those that have stopped asking."""
        since_s = now_s - KEPT_S * voters
        self._refused = {key: each for key, each in self._refused.items() if each.last_s > since_s}
        return sum(each.is_for_good for each in self._refused.values())
