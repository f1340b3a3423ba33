"""Under systemd, each line has its priority in the journal, and the watchdog leaves a traceback."""

import json
import os
import signal
import socket
import subprocess
import sys

import pytest

from tests.helpers.command import SOON_S, TREX

VOTER = TREX.with_name("trex-voter")
LISTENER = TREX.with_name("trex-listener")


def journal_of(*command, is_redirected=False, cwd=None):
    """The exit code of ``command``, and the lines that a journal would get. ``is_redirected``: the
    process has only inherited systemd's variable, and writes to another stream."""
    journal, stream = socket.socketpair()
    with journal, stream:
        named = os.fstat((journal if is_redirected else stream).fileno())
        environment = os.environ | {"JOURNAL_STREAM": f"{named.st_dev}:{named.st_ino}"}
        ran = subprocess.run(command, stderr=stream, env=environment, timeout=SOON_S, cwd=cwd)
        stream.close()
        with journal.makefile() as lines:
            return ran.returncode, lines.read().splitlines()


LEVELS = """
import logging
from trex_paxos.runtime.output.logs import log_to_stderr
log = logging.getLogger("trex.voter")
log_to_stderr(log, logging.DEBUG)
for level in (logging.DEBUG, logging.INFO, logging.WARNING):
    log.log(level, "some.thing.happened")
raise KeyError("two\\nlines")
"""


def test_each_level_has_its_priority():
    _, lines = journal_of(sys.executable, "-c", LEVELS)
    assert [(line[:3], json.loads(line[3:])["level"]) for line in lines] == [
        ("<7>", "DEBUG"),
        ("<6>", "INFO"),
        ("<4>", "WARNING"),
        ("<3>", "ERROR"),
    ]


def test_a_redirected_log_stays_json():
    _, lines = journal_of(sys.executable, "-c", LEVELS, is_redirected=True)
    assert [json.loads(line)["level"] for line in lines] == ["DEBUG", "INFO", "WARNING", "ERROR"]


APPLICATION = """
import logging
from trex_paxos.voters.logs import log
logging.basicConfig(format="%(levelname)s %(message)s")
for _ in range(5):
    log(logging.ERROR, "some.thing.failed", slot=3)
"""


def test_the_logging_of_an_application_is_left_alone():
    _, lines = journal_of(sys.executable, "-c", APPLICATION)
    assert lines == ["ERROR some.thing.failed slot=3"] * 5


PROGRAM = """
import os, resource, signal
from trex_paxos.runtime.processes import process
process.LIFE_S_MIN = 0
resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
def hangs_here(prog_name):
    {}
process.run_program("trex-voter", hangs_here)
"""
CRASHING_TREX = """
from trex_paxos.cli import __main__ as cli
cli.app = lambda prog_name: 1 / 0
cli.main()
"""
LAST_MESSAGES = {
    "voter": ((VOTER, "verify", "--id", "1", "--config", "none.toml"), 1, "none.toml"),
    "flag": ((LISTENER, "run", "--wrong"), 2, "--wrong"),
    "first flag": ((VOTER, "--wrong"), 2, "--wrong"),
    "trex": ((TREX, "render", "none.j2", "--to", "file"), 1, "none.j2"),
    "flag of trex": ((TREX, "snapshot", "save", "--wrong"), 2, "--wrong"),
    "crash": ((sys.executable, "-c", PROGRAM.format("1 / 0")), 70, "Traceback"),
    "crash of trex": ((sys.executable, "-c", CRASHING_TREX), 70, "Traceback"),
    "output": ((sys.executable, "-c", PROGRAM.format("os.read(999, 1)")), 3, "I/O error"),
}


@pytest.mark.parametrize("case", LAST_MESSAGES)
def test_each_line_of_a_last_message_is_an_error(case, tmp_path):
    command, wanted_code, words = LAST_MESSAGES[case]
    code, lines = journal_of(*command, cwd=tmp_path)
    assert code == wanted_code and words in "".join(lines)
    assert all(line.startswith("<3>") and line.count("<3>") == 1 for line in lines), lines


def test_the_signal_of_the_watchdog_leaves_a_traceback():
    program = PROGRAM.format("os.kill(os.getpid(), signal.SIGABRT)")
    code, lines = journal_of(sys.executable, "-c", program)
    assert code == -signal.SIGABRT
    assert lines[0] == "Fatal Python error: Aborted" and "in hangs_here" in "".join(lines)
