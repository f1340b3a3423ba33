"""Write to PostgreSQL for 4 partitions. The database refuses the writes of a former owner."""

import os
import signal
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg

from trex_paxos import connect_blocking
from trex_paxos.voters import BlockingPartition

DATABASE_URL = os.environ["DATABASE_URL"]
FENCE = """INSERT INTO fences VALUES (%s, %s) ON CONFLICT (name) DO UPDATE
    SET token = excluded.token WHERE fences.token <= excluded.token"""


@contextmanager
def fenced(database: psycopg.Connection, partition: BlockingPartition) -> Iterator[None]:
    """A transaction for the partition. Raises if a later owner has written."""
    with database.transaction():
        # FENCE locks the partition's row until the commit. A frozen worker must lose that lock.
        database.execute("SET LOCAL idle_in_transaction_session_timeout = '5s'")
        # If a lock stays all the same, the function raises, and `trex partitions` shows the error.
        database.execute("SET LOCAL lock_timeout = '10s'")
        if database.execute(FENCE, (partition.name, partition.token)).rowcount == 0:
            raise RuntimeError(f"The database has a newer token than {partition.token}")
        yield


def work(partition: BlockingPartition) -> None:
    """Add a row each second, until the partition moves."""
    with psycopg.connect(DATABASE_URL, autocommit=True, connect_timeout=5) as database:
        while not partition.stopping.is_set():
            with fenced(database, partition):  # do all your reads and writes in such a block
                database.execute(
                    "INSERT INTO ticks (name, token) VALUES (%s, %s)",
                    (partition.name, partition.token),
                )
            partition.stopping.wait(1)


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, lambda *_: sys.exit())  # so the partitions move at once
    with (
        connect_blocking() as client,
        client.partitions.worker("ticks", work, count=4, restart=True),
    ):
        while True:
            time.sleep(1)  # an endless wait can miss a signal that reaches another thread
