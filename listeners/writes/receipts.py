"""Stores requests that had an ``Idempotency-Key``, and their responses, in a file.

A request is recorded before its command is sent, and the response is added later. If the HTTP
service is killed in between, it knows after the restart that the command may have been applied, and
does not send it again. Changes are passed to the operating system immediately, but are not synced
individually.
"""

from __future__ import annotations

import sqlite3
import time
from collections import Counter
from pathlib import Path
from typing import Final, NamedTuple

from trex_paxos.listeners.writes.orders import Receipt

FILE: Final = "idempotency.sqlite"
"""The file's name in the listener's directory."""
KEPT_S: Final = 24 * 3600.0
"""How long a request is kept while there is space, in seconds."""
ENTRY_BYTES: Final = 256
"""The bytes counted for a request, in addition to the size of the response."""
DROPS_MAX: Final = 256
"""Maximum number of old requests that are dropped for one new request."""
_SCHEMA: Final = """
    PRAGMA journal_mode = WAL;
    PRAGMA synchronous = NORMAL;
    CREATE TABLE IF NOT EXISTS requests (
        name BLOB UNIQUE, caller BLOB, content BLOB, at_s REAL, size INT,
        status INT, slot INT, body BLOB
    );
"""


class Room(NamedTuple):
    """The limits of a file of requests."""

    kept_s_min: float
    """Minimum time for which a request is kept, in seconds. If there is no space, new requests are
    refused, and no request is dropped earlier."""
    bytes_max: int
    """Maximum size of all requests. A caller may use as much as remains free, and so leaves half of
    the space to others. The responses of requests in progress can exceed it."""
    file_bytes_max: int = 0
    """The size beyond which even such a response is not stored; 0 if there is no such limit."""


LISTENER_ROOM: Final = Room(kept_s_min=600.0, bytes_max=256 << 20)


class KeyedRequest(NamedTuple):
    """A request, as three digests: of the ``caller``, of the caller and the ``Idempotency-Key``
    (``name``), and of what the request asks for (``content``)."""

    name: bytes
    caller: bytes
    content: bytes


class Receipts:
    """The requests in the file ``path``. The methods raise ``sqlite3.Error``, and the constructor
    ``OSError`` too."""

    def __init__(self, path: Path, room: Room) -> None:
        self._room = room
        path.touch(0o600)
        self._db = sqlite3.connect(path, timeout=1, isolation_level=None)
        try:
            self._db.executescript(_SCHEMA)
            (page_bytes,) = self._db.execute("PRAGMA page_size").fetchone()
            self._db.execute(f"PRAGMA max_page_count = {room.file_bytes_max // page_bytes}")
            sizes = self._db.execute("SELECT caller, sum(size) FROM requests GROUP BY caller")
            self._bytes: Counter[bytes] = Counter(dict(sizes))
        except sqlite3.Error:
            self._db.close()
            raise

    def close(self) -> None:
        """Close the file."""
        self._db.close()

    def find(self, name: bytes) -> tuple[bytes, Receipt | None] | None:
        """The digest of what a request asked for, and the response if that is known; None for a new
        request. ``name`` is the digest of the caller and the Idempotency-Key."""
        sql = "SELECT content, status, body, slot FROM requests WHERE name = ?"
        row = self._db.execute(sql, (name,)).fetchone()
        if row is None:
            return None
        content, status = row[:2]
        return content, Receipt(*row[1:]) if status else None

    def note(self, request: KeyedRequest) -> bool:
        """Add a new request. Returns False, and adds nothing, if the caller has no space left."""
        now_s, caller = time.time(), request.caller
        for _ in range(DROPS_MAX):
            row = self._db.execute("SELECT name, at_s FROM requests ORDER BY rowid LIMIT 1")
            name, at_s = row.fetchone() or (b"", now_s)
            if now_s - at_s < (KEPT_S if self._has_space(caller) else self._room.kept_s_min):
                break
            self.forget(name)
        if not self._has_space(caller):
            return False
        sql = "INSERT INTO requests (name, caller, content, at_s, size) VALUES (?, ?, ?, ?, ?)"
        self._db.execute(sql, (*request, now_s, ENTRY_BYTES))
        self._bytes[caller] += ENTRY_BYTES
        return True

    def _has_space(self, caller: bytes) -> bool:
        return self._bytes[caller] < self._room.bytes_max - self._bytes.total()

    def keep(self, request: KeyedRequest, receipt: Receipt) -> None:
        """Add the response to a request that was noted."""
        sql = "UPDATE requests SET status = ?, body = ?, slot = ?, size = size + ? WHERE name = ?"
        if self._db.execute(sql, (*receipt, len(receipt.body), request.name)).rowcount:
            self._bytes[request.caller] += len(receipt.body)

    def forget(self, name: bytes) -> None:
        """Remove a request, so that the request's key counts as unused again."""
        row = self._db.execute("SELECT caller, size FROM requests WHERE name = ?", (name,))
        for caller, size in row.fetchall():
            self._db.execute("DELETE FROM requests WHERE name = ?", (name,))
            self._bytes[caller] -= size
            if not self._bytes[caller]:
                del self._bytes[caller]
