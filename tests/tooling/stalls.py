"""Finds tests that fail on a busy machine: ``just test -p tests.tooling.stalls``.

Each worker is stopped for a second, again and again, at random moments.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
import time

import pytest

STALL_S = 1.0
RUNS_S = (0.5, 3.5)
"""Shortest and longest time between two stalls."""
STALLS_MAX = 10_000


@pytest.fixture(scope="session", autouse=True)
def _stalls():
    with subprocess.Popen([sys.executable, "-P", __file__, str(os.getpid())]) as staller:
        yield
        staller.terminate()


def stall(worker: int) -> None:
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())
    for _ in range(STALLS_MAX):
        time.sleep(random.uniform(*RUNS_S))
        if os.getppid() != worker:
            return
        try:
            os.kill(worker, signal.SIGSTOP)
            time.sleep(STALL_S)
        finally:
            os.kill(worker, signal.SIGCONT)


if __name__ == "__main__":
    stall(int(sys.argv[1]))
