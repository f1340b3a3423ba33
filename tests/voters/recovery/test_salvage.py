"""Salvaging: building a new cluster's first snapshot from the files of stopped voters."""

from __future__ import annotations

import msgspec
import pytest

from tests.helpers.command import Ran
from tests.voters.here import some_cluster
from trex_paxos.admin.cluster_init import file_of
from trex_paxos.core.chain import chain_run
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import ConfigPut, LeaseGrant, encode_command
from trex_paxos.core.metadata.encoding import state_from
from trex_paxos.core.paxos.state import AcceptRecord, FixedRecord, first_state, replay
from trex_paxos.core.seed import LIFE_SLOTS, NOT_FORMED, decode_seed, merge, split_seed
from trex_paxos.core.sessions import deliver
from trex_paxos.core.wire.messages import (
    Ballot,
    EraChange,
    Genesis,
    Kind,
    OutcomeStatus,
    Seat,
    Value,
    encode_value,
)
from trex_paxos.voters.__main__ import app as voter_app
from trex_paxos.voters.config import VoterPaths
from trex_paxos.voters.recovery.restore import encode_life, first_life, format_files, read_life
from trex_paxos.voters.recovery.salvage import salvage
from trex_paxos.voters.server.startup import fence
from trex_paxos.voters.storage.journal import Journal, format_journal, verify
from trex_paxos.voters.storage.segments import JournalError
from trex_paxos.voters.storage.snapshots import Snapshots

ONE, TWO = Ballot(0, 1, 1), Ballot(0, 2, 3)
SESSION = 2


@pytest.fixture
def cluster():
    with some_cluster(3) as config:
        yield config


def put(sequence, key, ballot=ONE):
    command = encode_command(ConfigPut(key, f"by {ballot}"))
    return encode_value(Value(Kind.COMMAND, ballot, 0, SESSION, sequence, sequence, command))


GENESIS = msgspec.msgpack.encode(Genesis((1, 2, 3), (11, 12, 13)))
LOG = (
    encode_value(Value(Kind.GENESIS, ONE, command=GENESIS)),
    encode_value(Value(Kind.OPEN, ONE, command=b"admin")),
    put(1, "a"),
    put(2, "b"),
    encode_value(Value(Kind.COMMAND, ONE, 0, SESSION, 3, 3, encode_command(LeaseGrant(60_000)))),
    put(4, "c"),
    put(5, "d"),
)


class Disk:
    """The folders of one voter, which accepted and fixed what a test says, and stopped."""

    def __init__(self, cluster, folder, voter):
        self.cluster, self.voter = cluster, voter
        self.paths = VoterPaths(folder, folder / "journal", folder / "snapshots")
        self.seed = folder.with_suffix(".seed")
        format_journal(self.paths.journal, cluster.cluster_id_bytes, voter, 10 + voter)

    def open(self):
        journal = Journal.open(self.paths.journal, self.cluster.cluster_id_bytes, self.voter)
        state = first_state(self.cluster.cluster_id_bytes)
        for after, _ in journal.replay(state):
            state = after
        journal.start(state)
        return journal, state

    def holds(self, *runs, fixed, log=LOG):
        """Accepted ``runs`` of (ballot, first, values); all up to ``fixed`` is fixed."""
        journal, state = self.open()
        records = [AcceptRecord(*run) for run in runs]
        chain = chain_run(state.chain, 1, log)[fixed - 1]
        for record in (*records, FixedRecord(fixed, chain)):
            journal.append([record])
            state, _ = replay(state, record)
        journal.submit(state)
        journal.close()
        return self

    def files(self):
        return {
            path: (path.stat().st_mtime_ns, path.read_bytes() if path.is_file() else b"")
            for path in (self.paths.directory, *self.paths.directory.rglob("*"))
        }

    def salvaged(self):
        found = salvage(self.cluster, self.voter, self.paths, self.seed)
        return found, decode_seed(self.seed.name, self.seed.read_bytes())


def test_a_seed_holds_what_is_fixed_and_what_was_accepted_and_the_files_stay(cluster, tmp_path):
    disk = Disk(cluster, tmp_path / "2", 2).holds((ONE, 1, LOG), fixed=5)
    before = disk.files()
    found, seed = disk.salvaged()
    assert disk.files() == before
    assert (found.fixed, found.accepted, found.damaged) == (5, 2, ())
    assert (seed.snapshot.slot, seed.tail.voter, seed.tail.incarnation) == (5, 2, 12)
    assert [run.values for run in seed.tail.accepted] == [LOG[5:]]
    assert set(state_from(seed.snapshot.machine).config) == {"a", "b"}
    assert merge([seed]).voters == (1, 2, 3)


@pytest.mark.parametrize("voter", [2, 3])
def test_salvage_warns_that_a_voter_was_removed(cluster, tmp_path, voter):
    change = msgspec.msgpack.encode(EraChange(0, (Seat(1, 11), Seat(2, 12))))
    log = (*LOG, encode_value(Value(Kind.ERA, ONE, command=change)))
    (path := tmp_path / "cluster.toml").write_text(file_of(cluster))
    disk = Disk(cluster, tmp_path / f"voter-{voter}", voter)
    disk.holds((ONE, 1, log), fixed=len(log), log=log)
    options = ("--config", str(path), "--id", str(voter), "--out", str(disk.seed))
    ran = Ran("salvage", *options, app=voter_app)
    assert ran.code == 0 and disk.seed.exists()
    if voter == 3:
        assert "voter 3 was removed" in ran.err and "they are: 1, 2" in ran.err
    else:
        assert ran.err == ""


def test_a_running_voter_is_refused(cluster, tmp_path):
    disk = Disk(cluster, tmp_path / "2", 2).holds((ONE, 1, LOG), fixed=5)
    journal, _ = disk.open()
    with pytest.raises(JournalError, match="this voter is running"):
        disk.salvaged()
    journal.close()
    disk.salvaged()


def test_an_old_copy_of_a_disk_counts_in_no_majority(cluster, tmp_path):
    disks = [Disk(cluster, tmp_path / str(n), n).holds((ONE, 1, LOG), fixed=5) for n in (1, 2)]
    assert merge([disk.salvaged()[1] for disk in disks]).is_whole
    fence(disks[0].paths.directory, "its disk was rolled back")
    merged = merge([disk.salvaged()[1] for disk in disks])
    assert (merged.is_whole, merged.salvaged) == (False, (2,))


def test_two_survivors_the_longer_journal_knows_less_to_be_fixed(cluster, tmp_path):
    """Slot 6 was accepted at ballot 1 by one and at ballot 2 by the other; slot 7 by one alone."""
    other = put(4, "c", TWO)
    longer = Disk(cluster, tmp_path / "1", 1).holds((ONE, 1, LOG), fixed=3)
    newer = Disk(cluster, tmp_path / "3", 3).holds((ONE, 1, LOG[:5]), (TWO, 6, (other,)), fixed=5)
    merged = merge([disk.salvaged()[1] for disk in (longer, newer)])
    assert (merged.newest.name, merged.values, merged.last_slot) == ("3.seed", (other, LOG[6]), 7)
    assert (merged.is_whole, merged.salvaged) == (True, (1, 3))
    replica = first_life(merged)
    state = replica.machine.state
    assert {key: entry.value for key, entry in state.config.items()} == {
        "a": f"by {ONE}", "b": f"by {ONE}", "c": f"by {TWO}", "d": f"by {ONE}",
    }  # fmt: skip
    assert list(state.leases) == [5]

    # a client that has no answer yet sends its last command again: it gets the first one's
    def never(*_):
        pytest.fail("the command is applied twice")

    again = Value(Kind.COMMAND, TWO, 0, SESSION, 5, 5, b"whatever")
    _, told = deliver(replica.sessions, LIFE_SLOTS + 9, again, never)
    assert (told.slot, told.status) == (7, OutcomeStatus.APPLIED)


def test_where_the_journal_is_damaged_the_newest_snapshot_is_named(cluster, tmp_path):
    disk = Disk(cluster, tmp_path / "2", 2).holds((ONE, 1, LOG), fixed=5)
    first = next(disk.paths.journal.glob("*2.journal"))
    first.write_bytes(bytes(100) + first.read_bytes()[100:])
    with pytest.raises(JournalError, match=r"2\.journal"):
        disk.salvaged()
    _, whole = Disk(cluster, tmp_path / "3", 3).holds((ONE, 1, LOG), fixed=4).salvaged()
    data = (tmp_path / "3.seed").read_bytes()
    Snapshots(disk.paths.snapshots).save(whole.snapshot.slot, [split_seed(data)[0]])
    with pytest.raises(JournalError, match=r"contains everything up to slot 4.*trex init --seed"):
        disk.salvaged()
    assert not disk.seed.exists()


@pytest.mark.parametrize("offset", [70, 200], ids=["header", "entry"])
def test_damage_in_a_segment_that_the_snapshot_replaces_is_a_warning(cluster, tmp_path, offset):
    disk = Disk(cluster, tmp_path / "2", 2).holds((ONE, 1, LOG[:4]), fixed=4)
    disk.salvaged()
    Snapshots(disk.paths.snapshots).save(4, [split_seed(disk.seed.read_bytes())[0]])
    journal, state = disk.open()
    chain = chain_run(state.chain, 5, LOG[4:])[0]
    journal.append([AcceptRecord(ONE, 5, LOG[4:]), FixedRecord(5, chain)])
    journal.submit(state)
    journal.close()
    intact, seed = disk.salvaged()
    path = disk.paths.journal / "0000000002.journal"
    data = bytearray(path.read_bytes())
    data[offset] ^= 1
    path.write_bytes(data)
    found, same = disk.salvaged()
    assert (found.fixed, found.accepted, same, intact.warning) == (5, 2, seed, "")
    assert path.name in found.warning


# --- the new life ---------------------------------------------------------------------------------


@pytest.fixture
def life(cluster, tmp_path):
    """The seed of a new cluster, and what it was made of."""
    _, seed = Disk(cluster, tmp_path / "2", 2).holds((ONE, 1, LOG), fixed=5).salvaged()
    return first_life(merge([seed]))


def made(folder, replica, slot, cluster):
    path = folder / "life.seed"
    path.write_bytes(b"".join(encode_life(replica, slot, cluster)))
    return read_life(path, cluster)


def test_the_chain_is_made_of_the_cluster_the_slot_and_the_data(life, tmp_path):
    with some_cluster(3) as new, some_cluster(3) as another:
        first = made(tmp_path, life, LIFE_SLOTS, new)
        assert (first.snapshot.slot, first.snapshot.genesis) == (LIFE_SLOTS, NOT_FORMED)
        assert first == made(tmp_path, life, LIFE_SLOTS, new)
        chains = {
            first.snapshot.chain,
            made(tmp_path, life, 2 * LIFE_SLOTS, new).snapshot.chain,
            made(tmp_path, life, LIFE_SLOTS, another).snapshot.chain,
        }
        life.machine.apply(9, encode_command(ConfigPut("a", "other")))
        chains.add(made(tmp_path, life, LIFE_SLOTS, new).snapshot.chain)
        assert len(chains) == 4


def test_a_voter_begins_with_the_seed_of_its_own_cluster_only(life, tmp_path):
    with some_cluster(3) as new, some_cluster(3) as another:
        begun = made(tmp_path, life, LIFE_SLOTS, new)
        seed = tmp_path / "life.seed"
        with pytest.raises(ConfigError, match="not made for this cluster"):
            read_life(seed, another)
        for path in tmp_path.glob("2.seed"):  # a salvaged one: it is of the old cluster
            with pytest.raises(ConfigError, match="not made for this cluster"):
                read_life(path, new)
        with pytest.raises(ConfigError, match="cannot read"):
            read_life(tmp_path / "none", new)
        damaged = tmp_path / "damaged"
        damaged.write_bytes(seed.read_bytes()[:-1])
        with pytest.raises(ConfigError, match="not a valid seed"):
            read_life(damaged, new)

        paths = VoterPaths(tmp_path, tmp_path / "journal", tmp_path / "snapshots")
        format_files(paths, new.cluster_id_bytes, 1, begun)
        found, _ = Snapshots(paths.snapshots).newest()
        header = verify(paths.journal, new.cluster_id_bytes, 1).last.header
        assert found == begun.snapshot
        assert (header.fixed, header.last_slot, header.chain) == (
            LIFE_SLOTS, LIFE_SLOTS, found.chain,
        )  # fmt: skip
        later = made(tmp_path, life, 2 * LIFE_SLOTS, new)
        with pytest.raises(JournalError, match="formatted only once"):
            format_files(paths, new.cluster_id_bytes, 1, later)
        assert Snapshots(paths.snapshots).slots == (LIFE_SLOTS,)  # as it was
