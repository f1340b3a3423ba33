"""The vitals of a listener, as a sample."""

from __future__ import annotations

from trex_paxos.core.monitoring.vitals import ListenerVitals

NOW_S = 1_000.0
LISTENER_A = ListenerVitals(
    at_s=NOW_S, pid=7, name="a", version="1.0", uptime_s=1, applied=10, stored=9, tip=12, filled=4,
    ready=True, behind_ms=1_500, heard_ms=30, stream="unicast through voter 1: no multicast",
    store_error=None, certificate_until_s=61, time_ms=60_000, age_ms=1_600,
    counters={"repair_requested": 2, "gap_closed_by_stream": 1},
)  # fmt: skip
