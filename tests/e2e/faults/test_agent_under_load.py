"""An agent's other work costs no member its lease or its check."""

from __future__ import annotations

import tempfile
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import partial
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from tests.helpers.waiting import SOON_S, until
from trex_paxos import connect_blocking
from trex_paxos.admin.ports import PortBlock
from trex_paxos.dashboard.local import LocalCluster

JOINS = 300
HEALTHY = ("web/by-url", "web/by-command", "web/unchecked")
TTL_S = 10
PATHS = ["/v1/ring/pick?ring=web&key=a", "/v1/members", "/v1/ring?ring=web"]
FILE = """
http = "127.0.0.1:{port}"

[members.by-url]
id = "web/by-url"
check = "http://127.0.0.1:{pages}/healthy"
check_timeout = "5s"
ttl = "{ttl_s}s"
grace = "2m"

[members.by-command]
id = "web/by-command"
check_command = "true"
check_timeout = "5s"
ttl = "{ttl_s}s"

[members.unchecked]
id = "web/unchecked"
ttl = "{ttl_s}s"

[members.hung-url]
id = "web/hung-url"
check = "http://127.0.0.1:{pages}/hung"
check_timeout = "1m"

[members.hung-command]
id = "web/hung-command"
check_command = "touch {folder}/check-hangs; sleep 240"
check_timeout = "1m"

[files.hung]
template = "list.j2"
to = "hung.list"
then = "touch then-hangs; sleep 240"
deadline = "4m"

[files.healthy]
template = "list.j2"
to = "healthy.list"
"""


class Page(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.asked.append(self.path)
        if self.path == "/hung":
            self.rfile.read()  # until the agent gives up
        else:
            self.send_response_only(204)
            self.end_headers()


@contextmanager
def health_pages():
    with ThreadingHTTPServer(("127.0.0.1", 0), Page) as server:
        server.asked = []
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()


@contextmanager
def running_agent(cluster, port, pages):
    folder = cluster.directory
    (folder / "list.j2").write_text('{% for each in serving("web") %}{{ each.id }} {% endfor %}')
    file = folder / "agent.toml"
    file.write_text(FILE.format(port=port, pages=pages.server_port, folder=folder, ttl_s=TTL_S))
    with tempfile.TemporaryDirectory() as run_dir:  # a socket's path must be short
        words = ("agent", "run", file, "--run-dir", run_dir)
        agent = cluster.start("agent", "trex_paxos.dashboard.cli", *words)
        try:
            yield agent
        finally:
            agent.terminate(SOON_S)  # a kill would leave the hung commands behind


@contextmanager
def busy_clients(port):
    """Asks for each of PATHS without a pause. Yields the paths that have been answered."""
    ends, answered = threading.Event(), set()

    def keep_asking(path):
        while not ends.is_set():
            with closing(HTTPConnection("127.0.0.1", port, timeout=2 * SOON_S)) as connection:
                connection.request("GET", path)
                response = connection.getresponse()
                if response.read() and response.status == 200:
                    answered.add(path)

    with ThreadPoolExecutor(len(PATHS)) as pool:
        results = pool.map(keep_asking, PATHS)
        try:
            yield answered
        finally:
            ends.set()
        list(results)


def test_no_other_member_goes_down_under_all_loads_at_once(tmp_path):
    with (
        LocalCluster(tmp_path, voters=1) as cluster,
        closing(PortBlock()) as block,
        health_pages() as pages,
    ):
        cluster.start_voters()
        with connect_blocking(cluster.config_path, deadline_s=SOON_S) as client:
            client.rings.create("web", prefix="web/")
        with (
            connect_blocking(cluster.config_path, deadline_s=SOON_S) as client,
            running_agent(cluster, block.ports[0], pages) as agent,
        ):
            wait = partial(until, within_s=2 * SOON_S, every_s=0.2, explain=lambda: agent.output)
            wait(lambda: all(each and each.state == "up" for each in map(client.member, HEALTHY)))
            before = list(map(client.member, HEALTHY))
            wait(lambda: "/hung" in pages.asked)
            for name in ("check-hangs", "then-hangs", "healthy.list"):
                wait((tmp_path / name).exists)

            with busy_clients(block.ports[0]) as answered, ThreadPoolExecutor(10) as pool:
                wait(lambda: answered)
                # When this lease has run out, so has each one that the agent no longer renews.
                unrenewed = client.grant(2 * TTL_S * 1000).slot
                list(pool.map(client.join, [f"web/new-{number}" for number in range(JOINS)]))
                wait(lambda: (tmp_path / "healthy.list").read_text().count("new-") == JOINS)
                answered.clear()
                pages.asked.clear()
                wait(lambda: answered == set(PATHS) and "/healthy" in pages.asked)
                wait(lambda: client.lease_info(unrenewed) is None)

            # A row has the slot of its last write, so even a short time down would show.
            assert list(map(client.member, HEALTHY)) == before, agent.output
