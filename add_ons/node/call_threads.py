"""The threads in which a blocking node or gateway makes calls to the owners of a key."""

from __future__ import annotations

import threading
from collections.abc import Callable
from queue import Empty
from typing import Final, TypeAlias

from trex_paxos.runtime.aio.green_threads import SimpleQueue

IDLE_S: Final = 5.0
"""A thread ends after this many seconds without a call."""

_Inbox: TypeAlias = "SimpleQueue[Callable[[], object] | None]"


class CallThreads:
    """A thread pool that starts each call at once, so no call waits behind a call that hangs.
    Threads are reused, because starting a thread costs more than all else that TRex does for a
    read. The threads are daemons: an executor of the standard library would delay the program's
    exit."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._idle: list[_Inbox] = []
        self._is_closed = False

    def start(self, call: Callable[[], object]) -> None:
        """Run ``call`` in an idle thread, or in a new thread if none is idle. Does not wait."""
        with self._lock:
            if self._idle:
                self._idle.pop().put(call)
                return
        threading.Thread(target=self._work, args=(call,), name="trex-call", daemon=True).start()

    def close(self) -> None:
        """End the idle threads now, and each busy thread after its call."""
        self._is_closed = True
        for inbox in self._idle.copy():  # without the lock, which a forked child may find taken
            inbox.put(None)

    def _work(self, call: Callable[[], object] | None) -> None:
        inbox: _Inbox = SimpleQueue()
        while call is not None:
            call()
            call = self._next(inbox)

    def _next(self, inbox: _Inbox) -> Callable[[], object] | None:
        with self._lock:
            self._idle.append(inbox)
        try:
            call = inbox.get(timeout=0 if self._is_closed else IDLE_S)
        except Empty:
            call = None
        with self._lock:
            if inbox in self._idle:
                self._idle.remove(inbox)
                return None
        # ``start`` has taken this thread for a call, perhaps just as the wait timed out.
        while call is None:
            call = inbox.get()
        return call
