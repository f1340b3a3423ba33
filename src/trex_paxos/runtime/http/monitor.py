"""The metrics and health endpoints of a voter or listener, based on that node's newest report.

===================  ==========================================================================
``/livez``           200 while the node reports; 503 when only a restart can help
``/readyz``          200 if ready, else 503 with the reason; ``?verbose`` lists all checks
``/metrics``         for Prometheus
``/status``          the whole report, as JSON
===================  ==========================================================================
"""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import accumulate
from typing import Any, Final, TypeAlias, cast

import msgspec
from prometheus_client import CONTENT_TYPE_LATEST, generate_latest
from prometheus_client.core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
)
from prometheus_client.metrics_core import Metric as Family
from prometheus_client.process_collector import ProcessCollector
from prometheus_client.registry import Collector
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Route
from starlette.types import ASGIApp, Receive, Scope, Send

from trex_paxos.core.monitoring.metrics import (
    ETCD,
    LISTENER,
    RINGS,
    SERVICE,
    VOTER,
    Labelled,
    Metric,
)
from trex_paxos.core.monitoring.vitals import (
    DURATIONS_US,
    Durations,
    Vitals,
    VoterVitals,
    checks,
    is_alive,
)
from trex_paxos.core.wire.messages import Ballot
from trex_paxos.runtime.http.connection import CONNECTION, Connection
from trex_paxos.runtime.http.errors import JSON, PLAIN, RefusedError

STATUS: Final = "/status"
_KINDS: Final[Mapping[str, Any]] = {
    "counter": CounterMetricFamily,
    "gauge": GaugeMetricFamily,
    "histogram": HistogramMetricFamily,
}

Reports: TypeAlias = Sequence[tuple[Iterable[Metric], object]]
"""Metrics, with the object from which they are computed."""


class Monitor:
    """The handlers of these endpoints. The owner stores the newest report in ``vitals``. A
    listener's metrics are followed by ``more``."""

    def __init__(self, more: Reports = ()) -> None:
        self._more = more
        self.vitals: Vitals | None = None

    async def livez(self, _request: Request) -> Response:
        """Liveness: 503 if the node needs a restart."""
        if is_alive(self.vitals, time.monotonic()):
            return PlainTextResponse("ok\n", 200, PLAIN)
        return PlainTextResponse(
            "the process has not reported its health for too long\n", 503, PLAIN
        )

    async def readyz(self, request: Request) -> Response:
        """Readiness: 503 with the failed checks if the node is not ready."""
        found = checks(self.vitals, time.monotonic())
        failed = any(check.why for check in found)
        lines = [
            f"[-] {check.name}: {check.why}" if check.why else f"[+] {check.name}: ok"
            for check in found
            if check.why or "verbose" in request.query_params
        ]
        lines.append("not ready" if failed else "ok")
        return PlainTextResponse("\n".join(lines) + "\n", 503 if failed else 200, PLAIN)

    async def metrics(self, _request: Request) -> Response:
        """The metrics."""
        vitals, body = self.vitals, b""
        if isinstance(vitals, VoterVitals):
            body = exposition(vitals.pid, (VOTER + SERVICE if vitals.service else VOTER, vitals))
        elif vitals is not None:
            etcd = ETCD if vitals.etcd is not None else ()
            rings = RINGS if vitals.rings else ()
            reports = (LISTENER, vitals), (rings, vitals.rings), (etcd, vitals.etcd)
            body = exposition(vitals.pid, *reports, *self._more)
        return Response(body, 200, PLAIN, CONTENT_TYPE_LATEST)

    async def status(self, _request: Request) -> Response:
        """The whole report."""
        if self.vitals is None:
            return RefusedError(
                503, "not_ready", "the process has not reported its health yet"
            ).response()
        return Response(msgspec.json.encode(_plain(self.vitals)), 200, PLAIN, JSON)

    def application(self, *, status: bool) -> Starlette:
        """These endpoints as an ASGI application, with or without ``/status``."""
        routes = [
            Route("/livez", self.livez),
            Route("/readyz", self.readyz),
            Route("/metrics", self.metrics),
        ]
        if status:
            routes.append(Route(STATUS, self.status))
        return Starlette(routes=routes)


def open_to_all(app: ASGIApp) -> ASGIApp:
    """Serve ``app`` without access control. The usual connection timeouts still apply."""

    async def answer(scope: Scope, receive: Receive, send: Send) -> None:
        with cast("Connection", scope["state"][CONNECTION]).answering():
            await app(scope, receive, send)

    return answer


def exposition(pid: int, *reports: tuple[Iterable[Metric], object]) -> bytes:
    """Prometheus's text format for the metrics of process ``pid``, and for each pair of metrics and
    report in ``reports``."""
    found = list(ProcessCollector(pid=lambda: pid, registry=None).collect())
    for metrics, report in reports:
        found += _families(metrics, report, time.monotonic())
    return generate_latest(_Collected(found))


class _Collected(Collector):
    def __init__(self, families: list[Family]) -> None:
        self._families = families

    def collect(self) -> list[Family]:
        return self._families


def _families(metrics: Iterable[Metric], report: object, now_s: float) -> Iterator[Family]:
    for metric in metrics:
        value = metric.of(report, now_s)
        if value is not None:
            yield _family(metric, value if isinstance(value, Mapping) else {"": value})


def _family(metric: Metric, values: Labelled) -> Family:
    labels = metric.label.split(",") if metric.label else []
    family = _KINDS[metric.kind](metric.name, metric.text, labels=labels)
    for key, value in values.items():
        if isinstance(key, tuple):
            named = list(key)
        else:
            named = key.split(",", len(labels) - 1) if labels else []
        if isinstance(value, Durations):
            ends = [*(str(end / 1e6) for end in DURATIONS_US), "+Inf"]
            buckets = list(zip(ends, accumulate(value.counts), strict=True))
            family.add_metric(named, buckets, value.sum_us / 1e6)
        else:
            family.add_metric(named, float(value))
    return cast("Family", family)


def _plain(value: object) -> object:
    """Convert ``value`` to JSON types. A struct becomes an object with the field names as keys."""
    match value:
        case Ballot():
            return str(value)
        case msgspec.Struct():
            return {name: _plain(getattr(value, name)) for name in value.__struct_fields__}
        case bytes():
            return value.hex()
        case dict():
            return {str(key): _plain(each) for key, each in value.items()}
        case tuple():
            return [_plain(each) for each in value]
        case _:
            return value
