"""One node of a key-value store: ``python ring_store.py NAME PORT [--zone ZONE] [--file PATH]``."""

import argparse
import json
import secrets
import signal
import sqlite3
import sys
import threading
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

from trex_paxos import open_node_blocking
from trex_paxos.node import Member, NotAcknowledged, NotCurrent, TokenRanges

parser = argparse.ArgumentParser(description="One node of a key-value store.")
parser.add_argument("name")
parser.add_argument("port", type=int)
parser.add_argument("--zone")
parser.add_argument("--file", default=":memory:", help="keep the data in this SQLite file")
parser.add_argument("--restored", action="store_true", help="the file was put back from a copy")
parser.add_argument("--ttl-ms", type=int, default=10_000, help="it is down after this much silence")
args = parser.parse_args()

database = sqlite3.connect(args.file, check_same_thread=False)
database_lock = threading.Lock()


def sql(statement: str, *values: object) -> list[Any]:
    """Run one statement. When it returns, its changes are synced to the disk."""
    with database_lock, database:
        return database.execute(statement, values).fetchall()


def store(rows: list[Any]) -> None:
    """Keep the newer version of each key, in whatever order writes and copies arrive."""
    with database_lock, database:
        database.executemany(
            """INSERT INTO data VALUES (?, ?, ?) ON CONFLICT (key) DO UPDATE
            SET version = excluded.version, value = excluded.value
            WHERE (excluded.version, excluded.value) > (version, value)""",
            rows,
        )


def call(member: Member, what: str, body: object) -> list[Any]:
    """Send a request to another node, or to this one. Raises if it fails or is refused."""
    meant = {"Node": member.id, "Lease": str(member.lease)}  # a node over HTTP checks the lease
    with closing(HTTPConnection(member.address or "", timeout=5)) as connection:
        connection.request("POST", f"/{what}", json.dumps(body).encode(), meant)
        response = connection.getresponse()
        if response.status != 200:
            raise ConnectionError(f"{member.id}: {response.read().decode()}")
        return json.load(response)


def copy(source: Member, ranges: TokenRanges) -> None:
    """TRex calls this when this node joins, returns, or gains ranges."""
    store(call(source, "copy", list(ranges)))


def delete(ranges: TokenRanges) -> None:
    """TRex calls this when these ranges belong to other nodes."""
    gone = [key for (key,) in sql("SELECT key FROM data") if key in ranges]
    sql("DELETE FROM data WHERE key IN (SELECT value FROM json_each(?))", json.dumps(gone))


def get(key: str) -> tuple[int, str | None]:
    """The version and the value of a key, from one of its current owners."""
    rows = node.read(key, lambda owner: call(owner, "read", key))
    return rows[0] if rows else (0, None)


def put(key: str, value: str) -> list[str]:
    """Write the next version of a key. Returns the nodes that have it."""
    row = key, get(key)[0] + 1, value
    return sorted(each.id for each in node.write(key, lambda owner: call(owner, "write", [row])))


def answer_node(what: str, body: Any) -> object:  # noqa: ANN401 - any JSON
    """Answer :func:`call`."""
    if what == "write":
        store(body)
        return []
    if what == "read":
        with node.reading(body):  # raises if the value here could be out of date
            return sql("SELECT version, value FROM data WHERE key = ?", body)
    ranges = TokenRanges(body)
    return [row for row in sql("SELECT * FROM data") if row[0] in ranges]


class Handler(BaseHTTPRequestHandler):
    """GET and PUT for users, and POST for other nodes."""

    def _handle(self) -> None:
        path, body = self.path[1:], self.rfile.read(int(self.headers["Content-Length"] or 0))
        try:
            if self.command == "GET":
                status, result = 200, get(path)[1]
            elif self.command == "PUT":
                status, result = 200, put(path, body.decode())
            elif self.headers["Node"] == args.name:
                status, result = 200, answer_node(path, json.loads(body))
            else:  # the node that was meant has had this address before
                status, result = 421, f"This is {args.name}"
        except (NotAcknowledged, NotCurrent) as error:
            status, result = 503, str(error)
        self.send_response_only(status)
        self.end_headers()
        self.wfile.write(json.dumps(result).encode() + b"\n")

    do_GET = do_PUT = do_POST = _handle  # noqa: N815 - http.server looks for these names


signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # so the node goes down at once
sql("CREATE TABLE IF NOT EXISTS data (key TEXT PRIMARY KEY, version INTEGER, value TEXT)")
if args.restored:
    sql("PRAGMA user_version = 0")
((kept_id,),) = sql("PRAGMA user_version")
disk_id = kept_id or 1 + secrets.randbits(30)
ThreadingHTTPServer.request_queue_size = 128
server = ThreadingHTTPServer(("127.0.0.1", args.port), Handler)
with open_node_blocking(
    args.name,
    address=f"127.0.0.1:{server.server_port}",
    zone=args.zone,
    ttl_ms=args.ttl_ms,
    has_data=kept_id != 0,
    disk=str(disk_id),
    copy=copy,
    delete=delete,
) as node:
    threading.Thread(target=server.serve_forever, daemon=True).start()
    node.wait_current()
    sql(f"PRAGMA user_version = {disk_id}")  # only from now on is this file the node's data
    keys = sorted(key for (key,) in sql("SELECT key FROM data LIMIT 20"))
    print(args.name, "serves on port", server.server_port, "with", keys, flush=True)
    node.wait_removed()
