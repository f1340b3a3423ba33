"""Percentiles, computed in one way for all benchmarks."""

from __future__ import annotations

from collections.abc import Sequence
from statistics import quantiles


def percentile(samples: Sequence[float], percent: int) -> float:
    """The value below which ``percent`` (1 to 99) of the samples lie, interpolated."""
    if len(samples) == 1:
        return samples[0]
    return quantiles(samples, n=100, method="inclusive")[percent - 1]


def latency_ms(took_s: Sequence[float]) -> dict[str, float]:
    """``p50_ms`` and ``p99_ms`` of durations in seconds."""
    return {f"p{percent}_ms": round(percentile(took_s, percent) * 1000, 3) for percent in (50, 99)}
