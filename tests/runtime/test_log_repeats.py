"""A repeated line is counted. No count is lost, and no news is delayed."""

import json
import logging
import random
import subprocess
import sys
from collections import Counter

import pytest

from tests.helpers.command import run
from trex_paxos.runtime.output.log_repeats import AGAIN_S, BURST, FORGET_S, LINES_MAX, Line, Repeats


class Log:
    """Keeps what is written as (event, times)."""

    def __init__(self):
        self.repeats = Repeats()
        self.now_s = 0.0

    def say(self, event, level=logging.WARNING, traceback="", **fields):
        record = logging.makeLogRecord({"msg": event})
        written = self.repeats.add(record, Line(level, event, fields, traceback), self.now_s)
        return [(each.record.msg, each.times) for each in written]

    def repeat(self, event, **fields):
        """Say a line until the next one would be counted."""
        for _ in range(BURST):
            assert self.say(event, **fields)[-1] == (event, 1)


def test_lines_that_take_turns_are_counted_and_written_in_order():
    log = Log()
    for _ in range(10):
        log.say("a")
        log.say("b")
    log.repeats.take_counts(log.now_s)
    assert [log.say(event) for event in "abbaa"] == [[]] * 5
    log.now_s += AGAIN_S
    assert log.say("b") == [("a", 3), ("b", 3)]


def test_a_fault_that_returns_after_a_recovery_is_written_at_once():
    log = Log()
    log.repeat("lost")
    assert log.say("lost") == log.say("lost") == []
    assert log.say("found") == [("lost", 2), ("found", 1)]
    assert log.say("lost") == [("lost", 1)]
    assert log.say("lost") == []


@pytest.mark.parametrize(
    "other", [{"why": "b"}, {"peer": 2}, {"level": logging.ERROR}, {"traceback": "elsewhere"}]
)
def test_a_line_that_differs_is_written_at_once(other):
    log, fields = Log(), {"why": "a", "peer": 1}
    log.repeat("failed", **fields)
    assert log.say("failed", **fields | other) == [("failed", 1)]


@pytest.mark.parametrize(("leader", "lines"), [(0, BURST), (2, 10)])
def test_only_elections_without_a_winner_are_alike(leader, lines):
    log = Log()
    ballots = [f"0.{number}.2" for number in range(10)]
    written = [log.say("role", ballot=b, leader=leader, why=f"ballot {b} won") for b in ballots]
    assert sum(map(len, written)) == lines


@pytest.mark.parametrize(
    ("event", "level"), [("voter.credentials.read", logging.INFO), ("any", logging.DEBUG)]
)
def test_what_somebody_waits_for_is_never_counted(event, level):
    log = Log()
    assert [log.say(event, level) for _ in range(10)] == [[(event, 1)]] * 10


def test_a_line_is_new_again_after_a_long_time():
    log = Log()
    log.repeat("failed")
    log.now_s += FORGET_S + 1
    log.repeat("failed")


def test_no_count_is_lost_and_the_memory_is_bounded():
    log, chance, said, written = Log(), random.Random(1), Counter(), Counter()
    for _ in range(20_000):
        event = str(chance.randrange(10_000 if chance.random() < 0.05 else 5))
        times = chance.choice((1, 1, 7))  # a child process has counted 7
        log.now_s += chance.choice((0, 0, 1))
        said[event] += times
        written.update(dict(log.say(event, repeated=times)))
        assert len(log.repeats._histories) <= LINES_MAX
    written.update({each.record.msg: each.times for each in log.repeats.take_counts(log.now_s)})
    assert written == said


PROGRAM = """
import logging, sys
from trex_paxos.runtime.output import logs
logs.AGAIN_S = float(sys.argv[1])
log = logging.getLogger("trex.voter")
logs.log_to_stderr(log)
for _ in range(100):
    logs.log_event(log, logging.WARNING, "some.thing.failed", {"why": "the same"})
"""


def test_the_count_is_written_at_the_exit():
    lines = run("-c", PROGRAM, AGAIN_S).stderr.splitlines()
    assert [json.loads(line).get("repeated") for line in lines] == [None] * BURST + [100 - BURST]


def test_the_count_is_written_although_nothing_more_is_logged():
    command = [sys.executable, "-c", PROGRAM + "sys.stdin.read()", "0.05"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        total = 0
        while total < 100:
            total += json.loads(process.stderr.readline()).get("repeated", 1)
        process.kill()
    assert total == 100
