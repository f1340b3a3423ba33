"""Keeps the traceback of a stored exception short, however often the exception is raised.

An object that has failed may store the exception, and raise it to every later caller. Python adds
frames to the traceback at each ``raise``, so it would otherwise grow without limit.
"""

from __future__ import annotations

from collections import deque
from types import TracebackType
from typing import Final, TypeVar

FRAMES_MAX: Final = 12
_E = TypeVar("_E", bound=BaseException)


def raised_again(failure: _E) -> _E:
    """``failure`` with only the innermost frames of its traceback, which show the cause. Each
    ``raise`` adds frames, so the traceback would otherwise grow with every call."""
    innermost: deque[TracebackType] = deque(maxlen=FRAMES_MAX)
    entry = failure.__traceback__
    while entry is not None:
        innermost.append(entry)
        entry = entry.tb_next
    return failure.with_traceback(innermost[0] if innermost else None)
