"""Counting and timing the calls of an endpoint, and the metrics that have etcd's names.

``core.monitoring.metrics`` names TRex's own metrics.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from typing import Final

from trex_paxos.core.metadata.commands import STATE_BYTES_MAX
from trex_paxos.core.monitoring.metrics import Metric
from trex_paxos.core.monitoring.vitals import Histogram
from trex_paxos.etcd.rpc import Code, RpcError
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.wire.messages import METHODS

_REFUSALS: Final = {Code.PERMISSION_DENIED: "permission", Code.RESOURCE_EXHAUSTED: "other"}
"""By status code, the reason that is counted for an error without a reason of its own."""
_BY_NAME: Final = {path.rpartition("/")[2]: method for path, method in METHODS.items()}


def _size_bytes(keyspace: Keyspace, _now_s: float) -> int:
    """The size of the state, rounded up to whole MiB: anybody may read the metrics, and the exact
    size would reveal something about single values."""
    return ((keyspace.state.row_bytes >> 20) + 1) << 20


def _handled(counts: CallCounts, _now_s: float) -> dict[str, float]:
    found: dict[str, float] = {}
    for (name, code), count in counts.calls.items():
        if method := _BY_NAME.get(name):
            kind = "bidi_stream" if method.streaming else "unary"
            spelled = code.name.title().replace("_", "").replace("Cancelled", "Canceled")
            found[f"{kind},{method.path.split('/')[1]},{name},{spelled if code else 'OK'}"] = count
    return found


OF_KEYSPACE: Final = (
    Metric("etcd_server_has_leader", "gauge", "1 if it hears a leader", lambda k, _: k.has_leader),
    Metric("etcd_mvcc_db_total_size_in_bytes", "gauge", "Size of the state", _size_bytes),
    Metric("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge", "The same", _size_bytes),
    Metric("etcd_server_quota_backend_bytes", "gauge", "Its limit", lambda *_: STATE_BYTES_MAX),
)
OF_CALLS: Final = (
    Metric(
        "grpc_server_handled_total",
        "counter",
        "Calls that have ended",
        _handled,
        "grpc_type,grpc_service,grpc_method,grpc_code",
    ),
)


class CallCounts:
    """The figures of all calls since the start. No caller can choose the keys of these counters."""

    def __init__(self) -> None:
        self.calls: Final[Counter[tuple[str, Code]]] = Counter()
        self.durations: Final[defaultdict[str, Histogram]] = defaultdict(Histogram)
        self.refused: Final[Counter[str]] = Counter()

    def ended(self, path: str, status: RpcError, took_s: float) -> None:
        """Count a call to the gRPC ``path`` that has ended with ``status``, which may be OK. The
        duration is recorded only for calls that do not stream."""
        method = METHODS.get(path)
        name = "unknown" if method is None else path.rpartition("/")[2]
        self.calls[name, status.code] += 1
        if method is not None and not method.streaming:
            self.durations[name].add(int(took_s * 1e6))
        if reason := status.reason or _REFUSALS.get(status.code):
            self.refused[reason] += 1
