"""SIGHUP and a closed terminal, in the commands that run until they are stopped."""

from __future__ import annotations

import os
import shlex
import signal
import subprocess
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.helpers.command import TREX
from tests.helpers.waiting import SOON_S, until

pytestmark = pytest.mark.usefixtures("trex_cluster")


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("TREX_DEADLINE", str(SOON_S))


@contextmanager
def running(line, terminal=None):
    with Path("log").open("w") as log:
        streams = {
            "stdin": subprocess.DEVNULL,
            "stdout": terminal or log,
            "stderr": terminal or log,
        }
        with subprocess.Popen([TREX, *shlex.split(line)], **streams) as process:
            try:
                yield process
            finally:
                process.kill()


def wait_for(name, text):
    file = Path(name)
    until(lambda: file.exists() and text in file.read_text(), explain=Path("log").read_text)


def test_render_reads_its_template_again_and_keeps_a_good_one(trex_client):
    Path("t").write_text("first")
    with running("render t --to f --var a=b=c --check true") as process:
        wait_for("f", "first")
        wait_for("log", "render.check.doubted")
        Path("t").write_text("{{ var.a }} {{ config.get('color', 'red') }}")
        process.send_signal(signal.SIGHUP)
        wait_for("f", "b=c red")
        Path("t").write_text("{% for %}")
        process.send_signal(signal.SIGHUP)
        wait_for("log", "render.template.refused")
        trex_client.put("color", "blue")
        wait_for("f", "b=c blue")


def test_a_command_of_render_can_print_after_the_terminal_has_closed():
    Path("t").write_text("first")
    window, terminal = os.openpty()
    with running("render t --to f --then 'echo loading && cp f loaded'", terminal) as process:
        os.close(terminal)
        wait_for("loaded", "first")
        os.close(window)
        Path("t").write_text("second")
        process.send_signal(signal.SIGHUP)
        wait_for("loaded", "second")


def test_a_holder_goes_on(trex_client):
    with running("members join a --keep --ttl 600") as process:
        wait_for("log", "lease")
        process.send_signal(signal.SIGHUP)
        trex_client.leave("a")
        assert process.wait(SOON_S) == 1  # only a running holder reports its removal


def test_a_worker_goes_on():
    line = "partitions run g --count 1 --restart -- sh -c 'echo ran; cat later; true'"
    with running(line) as process:
        wait_for("log", "ran")
        process.send_signal(signal.SIGHUP)
        for text in ("second", "third"):
            Path("later").write_text(text)
            wait_for("log", text)


@pytest.mark.parametrize(
    ("line", "ready"),
    [("lease grant 600 --keep", "lease"), ("watch", "slot"), ("status --watch --json", "lead")],
)
def test_other_commands_go_on(line, ready):
    with running(line) as process:
        wait_for("log", ready)
        process.send_signal(signal.SIGHUP)
        process.terminate()
        assert process.wait(SOON_S) in (0, -signal.SIGTERM)
