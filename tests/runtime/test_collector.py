"""Pauses of the garbage collector."""

import gc
from contextlib import ExitStack

from trex_paxos.runtime.interpreter.collector import collector_paused


def test_the_collector_runs_again_only_after_the_last_of_overlapping_pauses():
    with ExitStack() as first:
        first.enter_context(collector_paused())
        with collector_paused():
            first.close()
            assert not gc.isenabled()
    assert gc.isenabled()


def test_a_collector_that_was_off_stays_off():
    gc.disable()
    try:
        with collector_paused():
            pass
        assert not gc.isenabled()
    finally:
        gc.enable()
