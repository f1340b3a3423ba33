"""A year in compressed form: small writes pass through a store that has a limit.

    python -m tests.listeners.store.year DIRECTORY SLOTS LIMIT_MIB

It prints the slot, the size of the file and the resident memory, as one JSON line for each
hundredth of the slots. It is a process of its own, so that its memory is that of the store.
"""

from __future__ import annotations

import json
import os
import sys
from pathlib import Path

from msgspec.structs import replace

from benchmarks.processes import resident_mib
from tests.listeners.feed import CLUSTER_ID, Feed
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise
from trex_paxos.listeners.sql.memory import use_frugal_allocators

BATCH_SLOTS = 2_000


def main(directory: Path, slots: int, limit_bytes: int) -> None:
    from trex_paxos.listeners.store.database import Store

    feed = Feed()
    store = Store.open(directory / "store.duckdb", CLUSTER_ID, "year", history_bytes=limit_bytes)
    store.write(feed.batch([*feed.start(), feed.command(LevelRaise(LEVEL))]))
    store.write(feed.batch(written := [put(feed) for _ in range(BATCH_SLOTS)]))
    for turn in range(1, slots // BATCH_SLOTS + 1):
        # The same writes under new slots and chains: applying them would take most of the time.
        again = [
            replace(each, slot=slot, chain=os.urandom(32))
            for slot, each in enumerate(written, store.slot + 1)
        ]
        store.write(feed.batch(again))
        if turn * BATCH_SLOTS % (slots // 100) == 0:
            with store.connect() as connection:  # as a user's query, which reads all row groups
                ((kept,),) = connection.execute("SELECT count(slot) FROM history").fetchall()
            sizes = {"file_mib": store.path.stat().st_size >> 20, "mib": resident_mib(os.getpid())}
            print(json.dumps({"slot": store.slot, "kept": kept, **sizes}), flush=True)
    store.close()


def put(feed: Feed):
    return feed.command(ConfigPut(f"load/{feed.slot % 50}", feed.random.randbytes(8).hex()))


if __name__ == "__main__":
    if "duckdb" not in sys.modules:
        use_frugal_allocators()
    main(Path(sys.argv[1]), int(sys.argv[2]), int(sys.argv[3]) << 20)
