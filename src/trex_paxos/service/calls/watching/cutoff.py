"""Ending the watch of a long call from another thread.

While a profile function is set, Python 3.11 runs all code at half speed. A loop that calls nothing
gives that function no chance to remove itself, and a voter that is silent for twice as long may
lose its leadership. Later versions of Python slow only calls down.
"""

from __future__ import annotations

import os
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from functools import cache
from types import FrameType
from typing import Any, Final

ProfileFunction = Callable[[FrameType, str, Any], None]

WATCHED_S_MAX: Final = 0.04
"""The CPU time after which the profiling of a call is ended, in seconds."""


class WatchCutoff:
    """Removes the profile function of any thread whose call has been watched for too long.

    The cutoff has a thread of its own, which runs only while new calls are being watched.
    """

    def __init__(self) -> None:
        self._reset()
        os.register_at_fork(after_in_child=self._reset)

    def _reset(self) -> None:
        self._lock = threading.Lock()
        """Also held while a profile function is set or removed. Python 3.11 refuses a cut during
        another such change, and raises that error in the watched command.
        """
        self._ends_s: dict[int, float] = {}
        """The CPU time at which each watch ends, by the address of the watched thread's
        state.
        """
        self._is_running = False
        self._has_begun = False
        """True if a watch has begun since the cutoff's thread last woke."""

    def begin(self, function: ProfileFunction) -> None:
        """Set this thread's profile function. In Python 3.11, remove the function after
        WATCHED_S_MAX of CPU time.

        The caller must keep a reference to ``function`` until :meth:`end` has returned. Python 3.11
        may run the garbage collector between reading the profile function and calling it. If the
        function is removed meanwhile and nothing else holds it, Python calls freed memory.
        """
        with self._lock:
            if sys.version_info < (3, 12):
                self._schedule_cut()
            with suppress(Exception):  # an audit hook may refuse the call
                sys.setprofile(function)

    def end(self, function: ProfileFunction | None) -> bool:
        """Remove this thread's profile function if it is still ``function``. True if it was."""
        with self._lock:
            if sys.version_info < (3, 12):
                # First, as the removal may be refused: the thread's state is freed with the thread.
                self._ends_s.pop(_api().PyThreadState_Get(), None)
            if function is None or sys.getprofile() is not function:
                return False
            sys.setprofile(None)
            return True

    def _schedule_cut(self) -> None:
        self._ends_s[_api().PyThreadState_Get()] = time.process_time() + WATCHED_S_MAX
        self._has_begun = True
        if not self._is_running:
            with suppress(RuntimeError):  # no thread can start: the call is only slower
                threading.Thread(target=self._run, name="trex-watch", daemon=True).start()
                self._is_running = True

    def _run(self) -> None:
        while True:
            time.sleep(WATCHED_S_MAX)
            with self._lock:  # so the watched threads still exist
                for thread, end_s in list(self._ends_s.items()):
                    if time.process_time() > end_s:
                        del self._ends_s[thread]
                        with suppress(Exception):  # an audit hook may refuse the call
                            _api()._PyEval_SetProfile(thread, None, None)  # noqa: SLF001
                # A busy service would start a new thread at once, and the event loop waits for that
                # start.
                if not self._ends_s and not self._has_begun:
                    self._is_running = False
                    return
                self._has_begun = False


@cache
def _api() -> Any:  # noqa: ANN401 - functions of C
    import ctypes

    api = ctypes.PyDLL(None, handle=ctypes.pythonapi._handle)  # noqa: SLF001 - with its own types
    api.PyThreadState_Get.restype = ctypes.c_void_p
    api._PyEval_SetProfile.argtypes = [ctypes.c_void_p] * 3  # noqa: SLF001
    return api


CUTOFF: Final = WatchCutoff()
