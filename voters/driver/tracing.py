"""Spans of OpenTelemetry for the writes of a client, where a program has installed it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

WRITE: Final = "trex.write"


def tracer_in_use() -> Tracer | None:
    """Makes the spans; None unless this program has said where they go. A span that goes nowhere
    costs a write as much as to encode and send it."""
    try:
        from opentelemetry import trace
    except ImportError:
        return None
    if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return None
    return trace.get_tracer("trex_paxos")
