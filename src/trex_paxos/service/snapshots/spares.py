"""The spare instance of a trial, and how it ends without holding the voter's loop.

A garbage collection stops all threads, and a voter makes a full one very rarely. So a spare that
has cycles must not be left to it: each snapshot would add one more copy of the state.
"""

from __future__ import annotations

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from trex_paxos.service.definition.class_info import BASES, class_info_of

_STEP_OBJECTS: Final = 2000


@contextmanager
def collections_put_off() -> Iterator[None]:
    """No garbage collection searches the spare during the block. What is left of it afterwards is
    still young, so the next small collection frees it."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:  # else whoever turned it off turns it on
            gc.enable()


def taking_apart(objects: list[object]) -> Iterator[None]:
    """End the cycles of these objects, which the trial itself has made. It empties the list."""
    has_finalisers = any(hasattr(cls, "__del__") for cls in set(map(type, objects)))
    while objects:
        for each in () if has_finalisers else objects[-_STEP_OBJECTS:]:  # those need all parts
            _empty(each)
        del objects[-_STEP_OBJECTS:]
        yield


def _empty(value: object) -> None:
    info = class_info_of(type(value))
    for name in info.attributes(value):
        info.erase(value, name)
    if info.base:
        BASES[info.base].clear(value)
