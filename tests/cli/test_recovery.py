"""`trex snapshot verify` and `trex init --seed`: what they print, refuse and write."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.helpers.command import Ran
from trex_paxos.admin.backup import read_seeds
from trex_paxos.core.metadata.calls import StateHead, joined_state
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.encoding import piece_of
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.paxos.state import Run
from trex_paxos.core.seed import LIFE_SLOTS, SeedTail, encode_seed
from trex_paxos.core.sessions import NO_SESSIONS, Session, sessions_of
from trex_paxos.core.snapshot import encode_snapshot
from trex_paxos.core.wire.messages import Ballot, Genesis, Kind, Value, encode_value
from trex_paxos.listeners.replica import STORE_FILE
from trex_paxos.listeners.store.database import Store
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.voters.recovery.restore import first_life

GENESIS = Genesis((1, 2, 3, 4, 5), (11, 12, 13, 14, 15))
CLUSTER = bytes(range(16))
NAMED = SeedTail(CLUSTER, "old", machine="metadata")
STATE = b"".join(MetadataMachine().snapshot()) + piece_of(b"no rows")


def service_state(metadata):
    return b"".join(joined_state(StateHead("Accounts", 1, 1, 0), [metadata], [b"own"]))


SERVICE_STATE = service_state(b"".join(MetadataMachine().snapshot()))


@pytest.fixture
def write(tmp_path):
    """Writes a seed at slot 7, with a key "colour"."""

    def written(name, tail=None, machine=None):
        held = MetadataMachine()
        held.apply(7, encode_command(ConfigPut("colour", "green")))
        pieces = encode_snapshot(
            7, bytes(32), GENESIS, NO_SESSIONS, held.snapshot() if machine is None else [machine]
        )
        path = tmp_path / name
        path.write_bytes(b"".join(pieces if tail is None else encode_seed(pieces, tail)))
        return str(path)

    return written


def salvaged(voter, *values):
    runs = (Run(8, Ballot(0, 1, 1), values),) if values else ()
    return SeedTail(CLUSTER, "old", voter, 10 + voter, 7 + len(values), runs)


def test_verify_says_what_is_in_a_file(write, tmp_path):
    found = Ran("snapshot", "verify", write("b", SeedTail(CLUSTER, "old")), "--json").rows
    assert found == [
        {
            "file": str(tmp_path / "b"), "cluster": "old", "cluster_id": CLUSTER.hex(), "slot": 7,
            "bytes": (tmp_path / "b").stat().st_size, "keys": 1, "members": 0, "leases": 0,
            "voter": None, "accepted": None, "machine": "metadata",
        }
    ]  # fmt: skip
    (own,) = Ran("snapshot", "verify", write("c", machine=b"a machine of one's own"), "--json").rows
    assert (own["cluster"], own["cluster_id"], own["keys"]) == (None, None, None)
    (seed,) = Ran("snapshot", "verify", write("d", salvaged(3, b"x")), "--json").rows
    assert (seed["voter"], seed["accepted"]) == (3, 1)


def test_verify_refuses_what_is_damaged_and_what_is_not_there(write, tmp_path):
    path = write("b", SeedTail(CLUSTER, "old"))
    data = bytearray((tmp_path / "b").read_bytes())
    data[90] ^= 1
    (tmp_path / "b").write_bytes(data)
    ran = Ran("snapshot", "verify", path)
    assert (ran.code, "is damaged" in ran.err, ran.out) == (3, True, "")
    for tail, state in ((None, STATE), (NAMED, b"other bytes"), (None, service_state(STATE))):
        ran = Ran("snapshot", "verify", write("sound digest", tail, state))
        assert (ran.code, "is damaged" in ran.err, ran.out) == (3, True, "")
    ran = Ran("snapshot", "verify", str(tmp_path / "none"))
    assert (ran.code, str(tmp_path / "none") in ran.err) == (3, True)


def test_the_store_of_a_listener_is_a_backup_like_that_of_a_voter(tmp_path, monkeypatch):
    assert Ran("init", str(tmp_path), "--voters", "1").code == 0
    monkeypatch.setenv("TREX_CONFIG", str(tmp_path / "cluster.toml"))
    cluster, out = read_cluster()[0], tmp_path / "out"
    held = MetadataMachine()
    held.apply(7, encode_command(ConfigPut("colour", "green")))
    sessions = sessions_of([(3, Session(2, 1, ((5, 0, b"done"),), 5, 4, b"admin"))])

    def save(name):
        return Ran("snapshot", "save", str(out), "--from-listener", name, "--json")

    store = Store.open(tmp_path / "here" / STORE_FILE, cluster.cluster_id_bytes, "here")
    assert "in use" in save("here").err
    store.close()
    assert "is empty" in save("here").err
    store = Store.open(tmp_path / "here" / STORE_FILE, cluster.cluster_id_bytes, "here")
    store.reset(7, b"c" * 32, GENESIS, sessions, held.state)
    store.close()
    assert "has no store" in save("there").err
    assert not out.exists()
    assert save("here").rows[0]["keys"] == 1
    voters = b"".join(encode_snapshot(7, b"c" * 32, GENESIS, sessions, held.snapshot()))
    tail = SeedTail(cluster.cluster_id_bytes, "trex")
    assert out.read_bytes() == b"".join(encode_seed([voters], tail))
    store = Store.open(tmp_path / "here" / STORE_FILE, cluster.cluster_id_bytes, "here")
    store.reset(9, b"c" * 32, GENESIS, sessions, held.state, None, "service:Accounts")
    store.close()
    assert "cannot be used as a backup: the cluster runs the service Accounts" in save("here").err
    (tmp_path / "here" / STORE_FILE).write_bytes(b"perhaps the last copy")
    assert "is damaged" in save("here").err
    assert (tmp_path / "here" / STORE_FILE).read_bytes() == b"perhaps the last copy"
    assert out.read_bytes() == b"".join(encode_seed([voters], tail))


@pytest.fixture
def clock(monkeypatch):
    """The time that `trex init` sees, as hours since the start of 2026."""
    clock = SimpleNamespace(hours=0)
    start_s = datetime(2026, 1, 1, tzinfo=UTC).timestamp()
    fake = SimpleNamespace(time=lambda: start_s + 3600 * clock.hours)
    monkeypatch.setattr("trex_paxos.cli.commands.cluster.time", fake)
    return clock


@pytest.mark.parametrize(
    ("hours", "lives"),
    [(-9000, 1), (0.5, 1.5), (1, 2), (9000.75, 9001.75), (2**20 - 1, 2**20), (2**20, 1)],
)
def test_a_restore_starts_above_those_of_earlier_hours(write, tmp_path, clock, hours, lives):
    clock.hours = hours
    assert Ran("init", str(tmp_path / "new"), "--voters", "1", "--seed", write("b")).code == 0
    (found,) = Ran("snapshot", "verify", str(tmp_path / "new" / "life.seed"), "--json").rows
    assert found["slot"] == lives * LIFE_SLOTS


@pytest.mark.usefixtures("clock")
def test_a_backup_needs_no_confirmation_and_the_next_steps_are_printed(write, tmp_path):
    ran = Ran("init", str(tmp_path / "new"), "--voters", "3", "--seed", write("b"))
    assert ran.code == 0, ran.err
    assert "begins with the data as of slot 7." in ran.err
    life = tmp_path / "new" / "life.seed"
    config = tmp_path / "new" / "cluster.toml"
    assert f"trex-voter format --config {config} --id N --seed {life} --new-cluster" in ran.err
    (found,) = Ran("snapshot", "verify", str(life), "--json").rows
    assert (found["slot"], found["keys"], found["cluster"]) == (LIFE_SLOTS, 1, "trex")
    assert life.stat().st_mode & 0o777 == 0o600


@pytest.mark.usefixtures("clock")
def test_a_second_restore_goes_on_above_the_first(write, tmp_path):
    first = Ran("init", str(tmp_path / "first"), "--voters", "1", "--seed", write("b"))
    assert f"add --after-slot {LIFE_SLOTS}." in first.err
    again = ("init", str(tmp_path / "second"), "--voters", "1", "--after-slot")
    assert Ran(*again, "7").code == 2, "it needs --seed"
    assert Ran(*again, str(1 << 63), "--seed", write("b")).code == 2
    piped = (tmp_path / "b").read_bytes()
    assert Ran(*again, str(LIFE_SLOTS), "--seed", "-", stdin=piped).code == 0
    (found,) = Ran("snapshot", "verify", str(tmp_path / "second" / "life.seed"), "--json").rows
    assert (found["slot"], found["keys"]) == (2 * LIFE_SLOTS, 1)


def test_what_may_be_lost_is_to_be_accepted(write, tmp_path):
    two = ["--seed", write("2", salvaged(2)), "--seed", write("4", salvaged(4))]
    ran = Ran("init", str(tmp_path / "new"), *two)
    assert ran.code == 1
    assert "the data of 2 of 5 voters" in ran.err
    assert "only the other 3 held ARE LOST" in ran.err
    assert "--accept-loss" in ran.err
    assert not (tmp_path / "new").exists()
    assert Ran("init", str(tmp_path / "new"), *two, "--accept-loss").code == 0
    ran = Ran("init", str(tmp_path / "all"), *two, "--seed", write("5", salvaged(5)))
    assert (ran.code, "no acknowledged write is lost" in ran.err) == (0, True)


def test_accepted_commands_are_applied_and_voters_here_are_formatted(write, tmp_path):
    put = Value(Kind.ENGINE, Ballot(0, 1, 1), command=encode_command(ConfigPut("late", "yes")))
    seed = write("2", salvaged(2, encode_value(put)))
    new = tmp_path / "new"
    ran = Ran("init", str(new), "--voters", "3", "--seed", seed, "--accept-loss", "--format")
    assert ran.code == 0, ran.err
    for voter in (1, 2, 3):
        (snapshot,) = (new / f"voter-{voter}" / "snapshots").iterdir()
        assert Ran("snapshot", "verify", str(snapshot), "--json").rows[0]["keys"] == 2
        assert list((new / f"voter-{voter}" / "journal").iterdir())


def test_the_metadata_of_a_service_is_checked_without_its_class(write):
    """Not through `trex init`, whose later steps read the metadata too and would hide a gap."""
    sound = read_seeds([Path(write("sound", machine=SERVICE_STATE))])
    assert first_life(sound).machine.snapshot() == [SERVICE_STATE]
    damaged = read_seeds([Path(write("damaged", machine=service_state(STATE)))])
    with pytest.raises(StateError):
        first_life(damaged)


def test_seeds_that_cannot_be_used_are_refused_by_name_and_nothing_is_written(write, tmp_path):
    good, other = write("good", salvaged(2)), write("other", SeedTail(bytes(16), "else", 3, 13))
    (tmp_path / "text").write_text("no seed at all")
    for seeds, words in (
        ([good, other], f"{good} and {other} are from different clusters"),
        ([str(tmp_path / "text")], f"{tmp_path / 'text'} is not an intact backup"),
        ([str(tmp_path / "none")], f"cannot read the seed {tmp_path / 'none'}"),
        ([write("cut", machine=STATE[:-1])], "cut cannot be restored: cut off"),
        ([write("named", NAMED, machine=b"other bytes")], "named cannot be restored"),
        ([write("cut service", machine=SERVICE_STATE[:-9])], "service cannot be restored"),
        ([write("in service", machine=service_state(STATE))], "service cannot be restored"),
        ([write("newer", salvaged(2, json.dumps(1).encode()))], "newer cannot be restored"),
    ):
        options = [each for seed in seeds for each in ("--seed", seed)]
        ran = Ran("init", str(tmp_path / "new"), *options, "--accept-loss")
        assert (ran.code, words in ran.err) == (1, True), ran.err
        assert not (tmp_path / "new").exists()
