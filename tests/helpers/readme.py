"""The code blocks of the documents, as the tests and CI run them."""

from __future__ import annotations

import os
import re
import signal
import subprocess
from pathlib import Path

README = Path(__file__).parents[2] / "README.md"
API = README.parent / "docs" / "keys.md"
LISTENERS = README.parent / "docs" / "listeners.md"
LAPTOPS = README.parent / "docs" / "install.md"
ACCOUNTS = README.parent / "examples" / "accounts.py"  # the service of install.md


def blocks(language: str, document: Path = README) -> list[str]:
    """The text of each block in ``language``, in order."""
    pattern = rf"^```{language}\n(.*?)^```"
    found = re.findall(pattern, document.read_text(), re.MULTILINE | re.DOTALL)
    return [block.strip() for block in found]


def api_programs(docs: Path = API.parent) -> list[str]:
    """The programs of the manual in ``docs`` that end by themselves. test_subscriber.py runs the
    first one of listeners.md, and testing/test_plugin.py those that are tests."""
    pages = "keys.md", "listeners.md", "ring.md"
    keys, listeners, ring = (blocks("python", docs / page) for page in pages)
    return [each for each in (*keys, *listeners[1:], *ring) if "def test_" not in each]


def shell_blocks() -> list[str]:
    """The text of each ``sh`` block, in order."""
    return blocks("sh")


def run_block(block: str, cwd: Path, **environment: str) -> str:
    """Run a block in a shell, and return its output. The test fails if the block does."""
    shell = subprocess.Popen(
        ["bash", "-euo", "pipefail", "-c", block],
        cwd=cwd,
        env={**os.environ, **environment},
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        start_new_session=True,
    )
    try:
        output, _ = shell.communicate(timeout=240)
    finally:
        if shell.poll() is None:
            os.killpg(shell.pid, signal.SIGKILL)
            shell.communicate()
    assert shell.returncode == 0, output
    return output


def follow_the_ring(cwd: Path, readme: Path, first_port: int) -> str:
    """Type the example of a ``readme`` up to 0.14.0 in its two terminals, and return what the
    program has printed. The example's servers get the ports from ``first_port`` on. If the README
    goes on to a query, its result is left in the file ``answer``."""
    start, program, change, *outage, stop = blocks("sh", readme)[2:]
    (cwd / program.split()[-1]).write_text(blocks("python", readme)[0])
    start = start.replace("800$id", f"$(({first_port - 1} + id))")
    # A user takes some seconds to save the program.
    count_up = '.venv/bin/trex members list --json | grep -oE \'"state": ?"up"\' | wc -l'
    start += f"\nuntil [ $({count_up}) = 2 ]; do sleep 0.05; done"

    def wait_for(lines: int) -> str:
        return f"until [ $(wc -l <said) -ge {lines} ]; do kill -0 $!; sleep 0.05; done"

    second_terminal = f"touch said; env -u TREX_CONFIG {program} >>said &"
    stop_at_failure = "trap 'kill $(jobs -p) 2>/dev/null || :' EXIT"
    typed = (stop_at_failure, start, second_terminal, wait_for(1), change, wait_for(2))
    typed += ("kill $!; wait $! || :",)  # Ctrl-C
    if outage:
        kill, query = outage
        listens = 'until .venv/bin/trex sql "SELECT 1" >/dev/null 2>&1; do sleep 0.05; done'
        typed += (listens, kill, f"{query} >answer")
    run_block("\n".join((*typed, stop)), cwd, TREX_DEADLINE="60")
    return (cwd / "said").read_text().strip()
