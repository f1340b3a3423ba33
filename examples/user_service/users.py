"""Users in SQLite, the same at each voter: ``trex-voter run --id 1 --service users:Users``."""

import sqlite3

from trex_paxos.service import command, query


class Users:
    """The voters keep the database on disk, and commit after every command."""

    raises = (sqlite3.IntegrityError,)
    db: sqlite3.Connection

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.execute("CREATE TABLE users (id INTEGER PRIMARY KEY, email TEXT UNIQUE, name TEXT)")

    @command
    def add(self, email: str, name: str) -> int | None:
        """Add a user, and return the id."""
        return self.db.execute("INSERT INTO users VALUES (NULL, ?, ?)", [email, name]).lastrowid

    @query
    def emails(self) -> list[str]:
        """All addresses, the oldest first."""
        return [email for (email,) in self.db.execute("SELECT email FROM users ORDER BY id")]
