"""The locks in JavaScript and Go follow the manual's rules for when to stop."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from tests.helpers.waiting import SOON_S, until
from tests.listeners.web import listening
from tests.listeners.writes.languages import EXAMPLES, LISTENERS, javascript, needs_node, open_site

HOLDER = """
    await trex.lock("job", async ({ token, signal }) => {
      console.log("working with token", token);
      await sleep(600_000, null, { signal }).catch(() => console.log("stopped"));
    }, { ttlMs: 3000 });
"""
HELD = 200, {"token": 7, "valid_ms": 2500}
FOR_LONG = 200, {"token": 7, "valid_ms": 3_600_000}
SILENCE = None


@pytest.fixture(scope="module")
def go_lock(tmp_path_factory):
    if not shutil.which("go"):
        pytest.skip("go is not installed")
    program = tmp_path_factory.mktemp("go") / "lock"
    build = "go", "build", "-o", program, EXAMPLES / "lock.go"
    subprocess.run(build, check=True, env=os.environ | {"CGO_ENABLED": "0", "GOPROXY": "off"})
    return program


@pytest.fixture(
    params=[pytest.param("node", marks=needs_node), pytest.param("go", marks=pytest.mark.full)]
)
def holder(request):
    """A command that holds the lock "job" until it loses it. The listeners are still to add."""
    if request.param == "node":
        return javascript(HOLDER)
    return [request.getfixturevalue("go_lock"), "-ttl", "3s", "-work", "10m", "job"]


@contextmanager
def scripted(replies):
    """The address of a listener that gives these ``replies`` to the requests for the lock, and then
    repeats the last one. Also yields the methods of the requests so far."""
    methods, over = [], threading.Event()

    class Handler(BaseHTTPRequestHandler):
        def respond(self):
            self.rfile.read(int(self.headers.get("content-length", 0)))
            methods.append(self.command)
            reply = 200, {"lease": 1}
            if self.command == "PUT":
                reply = replies[min(methods.count("PUT"), len(replies)) - 1]
            if reply is SILENCE:
                over.wait()
                return
            self.send_response(reply[0])
            self.end_headers()
            self.wfile.write(json.dumps(reply[1]).encode())

        do_POST = do_PUT = do_DELETE = respond  # noqa: N815 - the library's names

        def log_message(self, *_):
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,)).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}", methods
        finally:
            over.set()
            server.shutdown()


@pytest.mark.parametrize(
    "replies",
    [
        pytest.param([HELD, SILENCE], id="silence"),
        pytest.param([HELD, (503, {"error": "unavailable", "message": "no"})], id="outage"),
        pytest.param([FOR_LONG, (200, {"token": 8, "valid_ms": 3_600_000})], id="another-token"),
        pytest.param([FOR_LONG, (423, {"error": "waiting"})], id="back-in-the-queue"),
        pytest.param(
            [
                (423, {"error": "waiting"}),
                (404, {"error": "lease_not_found"}),
                (200, {"token": 6, "valid_ms": 0}),
                FOR_LONG,
                (404, {"error": "lease_not_found"}),
            ],
            id="late-grant-and-ended-lease",
        ),
    ],
)
def test_the_work_stops_and_the_lease_is_deleted(holder, replies):
    with scripted(replies) as (address, methods):
        ran = subprocess.run([*holder, address], capture_output=True, text=True, timeout=SOON_S)
    assert (ran.returncode, ran.stdout) == (1, "working with token 7\nstopped\n"), ran.stderr
    assert "may belong to another client" in ran.stderr and "DELETE" in methods


@pytest.mark.e2e
@pytest.mark.full
def test_it_waits_for_python_and_keeps_the_lock_past_a_silent_and_a_killed_listener(holder):
    with open_site(1) as site, listening() as silent:
        client, first = site.client, f"http://127.0.0.1:{silent.getsockname()[1]}"
        with client.lock("job") as before:
            child = site.run("holder", *holder, first, *site.addresses)
            until(lambda: len(client.locks("job")) == 2, explain=child.log.read_text)
        token = int(child.wait_for_line(r"working with token (\d+)", SOON_S)[1])
        assert token > before.token

        site.cluster.children[LISTENERS[0]].kill()
        longer = client.grant(6000).slot
        until(lambda: client.lease_info(longer) is None)  # the holder has renewed meanwhile
        (claim,) = client.locks("job")
        assert claim.token == token and "stopped" not in child.output

        site.cluster.voter(1).pause()
        child.wait_for_line("^stopped$", SOON_S)
        assert child.wait(SOON_S) == 1
        site.cluster.voter(1).resume()
