"""Users in SQLite, the same at each voter. ``python users.py 1`` runs voter 1."""
# ruff: noqa: D102, D103 - docs/api.md describes the methods of a state machine

import json
import signal
import sqlite3
import sys

import anyio

from trex_paxos.voters import TooOld, open_voter


class Users:
    """All voters apply the same commands in the same order, so all have the same users."""

    level, level_known = 1, 1  # the feature level of the data, and the newest this version knows

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:", isolation_level=None)  # the voter keeps it on disk
        self.db.execute("PRAGMA encoding = 'UTF-8'")
        self.db.execute("CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT UNIQUE, name TEXT)")

    def add(self, email: str, name: str) -> int | None:
        return self.db.execute("INSERT INTO users VALUES (NULL, ?, ?)", [email, name]).lastrowid

    def reach(self, level: int) -> None:
        if level > self.level_known:
            raise TooOld(f"The users have feature level {level}")  # stops this voter
        self.level = max(self.level, level)

    def apply(self, _slot: int, command: bytes) -> bytes:
        name, *values = json.loads(command)
        return json.dumps({"add": self.add, "reach": self.reach}[name](*values)).encode()

    def query(self, _query: bytes) -> bytes:
        return json.dumps(self.db.execute("SELECT * FROM users ORDER BY id").fetchall()).encode()

    def snapshot(self) -> list[bytes]:
        return [b"[%d, %b]" % (self.level, self.query(b""))]

    def restore(self, data: bytes) -> None:
        self.level, users = json.loads(data)
        self.db.execute("DELETE FROM users")
        self.db.executemany("INSERT INTO users VALUES (?, ?, ?)", users)

    def level_command(self, level: int) -> bytes:
        return json.dumps(["reach", level]).encode()


async def run(users: Users) -> None:
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with open_voter(voter_id=int(sys.argv[1]), machine=users):
            print("The voter runs", flush=True)
            await anext(signals)


if __name__ == "__main__":
    anyio.run(run, Users())
