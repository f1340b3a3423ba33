"""OpenTelemetry spans for a client's writes, if the program has set up tracing."""

from __future__ import annotations

import os
import sys
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from opentelemetry.trace import Tracer

WRITE: Final = "trex.write"


def tracer_in_use() -> Tracer | None:
    """The tracer for the spans, or None if the program has set no tracer provider. Even a span that
    is discarded costs as much as encoding and sending the write."""
    # A provider is set through this module or this variable. If neither is there, skip the slow
    # import.
    if "opentelemetry.trace" not in sys.modules and "OTEL_PYTHON_TRACER_PROVIDER" not in os.environ:
        return None
    try:
        from opentelemetry import trace
    except ImportError:
        return None
    if isinstance(trace.get_tracer_provider(), trace.ProxyTracerProvider):
        return None
    return trace.get_tracer("trex_paxos")
