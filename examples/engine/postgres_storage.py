"""The records of one voter in PostgreSQL. Run this file to check the class."""

import os
from collections.abc import Sequence

import psycopg

from trex_paxos.testing import check_storage


class PostgresStorage:
    def __init__(self, url: str) -> None:
        # Never reconnect: the lock ends with the connection, and so must the engine.
        self.db = psycopg.connect(url, autocommit=True, tcp_user_timeout=10_000)
        self.process = os.getpid()
        # The server frees the lock of a dead machine after 30 s. By then, this side has given up.
        for name, value in {"idle": 15, "interval": 5, "count": 3}.items():
            self.db.execute(f"SET tcp_keepalives_{name} = {value}")
        self.db.execute("SET tcp_user_timeout = 30000")
        (is_ours,) = self.db.execute("SELECT pg_try_advisory_lock(hashtext('paxos'))").fetchone()
        if not is_ours:
            self.db.close()
            raise RuntimeError("Another engine uses this database. Stop that engine first")
        self.db.execute("SET synchronous_commit = on")
        self.db.execute("CREATE TABLE IF NOT EXISTS paxos (id bigserial PRIMARY KEY, record bytea)")

    def check_lock(self) -> None:
        if os.getpid() != self.process:
            raise RuntimeError("Open the storage after the fork, in one process")
        self.db.execute("SELECT 1")

    def load(self) -> list[bytes]:
        self.check_lock()
        return [record for (record,) in self.db.execute("SELECT record FROM paxos ORDER BY id")]

    def append(self, records: Sequence[bytes]) -> None:
        with self.db.transaction():
            for record in records:
                self.db.execute("INSERT INTO paxos (record) VALUES (%s)", [record])

    def replace(self, records: Sequence[bytes]) -> None:
        with self.db.transaction():
            self.db.execute("DELETE FROM paxos")
            self.append(records)

    def close(self) -> None:
        if os.getpid() != self.process:
            return  # the connection is the parent's
        if not self.db.closed:
            self.db.execute("SELECT pg_advisory_unlock_all()")  # closing alone frees it later
        self.db.close()


if __name__ == "__main__":
    print(check_storage(lambda: PostgresStorage(os.environ["DATABASE_URL"])))
