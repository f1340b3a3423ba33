"""The product's own programs that keep a member, each with its default deadline."""

from __future__ import annotations

import subprocess
from pathlib import Path

from benchmarks.crowd.holders import GRACE_S

AGENT_FILE = f"""
[members.web]
id = "agent"
address = "10.80.0.2:80"
grace = "{GRACE_S}s"
"""


class Program:
    """A running `trex` command, which prints ``sign`` when it has joined."""

    def __init__(self, name: str, words: str, sign: str) -> None:
        self.name = name
        self._sign = sign
        self._log = Path(f"{name}.log")
        with self._log.open("wb") as log:
            self.process = subprocess.Popen(
                ["trex", *words.split()], stdout=log, stderr=log, start_new_session=True
            )

    @property
    def has_joined(self) -> bool:
        """True once this process has joined."""
        return self._sign in self._log.read_text()

    @property
    def has_ended(self) -> bool:
        """True once the process has ended."""
        return self.process.poll() is not None

    def kill(self) -> None:
        """End the process at once, so that its member stays behind."""
        self.process.kill()
        self.process.wait()


def start_programs() -> list[Program]:
    """Start an agent, and `members join --keep` without and with a grace time."""
    Path("agent.toml").write_text(AGENT_FILE)
    return [
        Program("agent", "agent run agent.toml", "client.member.joined"),
        Program("keep", "members join keep --keep --json", '"slot"'),
        Program("keep_grace", f"members join kept --keep --grace {GRACE_S}s --json", '"slot"'),
    ]
