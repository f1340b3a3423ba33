"""Backfilled history equals the history of a store that missed no slot."""

from __future__ import annotations

import gzip
import hashlib
import random
from contextlib import asynccontextmanager
from pathlib import Path

import anyio
import pytest

from tests.listeners.feed import CLUSTER_ID, GENESIS, Feed
from tests.listeners.store.reading import some
from tests.listeners.store.test_database import rows
from trex_paxos.core.chain import chain_start
from trex_paxos.core.eras import first_eras
from trex_paxos.core.metadata.commands import LevelRaise
from trex_paxos.core.metadata.encoding import state_chunks
from trex_paxos.core.metadata.state import EMPTY
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, encode_snapshot
from trex_paxos.core.wire.messages import (
    NO_BALLOT,
    AskOther,
    CatchupEntries,
    Kind,
    SignedTip,
    SnapshotOffer,
    Value,
    encode_value,
)
from trex_paxos.listeners.source.catchup import CatchupError
from trex_paxos.listeners.sql.queries import FILLING_FORMAT
from trex_paxos.listeners.store import backfill
from trex_paxos.listeners.store.backfill import HISTORY_FILE, Backfill
from trex_paxos.listeners.store.database import Store, StoreBatch
from trex_paxos.listeners.store.load import Stored
from trex_paxos.listeners.store.schema import AppliedSlot
from trex_paxos.listeners.store.writer import StoreWriter

DEADLINE_S = 60
HALF_FILLED = Path(__file__).parents[1] / "stores" / "half-filled.duckdb.gz"
ERAS = first_eras(GENESIS)
TABLES = (
    "main.commits",
    "main.history",
    "main.members",
    "main.config",
    "main.leases",
    "main.ring",
    "main.voters",
    "internal.sessions",
    "internal.cursor",
    "internal.identity",
)


class Log:
    """A cluster's log that grows: what a listener has applied, and the archives of its voters."""

    def __init__(self, seed: int = 0) -> None:
        self.feed = Feed(seed)
        self.slots = []
        self.states: dict[int, Stored] = {}
        self.retained_from = 1
        self.snapshots: list[int] = []
        self.entries_max = 40
        self.asked: list[tuple[int, int]] = []
        self.answers = None
        """Answers in place of the log, once it returns something."""
        self.add(self.feed.start())

    def add(self, slots) -> StoreBatch:
        """These were fixed."""
        self.slots.extend(slots)
        feed = self.feed
        self.states[feed.slot] = Stored(
            feed.slot, feed.chain, GENESIS, feed.sessions, feed.metadata, ERAS
        )
        return feed.batch(slots, feed.slot)

    def more(self, count: int) -> StoreBatch:
        return self.add([self.feed.some() for _ in range(count)])

    def chain(self, slot: int) -> bytes:
        return self.slots[slot - 1].chain if slot else chain_start(CLUSTER_ID)

    def tip(self, slot: int) -> SignedTip:
        return SignedTip(slot, self.chain(slot), NO_BALLOT, 1, b"")

    def snapshot_at(self, slot: int) -> bytes:
        at = self.states[slot]
        return b"".join(
            encode_snapshot(
                slot, at.chain, at.genesis, at.sessions, state_chunks(at.metadata), at.eras
            )
        )

    async def entries(self, voter: int, first: int):
        self.asked.append((voter, first))
        await anyio.lowlevel.checkpoint()
        if self.answers is not None and (answer := self.answers(voter, first)) is not None:
            return answer
        if first >= self.retained_from or not self.snapshots:
            last = min(len(self.slots), first + self.entries_max - 1)
            values = tuple(encode_value(slot.value) for slot in self.slots[first - 1 : last])
            end = last if values else len(self.slots)
            chain = self.chain(first - 1 if values else end)
            return CatchupEntries(first, chain, values, self.tip(end), self.tip(len(self.slots)))
        slot = min(slot for slot in self.snapshots if slot >= first)
        return self.offer(slot)

    async def newest(self, voter: int, first: int, before: int = 0):
        self.asked.append((voter, first))
        first = max([first, *(slot for slot in self.snapshots if slot < before)])
        later = [slot for slot in self.snapshots if slot >= first]
        return self.offer(later[0]) if later else AskOther(0, "none")

    def offer(self, slot: int) -> SnapshotOffer:
        data = self.snapshot_at(slot)
        digest = hashlib.blake2b(data, digest_size=32).digest()
        return SnapshotOffer(slot, self.chain(slot), len(data), digest)

    async def snapshot(self, offer: SnapshotOffer, _voters) -> bytes:
        return self.snapshot_at(offer.slot)

    async def aclose(self) -> None:
        pass


def open_store(path, **options) -> Store:
    path.mkdir(exist_ok=True)
    return Store.open(path / "store.duckdb", CLUSTER_ID, "one", **options)


def content(store: Store) -> dict[str, list[tuple]]:
    """Every table, row by row in their order, but for those where it is nobody's business."""
    with store.connect() as connection:
        return {
            table: connection.execute(
                f"SELECT * FROM {table}"
                + ("" if table in ("main.commits", "main.history") else " ORDER BY ALL")
            ).fetchall()
            for table in TABLES
        }


def replayed(path, log: Log, **options) -> dict[str, list[tuple]]:
    """What a store has that was given every slot."""
    store = open_store(path, **options)
    for first in range(0, len(log.slots), 100):
        slots = log.slots[first : first + 100]
        at = log.states.get(slots[-1].slot) or log.states[len(log.slots)]
        store.write(StoreBatch(tuple(slots), at.sessions, at.metadata, at.slot, len(log.slots)))
    found = content(store)
    store.close()
    return found


@asynccontextmanager
async def filling(store: Store, log: Log, *, only_recent=False, **options):
    """A writer and a filler at work; ended in the middle of whatever they do."""
    writer = StoreWriter(store)
    filler = Backfill(CLUSTER_ID, writer, log, lambda: (1, 2, 3), store.path.parent, **options)
    filler.only_recent = only_recent
    async with anyio.create_task_group() as storing:
        storing.start_soon(writer.run)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(filler.run)
            yield writer
            tasks.cancel_scope.cancel()
        storing.cancel_scope.cancel()


@pytest.mark.parametrize("level", [1, 4])
async def test_a_jump_leaves_nothing_out_in_the_end(tmp_path, level):
    log = Log()
    if level == 4:
        log.add([log.feed.command(LevelRaise(4)), *(some(log.feed) for _ in range(60))])
    store = open_store(tmp_path / "a", fills=True)
    log.more(600)
    async with filling(store, log) as writer:
        writer.reset(log.states[len(log.slots)])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            for _ in range(5):
                writer.add(log.more(7))
                await writer.wait_stored(len(log.slots))
            await writer.wait_filled()
    assert content(store) == replayed(tmp_path / "b", log)
    assert not (tmp_path / "a" / HISTORY_FILE).exists()
    store.close()


@pytest.mark.parametrize("seed", range(2))
async def test_it_goes_on_after_any_end(tmp_path, monkeypatch, seed):
    """Ended again and again while it fills, jumps and new slots in between, its file lost at times:
    in the end nothing is missing, and nothing is there twice."""
    draw = random.Random(seed)
    monkeypatch.setattr(backfill, "FILL_SLOTS", 50)
    monkeypatch.setattr(backfill, "SAVE_S", 0)
    monkeypatch.setattr(backfill, "SAVE_RATIO", 0)
    log = Log(seed)
    store = open_store(tmp_path / "a", fills=True)
    went_on = 0
    for _ in range(8):
        async with filling(store, log) as writer:
            with anyio.fail_after(DEADLINE_S):
                before = store.filled
                log.more(draw.randrange(1, 300))
                if draw.random() < 0.7 or store.slot < len(log.slots):
                    writer.reset(log.states[len(log.slots)])
                    await writer.wait_stored(len(log.slots))
                writer.add(log.more(draw.randrange(1, 20)))
                await writer.wait_stored(len(log.slots))
                wanted = len(log.asked) + draw.randrange(12)
                while len(log.asked) < wanted and store.filled is not None:
                    await anyio.sleep(0.001)
        went_on += before is not None and log.asked[-1][1] > 1
        store.close()
        if draw.random() < 0.2:
            (tmp_path / "a" / HISTORY_FILE).unlink(missing_ok=True)
        store = open_store(tmp_path / "a", fills=True)
    assert went_on
    async with filling(store, log) as writer:
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert content(store) == replayed(tmp_path / "b", log)
    store.close()


@pytest.mark.parametrize(
    ("only_recent", "snapshots", "begin"),
    [
        (True, [100, 200, 300, 400], 301),
        (True, [350, 450], 351),  # a snapshot on request has displaced an older one
        (True, [440, 450], 441),  # frequent backups
        (True, [450], 451),
        (True, [100, 200], 1),  # a young cluster
        (False, [300, 400], 1),
    ],
)
async def test_recent_history_begins_at_a_snapshot_that_is_old_enough(
    tmp_path, monkeypatch, only_recent, snapshots, begin
):
    for name, value in {"SLOTS": 100, "PAUSE_S": 0}.items():
        monkeypatch.setattr(backfill, f"RECENT_{name}", value)
    monkeypatch.setattr(backfill, "YOUNG_SLOTS", 300)
    log = Log()
    for slot in (*snapshots, snapshots[-1] + 10):
        log.more(slot - len(log.slots))
    log.snapshots, newest, busy = snapshots, log.newest, [AskOther(0, "busy")] * 4

    async def busy_at_first(*arguments, **options):
        return busy.pop() if busy else await newest(*arguments, **options)

    log.newest = busy_at_first
    store = open_store(tmp_path, fills=True)
    async with filling(store, log, only_recent=only_recent) as writer:
        writer.reset(log.states[snapshots[-1]])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    held = rows(store, "SELECT min(slot), max(slot), count(*) FROM commits")
    slots = range(begin, snapshots[-1] + 1)
    assert held == [(min(slots, default=None), max(slots, default=None), len(slots))]
    assert store.history_from_slot == begin and not rows(store, "FROM history_gaps")
    store.close()


BUSY = AskOther(0, "many others fill their history from this archive now")
"""What released voters send."""


@pytest.mark.parametrize("only_recent", [False, True])
@pytest.mark.parametrize(
    ("second", "third", "begin"),
    [
        (["busy"] * 5 + ["serves"], ["down"], 101),
        (["busy"] * 5 + ["down"], ["refuses"], 351),
        (["busy", "busy", "offers", "busy"], ["busy"] * 5 + ["offers", "busy"], 351),
        (["refuses"], ["down"], 351),
    ],
)
async def test_a_snapshot_is_accepted_only_once_each_busy_voter_has_answered(
    tmp_path, monkeypatch, only_recent, second, third, begin
):
    """Voter 1 has only a late snapshot. Each voter repeats its last listed answer forever."""
    for name, value in {"PAUSE_S": 0, "RECENT_PAUSE_S": 0, "RECENT_SLOTS": 100}.items():
        monkeypatch.setattr(backfill, name, value)
    monkeypatch.setattr(backfill, "YOUNG_SLOTS", 300)
    log = Log()
    for slot in (100, 350, 400):
        log.more(slot - len(log.slots))
    log.retained_from, log.snapshots = 101, [100, 350]
    scripts = {1: ["offers", "busy"], 2: list(second), 3: list(third)}

    def answer(voter, first):
        if first > 1:
            return None
        script = scripts[voter]
        kind = script.pop(0) if len(script) > 1 else script[0]
        if kind == "down":
            raise CatchupError(voter, "it is down")
        offers = {"serves": log.offer(100), "offers": log.offer(350)}
        return {**offers, "busy": BUSY, "refuses": AskOther(0, "its disk hangs")}[kind]

    async def newest(voter, first, **_options):
        return answer(voter, first)

    log.answers, log.newest = answer, newest
    store = open_store(tmp_path, fills=True)
    async with filling(store, log, only_recent=only_recent) as writer:
        writer.reset(log.states[400])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert store.history_from_slot == begin
    store.close()


async def test_where_no_log_reaches_back_history_begins_at_the_oldest_snapshot(tmp_path):
    """What was there before the gap stays, and time travel reaches it."""
    log = Log()
    store = open_store(tmp_path / "a", fills=True)
    store.write(log.feed.batch(log.slots))
    store.write(log.more(50))
    log.more(198)
    log.more(100)
    log.more(100)
    log.retained_from, log.snapshots = 251, [250, 350]
    young = log.offer(350)
    log.answers = lambda voter, first: young if voter == 2 and first < 250 else None
    async with filling(store, log) as writer:
        writer.reset(log.states[450])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert store.history_from_slot == 251
    other = open_store(tmp_path / "b")
    other.write(StoreBatch(tuple(log.slots[:52]), *log.states[52][3:5], 52))
    members = rows(other, "FROM members ORDER BY id")
    assert members and rows(store, "FROM members_at(52) ORDER BY id") == members
    assert rows(store, "FROM history_gaps") == [(53, 250)]
    other.reset(*log.states[250])
    for last in (350, 450):
        other.write(
            StoreBatch(tuple(log.slots[last - 100 : last]), *log.states[last][3:5], last, 450)
        )
    assert content(store) == content(other)
    store.close()
    other.close()


async def test_another_voters_log_may_reach_back_further(tmp_path):
    log = Log()
    store = open_store(tmp_path / "a", fills=True)
    log.more(198)
    log.more(100)
    offer = log.offer(200)
    log.answers = lambda _, first: offer if first == 1 and len(log.asked) < 3 else None
    async with filling(store, log) as writer:
        writer.reset(log.states[300])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert (store.history_from_slot, content(store)["main.commits"][0][0]) == (1, 1)
    store.close()


async def test_archives_that_cannot_help_are_asked_again(tmp_path, monkeypatch):
    monkeypatch.setattr(backfill, "PAUSE_S", 0.001)
    log = Log()
    store = open_store(tmp_path / "a", fills=True)
    log.more(100)

    def busy(_voter, first):
        if len(log.asked) % 3:
            return AskOther(0, "busy")
        nothing = CatchupEntries(first, log.chain(50), (), log.tip(50), log.tip(50))
        return nothing if len(log.asked) % 2 and first > 50 else None

    log.answers = busy
    async with filling(store, log) as writer:
        writer.reset(log.states[102])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert content(store) == replayed(tmp_path / "b", log)
    store.close()


@pytest.mark.parametrize(("snapshot", "asked"), [(100, [1, 101]), (400, [1, 1])])
async def test_only_as_many_slots_as_wanted_are_kept(tmp_path, monkeypatch, snapshot, asked):
    """A snapshot before them saves the way there, a later one does not help."""
    monkeypatch.setattr("trex_paxos.listeners.store.database.SURPLUS_SLOTS", 50)
    log = Log()
    store = open_store(tmp_path / "a", fills=True, history_slots=200)
    log.more(98)
    log.more(300)
    log.more(100)
    log.snapshots = [snapshot]
    async with filling(store, log) as writer:
        writer.reset(log.states[500])
        await writer.wait_missing()
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
            assert store.history_from_slot == 301
            assert [first for _, first in log.asked[:2]] == asked
            for _ in range(3):
                writer.add(log.more(30))
                await writer.wait_stored(len(log.slots))
    assert store.history_from_slot == 361, "removed some at a time"
    every = replayed(tmp_path / "b", log)
    found = content(store)
    for table in ("main.commits", "main.history"):
        assert found[table] == [row for row in every[table] if row[0] >= 361]
    store.close()


def test_none_of_them_are_kept_if_none_are_wanted(tmp_path):
    log = Log()
    store = open_store(tmp_path)
    store.write(log.feed.batch(log.slots))
    store.close()
    store = open_store(tmp_path, fills=True, history_slots=0)
    for _ in range(2):
        store.write(log.more(10))
        found = content(store)
        assert (found["main.commits"], found["main.history"]) == ([], [])
        assert store.history_from_slot == len(log.slots) + 1
    log.more(10)
    store.reset(*log.states[32])
    assert (store.filled, store.history_from_slot) == (None, 33)
    store.close()


def test_who_does_not_fill_begins_after_what_is_missing(tmp_path):
    """As versions of before did; those refuse the file meanwhile."""
    log = Log()
    store = open_store(tmp_path, fills=True)
    store.write(log.feed.batch(log.slots))
    number = content(store)["internal.identity"][0][0]
    log.more(10)
    store.reset(*log.states[12])
    assert store.filled == 2
    assert content(store)["internal.identity"][0][0] == number + FILLING_FORMAT
    store.close()
    store = open_store(tmp_path)
    assert store.filled == 2, "to look at it takes nothing away"
    store.write(log.more(3))
    assert (store.filled, store.history_from_slot) == (None, 13)
    assert content(store)["internal.identity"][0][0] == number
    assert [row[0] for row in content(store)["main.commits"]] == [1, 2, 13, 14, 15]
    store.close()


async def test_a_file_of_a_later_slot_is_of_no_use(tmp_path):
    """As after the store was put back from a copy: nothing may be left out between the two."""
    log = Log()
    store = open_store(tmp_path / "a", fills=True)
    log.more(98)
    log.more(100)
    store.reset(*log.states[200])
    (tmp_path / "a" / HISTORY_FILE).write_bytes(log.snapshot_at(100))
    async with filling(store, log) as writer:
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert content(store) == replayed(tmp_path / "b", log)
    store.close()


@pytest.mark.parametrize(("kept", "filled"), [(20, None), (5, 100)])
def test_what_was_stored_meanwhile_is_added_if_it_is_still_at_hand(
    tmp_path, monkeypatch, kept, filled
):
    monkeypatch.setattr("trex_paxos.listeners.store.database.RECENT_SLOTS_MAX", kept)
    log = Log()
    store = open_store(tmp_path / "a", fills=True)
    log.more(98)
    store.reset(*log.states[100])
    store.write(log.more(4))
    store.write(log.more(6))
    nothing = Stored(0, log.chain(0), NOT_FORMED, NO_SESSIONS, EMPTY)
    assert not store.fill(1, log.states[100], log.slots[100:]), "there would be a hole"
    assert store.fill(1, nothing, log.slots[:100])
    assert store.filled == filled
    if filled is None:
        assert content(store) == replayed(tmp_path / "b", log)
    store.close()


def test_history_never_looks_complete_to_another_thread_before_it_is(tmp_path, monkeypatch):
    log = Log()
    store = open_store(tmp_path, fills=True)
    log.more(98)
    seen, read = [], store._file.rows

    def looked_at(sql, *parameters):
        seen.append((store.slot, store.filled))
        return read(sql, *parameters)

    monkeypatch.setattr(store._file, "rows", looked_at)
    store.reset(*log.states[100])
    assert store.fill(1, Stored(0, log.chain(0), NOT_FORMED, NO_SESSIONS, EMPTY), log.slots[:50])
    assert (100, 0) in seen and (100, None) not in seen
    store.close()


@pytest.mark.parametrize("waited", [True, False])
async def test_only_for_a_query_that_waits_it_fetches_while_it_stores(
    tmp_path, monkeypatch, waited
):
    monkeypatch.setattr(backfill, "FILL_SLOTS", 10)
    log = Log()
    store = open_store(tmp_path / "a", fills=True)
    log.more(398)
    store.reset(*log.states[400])
    is_storing = []
    async with filling(store, log) as writer:
        log.answers = lambda *_: is_storing.append(writer._older is not None)
        with anyio.fail_after(DEADLINE_S):
            while not writer.is_filled():
                await (writer.wait_filled() if waited else writer._change())
    assert any(is_storing) is waited
    assert content(store) == replayed(tmp_path / "b", log)
    store.close()


async def test_nothing_is_fetched_beyond_the_part_that_completes_history(tmp_path, monkeypatch):
    """An answer might come after the next jump, and be a snapshot that discards what is there."""
    monkeypatch.setattr(backfill, "FILL_SLOTS", 10)
    log = Log()
    store = open_store(tmp_path, fills=True)
    log.more(78)
    store.reset(*log.states[80])
    store.write(log.more(100))
    async with filling(store, log) as writer:
        with anyio.fail_after(DEADLINE_S):
            await writer.wait_filled()
    assert [first for _, first in log.asked] == [1, 41]
    store.close()


def test_a_store_that_was_left_half_filled_is_filled_on(tmp_path):
    """As versions since the first that fills have left it: 40 of 100 slots are there."""
    path = tmp_path / "store.duckdb"
    path.write_bytes(gzip.decompress(HALF_FILLED.read_bytes()))
    store = open_store(tmp_path, fills=True)
    assert (store.slot, store.filled, store.history_from_slot) == (100, 40, 1)
    nothing = Value(Kind.NOOP, NO_BALLOT)
    rest = [
        AppliedSlot(slot, nothing, len(encode_value(nothing)), bytes(32)) for slot in range(3, 101)
    ]
    assert store.fill(1, Log().states[2], rest)
    assert store.filled is None
    assert [row[0] for row in content(store)["main.commits"]] == list(range(1, 101))
    store.close()
