"""Other programs follow a real cluster over HTTP: one in plain JavaScript, and nginx."""

from __future__ import annotations

import json
import re
import shutil
import threading
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import islice
from pathlib import Path

import pytest

import trex_paxos
from tests.e2e.docs.test_http_manual import connected
from tests.e2e.harness import kill_all
from tests.listeners.backbone import free_ports
from trex_paxos.dashboard.local import Child, LocalCluster

pytestmark = pytest.mark.e2e
NODE = shutil.which("node") or ""
NGINX = shutil.which("nginx") or ""
ROOT = Path(__file__).parents[3]
DEADLINE_S = 60


def example(name: str, folder: Path, *arguments: str) -> Child:
    program = ROOT / "examples" / "http" / f"{name}.mjs"
    return Child(name, [NODE, program, *arguments], folder / f"{name}.log", {})


def printed(client: Child) -> list[dict]:
    return [json.loads(line) for line in client.output.splitlines() if line.startswith("{")]


@pytest.mark.skipif(not NODE, reason="needs Node.js")
def test_javascript_follows_the_ring_through_restarts_of_everybody(tmp_path):
    with LocalCluster(tmp_path / "rex", 3) as here:
        socket = tmp_path / "http"
        here.start_voters()

        def listen() -> None:
            listener = here.start(
                "web",
                *("trex_paxos.listeners", "run", "--name", "web", "--dir", tmp_path / "web"),
                *("--http", f"unix:{socket}"),
            )
            listener.wait_for_line("listener.http.ready", DEADLINE_S)

        listen()
        node = example("changes", tmp_path, f"unix:{socket}")
        router = example("follow", tmp_path, f"unix:{socket}", "a key")
        try:
            with trex_paxos.connect_blocking(
                here.config_path, here.credentials(), deadline_s=DEADLINE_S
            ) as client:
                slots: dict[int, str] = {}

                def join(count: int) -> None:
                    for _ in range(count):
                        name = f"m{len(slots)}"
                        slots[client.join(name).slot] = name

                join(5)
                node.wait_for_line('"m4"', DEADLINE_S)
                router.wait_for_line('"members":5,', DEADLINE_S)
                here.children["web"].kill()
                join(5)  # while nobody listens
                listen()
                router.wait_for_line('"members":10,', DEADLINE_S)
                join(5)
                node.wait_for_line('"m14"', DEADLINE_S)
                kill_all([here.voter(voter) for voter in here.voter_ids])
                here.start_voters()
                join(5)
                client.leave("m0")
                last = node.wait_for_line(r'"left":\["m0"\]|"reset".*"members":19', DEADLINE_S)
                node.kill()
                client.put("ring/tokens_per_weight", "8")
                owner, stand_in, _ = client.owner("a key").replicas
                client.update(stand_in, address="host:1")
                client.update(owner, state="down")
                router.wait_for_line(f'"owner":"{stand_in}","address":"host:1"', DEADLINE_S)
        finally:
            node.kill()
            router.kill()
    events = printed(node)
    assert json.loads(last.string) == events[-1]
    assert events[-1]["members"] == printed(router)[-1]["members"] == len(slots) - 1
    at = [event["slot"] for event in events]
    resets = [event["slot"] for event in events if event["name"] == "reset"]
    assert at == sorted(set(at)), "in order, and none twice"
    for slot, name in slots.items():
        told = [event for event in events if event["slot"] == slot]
        whole = any(reset >= slot for reset in resets)
        assert whole or [event["came"] for event in told] == [[name]], f"slot {slot} is missing"
    assert re.search("are failing", node.output), "it lost its connection meanwhile"


@pytest.mark.skipif(not NODE, reason="needs Node.js")
def test_javascript_reports_who_came_and_left_within_a_reset(tmp_path):
    def reset(slot: int, **weights: int) -> str:
        changes = [{"key": name, "new": {"weight": each}} for name, each in weights.items()]
        data = json.dumps({"slot": slot, "changes": changes})
        return f"event: reset\nid: {slot}\ndata: {data}\n\n"

    class TwoResets(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            body = reset(1, stays=1, changes=1, leaves=1) + reset(9, stays=1, changes=2, new=1)
            self.send_response(200)
            self.end_headers()
            self.wfile.write(body.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), TwoResets) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        node = example("changes", tmp_path, f"http://127.0.0.1:{server.server_port}")
        try:
            line = json.loads(node.wait_for_line('"slot":9', DEADLINE_S).string)
        finally:
            node.kill()
            server.shutdown()
    assert (line["came"], line["left"], line["members"]) == (["changes", "new"], ["leaves"], 3)


NGINX_CONF = """
daemon off; master_process off; pid nginx.pid; error_log stderr notice;
events {{}}
http {{
  access_log off;
  client_body_temp_path 1; proxy_temp_path 2; fastcgi_temp_path 3; uwsgi_temp_path 4;
  scgi_temp_path 5;
  server {{
    listen unix:{front};
    proxy_set_header Host trex.example;
    location /v1/ {{ proxy_pass http://127.0.0.1:{listener}; }}
    location /status {{ proxy_pass http://127.0.0.1:{voter}; }}
  }}
}}
"""


@pytest.mark.skipif(not NGINX, reason="needs nginx")
def test_events_and_status_pass_nginx_under_its_own_name(tmp_path):
    listener_port, voter_port = free_ports()[:2]
    page, front = "https://trex.example", tmp_path / "front"
    conf = tmp_path / "nginx.conf"
    conf.write_text(NGINX_CONF.format(front=front, listener=listener_port, voter=voter_port))
    with LocalCluster(tmp_path / "rex", 1) as here:
        here.start(
            "voter",
            *("trex_paxos.voters", "run", "--id", "1", "--http", f"127.0.0.1:{voter_port}"),
            extra={
                "TREX_VOTER_HTTP_ALLOW_HOST": "other.example trex.example",
                "TREX_VOTER_HTTP_ALLOW_ORIGIN": page,
            },
        )
        here.start(
            "web",
            *("trex_paxos.listeners", "run", "--name", "web", "--dir", tmp_path / "web"),
            *("--http", f"127.0.0.1:{listener_port}", "--http-insecure"),
            *("--http-allow-host", "trex.example", "--http-allow-origin", page),
        ).wait_for_line("listener.http.ready", DEADLINE_S)
        command = [NGINX, "-p", tmp_path, "-e", "stderr", "-c", conf]
        nginx = Child("nginx", command, tmp_path / "nginx.log", {})
        try:
            nginx.wait_for_line("getrlimit", DEADLINE_S)  # it listens by then
            with (
                trex_paxos.connect_blocking(
                    here.config_path, here.credentials(), deadline_s=DEADLINE_S
                ) as client,
                closing(connected(front)) as follows,
                closing(connected(front)) as asks,
            ):
                slot = client.put("colour", "red").slot
                follows.request("GET", f"/v1/changes?since={slot}", headers={"Origin": page})
                stream = follows.getresponse()
                assert stream.status == 200
                client.put("colour", "green")
                assert any(b"green" in line for line in islice(stream, 20))
                asks.request("GET", "/status", headers={"Origin": page})
                assert asks.getresponse().getheader("access-control-allow-origin") == page
        finally:
            nginx.kill()
