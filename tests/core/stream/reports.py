"""A listener's report to the voters' roster."""

from __future__ import annotations

from trex_paxos.core.stream.roster import (
    FORGET_INTERVALS,
    FORGET_MS_MIN,
    REPORT_MS_MIN,
    SILENT_INTERVALS,
)
from trex_paxos.core.wire.messages import ListenerReport

SILENT_MS = SILENT_INTERVALS * REPORT_MS_MIN
FORGOTTEN_MS = max(FORGET_MS_MIN, FORGET_INTERVALS * REPORT_MS_MIN)


def report(
    name="cache", instance=1, *, applied=10, tip=10, behind_ms=0, leaving=False, version="1"
):
    return ListenerReport(
        name, instance, applied, applied, tip, behind_ms, True, 0, 0, 0, 0, 1, version, leaving
    )
