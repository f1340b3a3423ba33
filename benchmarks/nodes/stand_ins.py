"""What a process changes so that hundreds of nodes in it act as if each had its own machine.

It replaces three private parts of TRex. None of them decides anything, or talks to a voter.
"""

from __future__ import annotations

import asyncio
import gc
from concurrent.futures import ThreadPoolExecutor
from contextvars import ContextVar
from functools import partial
from unittest.mock import patch

import anyio

from trex_paxos.listeners.following.sharing import Sharing
from trex_paxos.node import work

VIEW_S = 0.5
"""The nodes get a new view at most at this interval."""
OWN_LOCK = ContextVar[anyio.Lock]("computing")
"""Each node sets this in its own task."""


def lighten() -> None:
    """Call this on the event loop, before the first node starts."""
    _compute_side_by_side()
    _show_views_seldom()
    gc.set_threshold(100_000)  # else a third of the time goes into scanning all nodes' objects


def _compute_side_by_side() -> None:
    """The nodes of one event loop take turns to compute their ranges, and each turn takes several
    rounds of the loop. Hundreds would reach the voters one by one, which is no storm."""
    at_thread = partial(asyncio.get_running_loop().run_in_executor, ThreadPoolExecutor(1))
    patch.multiple(work, _COMPUTING=OWN_LOCK, call_in_thread=at_thread).start()


def _show_views_seldom() -> None:
    """Each node looks at each view. For all of them together, that would fill the cores."""
    moved, due = Sharing.moved, set[Sharing]()

    def now(sharing: Sharing) -> None:
        due.remove(sharing)
        moved(sharing)

    def later(sharing: Sharing) -> None:
        if sharing not in due:
            due.add(sharing)
            asyncio.get_running_loop().call_later(VIEW_S, now, sharing)

    patch.object(Sharing, "moved", later).start()
