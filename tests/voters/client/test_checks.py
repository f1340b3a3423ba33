"""The checks of a member, against real sockets, threads and processes."""

from __future__ import annotations

import os
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler, HTTPServer

import anyio
import anyio.lowlevel
import pytest

from tests.voters.here import SOON_S
from trex_paxos.voters.client.holding import checks
from trex_paxos.voters.client.holding.checks import Checker, run_command
from trex_paxos.voters.client.holding.decisions import STOPPED

pytestmark = pytest.mark.anyio


@pytest.fixture(autouse=True)
def patient(monkeypatch):
    monkeypatch.setattr(checks, "TIMEOUT_S", SOON_S)


class StatusOfPath(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(int(self.path[1:]))
        self.end_headers()


def test_three_failures_in_a_row_take_a_member_down():
    health, seen = STOPPED, []
    for error in ("x", "x", "x", "", "x", "x", "", "x", "x", "x", ""):
        health = health.after(error)
        seen.append(health.down)
    assert seen == ["stopped"] * 3 + [None] * 6 + ["failing", None]


async def test_urls_are_checked_without_a_proxy(monkeypatch):
    with HTTPServer(("127.0.0.1", 0), StatusOfPath) as server:
        place = f"127.0.0.1:{server.server_port}"
        monkeypatch.setenv("http_proxy", f"http://{place}")  # which fails at a whole URL
        monkeypatch.setenv("no_proxy", "")
        for status, error in ((204, ""), (302, "HTTP status 302"), (503, "HTTP status 503")):
            threading.Thread(target=server.handle_request).start()
            assert await Checker(f"http://{place}/{status}").error() == error
        assert await Checker(f"tcp://{place}").error() == ""


@pytest.mark.parametrize("text", ["", "true", "tcp://a", "http://a:x", "ftp://a", "http://u:p@a"])
def test_other_text_is_refused(text):
    with pytest.raises(ValueError, match="cannot be checked"):
        Checker(text)


async def test_results_of_functions_and_commands():
    assert await Checker(lambda: anyio.sleep(0.001)).error() == ""
    assert await Checker(lambda: False).error() == "the check returned False"
    assert (await Checker(lambda: 1 / 0).error()).startswith("ZeroDivisionError")
    assert await Checker(partial(run_command, "exit 3")).error() == "the command ended with 3"


async def test_hung_function_has_failed_and_takes_one_thread(monkeypatch):
    goes_on, calls = threading.Event(), []
    checker = Checker(lambda: calls.append(1) or goes_on.wait(SOON_S))
    monkeypatch.setattr(checks, "TIMEOUT_S", 0.01)
    for _ in range(5):
        assert "has not ended" in await checker.error()
    goes_on.set()
    monkeypatch.setattr(checks, "TIMEOUT_S", SOON_S)
    assert await checker.error() == ""
    assert len(calls) == 2


async def test_hung_command_ends_with_its_children(tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    checker = Checker(partial(run_command, f"(sleep 30; echo alive) >{pipe} & wait"))
    async with anyio.create_task_group() as group:
        group.start_soon(checker.error)
        reader = await anyio.open_file(pipe)
        group.cancel_scope.cancel()
    await checker.close()
    async with reader:
        assert await reader.read() == ""
