"""Helps an event loop get the global interpreter lock (GIL) sooner in a program with many threads.

An event loop releases the GIL at each system call. To get it back, the loop waits while each
CPU-bound thread runs for 5 ms. With 100 such threads, one request takes several seconds.
"""

from __future__ import annotations

import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

FEW_THREADS: Final = 16
"""In a program with at most this many threads, the turns keep their length."""
SHORT_TURN_S: Final = 0.001


@contextmanager
def short_turns() -> Iterator[None]:
    """During the block, shorten the turns of all threads, if the program has many threads. Use this
    only for brief and urgent work: threads that compute get half as much done meanwhile."""
    usual_s = sys.getswitchinterval()
    # If the turns are short already, whoever shortened them restores them.
    if threading.active_count() <= FEW_THREADS or usual_s <= SHORT_TURN_S:
        yield
        return
    sys.setswitchinterval(SHORT_TURN_S)
    try:
        yield
    finally:
        if sys.getswitchinterval() == SHORT_TURN_S:  # else the program has chosen a new length
            sys.setswitchinterval(usual_s)
