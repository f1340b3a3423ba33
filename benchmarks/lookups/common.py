"""What both parts need: agents, work in the background, and output."""

from __future__ import annotations

import json
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from benchmarks.processes import START_S
from trex_paxos.dashboard.local import Child, LocalCluster


def start_agent(cluster: LocalCluster, name: str, text: str, **variables: str) -> Child:
    """Start an agent whose file is ``text``."""
    file = cluster.directory / f"{name}.toml"
    file.write_text(f'name = "{name}"\n{text}')
    words = ("agent", "run", file, "--run-dir", cluster.directory / name)
    agent = cluster.start(name, "trex_paxos.dashboard.cli", *words, extra=variables)
    agent.wait_for_line("agent.run.started", START_S)
    return agent


@contextmanager
def every(pause_s: float, step: Callable[[], object]) -> Iterator[None]:
    """Repeat ``step`` in a thread during the block."""
    over = threading.Event()

    def repeat() -> None:
        step()
        while not over.wait(pause_s):
            step()

    with ThreadPoolExecutor(1) as pool:
        repeating = pool.submit(repeat)
        try:
            yield
        finally:
            over.set()
    repeating.result()


def report(what: str, **figures: object) -> None:
    """Print one row."""
    print(json.dumps({"what": what, **figures}), flush=True)
