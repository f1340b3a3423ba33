"""What investigating an incident costs: the guide's queries, and `trex sql --save` against `cp`.

    .venv/bin/python -m benchmarks.listeners.incident [--rows 100000 1000000] [--old CHECKOUT]

History has 500 members in two rings, whose checks fail and pass, and 1,000 keys of 100 bytes. Real
commands fill its first 5,000 slots, and SQL repeats their rows under later slots and times, ten
slots a second. Each query runs through the listener's guard, with the default memory, for an
incident near the beginning, the middle and the end of history. The slowest of the three is shown.

With --old, the cost of storing a slot is measured in turn with this code and with that of another
checkout, which needs its own `.venv`. Prints JSON lines.

Half of the rows of history are member events.
"""

from __future__ import annotations

import argparse
import json
import re
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path

from benchmarks.listeners.store import timed
from tests.listeners.feed import BALLOT, CLUSTER_ID, Feed
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import (
    Command,
    ConfigPut,
    LeaseExpire,
    LeaseGrant,
    LevelRaise,
    MemberJoin,
    MemberUpdate,
    encode_command,
)
from trex_paxos.core.metadata.members.marks import Marks, with_marks
from trex_paxos.core.wire.messages import Kind, Value
from trex_paxos.listeners.sql.queries import run_select
from trex_paxos.listeners.store.database import Store
from trex_paxos.listeners.store.schema import AppliedSlot

MEMBERS, KEYS, REAL_SLOTS, SLOT_MS = 500, 1000, 5000, 100
BEGIN = datetime(2027, 1, 1, tzinfo=UTC)
ROOT = Path(__file__).parents[2]
QUERIES = ("who was down", "the slot's time", "what flapped", "which keys changed")
ROUNDS = 3
STORING = """
import json, statistics, tempfile
from pathlib import Path
from benchmarks.listeners.store import CLUSTER_ID, Load, Store, timed
from trex_paxos.core.levels import LEVEL
from trex_paxos.core.metadata.commands import LevelRaise

with tempfile.TemporaryDirectory() as folder:
    store, load = Store.open(Path(folder) / "store.duckdb", CLUSTER_ID, "bench"), Load()
    first = [*load.feed.start(), load.feed.command(LevelRaise(LEVEL))]
    store.write(load.feed.batch([*first, *load.slots(load.join, 500)]))

    def cpu_us(slots, turn):
        batch = load.feed.batch(load.slots(load.update if turn % 2 else load.config, slots))
        return 1000 * timed(lambda: store.write(batch))[1] / slots

    sizes = {1: 60, 1000: 20}.items()
    print(json.dumps([statistics.mean(cpu_us(n, turn) for turn in range(k)) for n, k in sizes]))
"""
"""Runs in each checkout, so it uses only what release 0.10.0 has."""
UP = Marks(grace_ms=60_000)
FAILING = Marks(grace_ms=60_000, down="failing", since_ms=1, error="GET /health: status 503")


def commands(feed: Feed, member_share: float) -> Iterator[Command]:
    """Endless commands, of which ``member_share`` concern members."""
    draw = feed.random
    while True:
        if draw.random() >= member_share:
            yield ConfigPut(f"app/{draw.randrange(KEYS)}", draw.randbytes(50).hex())
        elif draw.random() < 0.02:
            yield LeaseGrant(10_000)
            lease = feed.slot
            yield MemberJoin(f"web-job-{draw.randrange(10)}", lease=lease)
            yield LeaseExpire(lease)
        else:
            member = feed.metadata.members[name_of(draw.randrange(MEMBERS))]
            marks = FAILING if member.state == "up" else UP
            attributes = with_marks(member.attributes, marks)
            yield MemberUpdate(member.id, state=marks.state, attributes=attributes)


def name_of(number: int) -> str:
    """The id of a member."""
    return f"{'web' if number % 2 else 'api'}-{number}"


def fixed(feed: Feed, command: Command) -> AppliedSlot:
    """``command`` in the next slot, at that slot's time."""
    time_ms = int(BEGIN.timestamp() * 1000) + (feed.slot + 1) * SLOT_MS
    return feed.value(Value(Kind.ENGINE, BALLOT, time_ms, command=encode_command(command)))


def build(folder: Path, rows: int, member_share: float) -> int:
    """Make a store in ``folder`` with about ``rows`` rows of history. Returns its last slot."""
    feed = Feed(7)
    slots = [*feed.start(), feed.command(LevelRaise(LEVEL))]
    for ring in ("web", "api"):
        slots.append(fixed(feed, ConfigPut(f"ring/{ring}/prefix", f"{ring}-")))
        slots.append(fixed(feed, ConfigPut(f"ring/{ring}/tokens_per_weight", "16")))
    for number in range(MEMBERS):
        attributes = with_marks({"version": "1.4.2"}, UP)
        address, zone = f"10.0.{number // 250}.{number % 250}:8080", "abc"[number % 3]
        slots.append(fixed(feed, MemberJoin(name_of(number), address, zone, 1, "up", attributes)))
    first = feed.slot + 1
    for command in commands(feed, member_share):
        slots.append(fixed(feed, command))
        if feed.slot >= first + REAL_SLOTS and not feed.metadata.leases:
            break
    last, length = feed.slot, feed.slot - first + 1
    with closing(Store.open(folder / "store.duckdb", CLUSTER_ID, "bench")) as store:
        store.write(feed.batch(slots))
        with store.connect() as connection:
            for shift in range(length, rows, length):
                real = f"WHERE slot BETWEEN {first} AND {feed.slot}"
                later = f"time + to_milliseconds({shift * SLOT_MS}) AS time"
                connection.execute(
                    f"""INSERT INTO internal.history SELECT * REPLACE (slot + {shift} AS slot)
                    FROM internal.history {real};
                    INSERT INTO internal.commits SELECT * REPLACE (slot + {shift} AS slot, {later})
                    FROM internal.commits {real}"""
                )
                last = feed.slot + shift
            connection.execute("UPDATE internal.cursor SET slot = $1, applied = $1", (last,))
    return last


def guide_queries(incident: datetime) -> Iterator[str]:
    """The SELECTs of the guide, whose incident is at 14:03, for one at another time."""
    shift = incident - datetime(2027, 1, 3, 14, 3, tzinfo=UTC)

    def shifted(found: re.Match[str]) -> str:
        return f"{datetime.fromisoformat(found[0]) + shift}"

    page = (ROOT / "docs" / "sql.md").read_text()
    guide = page.partition("\n## Investigate an incident\n")[2].partition("\n## ")[0]
    for query in re.findall(r'^trex sql "([^"]+)"', guide, re.MULTILINE):
        yield re.sub(r"2027-01-03 \d\d:\d\d", shifted, query)


def measure_queries(folder: Path, last: int) -> None:
    """Print the time of each query of the guide. Each incident finds DuckDB's cache empty."""
    times: dict[str, list[tuple[float, float]]] = {}
    for share in (0.02, 0.5, 1.0):
        queries = guide_queries(BEGIN + timedelta(milliseconds=int(share * last) * SLOT_MS))
        with closing(Store.open(folder / "store.duckdb", CLUSTER_ID, "bench")) as store:
            for name, query in zip(QUERIES, queries, strict=True):
                with store.connect() as connection:
                    times.setdefault(name, []).append(timed(partial(run_select, connection, query)))
    for name, taken in times.items():
        wall_ms, cpu_ms = map(max, zip(*taken, strict=True))
        show(slots=last, query=name, wall_ms=round(wall_ms), cpu_ms=round(cpu_ms))


def measure_saving(folder: Path, last: int) -> None:
    """Print the times of saving the stopped store, of `cp`, and of `cp` with a sync, in turn."""
    store, copy = folder / "store.duckdb", folder.with_name("copy.duckdb")
    trex = Path(sys.executable).with_name("trex")
    ways = {
        "save_s": (trex, "sql", "--dir", folder, "--save", copy),
        "cp_s": ("cp", "--reflink=never", store, copy),
        "cp_and_sync_s": ("sh", "-c", 'cp --reflink=never "$0" "$1" && sync "$1"', store, copy),
    }
    times: dict[str, list[float]] = {name: [] for name in ways}
    for _ in range(ROUNDS):
        for name, command in ways.items():
            times[name].append(timed(partial(subprocess.check_output, command))[0] / 1000)
            copy.unlink()
    medians = {name: round(statistics.median(taken), 2) for name, taken in times.items()}
    show(slots=last, file_mib=store.stat().st_size >> 20, **medians)


def measure_storing(old: Path) -> None:
    """Print the CPU time of storing a slot, with this code and with that of ``old``, in turn."""
    times: dict[Path, list[list[float]]] = {ROOT: [], old: []}
    for _ in range(ROUNDS):
        for checkout, taken in times.items():
            command = (checkout / ".venv" / "bin" / "python", "-B", "-c", STORING)
            taken.append(json.loads(subprocess.check_output(command, cwd=checkout)))
    for number, slots in enumerate((1, 1000)):
        ours, theirs = (statistics.median(each[number] for each in run) for run in times.values())
        ratio = round(ours / theirs, 2)
        show(batch_slots=slots, slot_cpu_us=round(ours), old_cpu_us=round(theirs), ratio=ratio)


def show(**figures: object) -> None:
    """Print one line."""
    print(json.dumps(figures), flush=True)


def main() -> None:
    """Build, measure, print."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--rows", type=int, nargs="*", default=[100_000, 1_000_000])
    parser.add_argument("--member-share", type=float, default=0.5, help="the rest are keys")
    parser.add_argument("--old", type=Path)
    options = parser.parse_args()
    for rows in options.rows:
        with tempfile.TemporaryDirectory() as scratch:
            folder = Path(scratch) / "listener"
            last = build(folder, rows, options.member_share)
            measure_queries(folder, last)
            measure_saving(folder, last)
    if options.old:
        measure_storing(options.old.absolute())


if __name__ == "__main__":
    main()
