"""One node of a key-value store: ``python ring_store.py NAME PORT [--zone ZONE] [--file PATH]``."""

import argparse
import json
import signal
import sqlite3
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from trex_paxos import open_node_blocking
from trex_paxos.node import NotAcknowledged, NotCurrent, Peer, TokenRanges

parser = argparse.ArgumentParser(description="One node of a key-value store.")
parser.add_argument("name")
parser.add_argument("port", type=int)
parser.add_argument("--host", default="127.0.0.1", help="the address at which others reach it")
parser.add_argument("--zone")
parser.add_argument("--file", default=":memory:", help="keep the data in this SQLite file")
parser.add_argument("--restored", action="store_true", help="the file was put back from a copy")
parser.add_argument("--ttl-ms", type=int, default=10_000, help="it is down after this much silence")
parser.add_argument("--confirm-reads", action="store_true", help="let no read rely on a clock")
args = parser.parse_args()

database = sqlite3.connect(args.file, check_same_thread=False)
database.execute("PRAGMA synchronous = EXTRA")  # by default, a power failure can undo a commit
database.execute("PRAGMA fullfsync = ON")  # macOS needs this too
database_lock = threading.Lock()


def sql(statement: str, *values: object) -> list[Any]:
    """Run one statement. When it returns, its changes are synced to the disk."""
    with database_lock, database:
        return database.execute(statement, values).fetchall()


def store(rows: list[Any]) -> None:
    """Keep the newer version of each key, in whatever order writes and copies arrive."""
    for first in range(0, len(rows), 1000):  # a large copy must not hold up writes for long
        with database_lock, database:
            database.executemany(
                """INSERT INTO data VALUES (?, ?, ?) ON CONFLICT (key) DO UPDATE
                SET version = excluded.version, value = excluded.value
                WHERE excluded.version > version""",
                rows[first : first + 1000],
            )


def call(peer: Peer, what: str, body: object) -> Any:  # noqa: ANN401 - any JSON
    """Send a request to another node, or to this one. Raises if it fails or is refused."""
    with closing(HTTPConnection(peer.address or "", timeout=5)) as connection:
        connection.request("POST", f"/{what}", json.dumps(body).encode(), {"Stamp": peer.stamp})
        response = connection.getresponse()
        if response.status != 200:
            raise ConnectionError(response.read().decode().strip())
        peer.answered(response.headers["Stamp"])
        return json.load(response)


def answer_node(stamp: str, what: str, body: Any) -> tuple[object, str]:  # noqa: ANN401 - any JSON
    """Answer :func:`call`. Returns the result, and the stamp that goes with it."""
    result: object = None
    with node.answering(stamp) as request:
        if what == "write":
            key, value = body
            store([(key, request.version, value)])
        elif what == "copy":
            ranges = TokenRanges(body)
            result = [row for row in sql("SELECT * FROM data") if row[0] in ranges]
        elif rows := sql("SELECT version, value FROM data WHERE key = ?", body):
            ((version, value),) = rows
            result = version if what == "version" else value
    return result, request.answer_stamp


def copy(source: Peer, ranges: TokenRanges) -> None:
    """TRex calls this when this node joins, returns, or gains ranges."""
    store(call(source, "copy", list(ranges)))


def delete(ranges: TokenRanges) -> None:
    """TRex calls this when these ranges belong to other nodes."""
    gone = [key for (key,) in sql("SELECT key FROM data") if key in ranges]
    sql("DELETE FROM data WHERE key IN (SELECT value FROM json_each(?))", json.dumps(gone))


def get(key: str) -> object:
    """The value of a key, from one of its current owners."""
    return node.read(key, lambda owner: call(owner, "read", key))


def put(key: str, value: str) -> list[str]:
    """Write a key. Returns the nodes that have it."""
    owners = node.write(
        key,
        send=lambda owner: call(owner, "write", (key, value)),
        version_of=lambda owner: call(owner, "version", key),
    )
    return sorted(each.id for each in owners)


class Handler(BaseHTTPRequestHandler):
    """GET and PUT for users, POST for other nodes, and the header Probe for health checks."""

    def _handle(self) -> None:
        length = int(self.headers["Content-Length"] or 0)
        path, body = self.path[1:], self.rfile.read(length)
        status, stamp = 200, ""
        result: object
        try:
            if self.headers["Transfer-Encoding"]:  # http.server does not read chunks
                status, result = 411, "Send the value with a Content-Length, not in chunks"
            elif len(body) != length:
                status, result = 400, "The value is shorter than its Content-Length"
            elif probe := self.headers["Probe"]:  # not a path, since each path is a key
                result = node.status
                status = 200 if probe == "live" or result == "current" else 503
            elif self.command == "GET":
                result = get(path)
            elif self.command == "PUT":
                result = put(path, body.decode())
            else:
                result, stamp = answer_node(self.headers["Stamp"], path, json.loads(body))
        except (NotAcknowledged, NotCurrent, sqlite3.Error) as error:
            status, result = 503, str(error)
        self.send_response_only(status)
        self.send_header("Stamp", stamp)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode() + b"\n")

    do_GET = do_PUT = do_POST = _handle  # noqa: N815 - http.server looks for these names


signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # so the node goes down at once
sql("CREATE TABLE IF NOT EXISTS data (key TEXT PRIMARY KEY, version, value TEXT)")
# A file of TRex 0.3.0 has the id of its disk in user_version. That counts as its label.
sql("""CREATE TABLE IF NOT EXISTS label AS
    SELECT CAST(nullif(user_version, 0) AS TEXT) AS text FROM pragma_user_version""")
ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer((args.host, args.port), Handler)
with open_node_blocking(
    args.name,
    address=f"{args.host}:{server.server_port}",
    zone=args.zone or None,
    ttl_ms=args.ttl_ms,
    copy=copy,
    delete=delete,
    load_label=lambda: sql("SELECT text FROM label")[0][0],
    save_label=lambda text: sql("UPDATE label SET text = ?", text),
    restored=args.restored,
    confirm_reads=args.confirm_reads,
) as node:
    threading.Thread(target=server.serve_forever, daemon=True).start()
    node.wait_current()
    keys = sorted(key for (key,) in sql("SELECT key FROM data LIMIT 20"))
    print(args.name, "serves on port", server.server_port, "with", keys, flush=True)
    node.wait_removed()
