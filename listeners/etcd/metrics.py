"""Counting and timing the calls of an endpoint. ``core.monitoring.metrics`` names the metrics."""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from typing import Final

from trex_paxos.core.monitoring.vitals import Histogram
from trex_paxos.listeners.etcd.rpc import Code, RpcError
from trex_paxos.listeners.etcd.wire.messages import METHODS
from trex_paxos.runtime.http.errors import RefusedError

_REFUSALS: Final = {
    Code.PERMISSION_DENIED: {"": "permission"},
    Code.RESOURCE_EXHAUSTED: {"space exceeded": "quota", "larger than max": "request_bytes"},
    Code.INVALID_ARGUMENT: {
        "request is too large": "request_bytes",
        "a key has 1 to": "key_bytes",
        "deletes or compares at most": "txn_rows",
        "a transaction has at most": "txn_ops",
    },
}
"""The name of a limit or rule, by the code and a part of the text of its error."""
_NAMED_LIMIT: Final = re.compile(r"\(([A-Z_]+)_MAX\)")
"""How other errors with RESOURCE_EXHAUSTED name their limit. They quote no text of a caller."""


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
        if status.code in _REFUSALS and (reason := _reason(status)):
            self.refused[reason] += 1


def _reason(error: RpcError) -> str:
    """The name of the limit or rule that has refused a call; "" for any other error."""
    refusal = error.__context__  # that of the port's guard
    if isinstance(refusal, RefusedError) and refusal.reason in ("foreign_host", "foreign_origin"):
        return "web_page"
    for words, name in _REFUSALS[error.code].items():
        if words in error.text:
            return name
    if error.code != Code.RESOURCE_EXHAUSTED:
        return ""
    named = _NAMED_LIMIT.search(error.text)
    return named[1].lower() if named else "other"
