"""Running the command ``trex``, as a process or quickly in that of the test, and other programs."""

from __future__ import annotations

import json
import os
import re
import shlex
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from typer.testing import CliRunner

from trex_paxos.cli import __main__ as cli
from trex_paxos.cli.__main__ import app

TREX = Path(sys.executable).with_name("trex")
"""The installed program, for a test that talks to it while it runs."""
SOON_S = 240.0
"""As long as pytest gives a test. It also ends a program that a thread waits for."""
ROOT = Path(__file__).parents[2]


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


def patient(*words: str, until) -> Ran:
    """A run that ends at its deadline, which is longer each time: a busy machine may not even have
    connected at a short one."""
    at = words.index("--") if "--" in words else len(words)
    for deadline in ("0.2", "1", "5", "25"):
        ran = Ran(*words[:at], "--deadline", deadline, *words[at:])
        if until(ran):
            break
    return ran


def said(*words):
    ran = Ran(*words)
    assert ran.code == 0, ran.err
    return " ".join(ran.out.split())


def advised(text, verb):
    """The words of the first `trex ring VERB` in ``text``."""
    return shlex.split(re.search(rf"`trex (ring {verb}\b[^`]*)`", text)[1])


def trex_user(file, words, password=None):
    more = ["--users", str(file)] + ["--password-stdin"] * (password is not None)
    return CliRunner().invoke(app, ["user", *words.split(), *more], password)


def run(*arguments, timeout_s=120.0, **environment) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, *map(str, arguments)],
        capture_output=True, text=True, timeout=timeout_s, cwd=ROOT,
        env={**os.environ, **environment},
    )  # fmt: skip
