"""A voter's figures of its service: all of them for the metrics, and a page at a time for tips."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import cycle
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.monitoring.alarms import one_line
from trex_paxos.core.monitoring.services import pack_buckets
from trex_paxos.core.wire.messages import MethodFigures, ServiceFigures
from trex_paxos.service.machine import ServiceMachine
from trex_paxos.service.shards.machine import Holdings

PAGE_S: Final = 0.2
"""Minimum time between two tips with a page, in seconds. The others have more listeners."""
PAGE_METHODS: Final = 3
NAME_BYTES_MAX: Final = 48
"""Maximum length of a method's name in a page."""


class ServiceReporter:
    """Builds the figures of ``machine``, without running the user's code. ``size`` is the bytes of
    the state, and the slot at which it had them."""

    def __init__(self, machine: ServiceMachine) -> None:
        self._machine = machine
        self._counts = list(machine.counts.values())
        self._firsts = cycle(range(0, len(self._counts) or 1, PAGE_METHODS))
        self._next_page_s = 0.0

    def whole(self, size: tuple[int, int]) -> ServiceFigures:
        """The figures with all methods."""
        return self._figures(size, 0, (each.figures for each in self._counts))

    def page(self, size: tuple[int, int], now_s: float) -> ServiceFigures | None:
        """The figures with the next methods; None if it is too early for them."""
        if now_s < self._next_page_s:
            return None
        self._next_page_s, first = now_s + PAGE_S, next(self._firsts)
        counts = self._counts[first : first + PAGE_METHODS]
        methods = (replace(it.figures, name=one_line(it.name, NAME_BYTES_MAX)) for it in counts)
        return self._figures(size, first, methods)

    def _figures(
        self, size: tuple[int, int], first: int, methods: Iterable[MethodFigures]
    ) -> ServiceFigures:
        held, buckets = self._machine.instance, b""
        if type(held) is Holdings:
            buckets = pack_buckets([place.status for place in held.table.places], held.arriving)
        return ServiceFigures(self._machine.service_level, *size, first, tuple(methods), buckets)
