"""The tutorial does what it says, typed in its order into two terminals.

Its installation is left out: `.ci/run` and `just dist` install TRex.
"""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from tests.e2e.terminal import Terminal
from tests.helpers.readme import README, blocks

TUTORIAL = README.parent / "docs" / "tutorial.md"
ENVIRONMENT = {
    "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    "TREX_DEADLINE": "60",  # the machine may be busy
}
SOON_S = 120


@pytest.fixture
def typed(tmp_path):
    """Types a block into one shell, which keeps its variables and jobs, and returns the output."""
    with subprocess.Popen(
        ["bash", "-euo", "pipefail"],
        cwd=tmp_path,
        env=os.environ | ENVIRONMENT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:

        def typed(block):
            print(f"{{ {block}\n}} </dev/null >said; echo ok", file=shell.stdin, flush=True)
            assert shell.stdout.readline() == "ok\n", block
            return (tmp_path / "said").read_text()

        yield typed
        with suppress(ProcessLookupError):
            os.killpg(shell.pid, signal.SIGKILL)


def plain(text):
    """Without what differs from run to run: numbers, and the widths of columns."""
    return " ".join(re.sub(r"─+", "", re.sub(r"\d+", "N", text)).split())


def test_from_five_voters_to_a_killed_leader(typed, tmp_path):
    commands, outputs = iter(blocks("sh", TUTORIAL)), iter(blocks("text", TUTORIAL))

    def type_next(count=1):
        return "".join(typed(next(commands)) for _ in range(count))

    def check_next():
        assert plain(next(outputs)) in plain(type_next())

    def in_a_terminal():
        command = ["env", "-C", tmp_path, *next(commands).split()]
        return Terminal(command, ENVIRONMENT | {"TREX_CONFIG": "rex/cluster.toml"})

    type_next(2)  # init, and the voters
    check_next()  # the first write
    check_next()  # the status
    type_next()  # two members
    (tmp_path / "owners.py").write_text(*blocks("python", TUTORIAL))
    with in_a_terminal() as program:
        lines = []

        def check_next_line():
            lines.append(re.escape(next(outputs)))
            program.wait_for("\n".join(lines), SOON_S)

        check_next_line()
        type_next()  # a third member
        check_next_line()

        with in_a_terminal() as dashboard:
            dashboard.wait_for("healthy", SOON_S)
            for key, shown in (("2", "my-program"), ("3", "3 members")):
                dashboard.press(key)
                dashboard.wait_for(shown, SOON_S)
            dashboard.press("q")
            assert dashboard.wait(SOON_S) == 0

        type_next()  # a listener with SQL
        check_next()  # the members
        check_next()  # the history
        check_next()  # the leader is killed
        assert typed("wait $(cat voter-$leader.pid) || echo $?") == f"{128 + signal.SIGKILL}\n"
        check_next_line()

        type_next()  # it starts again
        typed('until trex status | grep -E "^ *$leader .*(follower|leader)"; do sleep 0.1; done')
    type_next()  # all stop
    assert (list(commands), list(outputs)) == ([], [])
