"""Adds the metrics of a program's listeners and clients to the program's own Prometheus metrics.

A thread copies the values into ordinary gauges and counters. A collector would be simpler, but
``prometheus_client`` ignores collectors in its multiprocess mode, which web servers with several
workers use. No metric has labels: each gauge shows the worst of all listeners, in all workers.
"""

from __future__ import annotations

import functools
import math
import os
import threading
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import Final, cast

from msgspec.structs import replace
from prometheus_client import REGISTRY, CollectorRegistry, Counter, Gauge
from prometheus_client.multiprocess import mark_process_dead

from trex_paxos.client.driver.failures import FAILURES
from trex_paxos.core.monitoring.metrics import CLIENT, LISTENER, Metric
from trex_paxos.core.monitoring.vitals import ListenerVitals
from trex_paxos.listeners.listener import internals_of, listeners_in_process
from trex_paxos.runtime.aio.forks import is_forking_helper

UPDATE_S: Final = 1
RECENT_S: Final = 60

_WORST: Final = {
    "trex_ready": ("livemin", 1),
    "trex_listener_age_seconds": ("livemax", 0),
    "trex_listener_lag_slots": ("livemax", 0),
    "trex_listener_lag_seconds": ("livemax", 0),
    "trex_diverged_slot": ("livemax", 0),
    "trex_store_failed": ("livemax", 0),
    "trex_store_size_bytes": ("livemax", 0),
    "trex_store_free_bytes": ("livemin", math.inf),
    "trex_store_reserve_bytes": ("livemax", 0),
    "trex_certificate_expiry_timestamp_seconds": ("livemin", math.inf),
    "trex_certificate_due": ("livemax", 0),
}
"""For each gauge of listeners: whether the lowest or the highest value is the worst, and a value
that raises no alert, for when the listeners have closed. Multiprocess mode cannot delete a gauge.
"""
_METRICS: Final = {metric.name: metric for metric in LISTENER}
_NACKS: Final = _METRICS["trex_nack_sent_total"]


def export_metrics(registry: CollectorRegistry | None = None) -> None:
    """Add the metrics of this process's listeners and clients to your own Prometheus metrics.

    Call this once when your program starts, before or after you open them. It also covers forked
    workers, and supports the multiprocess mode of ``prometheus_client``. It opens no port.

    - ``registry``: the registry that your program serves, if that is not the default one.
    """
    _start(REGISTRY if registry is None else registry)


@functools.cache  # a second call must not register the names again
def _start(registry: CollectorRegistry) -> None:
    Exporter(registry).start()


class Exporter:
    """Keeps the metrics in ``registry`` up to date."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self._registry = registry
        self._gauges: dict[str, Gauge] = {}
        self._counters: dict[str, Counter] = {}
        self._totals: dict[str, float] = {}
        """The total that each counter was last updated from."""
        self._failures = deque([0], maxlen=RECENT_S // UPDATE_S + 1)
        """The number of failed requests at each of the recent updates."""
        self._updating = threading.Lock()

    def start(self) -> None:
        """Update the metrics from now on, in this process and in each fork."""
        self.update()
        # A fork during an update would leave the locks of prometheus_client held in the child.
        os.register_at_fork(
            before=self._updating.acquire,
            after_in_parent=self._updating.release,
            after_in_child=self._after_fork,
        )
        self._start_thread()

    def _after_fork(self) -> None:
        self._updating.release()
        # A fork that verifies a snapshot must change no file, and multiprocess mode writes some.
        if is_forking_helper.get():
            return
        self._totals.clear()
        self._failures = deque([0], maxlen=self._failures.maxlen)
        self._start_thread()

    def _start_thread(self) -> None:
        directory = os.environ.get("PROMETHEUS_MULTIPROC_DIR")
        if directory:
            Path(directory, f"{os.getpid()}.trex").touch()
        threading.Thread(
            target=self._run, args=(directory,), name="trex-metrics", daemon=True
        ).start()

    def _run(self, directory: str | None) -> None:
        while True:
            self.update()
            if directory:
                _forget_dead_workers(Path(directory))
            time.sleep(UPDATE_S)

    def update(self) -> None:
        """Copy the current values."""
        with self._updating:
            self._update_listeners()
            self._failures.append(FAILURES.count)
            failures = self._failures[-1], self._failures[-1] - self._failures[0]
            total, recent = CLIENT
            self._count(total, cast("float", total.of(failures, 0)))
            self._set(recent, "livesum", cast("float", recent.of(failures, 0)))

    def _update_listeners(self) -> None:
        reports = _listener_reports()
        now_s = time.monotonic()
        for name, (mode, harmless) in _WORST.items():
            metric = _METRICS[name]
            found = (metric.of(report, now_s) for report in reports)
            values = [cast("float", value) for value in found if value is not None]
            if values or name in self._gauges:
                worst = min if mode == "livemin" else max
                self._set(metric, mode, worst(values, default=harmless))
        if reports:
            self._count(_NACKS, sum(cast("float", _NACKS.of(each, now_s)) for each in reports))

    def _set(self, metric: Metric, mode: str, value: float) -> None:
        if metric.name not in self._gauges:
            self._gauges[metric.name] = Gauge(
                metric.name,
                metric.text,
                registry=self._registry,
                multiprocess_mode=mode,  # type: ignore[arg-type]  # the library's type is a Literal
            )
        self._gauges[metric.name].set(value)

    def _count(self, metric: Metric, total: float) -> None:
        if metric.name not in self._counters:
            self._counters[metric.name] = Counter(metric.name, metric.text, registry=self._registry)
        # The total falls when a listener closes.
        self._counters[metric.name].inc(max(0, total - self._totals.get(metric.name, 0)))
        self._totals[metric.name] = total


def _listener_reports() -> list[ListenerVitals]:
    """One report for each replica, since listeners that share a replica share its counts."""
    listeners = {internals_of(each).replica: each for each in listeners_in_process()}
    return [
        # A program that follows the log of a custom machine does not need keys to be ready.
        replace(listener.vitals(replica.network.certificate().until_s), machine="")
        for replica, listener in listeners.items()
    ]


def _forget_dead_workers(directory: Path) -> None:
    """Delete the gauges of workers that have exited. Otherwise, a worker that died during an outage
    would keep its alerts firing."""
    for marker in directory.glob("*.trex"):
        try:
            os.kill(int(marker.stem), 0)
        except PermissionError:  # it runs as another user
            continue
        except ProcessLookupError:
            with suppress(OSError):  # another worker was first
                mark_process_dead(int(marker.stem))  # type: ignore[no-untyped-call]
                marker.unlink()
