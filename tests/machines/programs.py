"""A user's program that runs in the background of a machine, until the machine ends."""

from __future__ import annotations

import re
from functools import partial

from tests.helpers import waiting
from tests.machines.debian import Machines

until = partial(waiting.until, within_s=180, every_s=0.5)
"""Each look at a machine starts processes there, so it must not come often."""


class Program:
    def __init__(self, machines: Machines, host: str, name: str, command: str) -> None:
        """``command`` may begin with other commands, each followed by "; "."""
        self._machines, self._host = machines, host
        self._files = files = f"/var/log/program-{name}"
        self._on(
            f"rm -f {files}.*; touch {files}.out\n"
            f"{{ {command} > {files}.out & echo $! > {files}.pid; wait $!; echo $? > {files}.exit"
            f"; }} < /dev/null &> {files}.err &"
        )

    def _on(self, script: str) -> str:
        return self._machines.output(self._host, script)

    def output(self) -> str:
        """The complete lines of its standard output."""
        text = self._on(f"cat {self._files}.out")
        return text[: text.rfind("\n") + 1]

    def line(self, pattern: str, skipped: int = 0) -> str:
        """Wait for a line that matches, after the first ``skipped`` lines."""

        def found() -> list[str]:
            lines = self.output().splitlines()[skipped:]
            matches = [line for line in lines if re.fullmatch(pattern, line)]
            assert matches or self.is_running(), self._tail()
            return matches

        return until(found, explain=self._tail)[0]

    def next_line(self, pattern: str) -> str:
        """Wait for a line that matches, and is printed from now on."""
        return self.line(pattern, len(self.output().splitlines()))

    def _tail(self) -> str:
        return self._on(f"tail {self._files}.*")

    def _exit_code(self) -> str:
        return self._on(f"cat {self._files}.exit 2> /dev/null || true").strip()

    def is_running(self) -> bool:
        return not self._exit_code()

    def stop(self) -> int:
        """Send SIGTERM, and return the exit code. The program must have run until now."""
        assert self.is_running(), self._tail()
        self._on(f"kill $(cat {self._files}.pid)")
        return int(until(self._exit_code))
