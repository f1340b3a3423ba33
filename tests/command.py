"""Running the command ``trex``: as a process of its own, or quickly in that of the test."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from trex_paxos.dashboard.cli import __main__ as cli

TREX = Path(sys.executable).with_name("trex")
"""The installed program, for a test that talks to it while it runs."""
SOON_S = 240.0
"""As long as pytest gives a test. It also ends a program that a thread waits for."""


def trex(
    *words: object, env: Mapping[str, str] | None = None, **options: Any
) -> subprocess.CompletedProcess[Any]:
    """Run the installed program to its end, and keep its output as text.

    ``env`` is added to the environment of the test. ``options`` go to ``subprocess.run``.
    """
    usual = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True, "timeout": SOON_S}
    environment = {**os.environ, **(env or {})}
    return subprocess.run([TREX, *map(str, words)], env=environment, **(usual | options))


class Ran:
    """What one run of ``trex`` in this process printed, and its exit code."""

    def __init__(self, *arguments: str, stdin: bytes | None = None, app=cli.app) -> None:
        result = CliRunner().invoke(app, list(arguments), input=stdin, prog_name="trex")
        if result.exception is not None and not isinstance(result.exception, SystemExit):
            raise result.exception
        self.code = result.exit_code
        self.out = result.stdout
        self.bytes = result.stdout_bytes
        self.err = result.stderr

    @property
    def rows(self) -> list[dict]:
        assert self.code == 0, self.err
        return json.loads(self.out)
