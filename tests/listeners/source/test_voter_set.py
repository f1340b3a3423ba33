"""Changes of voters: listeners keep up, with the files and addresses that they started with."""

from __future__ import annotations

import gzip
import shutil
import signal
import subprocess
import sys
from collections import Counter
from pathlib import Path

import anyio
import duckdb
import msgspec
import pytest
from msgspec.structs import replace

import trex_paxos.core.eras
import trex_paxos.listeners.source.catchup
import trex_paxos.listeners.source.relay
from tests.helpers.credentials import folder
from tests.listeners.backbone import BALLOT, Backbone, make_cluster
from tests.listeners.disk import full_disk
from tests.listeners.feed import CLUSTER_ID, GENESIS, Feed
from tests.listeners.workload import put
from trex_paxos.core.chain import FixedRun, chain_run
from trex_paxos.core.cluster import ClusterConfig, address_mark
from trex_paxos.core.credentials import KEYS_FILE, keys_text, parse_keys
from trex_paxos.core.eras import era_value
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.stream.learner import LearnerConfig
from trex_paxos.core.wire.messages import (
    CatchupRequest,
    Era,
    EraChange,
    Eras,
    Kind,
    Seat,
    StreamRun,
    Value,
)
from trex_paxos.listeners import ListenerOptions, open_listener
from trex_paxos.listeners.source.receiver import Source
from trex_paxos.listeners.source.voter_set import Voters, in_files
from trex_paxos.listeners.store.database import Store
from trex_paxos.runtime.identity.credentials import Credentials
from trex_paxos.voters.server.replica import Replica

DEADLINE_S = 90
WINDOW = 24
"""In place of ERA_SLOTS."""
QUICK = ListenerOptions(learner=LearnerConfig("", (), silence_ms=150, retry_ms=5))
OLD = Path(__file__).parents[1] / "stores" / "format-1.duckdb.gz"
"""A store as version 0.1 left it, with 122 slots."""
NOOP = Value(Kind.NOOP, BALLOT)


def oldest_files(cluster: ClusterConfig, papers: Path) -> ClusterConfig:
    """The cluster file of when 1, 2 and 3 voted; ``papers`` gets a listener's credentials."""
    shutil.copytree(folder(cluster, "listener"), papers)
    keys = parse_keys((papers / KEYS_FILE).read_text())
    known = {voter: key for voter, key in keys.public.items() if voter <= 3}
    (papers / KEYS_FILE).write_text(keys_text(replace(keys, public=known)))
    return replace(cluster, voters=cluster.voters[:3])


class Changing(Backbone):
    """Of six voters the first three vote, until :meth:`change`. ``old`` is the cluster file of
    before, and ``papers`` the credentials: they know these three."""

    def __init__(self, tmp_path: Path) -> None:
        super().__init__(make_cluster(6), genesis=(1, 2, 3))
        self.papers = tmp_path / "papers"
        self.old = oldest_files(self.cluster, self.papers)
        self.changed = 0
        """The slot of the newest change."""

    def seat(self, voter: int, incarnation: int = 0) -> Seat:
        entry = self.cluster.voter(voter)
        ports = (entry.peer_port, entry.client_port, entry.archive_port)
        key = self.signer(voter).public
        return Seat(voter, incarnation or voter * 7, key, entry.host, *ports)

    def change(self, *voters: int) -> int:
        """Fix a change to ``voters``; returns the first slot of their era, which is empty yet."""
        seats = tuple(map(self.seat, voters))
        value = era_value(EraChange(self.changed, seats), NOOP)
        self.changed = self.append(msgspec.msgpack.decode(value, type=Value))
        return self.changed + trex_paxos.core.eras.ERA_SLOTS

    def fill(self, slot: int) -> None:
        """Fix no-ops up to ``slot``."""
        self.append(*[NOOP] * (slot - self.tip))

    def asked_from(self, slot: int) -> set[int]:
        """Who was asked for slots from ``slot`` on."""
        return {
            voter
            for voter, request in self.asked
            if isinstance(request, CatchupRequest) and slot <= request.first < 1 << 60
        }


@pytest.fixture
def _soon(monkeypatch):
    monkeypatch.setattr(trex_paxos.core.eras, "ERA_SLOTS", WINDOW)
    monkeypatch.setattr(trex_paxos.listeners.source.catchup, "MARK_SPREAD_S", 0.0)


@pytest.fixture
async def backbone(tmp_path, _soon):
    made = Changing(tmp_path)
    async with made.serving(heartbeat_s=0.03):
        yield made
    made.close()


def following(backbone: Changing, cluster: ClusterConfig | None = None, **arguments):
    """A listener that begins with the oldest files there are."""
    return open_listener(
        cluster or backbone.old,
        backbone.papers,
        **{"name": "one", "seed": 1, "options": QUICK} | arguments,
    )


def write(backbone: Changing, value: str) -> int:
    """One slot more, multicast by who leads."""
    slot = backbone.append(put("key", value))
    backbone.stream(slot, slot)
    return slot


async def crossed(backbone: Changing, listener, *voters: int) -> None:
    """Change to ``voters``; who leads streams up to the border, and the last of them leads then."""
    at = backbone.tip + 1
    first = backbone.change(*voters)
    backbone.fill(first - 1)
    backbone.stream(at, first - 1)
    await listener.wait_applied(first - 1, DEADLINE_S)
    backbone.leader = voters[-1]


# --- following ------------------------------------------------------------------------------------


async def test_it_follows_through_the_replacement_of_every_voter(backbone):
    backbone.down = {2, 3}  # of the voters in its files one lives
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 1, 2, 4)
        catchups = listener.counters["catchups"]
        await listener.wait_applied(write(backbone, "by 4"), DEADLINE_S)
        await crossed(backbone, listener, 4, 5, 6)
        await listener.wait_applied(write(backbone, "by 6"), DEADLINE_S)
        assert listener.counters["catchups"] == catchups, "all of it came on the stream"
        backbone.down = {1, 2, 3}
        backbone.repairs = False
        lost = backbone.append(put("key", "lost"))
        await listener.wait_applied(lost, DEADLINE_S)
        assert listener.state.config["key"].value == "lost"
        assert backbone.asked_from(lost) <= {4, 5, 6}, "those of its files are gone"
        assert listener._replica._learning.config.voters == (4, 5, 6)


@pytest.mark.parametrize("leader", [1, 4], ids=["an old voter is heard", "only a new one is"])
async def test_a_gap_over_the_change_is_closed_by_the_old_voter_that_lives(backbone, leader):
    backbone.down = {2, 3}
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        before = backbone.tip
        first = backbone.change(1, 4, 5)
        backbone.fill(first - 1)
        backbone.leader = 4
        backbone.stream(before + 2, first - 1)  # the slot of the change is lost
        last = write(backbone, "by 4")
        backbone.leader = leader
        await listener.wait_applied(last, DEADLINE_S)
        assert listener.state.config["key"].value == "by 4"
        assert listener._replica._learning.config.voters == (1, 4, 5)


async def test_what_an_unknown_voter_signed_waits_until_another_proves_it(tmp_path):
    backbone = Changing(tmp_path)
    papers = Credentials(backbone.papers, backbone.cluster.cluster_id_bytes)
    source = Source(backbone.old, papers, Counter())
    backbone.append(put("key", "new"), NOOP)
    backbone.leader = 5
    backbone.heartbeat()
    backbone.stream(2, 3)
    with anyio.fail_after(DEADLINE_S):
        while source.counters["datagrams"] < 2:
            await source.wait(None)
        assert source.take() is None
        assert source.trust.proof.waits(backbone.run(2, 3))
        backbone.heartbeat(sender=2)
        while (heard := source.take()) is None:
            await source.wait(None)
    assert heard == (0, replace(backbone.run(2, 3), repair=True)), "worth what is proven of it"
    assert source.counters["dropped_sender"] == 1, "its heartbeat says nothing yet"
    source.close()
    backbone.close()


async def test_another_listener_leads_it_over_the_change_when_no_old_voter_lives(
    backbone, monkeypatch
):
    monkeypatch.setattr(trex_paxos.listeners.source.relay, "RUN_SLOTS_MAX", WINDOW // 2)
    heard = [True]
    async with (
        following(backbone, name="other") as other,
        following(backbone, keep=lambda _: heard[0]) as listener,
    ):
        await other.wait_ready(DEADLINE_S)
        await listener.wait_ready(DEADLINE_S)
        heard[0] = False
        backbone.down = {1, 2, 3}
        first = backbone.change(4, 5, 6)
        while backbone.tip < first:
            backbone.stream(backbone.tip, backbone.tip)
            # Of a burst, a listener verifies only the last tip. Each short answer needs its own.
            await other.wait_applied(backbone.tip, DEADLINE_S)
            backbone.append(NOOP)
        backbone.leader = 6
        last = write(backbone, "by 6")
        await other.wait_applied(last, DEADLINE_S)
        heard[0] = True
        await listener.wait_applied(last, DEADLINE_S)
        assert listener._replica._learning.config.voters == (4, 5, 6)


async def test_who_was_removed_is_not_believed_and_a_new_disk_has_a_new_key(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        trust = listener._replica.source.trust
        old = backbone.signer(3)

        def believed(signer) -> bool:
            slot, chain = backbone.tip + 9, bytes(32)
            return trust._verifier.tip(3, BALLOT, slot, chain, signer.tip(BALLOT, slot, chain))

        new = backbone._signers[3] = type(old)(bytes(32), backbone.cluster.cluster_id_bytes, 3)
        assert (believed(old), believed(new)) == (True, False)
        at = backbone.tip + 1
        first = backbone.change(1, 2, 3)  # no new era: another key, known at once
        backbone.stream(at, at)
        await listener.wait_applied(at, DEADLINE_S)
        assert (believed(old), believed(new)) == (False, True)
        seats = (backbone.seat(1), backbone.seat(2), replace(backbone.seat(3, 99), key=old.public))
        value = era_value(EraChange(backbone.changed, seats), NOOP)
        backbone.changed = backbone.append(msgspec.msgpack.decode(value, type=Value))
        backbone.stream(backbone.tip, backbone.tip)
        await listener.wait_applied(backbone.tip, DEADLINE_S)
        assert (believed(old), believed(new)) == (True, True), "one votes, the other is to vote"
        first = backbone.changed + WINDOW
        backbone.fill(first - 1)
        backbone.stream(backbone.changed + 1, first - 1)
        await listener.wait_applied(first - 1, DEADLINE_S)
        assert (believed(old), believed(new)) == (True, False)
        await crossed(backbone, listener, 1, 2)
        assert (believed(old), believed(new)) == (False, False)


async def test_forged_changes_that_nobody_proves_change_nothing(backbone, tmp_path):
    async with following(backbone, directory=tmp_path / "one") as listener:
        await listener.wait_ready(DEADLINE_S)
        voters, eras = listener._replica.network.voters, listener._replica._eras
        value = era_value(EraChange(0, (backbone.seat(6),)), NOOP)
        chain = chain_run(backbone.chains[-1], backbone.tip + 1, (value,))[-1]
        slot = backbone.tip + 1
        for signer in (6, 1):  # the one it makes a voter, and a bad signature of one that is
            signature = backbone.signer(6).tip(BALLOT, slot, chain)
            forged = StreamRun(
                BALLOT, slot, backbone.chains[-1], (value,), slot, chain, False, signer, signature
            )
            backbone.send(forged, sender=signer)
            await backbone.until(lambda n=signer: listener.counters["dropped_signature"] > (n == 1))
        assert listener._replica.source.trust.proof.waits(forged)
        assert (listener._replica.network.voters, listener._replica._eras) == (voters, eras)
        assert listener._replica.source.trust.voters == voters
        last = write(backbone, "real")
        await listener.wait_stored(last, DEADLINE_S)
        assert listener.state.config["key"].value == "real"
        answer = await listener.sql("SELECT id FROM voters ORDER BY id")
        assert answer.rows == ((1,), (2,), (3,))


async def test_a_new_voter_with_another_cluster_file_is_no_copy(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 4, 5, 6)
        backbone.mark = address_mark(backbone.cluster)  # their file names six
        backbone._signers.clear()
        backbone.down = {1, 2, 3}
        last = backbone.append(put("key", "by 6"))
        await listener.wait_applied(last, DEADLINE_S)
        catchups = listener.counters["catchups"]
        await listener.wait_applied(write(backbone, "heard"), DEADLINE_S)
        assert listener.counters["catchups"] == catchups


async def test_who_begins_with_the_files_of_today_reads_of_times_when_others_voted(backbone):
    for voters in ((1, 2, 4), (1, 2, 3), (4, 5, 6)):
        backbone.fill(backbone.change(*voters) - 1)
    backbone.down, backbone.leader = {1, 2, 3}, 5
    last = backbone.append(put("key", "today"))
    today = replace(backbone.cluster, voters=backbone.cluster.voters[3:])
    keys = parse_keys((folder(backbone.cluster, "listener") / KEYS_FILE).read_text())
    known = {voter: key for voter, key in keys.public.items() if voter > 3}
    (backbone.papers / KEYS_FILE).write_text(keys_text(replace(keys, public=known)))
    backbone.entries_max = 10
    async with following(backbone, today) as listener:
        await listener.wait_applied(last, DEADLINE_S)
        assert listener._replica._learning.config.voters == (4, 5, 6)


async def test_it_asks_at_the_address_in_its_file_when_the_one_in_the_log_is_wrong(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        moved = [replace(backbone.seat(voter), archive_port=1) for voter in (1, 2, 3)]
        value = era_value(EraChange(0, tuple(moved)), NOOP)
        backbone.append(msgspec.msgpack.decode(value, type=Value))
        backbone.stream(backbone.tip, backbone.tip)
        await listener.wait_applied(backbone.tip, DEADLINE_S)
        assert listener._replica.network.voters.archives(1)[0] == ("127.0.0.1", 1)
        backbone.repairs = False
        await listener.wait_applied(backbone.append(put("key", "found")), DEADLINE_S)


def test_an_address_of_no_use_in_the_log_is_passed_over():
    cluster = make_cluster()
    (entry, *_) = cluster.voters
    at = (entry.host, entry.archive_port)
    for host, port in (("", 0), ("no host", 7), ("a..b", 7), ("10.0.0.1", 0), ("10.0.0.1", 70_000)):
        seat = Seat(1, 7, b"short", host, 1, 1, port)
        voters = Voters(cluster).after(Eras(Era(1, 9, 5, (seat,))), GENESIS)
        assert voters.archives(1) == (at,)
        assert voters.ids == (1,) and not voters.keys({1: bytes(32), 2: bytes(32)})


# --- snapshots ------------------------------------------------------------------------------------


def captured(backbone: Backbone) -> dict[int, bytes]:
    """The snapshot of a voter at each slot."""
    replica, found = Replica(MetadataMachine(), backbone.chains[0]), {}
    for slot, value in enumerate(backbone.log, 1):
        run = FixedRun(slot, backbone.chains[slot - 1], (value,), (backbone.chains[slot],))
        for _ in replica.apply(run):
            found[slot] = b"".join(replica.capture().encode())
    return found


async def test_a_capture_is_a_voters_snapshot_before_in_and_after_a_change(backbone):
    async with following(backbone) as listener:
        await listener.wait_ready(DEADLINE_S)
        first = backbone.change(1, 2, 4)
        backbone.fill(first + 3)
        voters = captured(backbone)
        for slot in range(2, first + 4):
            backbone.stream(slot, slot)
            await listener.wait_applied(slot, DEADLINE_S)
            if listener.applied == slot:
                assert listener.capture() == voters[slot]
        assert listener.capture() == voters[first + 3]


@pytest.mark.parametrize("behind", [-1, 0, WINDOW - 1, WINDOW, WINDOW + 1])
async def test_a_jump_brings_the_voters_of_then(backbone, tmp_path, behind):
    """To a snapshot so many slots behind the change."""
    first = backbone.change(4, 5, 6)
    at = backbone.changed + behind
    backbone.fill(first + 2)
    backbone.snapshot = (at, captured(backbone)[at])
    backbone.retained_from = at + 1
    backbone.down = {2, 3} if behind < WINDOW else {2, 3, 5}
    async with following(backbone, directory=tmp_path / "one") as listener:
        await listener.wait_stored(first + 2, DEADLINE_S)
        assert listener.counters["resets"] == 1
        assert listener._replica._learning.config.voters == (4, 5, 6)
        assert listener.capture() == captured(backbone)[first + 2]
        found = await listener.sql("SELECT id, first_slot, last_slot FROM voters ORDER BY id")
        earlier = tuple((n, 1, first - 1) for n in (1, 2, 3)) if behind < WINDOW - 1 else ()
        assert found.rows == (*earlier, *((n, first, None) for n in (4, 5, 6)))


# --- restarts -------------------------------------------------------------------------------------

PROGRAM = """
import sys, msgspec, anyio
from pathlib import Path
from trex_paxos.core.cluster import ClusterConfig
from trex_paxos.listeners import open_listener
async def main():
    cluster = msgspec.json.decode(sys.argv[1].encode(), type=ClusterConfig)
    async with open_listener(cluster, Path(sys.argv[2]), name="one", directory=sys.argv[3]) as one:
        await one.wait_stored(int(sys.argv[4]), 60)
        print("stored", flush=True)
        await anyio.sleep_forever()
anyio.run(main)
"""


async def test_killed_between_change_and_border_it_finds_the_new_voters_alone(tmp_path):
    backbone = Changing(tmp_path)
    async with backbone.serving(heartbeat_s=0.03):
        first = backbone.change(4, 5, 6)
        backbone.fill(first - 100)
        process = await anyio.open_process(
            [
                sys.executable, "-c", PROGRAM, msgspec.json.encode(backbone.old).decode(),
                str(backbone.papers), str(tmp_path / "one"), str(backbone.tip),
            ],
            stderr=subprocess.DEVNULL,
        )  # fmt: skip
        with anyio.fail_after(DEADLINE_S):
            said = b""
            while b"\n" not in said:
                said += await process.stdout.receive()
            assert said == b"stored\n"
            process.send_signal(signal.SIGKILL)
            await process.wait()
        backbone.down, backbone.leader = {1, 2, 3}, 4
        stopped_at = backbone.tip
        backbone.fill(first)
        async with following(backbone, directory=tmp_path / "one") as listener:
            assert listener.applied == stopped_at
            assert listener._replica._learning.config.voters == (1, 2, 3, 4, 5, 6), (
                "who votes and who is to vote"
            )
            await listener.wait_stored(first, DEADLINE_S)
            await listener.wait_applied(write(backbone, "by 4"), DEADLINE_S)
            assert listener._replica._learning.config.voters == (4, 5, 6)
    backbone.close()


async def test_who_was_removed_stays_so_after_a_restart(backbone, tmp_path):
    """Also one that its files name, and that no election and no snapshot did."""
    wide = replace(backbone.old, voters=backbone.cluster.voters[:4])
    shutil.copy(folder(backbone.cluster, "listener") / KEYS_FILE, backbone.papers / KEYS_FILE)
    async with following(backbone, wide, directory=tmp_path / "one") as listener:
        await listener.wait_ready(DEADLINE_S)
        await crossed(backbone, listener, 1, 2, 4)
        await crossed(backbone, listener, 1, 2, 3)
        await listener.wait_stored(backbone.tip, DEADLINE_S)
    async with following(backbone, wide, directory=tmp_path / "one") as listener:
        assert listener._replica._learning.config.voters == (1, 2, 3)
        assert not listener._replica.source.trust._verifier.knows(4)


# --- the table ------------------------------------------------------------------------------------


def rows(store: Store, sql: str) -> list[tuple]:
    with store.connect() as connection:
        return connection.execute(sql).fetchall()


class Log(Feed):
    """A feed that changes who votes."""

    changed = 0

    def change(self, *seats: Seat):
        """Fix a change to ``seats``."""
        value = era_value(EraChange(self.changed, seats), NOOP)
        slot = self.value(msgspec.msgpack.decode(value, type=Value))
        self.changed = slot.slot
        return slot


FILES = in_files(make_cluster(), {1: b"1" * 32, 2: b"2" * 32, 3: b"3" * 32})
FOUR = Seat(4, 44, b"4" * 32, "host4", 41, 42, 43)
WHO = "SELECT id, host, first_slot, last_slot FROM voters ORDER BY first_slot, id"


@pytest.mark.usefixtures("_soon")
def test_the_table_of_voters_says_who_votes_and_who_did(tmp_path):
    path = tmp_path / "store.duckdb"
    log, store = Log(), Store.open(path, CLUSTER_ID, "one", voters=FILES)
    seats = [replace(seat, incarnation=10 + seat.id) for seat in FILES]
    store.write(log.batch(log.start()))
    local = "127.0.0.1"
    genesis = [(n, local, 1, None) for n in (1, 2, 3)]
    assert rows(store, WHO) == genesis
    assert rows(store, "SELECT key, archive_port FROM voters WHERE id = 2") == [
        (b"2" * 32, FILES[1].archive_port)
    ]
    moved = replace(seats[0], host="moved")
    store.write(log.batch([log.change(moved, *seats[1:]), log.change(*seats[1:], FOUR)]))
    first = log.changed + WINDOW
    ended = [(1, "moved", 1, first - 1), (2, local, 1, first - 1), (3, local, 1, first - 1)]
    new = [(2, local, first, None), (3, local, first, None), (4, "host4", first, None)]
    assert rows(store, WHO) == ended + new
    store.write(log.batch([log.change(FOUR)]))  # one is under way
    log.changed = first - WINDOW
    assert rows(store, WHO) == ended + new
    store.write(log.batch([log.noop() for _ in range(first - log.slot)]))
    again = replace(FOUR, host="again")
    store.write(log.batch([log.change(*seats[1:], again)]))
    store.close()
    store = Store.open(path, CLUSTER_ID, "one", voters=FILES)
    assert rows(store, WHO) == [*ended, *new[:2], (4, "again", first, None)]
    assert store.voters == {1, 2, 3, 4}
    held = store.load()
    assert held.eras.now.number == 1 and held.eras.coming is None
    assert rows(store, f"SELECT kind FROM commits WHERE slot = {log.slot}") == [("era",)]
    later = Eras(Era(7, 900, 800, (FOUR,)))
    store.reset(1000, bytes(32), GENESIS, log.sessions, log.metadata, later)
    known = [
        (2, local, first, log.slot),
        (3, local, first, log.slot),
        (4, "again", first, log.slot),
    ]
    assert rows(store, WHO) == [*ended, *known, (4, "host4", 900, None)]
    store.close()


def test_before_the_first_change_addresses_are_those_of_todays_file(tmp_path):
    path = tmp_path / "store.duckdb"
    log, store = Log(), Store.open(path, CLUSTER_ID, "one", voters=FILES)
    store.write(log.batch(log.start()))
    store.close()
    Store.open(path, CLUSTER_ID, "one").close()  # as `trex backup` does, which does not know them
    files = (replace(FILES[0], host="moved"), *FILES[1:])
    for voters, host in ((), "127.0.0.1"), (files, "moved"):
        store = Store.open(path, CLUSTER_ID, "one", voters=voters)
        assert rows(store, "SELECT host FROM voters WHERE id = 1") == [(host,)]
        store.close()


@pytest.fixture
def old(tmp_path) -> Path:
    """A store of format 1."""
    path = tmp_path / "store.duckdb"
    path.write_bytes(gzip.decompress(OLD.read_bytes()))
    return path


def content(connection: duckdb.DuckDBPyConnection) -> dict[str, list]:
    """Every row of every table of format 1."""
    tables = connection.execute(
        "SELECT schema_name || '.' || table_name FROM duckdb_tables()"
        " WHERE table_name NOT IN ('identity', 'voters') AND database_name = current_database()"
    ).fetchall()
    chosen = {name: "* EXCLUDE (eras)" if "cursor" in name else "*" for (name,) in tables}
    columns = connection.execute("SELECT column_name FROM duckdb_columns()").fetchall()
    if ("eras",) not in columns:
        chosen = dict.fromkeys(chosen, "*")
    return {
        name: connection.execute(f"SELECT {what} FROM {name} ORDER BY ALL").fetchall()
        for name, what in chosen.items()
    }


def test_a_store_of_format_1_is_taken_whole_and_gets_the_table(old):
    with duckdb.connect(old) as connection:
        before = content(connection)
    assert len(before["main.commits"]) == 122 and before["main.members"]
    store = Store.open(old, CLUSTER_ID, "one", voters=FILES)
    with store.connect() as connection:
        no_gaps = {"internal.bridges": [], "internal.earlier_history": []}
        assert content(connection) == before | no_gaps
    assert rows(store, WHO) == [(n, "127.0.0.1", 1, None) for n in (1, 2, 3)]
    held = store.load()
    assert (held.slot, held.genesis, held.eras.now.voters) == (122, GENESIS, (1, 2, 3))
    store.reset(*held)
    store.close()
    with duckdb.connect(old) as connection:
        assert connection.execute("SELECT format FROM internal.identity").fetchall() == [(1,)]


def test_a_store_of_format_1_is_read_while_its_disk_is_full_and_upgraded_later(old):
    log = Log()
    with full_disk():
        store = Store.open(old, CLUSTER_ID, "one", voters=FILES)
        assert "File too large" in str(store.refusal)
        assert store.load().slot == 122
        assert rows(store, "SELECT count(*) FROM commits") == [(122,)]
    store.reset(123, bytes(32), GENESIS, log.sessions, log.metadata)
    assert rows(store, WHO) == [(n, "127.0.0.1", 1, None) for n in (1, 2, 3)]
    store.close()
