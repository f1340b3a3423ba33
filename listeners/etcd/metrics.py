"""Counting and timing the calls of an endpoint. ``core.monitoring.metrics`` names the metrics."""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final

from trex_paxos.core.monitoring.vitals import Histogram
from trex_paxos.listeners.etcd.rpc import Code, RpcError
from trex_paxos.listeners.etcd.wire.messages import METHODS

_REFUSALS: Final = {Code.PERMISSION_DENIED: "permission", Code.RESOURCE_EXHAUSTED: "other"}
"""The reason of an error that names none."""


class CallCounts:
    """The figures of all calls since the start. No caller can choose a key of theirs."""

    def __init__(self) -> None:
        self.calls: Final[Counter[tuple[str, Code]]] = Counter()
        self.durations: Final[defaultdict[str, Histogram]] = defaultdict(Histogram)
        self.refused: Final[Counter[str]] = Counter()

    def ended(self, path: str, status: RpcError, took_s: float) -> None:
        """Count a call to the gRPC ``path``."""
        method = METHODS.get(path)
        name = "unknown" if method is None else path.rpartition("/")[2]
        self.calls[name, status.code] += 1
        if method is not None and not method.streaming:
            self.durations[name].add(int(took_s * 1e6))
        if reason := status.reason or _REFUSALS.get(status.code):
            self.refused[reason] += 1
