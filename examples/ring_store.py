"""One node of a key-value store in memory: ``python ring_store.py NAME PORT``."""

import json
import sys
import threading
from contextlib import suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from trex_paxos import connect_blocking
from trex_paxos.core.metadata.ring import key_token
from trex_paxos.listeners import BlockingListener

NAME, PORT = sys.argv[1], int(sys.argv[2])
data: dict[str, str] = {}
client = connect_blocking(deadline_s=30)  # changes the ring
listener = BlockingListener(name=NAME)  # has a copy of the ring in memory


def ask(node: str, method: str, key: str, value: str = "") -> dict[str, str]:
    """Read or write the data of one node. Raises OSError if it does not answer."""
    if (member := listener.state.members.get(node)) is None:
        raise ConnectionError(f"{node} has left")
    connection = HTTPConnection(member.address or "", timeout=10)
    connection.request(method, f"/{key}", value.encode(), {"Local": "yes", "Connection": "close"})
    return dict(json.load(connection.getresponse()))


def put(key: str, value: str) -> list[str]:
    """Write to the key's owners, and to the nodes that it is moving to."""
    written: set[str] = set()
    while nodes := set(listener.writers(key)) - written:  # the ring may change meanwhile
        for node in nodes:
            ask(node, "PUT", key, value)
        written |= nodes
    return sorted(written)


def get(key: str) -> str | None:
    """Read from the first owner that has the key."""
    for node in listener.ring.replicas(key):
        with suppress(OSError, KeyError):
            return ask(node, "GET", key)[key]
    return None


def fetch() -> None:
    """Copy the ranges that a plan gives to this node, and report when it has them."""
    for plan in listener.fetches():
        moves = plan.fetches(NAME)
        for node in {move.before[0] for move in moves if move.before}:
            for key, value in ask(node, "GET", "").items():
                if any(move.start <= key_token(key) <= move.end for move in moves):
                    data.setdefault(key, value)  # a write that came meanwhile is newer
        client.plans.fetched(plan, NAME)


def take_share(_: object) -> None:
    """Get ranges by a plan: at the start, and whenever this node has been out of the ring."""
    if (member := client.member(NAME)) and member.state == "joining":
        data.clear()  # it has missed writes
        client.plans.join(NAME, wait_s=60)
        client.plans.run(NAME)
    print(NAME, "serves on port", server.server_port, "with", sorted(data), flush=True)


class Handler(BaseHTTPRequestHandler):
    """Requests of users, and with the header Local, of other nodes."""

    def do_PUT(self) -> None:
        """Write a key."""
        key, value = self.path[1:], self.rfile.read(int(self.headers["Content-Length"])).decode()
        if "Local" in self.headers:
            data[key] = value
        self._answer({} if "Local" in self.headers else put(key, value))

    def do_GET(self) -> None:
        """Read a key. Another node may also read all."""
        key = self.path[1:]
        if "Local" not in self.headers:
            self._answer(get(key))
        elif key:
            self._answer({key: data[key]} if key in data else {})
        else:
            self._answer(data.copy())

    def _answer(self, result: object) -> None:
        self.send_response_only(200)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode() + b"\n")


server = ThreadingHTTPServer(("127.0.0.1", PORT), Handler)
threading.Thread(target=server.serve_forever, daemon=True).start()
threading.Thread(target=fetch, daemon=True).start()
listener.wait_ready(30)
address = f"127.0.0.1:{server.server_port}"
# If this process dies or stalls, it leaves the ring after 10 seconds. If it goes on, it comes back.
with client.registered(NAME, ttl_ms=10_000, address=address, state="joining", on_joined=take_share):
    threading.Event().wait()
