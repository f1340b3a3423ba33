"""The commands and the program in docs/http.md work as described."""

from __future__ import annotations

import os
import re
import signal
import socket as sockets
import subprocess
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from tests.e2e.docs.manual import BIN, DEADLINE_S
from tests.helpers.readme import README, blocks, run_block
from tests.listeners.writes.languages import NODE, PACKAGE
from trex_paxos import connect_blocking
from trex_paxos.dashboard.local import LocalCluster

pytestmark = pytest.mark.e2e
MANUAL = README.parent / "docs" / "http.md"


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with LocalCluster(tmp_path_factory.mktemp("http") / "rex", 1) as here:
        here.start_voters()
        with connect_blocking(here.config_path, here.credentials()) as client:
            client.get("ready", deadline_s=DEADLINE_S)  # commands do not wait for a slow start
        yield here


def bare(text: str) -> str:
    """``text`` without its numbers: slots differ."""
    return re.sub(r"\d+", "0", text).strip()


def test_its_commands_print_what_stands_below_them(cluster, tmp_path):
    text = MANUAL.read_text()
    shown = re.findall(
        r"^```sh\n([^`]*)```\n(?:\n```(?:json|text)\n([^`]*)```)?", text, re.MULTILINE
    )
    (start, _), *rest = shown
    assert len(rest) == len(blocks("sh", MANUAL)) - 1 == 6
    environment = {**cluster.environment, "PATH": f"{BIN}:{os.environ['PATH']}"}
    program, *arguments = start.split()
    assert program == "trex-listener"
    arguments = [each.replace("web", f"{tmp_path}/web") for each in arguments]
    arguments[arguments.index("--name") + 1] = "web"
    listener = cluster.start("web", "trex_paxos.listeners", *arguments)
    listener.wait_for_line("listener.http.ready", DEADLINE_S)
    for command, output in rest:
        if "curl -sSN" not in command:
            printed = run_block(command, tmp_path, **environment)
            assert bare(printed).endswith(bare(output)), printed
            if "cert issue" in command:
                listener.wait_for_line("http.write.credentials.read", DEADLINE_S)
            continue
        with subprocess.Popen(
            f"exec {command}", shell=True, cwd=tmp_path, stdout=subprocess.PIPE
        ) as curl:  # it never ends
            lines = [next(curl.stdout).decode() for _ in output.splitlines()]
            curl.kill()
        assert bare("".join(lines)) == bare(output)
    if NODE:
        *programs, _resigning = blocks("js", MANUAL)  # tests/sdk runs the last
        for program, printed in zip(programs, ("fencing token 0", ""), strict=True):
            package = (PACKAGE / "trex.mjs").as_uri()
            (tmp_path / "lock.mjs").write_text(program.replace("trex-paxos", package))
            assert bare(run_block("node lock.mjs", tmp_path, **environment)) == printed


def test_its_program_serves_the_same_in_a_service_of_ones_own(cluster, tmp_path):
    (program,) = blocks("python", MANUAL)
    (tmp_path / "service.py").write_text(program)
    socket = tmp_path / "own.sock"
    command = ("uvicorn", "service:app", "--app-dir", tmp_path, "--uds", socket)
    own = cluster.start(
        "own", *command, extra={"TREX_CREDENTIALS": str(cluster.credentials("listener"))}
    )
    own.wait_for_line("Uvicorn running on", DEADLINE_S)
    ask = f"curl -sS --unix-socket {socket} http://localhost/trex/v1"
    assert '"as_of":' in run_block(f"{ask}/members?wait=1m", tmp_path)
    assert '"sql_unavailable"' in run_block(f'{ask}/sql -d \'{{"sql": "SELECT 1"}}\'', tmp_path)
    assert '"servers":[{"url":"/trex"}]' in run_block(f"{ask}/openapi.json", tmp_path)
    with closing(connected(socket)) as waits, closing(connected(socket)) as follows:
        waits.request("GET", "/trex/v1/members?at_least=999999&wait=10m")
        follows.request("GET", "/trex/v1/changes")
        stream = follows.getresponse()
        own.send(signal.SIGTERM)
        assert stream.read().startswith(b"retry: "), "it ends, and is complete"
        assert waits.getresponse().status == 503
        own.wait(DEADLINE_S)
    assert "Application shutdown complete" in own.output and "Traceback" not in own.output


def connected(path: Path) -> HTTPConnection:
    connection = HTTPConnection("localhost")
    connection.sock = sockets.socket(sockets.AF_UNIX)
    connection.sock.settimeout(DEADLINE_S)
    connection.sock.connect(str(path))
    return connection
