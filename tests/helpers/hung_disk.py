"""A folder whose disk hangs, for tests in one process."""

from __future__ import annotations

import io
import os
import shutil
import threading
from contextlib import contextmanager

import pytest

from tests.helpers.waiting import SOON_S, until
from trex_paxos.runtime.aio import disk_calls

CALLS = (os, "stat"), (os, "lstat"), (os, "open"), (os, "readlink"), (io, "open")


@contextmanager
def hanging(place, calls=(*CALLS, (shutil, "disk_usage"))):
    """Inside the block, each of the ``calls`` for a path in ``place`` hangs, and fails the test if
    the test's own thread makes it. Yields the threads that hang."""
    own, is_over, hung, in_loop = threading.get_ident(), threading.Event(), [], []

    def held(call):
        def hold(path, *args, **options):
            if str(path).startswith(str(place)) and not is_over.is_set():
                if threading.get_ident() == own:
                    in_loop.append((call, path))
                else:
                    hung.append(threading.get_ident())
                    is_over.wait(SOON_S)
            return call(path, *args, **options)

        return hold

    with pytest.MonkeyPatch.context() as patch:
        for module, name in calls:
            patch.setattr(module, name, held(getattr(module, name)))
        patch.setattr(disk_calls, "BRIEF_S", 0.001)
        patch.setattr(disk_calls, "PATIENT_S", 0.001)
        try:
            yield hung
        finally:
            is_over.set()
    assert not in_loop, "the event loop has waited for the disk"
    overdue = disk_calls._threads().overdue
    until(lambda: all(call.is_done for call in overdue.copy().values()), every_s=0.002)
