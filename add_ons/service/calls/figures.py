"""The call counts of a service's methods, cut into pages of a few methods.

A page fits into a voter's tip (the voter's heartbeat on the stream to listeners).
"""

from __future__ import annotations

from collections.abc import Iterable
from itertools import cycle
from typing import Final, NamedTuple

from msgspec.structs import replace

from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.wire.messages import MethodFigures
from trex_paxos.service.calls.counts import MethodCount

PAGE_S: Final = 0.2
"""Minimum time between two tips (a voter's heartbeats) with call counts, in seconds.

The other tips use the room to report more listeners.
"""
PAGE_METHODS: Final = 3
NAME_BYTES_MAX: Final = 48
"""Maximum length of a method's name in a page."""


class Page(NamedTuple):
    """The call counts of some ``methods``, and the index of the ``first`` among all methods."""

    first: int
    methods: tuple[MethodFigures, ...]


class MethodPages:
    """Cycles through the methods' call ``counts``, a few methods (a page) at a time."""

    def __init__(self, counts: Iterable[MethodCount]) -> None:
        self._counts = list(counts)
        self._firsts = cycle(range(0, len(self._counts) or 1, PAGE_METHODS))
        self._next_page_s = 0.0

    def whole(self) -> Page:
        """One page with all methods."""
        return Page(0, tuple(count.figures for count in self._counts))

    def next_page(self, now_s: float) -> Page | None:
        """The call counts of the next few methods, or None within PAGE_S of the previous page."""
        if now_s < self._next_page_s:
            return None
        self._next_page_s, first = now_s + PAGE_S, next(self._firsts)
        counts = self._counts[first : first + PAGE_METHODS]
        methods = (replace(it.figures, name=one_line(it.name, NAME_BYTES_MAX)) for it in counts)
        return Page(first, tuple(methods))
