"""The guide for web servers with several workers, as it is printed, under each of its servers."""

from __future__ import annotations

import os
import re
import shutil
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import httpx
import pytest

from tests.e2e.docs.manual import anchors
from tests.helpers.readme import README, blocks, run_block
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import Child

PAGE = README.parent / "docs" / "add-ons" / "web-workers.md"
FILES = [README.parent / "examples" / "workers" / name for name in ("settings.py", "app.py")]
CLUSTER, SERVERS, CURLS = blocks("sh", PAGE)
PATH = f"{Path(sys.executable).parent}:/usr/bin:/bin"
SOON_S = 120


@pytest.fixture
def start(tmp_path):
    """Starts a command in a process group of its own, which is killed at the end."""
    started = []

    def start(*command, **environment):
        log = tmp_path / f"{len(started)}.log"
        home = {"HOME": str(tmp_path), "XDG_RUNTIME_DIR": str(tmp_path)}  # for gunicorn's socket
        words = ["/usr/bin/env", "-C", tmp_path, "setsid", *command]
        started.append(Child(log.stem, words, log, {"PATH": PATH, **home, **environment}))
        return started[-1]

    yield start
    for child in started:
        with suppress(ProcessLookupError):
            os.killpg(child.pid, signal.SIGKILL)
        child.kill()


@pytest.fixture
def port():
    block = PortBlock()
    yield block.ports[0]
    block.close()


def wait_healthy(http, workers):
    """Wait until each of ``workers`` has answered. The kernel chooses who gets a request."""
    missing, until_s = set(workers), time.monotonic() + SOON_S
    with ThreadPoolExecutor(4) as threads:
        while missing:
            assert time.monotonic() < until_s, missing
            for answer in threads.map(http.get, ["/health"] * 4):
                assert answer.status_code in (200, 503), answer.text
                if answer.status_code == 200:
                    missing.discard(answer.json()["worker"])


def next_worker(server, level, *known):
    """The process id of a worker, other than those ``known``, that has applied ``level``."""
    others = "".join(f"(?!{pid} )" for pid in known)
    return int(server.wait_for_line(rf"^{others}(\d+) logs at level {level}$", SOON_S)[1])


def test_the_guide_links_to_the_whole_example_and_its_links_lead_somewhere():
    assert all(f"examples/workers/{file.name})" in PAGE.read_text() for file in FILES)
    for target, anchor in re.findall(r"\]\(([^)#]+)#?([^)]*)\)", PAGE.read_text()):
        linked = PAGE.parent / target
        assert linked.exists() and (not anchor or anchor in anchors(linked.read_text())), target


@pytest.mark.skipif(shutil.which("curl") is None, reason="curl is not installed")
@pytest.mark.parametrize("typed", SERVERS.splitlines(), ids=lambda line: line.split()[0])
def test_all_workers_follow_a_setting_also_one_that_replaces_another(start, port, tmp_path, typed):
    for file in FILES:
        shutil.copy(file, tmp_path)
    create, export, run = CLUSTER.splitlines()
    run_block(create, tmp_path, PATH=PATH)
    cluster = dict([export.removeprefix("export ").split("=")])
    voter = re.fullmatch(r"for id in 1 2 3; do (.*) & done", run)[1]
    voters = [start(*voter.replace("$id", number).split(), **cluster) for number in "123"]
    words = typed.replace("8000", str(port)).split()
    # On a busy machine, uvicorn would take a worker that starts slowly for one that hangs.
    patient = {"UVICORN_TIMEOUT_WORKER_HEALTHCHECK": str(SOON_S)}
    server = start(sys.executable, "-m", *words, **cluster, **patient)
    first = next_worker(server, "WARNING")
    second = next_worker(server, "WARNING", first)
    with httpx.Client(
        base_url=f"http://127.0.0.1:{port}",
        timeout=SOON_S,
        trust_env=False,
        limits=httpx.Limits(max_keepalive_connections=0),
    ) as http:
        wait_healthy(http, {first, second})
        curls = CURLS.replace("8000", str(port)).replace("curl", "curl --retry 5 --noproxy '*'")
        run_block(curls, tmp_path, PATH=PATH)
        one = next_worker(server, "DEBUG")
        assert {one, next_worker(server, "DEBUG", one)} == {first, second}

        os.kill(first, signal.SIGKILL)
        third = next_worker(server, "DEBUG", first, second)
        wait_healthy(http, {second, third})
        assert http.put("/log-level/LOUD").status_code == 422
        assert http.put("/log-level/INFO").status_code == 200
        one = next_worker(server, "INFO")
        assert {one, next_worker(server, "INFO", one)} == {second, third}

        for each in voters[1:]:
            os.killpg(each.pid, signal.SIGKILL)
            each.wait(SOON_S)
        until_s = time.monotonic() + SOON_S
        while (code := http.get("/health").status_code) == 200:  # their archives end after them
            assert time.monotonic() < until_s
        assert (code, http.get("/log-level").json()) == (503, "INFO")
    assert server.terminate(SOON_S) == 0
    assert "Traceback" not in server.output, server.output
