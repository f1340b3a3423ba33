"""The README and the tutorial, typed in their order into several terminals."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path

from tests.e2e.terminal import Terminal
from tests.helpers.readme import README, blocks
from trex_paxos.admin.ports import PortBlock

TUTORIAL = README.parent / "docs" / "tutorial.md"
SOON_S = 120


def look_at_the_dashboard(dashboard: Terminal, listener: str) -> None:
    for key, shown in (("", "healthy"), ("2", listener), ("3", "3 members")):
        dashboard.press(key)
        dashboard.wait_for(shown, SOON_S)
    dashboard.press("q")
    assert dashboard.wait(SOON_S) == 0


def follow_the_readme(clone: Path, readme: Path = README) -> None:
    """Type what follows the two commands of ``readme`` in ``clone``, which has their ``.venv``. The
    terminals inherit no variable."""
    dev, router, join, dash = blocks("sh", readme)[2:]
    (clone / router.split()[-1]).write_text(*blocks("python", readme))
    (printed,) = blocks("text", readme)
    with closing(PortBlock()) as free:
        fresh = ("env", "-i", "-C", clone, "PATH=/usr/bin:/bin", "TERM=xterm-256color")
        ours = ("TREX_DEADLINE=60", f"TREX_DEV_ETCD_PORT={free.ports[0]}")

        def terminal(typed: str) -> Terminal:
            return Terminal([*fresh, *ours, "bash", "--norc", "-ec", typed], width=160)

        with terminal(dev) as cluster:
            cluster.wait_for(r"(?s)TRex is ready.*\.venv/bin/trex-dash\n", SOON_S)
            with terminal(router) as program:
                program.wait_for(re.escape(printed.splitlines()[0]), SOON_S)
                with terminal(f"{join}\n{dash}") as third:
                    program.wait_for(re.escape(printed), SOON_S)
                    look_at_the_dashboard(third, "router-1")
            cluster.process.send_signal(signal.SIGINT)
            assert cluster.wait(SOON_S) == 0, cluster.screen.text


@contextmanager
def shell_in(folder: Path, environment: dict[str, str]) -> Iterator[Callable[[str], str]]:
    """Types a block into one shell, which keeps its variables and jobs, and returns the output."""
    with subprocess.Popen(
        ["bash", "-euo", "pipefail"],
        cwd=folder,
        env=os.environ | environment,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as shell:

        def typed(block: str) -> str:
            print(f"{{ {block}\n}} </dev/null >said; echo ok", file=shell.stdin, flush=True)
            assert shell.stdout.readline() == "ok\n", block
            return (folder / "said").read_text()

        try:
            yield typed
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)


def plain(text: str) -> str:
    """Without what differs from run to run: slots, voters, and the widths of columns."""
    return " ".join(re.sub(r"─+", "", re.sub(r"(?<!web-)\d+", "N", text)).split())


def follow_the_tutorial(folder: Path) -> None:
    """Type the tutorial in ``folder``, without its installation, and compare what it prints."""
    commands, outputs = iter(blocks("sh", TUTORIAL)), iter(blocks("text", TUTORIAL))
    environment = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "TREX_DEADLINE": "60",  # the machine may be busy
    }
    lines = []

    def type_next(count: int = 1) -> str:
        port = rf"$(({free.ports[0]} + \1))"
        return "".join(typed(re.sub(r"800(\$1|2)", port, next(commands))) for _ in range(count))

    def check_next() -> None:
        shown, printed = plain(next(outputs)), plain(type_next())
        assert shown in printed, printed

    def check_program() -> None:
        lines.append(re.escape(next(outputs)))
        program.wait_for("\n".join(lines), SOON_S)

    def in_a_terminal() -> Terminal:
        command = ["env", "-C", folder, *next(commands).split()]
        return Terminal(command, environment | {"TREX_CONFIG": "rex/cluster.toml"})

    with closing(PortBlock()) as free, shell_in(folder, environment) as typed:
        type_next(2)  # init, and the voters
        check_next()  # the first write
        check_next()  # the status
        type_next()  # two servers
        typed(f"until [ $({next(commands)} | grep -cw up) = 2 ]; do sleep 0.1; done")
        (folder / "owners.py").write_text(*blocks("python", TUTORIAL))
        with in_a_terminal() as program:
            check_program()
            type_next()  # a third server
            check_program()
            with in_a_terminal() as dashboard:
                look_at_the_dashboard(dashboard, "my-program")
            type_next()  # a server is killed
            check_program()
            type_next()  # a machine loses power
            check_program()
            type_next()  # a listener with SQL
            check_next()  # who is down
            check_next()  # the history
            check_next()  # the leader is killed
            assert typed("wait $(cat voter-$leader.pid) || echo $?") == f"{128 + signal.SIGKILL}\n"
            type_next()  # the server starts again
            check_program()
            type_next()  # and so does the voter
            typed(
                'until trex status | grep -E "^ *$leader .*(follower|leader)"; do sleep 0.1; done'
            )
        type_next()  # all stop
    assert (list(commands), list(outputs)) == ([], [])
