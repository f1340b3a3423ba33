"""Collects the call statistics of a service (a user's replicated class) for the dashboard.

A heartbeat from the leader may carry the statistics of only some methods, so this module merges
them across heartbeats. It does no I/O.
"""

from __future__ import annotations

from typing import Final

import msgspec
from msgspec.structs import replace

from trex_paxos.core.maps import Map
from trex_paxos.core.wire.messages import Ballot, MethodFigures, ServiceFigures

METHODS_MAX: Final = 4_096
"""Maximum number of methods kept."""
RATE_MS: Final = 2_000
"""Rates are measured over at least this time."""


class MethodView(msgspec.Struct, frozen=True):
    """The counts and rates of one method of a service.

    ``figures`` are the newest counts, and ``base`` the counts from which the next rates are
    computed. ``rates`` are calls, errors and seconds of running, each per second; None until
    measured.
    """

    figures: MethodFigures
    base: MethodFigures
    base_ms: int
    rates: tuple[float, float, float] | None = None


class ServiceView(msgspec.Struct, frozen=True):
    """The statistics of the service that the leader of ``ballot`` has reported until ``heard_ms``.
    ``methods`` is keyed by the method's number."""

    ballot: Ballot
    heard_ms: int
    figures: ServiceFigures
    methods: Map[int, MethodView] = Map()


def with_page(
    known: ServiceView | None, ballot: Ballot, page: ServiceFigures, at_ms: int
) -> ServiceView:
    """Merge a ``page`` (the call statistics of some of a service's methods) from the leader of
    ``ballot`` into ``known``.

    Each voter counts separately, so the counts of an earlier leader are dropped. A page from an
    earlier leader than that of ``known`` is ignored.
    """
    if known is None or known.ballot < ballot:
        known = ServiceView(ballot, at_ms, page)
    elif known.ballot > ballot:
        return known
    methods = known.methods
    for number, figures in zip(range(page.first, METHODS_MAX), page.methods, strict=False):
        methods = methods.set(number, _method(methods.get(number), figures, at_ms))
    return ServiceView(ballot, at_ms, page, methods)


def _method(known: MethodView | None, now: MethodFigures, at_ms: int) -> MethodView:
    if known is None:
        return MethodView(now, now, at_ms)
    base, passed_ms = known.base, at_ms - known.base_ms
    if passed_ms < RATE_MS:
        return replace(known, figures=now)
    more = now.calls - base.calls, now.errors - base.errors, (now.time_us - base.time_us) / 1e6
    calls, errors, busy = (1000 * each / passed_ms for each in more)
    return MethodView(now, now, at_ms, (calls, errors, busy))
