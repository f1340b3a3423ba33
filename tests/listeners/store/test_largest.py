"""The store takes whatever the voters accept: from the log, from a snapshot, and after a restart.

Each case runs in a process of its own, with the limit on address space that ``trex-listener`` has.
The long tests fill the state to the voters' limits. Their short siblings scale the memory down.
"""

from __future__ import annotations

import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.conftest import ROOT
from trex_paxos.core.metadata.commands import (
    CONFIG_KEYS_MAX,
    LEVEL,
    MEMBERS_MAX,
    STATE_BYTES_MAX,
    TOKENS_MAX,
    TXN_ROWS_MAX,
    Command,
    ConfigDeleteRange,
    ConfigPut,
    LevelRaise,
    MemberJoin,
    Txn,
)


def commands(case: str, size_bytes: int, text) -> Iterator[Command]:
    """Commands that fill about ``size_bytes`` of state. ``text`` makes a value of a length."""
    if case in ("large", "escaped", "deleted"):
        for n in range(size_bytes // 1_000_100):
            yield ConfigPut(f"k/{n}", "\x01" * 1_000_000 if case == "escaped" else text(1_000_000))
    elif case == "small":
        for n in range(CONFIG_KEYS_MAX):
            yield ConfigPut(f"k/{n:06}", text(size_bytes // CONFIG_KEYS_MAX - 74))
    elif case == "rewritten":
        for _ in range(size_bytes // 1_000_000):
            yield ConfigPut("k", text(1_000_000))
    elif case == "keys":  # too few of them are deleted for the state to be written afresh
        count = min(size_bytes // 1100, CONFIG_KEYS_MAX - 1)
        for n in range(count):
            yield ConfigPut(f"k/{n:06}{text(1016)}", "")
        yield Txn(then=(ConfigDeleteRange("k/", f"k/{count * 3 // 4:06}"),))
    elif case == "ring":
        yield ConfigPut("ring/tokens_per_weight", str(TOKENS_MAX // MEMBERS_MAX))
        for n in range(MEMBERS_MAX):
            yield MemberJoin(f"member-{n}.example.org", "host:1", f"zone-{n % 3}")
    if case in ("deleted", "escaped"):  # one slot, whose history holds the whole state
        assert size_bytes // 1_000_100 <= TXN_ROWS_MAX
        yield Txn(then=(ConfigDeleteRange("k/", "k0"),))


def play(path: Path, case: str, way: str, size_bytes: int, base_bytes: int) -> None:
    """Store a case, restart without a checkpoint, write on, and restart once more."""
    from trex_paxos.listeners.__main__ import MEMORY_MARGIN_BYTES
    from trex_paxos.listeners.sql.memory import contain_memory, use_frugal_allocators

    use_frugal_allocators()
    from tests.listeners.feed import CLUSTER_ID, GENESIS, Feed
    from trex_paxos.listeners.sql.queries import run_select
    from trex_paxos.listeners.store import budget
    from trex_paxos.listeners.store.database import Store
    from trex_paxos.listeners.store.writer import BATCH_BYTES_MAX, BATCH_SLOTS_MAX

    budget.MEMORY_BYTES, budget.STEP_BYTES = base_bytes, base_bytes // 2
    began_s = time.process_time()
    feed, store = Feed(), Store.open(path, CLUSTER_ID, "one")
    store.relieve = lambda: print("lacked memory")
    contain_memory(MEMORY_MARGIN_BYTES * base_bytes // (256 << 20))
    slots = [*feed.start(), *(feed.command(LevelRaise(n)) for n in range(2, LEVEL + 1))]
    pending_bytes = 0
    for command in commands(case, size_bytes, lambda n: feed.random.randbytes(n // 2).hex()):
        if way == "snapshot" and isinstance(command, Txn):
            store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
            way, slots = "log", []
        slots.append(feed.command(command))
        assert slots[-1].changes, "the voters accept it"
        pending_bytes += slots[-1].size_bytes
        if pending_bytes >= BATCH_BYTES_MAX or len(slots) >= BATCH_SLOTS_MAX:
            if way == "log":
                store.write(feed.batch(slots))
            slots, pending_bytes = [], 0
    if way == "log":
        store.write(feed.batch(slots))
    else:
        store.reset(feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata)
    del slots
    store._file._failed = True  # so closing writes no checkpoint, as after kill -9
    for _ in range(2):
        store.close()
        store = Store.open(path, CLUSTER_ID, "one")
        loaded = store.load().metadata
        assert dict(loaded.config.items()) == dict(feed.metadata.config.items())
        assert len(loaded.members) == len(feed.metadata.members)
        del loaded
        store.write(feed.batch([feed.command(ConfigPut("later", "v"))]))
    with store.connect() as connection:
        found = run_select(connection, "SELECT sum(strlen(value)) FROM config").rows
    assert found == ((sum(len(entry.value) for entry in feed.metadata.config.values()),),)
    store.close()
    peak_mib = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss >> 10
    print(f"{case}: {time.process_time() - began_s:.0f} s, at most {peak_mib} MiB")


def played(tmp_path: Path, case: str, way: str, size_bytes: int, base_bytes: int) -> None:
    code = (
        "from pathlib import Path; from tests.listeners.store.test_largest import play;"
        f"play(Path({str(tmp_path / 'store.duckdb')!r}), {case!r}, {way!r}, {size_bytes},"
        f" {base_bytes})"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, cwd=ROOT)
    assert done.returncode == 0, done.stderr[-2000:]
    print(done.stdout)


@pytest.mark.parametrize(("case", "way"), [("deleted", "snapshot"), ("rewritten", "log")])
def test_more_than_the_memory_of_a_small_store(tmp_path, case, way):
    played(tmp_path, case, way, 48 << 20, 32 << 20)


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("way", ["log", "snapshot"])
@pytest.mark.parametrize(
    "case", ["large", "small", "deleted", "escaped", "rewritten", "ring", "keys"]
)
def test_the_voters_limits(tmp_path, case, way):
    played(tmp_path, case, way, STATE_BYTES_MAX, 256 << 20)
