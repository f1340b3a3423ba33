"""Results of a benchmark that are kept, and what has moved since, beyond noise.

``results.json`` holds, for each load, the ratio to a floor measured in the same run, round by
round: so it can be compared on another machine, too, if more roughly.
"""

from __future__ import annotations

import json
import os
import platform
import subprocess
from pathlib import Path
from statistics import median
from typing import Any, Final, TypeAlias

FILE: Final = Path(__file__).with_name("results.json")

Rounds: TypeAlias = dict[str, list[float]]
"""The ratio of each round, by load."""


def machine() -> dict[str, Any]:
    """What a result depends on, beside the code."""
    model = next(
        (
            line.partition(":")[2].strip()
            for line in Path("/proc/cpuinfo").read_text().splitlines()
            if line.startswith("model name")
        ),
        platform.machine(),
    )
    return {
        "processor": model,
        "processors": len(os.sched_getaffinity(0)),
        "kernel": platform.release().partition("-")[0],
        "python": platform.python_version(),
    }


def store(rounds: Rounds) -> None:
    """Keep these results instead of the earlier ones."""
    head = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"], capture_output=True, text=True, check=True
    )
    found = {"commit": head.stdout.strip(), "machine": machine(), "rounds": rounds}
    FILE.write_text(json.dumps(found, indent=1) + "\n")


def compared(rounds: Rounds) -> str:
    """Compare these results with the stored ones, as text."""
    if not FILE.exists():
        return "No results are kept. --store keeps some"
    kept = json.loads(FILE.read_text())
    lines = [f"Compared with commit {kept['commit']}:"]
    for fact, value in machine().items():
        if value != kept["machine"].get(fact):
            lines.append(f"  another {fact}: {value}, not {kept['machine'].get(fact)}")
    for load, now in rounds.items():
        if before := kept["rounds"].get(load):
            ratio = median(now) / median(before)
            lines.append(f"  {load}: {ratio:.2f} times as fast{_noise(before, now)}")
    return "\n".join(lines)


def _noise(before: list[float], now: list[float]) -> str:
    """Whether the rounds of one result are further from those of the other than they are apart."""
    spread = max(max(before) - min(before), max(now) - min(now))
    gap = max(min(now) - max(before), min(before) - max(now))
    return "  <- moved" if gap > spread else ", within noise"
