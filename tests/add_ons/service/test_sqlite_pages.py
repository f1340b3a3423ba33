"""A restored database has the bytes of a live one, once their unused bytes are zero."""

from __future__ import annotations

import random
import re
import sqlite3
from contextlib import closing, suppress

import pytest

from trex_paxos.service.snapshots.sqlite_pages import scrubbing

pytestmark = pytest.mark.compatibility

STATEMENTS = (
    "INSERT INTO t(a, b) VALUES ('aN', printf('%.Nc', 'x'))",
    "INSERT INTO t VALUES (-N, 'bN', N), (N << 40, 'cN', NULL)",
    "INSERT INTO t(a, b) VALUES ('twice', zeroblob(N)), ('N', 1), ('twice', 2)",
    "UPDATE t SET b = printf('%.Nc', 'y') WHERE abs(id) % 5 = N % 5",
    "UPDATE t SET b = substr(b, 3) WHERE abs(id) % 2 = N % 2",
    "DELETE FROM t WHERE abs(id) % 7 = N % 7",
    "REPLACE INTO w VALUES (N % 20, printf('%.Nc', 'z'))",
    "CREATE TABLE xN(a)",
)


def opened(pragmas: str) -> sqlite3.Connection:
    database = sqlite3.connect(":memory:")
    database.executescript(f"""{pragmas};
        CREATE TABLE t(id INTEGER PRIMARY KEY, a TEXT UNIQUE, b);
        CREATE INDEX i ON t(b);
        CREATE TABLE w(k PRIMARY KEY, v) WITHOUT ROWID""")
    return database


def image_of(database: sqlite3.Connection) -> bytes:
    image = bytearray(database.serialize())
    image[24:28], image[92:100] = bytes(4), bytes(8)
    return list(scrubbing(bytes(image)))[-1]


@pytest.mark.parametrize(
    "seed", [0, *(pytest.param(n, marks=pytest.mark.long) for n in range(1, 10))]
)
@pytest.mark.parametrize(
    "pragma",
    [
        "page_size = 4096",
        "page_size = 512",
        "page_size = 65536",
        "auto_vacuum = 1",
        "auto_vacuum = 2",
    ],
)
def test_replicas_have_equal_bytes_and_lose_nothing(pragma, seed):
    draw, image = random.Random(seed), b""
    with closing(opened(f"PRAGMA {pragma}; PRAGMA secure_delete = 0")) as live:
        for _ in range(60):
            with closing(opened(f"PRAGMA {pragma}; PRAGMA secure_delete = {seed % 2}")) as restored:
                if image:
                    restored.deserialize(image)
                    assert restored.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
                statement = draw.choice(STATEMENTS)
                statement = re.sub(r"(?<![A-Z])N(?![A-Z])", str(draw.randrange(9000)), statement)
                end = "rollback" if draw.random() < 0.1 else "commit"
                for database in (live, restored):
                    with suppress(sqlite3.IntegrityError, sqlite3.OperationalError):
                        database.execute(statement)
                    getattr(database, end)()
                image = image_of(restored)
                assert image == image_of(live), statement
                assert list(restored.iterdump()) == list(live.iterdump())


def test_an_empty_database_has_no_pages():
    assert list(scrubbing(b"")) == [b""]
