"""The four installed programs, as a new user starts them. The full run repeats this with the
image's libraries, where pytest is the only tool of the tests."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from contextlib import contextmanager
from pathlib import Path

from tests.e2e.terminal import Terminal
from tests.helpers.waiting import until

BIN = Path(sys.executable).parent
PATIENCE_S = 120


def trex(*words):
    return subprocess.run(
        [BIN / "trex", *words], capture_output=True, text=True, timeout=2 * PATIENCE_S
    )


@contextmanager
def running(program, *words):
    with subprocess.Popen([BIN / program, *words]) as process:
        try:
            yield
        finally:
            process.terminate()
    assert process.returncode == 0


def test_the_four_programs_work_together(monkeypatch):
    with tempfile.TemporaryDirectory(prefix="trex-test-") as name:  # a socket's path is short
        cluster, data = Path(name) / "cluster", Path(name) / "data"
        made = trex("init", cluster, "--voters", "1", "--stream", "unicast", "--format")
        assert made.returncode == 0, made.stderr
        monkeypatch.setenv("TREX_CONFIG", os.fspath(cluster / "cluster.toml"))
        monkeypatch.setenv("TREX_DEADLINE", str(PATIENCE_S))
        with (
            running("trex-voter", "run", "--id", "1"),
            running("trex-listener", "run", "--name", "first", "--dir", data),
        ):
            written = trex("config", "put", "colour", "teal")
            assert written.returncode == 0, written.stderr
            query = "sql", "--dir", data, "--json", "SELECT value FROM config WHERE key = 'colour'"
            until(lambda: "teal" in trex(*query).stdout, PATIENCE_S)
            with Terminal([BIN / "trex-dash"], {"TMPDIR": name}) as dash:
                dash.wait_for("Leadership: ✓ voter 1 leads", PATIENCE_S)
                dash.press("q")
                assert dash.wait(PATIENCE_S) == 0
                assert dash.restored
