"""A process does not wait for the reader of its output, and a reader that reads misses nothing."""

import json
import os
import select
import subprocess
import sys
from contextlib import contextmanager

import pytest

from tests.helpers.stalled_pipe import stalled_pipe
from tests.helpers.waiting import SOON_S

START = """
import atexit, logging, os, signal, sys, threading
from trex_paxos.runtime.output import log_queue, logs
log = logging.getLogger("trex.voter")
logs.log_to_stderr(log, voter=7)
def count(numbers):
    for number in numbers:
        logs.log_event(log, logging.INFO, "some.thing.counted", {"number": number})
"""
PATIENT = f"log_queue.WAIT_S = {SOON_S}\n"


@contextmanager
def running(program, **streams):
    pipes = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
    with subprocess.Popen([sys.executable, "-c", START + program], text=True, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def numbers_in(lines):
    return [json.loads(line)["number"] for line in lines]


def test_the_oldest_lines_are_dropped_and_counted_in_their_place():
    program = "log_queue.QUEUE_BYTES_MAX = 10_000; count(range(1000)); print('done')"
    with stalled_pipe() as pipe, running(PATIENT + program, stderr=pipe.end) as process:
        assert process.stdout.readline() == "done\n"
        assert os.get_blocking(pipe.end)
        lines = [json.loads(line) for line in pipe.lines()]
    expected = 0
    for line in lines:
        assert line["voter"] == 7
        if line["event"] == "process.log.dropped":
            expected += line["lines"]
        else:
            assert line["number"] == expected
            expected += 1
    assert (expected, lines[-1]["number"]) == (1000, 999) and len(lines) < 200


def test_dropped_lines_of_standard_output_are_reported_in_the_log():
    program = "log_queue.QUEUE_BYTES_MAX = 1000\nfor n in range(5000): print(n)\ncount([0])"
    with stalled_pipe() as pipe, running(PATIENT + program, stdout=pipe.end) as process:
        logged = []
        while "number" not in (line := json.loads(process.stderr.readline())):
            logged.append(line)
        printed = list(pipe.lines())
        logged += map(json.loads, process.stderr)
    assert printed[-1] == "4999\n" and len(printed) < 2000
    assert len(printed) + sum(line["lines"] for line in logged) == 5000


ENDS = {
    "exit": "sys.exit('last')",
    "exit handler": "atexit.register(print, 'last')",
    "os._exit": "print('last', file=sys.stderr); logs.flush_log(); os._exit(0)",
    "exec": "logs.flush_log(); os.execv('/bin/sh', ['sh', '-c', 'echo last'])",
}


@pytest.mark.parametrize("end", ENDS)
def test_a_late_reader_gets_all_lines_in_their_order(end):
    program = f"count(range(500)); print('printed'); os.close(0); {ENDS[end]}"
    with (
        stalled_pipe() as pipe,
        running(PATIENT + program, stdout=pipe.end, stderr=pipe.end) as process,
    ):
        assert select.select([process.stdin], [], [], SOON_S)[0], "it closes its input"
        *counted, printed, last = pipe.lines()
    assert numbers_in(counted) == list(range(500)) and (printed, last) == ("printed\n", "last\n")


def test_the_end_does_not_wait_for_ever_and_knows_what_is_left():
    program = "log_queue.WAIT_S = 0.01; count(range(5)); os.write(1, b'%d' % logs.flush_log())"
    with stalled_pipe() as pipe, running(program, stderr=pipe.end) as process:
        assert process.wait(SOON_S) == 0
        assert process.stdout.read() == "5"


FORKS = """
count(range(100))
if not (child := os.fork()):
    os.write(1, b"forked\\n")
    count([-1])
    {}(0)
os.waitpid(child, 0)
count([100])
"""


@pytest.mark.parametrize("end", ["os._exit", "sys.exit"])
def test_a_fork_writes_its_own_lines_and_none_of_its_parent(end):
    program = "import warnings; warnings.simplefilter('ignore')" + FORKS.format(end)
    with stalled_pipe() as pipe, running(PATIENT + program, stderr=pipe.end) as process:
        assert process.stdout.readline() == "forked\n"
        numbers = numbers_in(pipe.lines())
    numbers.remove(-1)
    assert numbers == list(range(101))


def test_a_blocked_signal_stays_pending():
    program = """
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
os.kill(os.getpid(), signal.SIGTERM)
count([0])
logs.flush_log()
print(signal.sigpending() == {signal.SIGTERM})
"""
    with running(PATIENT + program) as process:
        assert process.stdout.read() == "True\n"


def test_lines_that_could_not_be_written_are_counted():
    program = """
kept = os.dup(2)
os.dup2(os.open(os.devnull, os.O_RDONLY), 2)
count(range(3))
logs.flush_log()
os.dup2(kept, 2)
count([3])
"""
    with running(PATIENT + program) as process:
        notice, line = map(json.loads, process.stderr)
    assert (notice["lines"], line["number"]) == (3, 3)
