"""The threads of a blocking node's calls."""

from __future__ import annotations

import threading
from queue import SimpleQueue

from tests.add_ons.node.stores import SOON_S
from tests.helpers.waiting import until
from trex_paxos.node import call_threads
from trex_paxos.node.call_threads import CallThreads


def thread_of_a_call(threads):
    seen = SimpleQueue()
    threads.start(lambda: seen.put(threading.current_thread()))
    return seen.get(timeout=SOON_S)


def test_a_thread_is_used_again_and_none_waits_behind_one_that_hangs(monkeypatch):
    monkeypatch.setattr(call_threads, "IDLE_S", SOON_S)
    threads, goes_on = CallThreads(), threading.Event()
    first = thread_of_a_call(threads)
    until(lambda: threads._idle)
    assert thread_of_a_call(threads) is first
    until(lambda: threads._idle)
    threads.start(goes_on.wait)
    second = thread_of_a_call(threads)
    assert second is not first
    threads.close()
    goes_on.set()
    until(lambda: not first.is_alive() and not second.is_alive())


def test_no_call_is_lost_while_idle_threads_end(monkeypatch):
    monkeypatch.setattr(call_threads, "IDLE_S", 0)
    threads = CallThreads()
    used = {thread_of_a_call(threads) for _ in range(200)}
    until(lambda: not any(each.is_alive() for each in used))
