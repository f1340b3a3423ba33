"""Ending a watch harms neither the interpreter nor the command.

Each story has a process of its own, in which freed memory is overwritten, so that a use crashes.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.skipif(sys.version_info >= (3, 12), reason="these are traps of 3.11")

HEAD = """
import gc, sys, threading
from tests.service.local import Local
from trex_paxos.service import command
from trex_paxos.service.calls.watching.cutoff import CUTOFF

def until_cut_by_time():
    for _ in iter(sys.getprofile, None):  # native code calls it, so there is no event
        pass

def until_cut_by_events():
    while sys.getprofile():
        pass

class Garbage:
    def __init__(self, finalize):
        self.cycle, self.finalize = self, finalize
    def __del__(self):
        self.finalize()

def step():
    pass

class Probe:
    @command
    def nothing(self) -> None:
        pass

    @command
    def collect(self, finalizer: str, objects: int) -> None:
        gc.collect(0)
        Garbage(globals()[finalizer])
        gc.set_threshold(gc.get_count()[0] + objects)
        step()  # Python makes a frame object for the profile function, which starts the collector
        gc.set_threshold(700)
"""


def run(story):
    ran = subprocess.run(
        [sys.executable, "-X", "faulthandler", "-c", HEAD + story],
        cwd=Path(__file__).parents[3],
        env=os.environ | {"PYTHONMALLOC": "debug"},
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert (ran.returncode, ran.stderr) == (0, "")


@pytest.mark.parametrize("finalizer", ["until_cut_by_time", "until_cut_by_events"])
def test_a_watch_may_end_while_the_garbage_collector_runs(finalizer):
    run(f"for objects in range(3): Local(Probe)('collect', {finalizer!r}, objects)")


def test_a_thread_is_forgotten_although_an_audit_hook_refuses_the_end_of_its_watch():
    run("""
def refuse(event, _):
    if event == "sys.setprofile" and sys.getprofile():
        raise RuntimeError

local = Local(Probe)
sys.addaudithook(refuse)
thread = threading.Thread(target=local, args=["nothing"])
thread.start()
thread.join()
assert not CUTOFF._ends_s, "the cutoff would write into the freed state of the thread"
""")


def test_no_cut_can_meet_the_begin_or_end_of_another_watch():
    """An audit hook lets other threads run in the midst of ``sys.setprofile``."""
    run("""
def note(event, _):
    if event == "sys.setprofile":
        are_locked.append(CUTOFF._lock.locked())

local, are_locked = Local(Probe), []
sys.addaudithook(note)
local("nothing")
assert are_locked == [True, True], are_locked
""")
