"""Seeds: every damaged byte is detected, and merged seeds contain the acknowledged writes.

The merge rules are compared with a model of voters that follow Paxos.
"""

from __future__ import annotations

import hashlib
import itertools
import random
from datetime import UTC, datetime

import msgspec
import pytest

from trex_paxos.core.chain import chain_run
from trex_paxos.core.metadata.calls import ServiceRaise, StateHead, encode_request, joined_state
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.encoding import piece_of
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos.state import Run, overlay
from trex_paxos.core.seed import (
    LIFE_SLOTS,
    NOT_FORMED,
    Seed,
    SeedError,
    SeedTail,
    decode_seed,
    encode_seed,
    machine_in,
    machine_of,
    merge,
    name_to_record,
    slot_of_clock,
)
from trex_paxos.core.seed_format import EtcdSeed
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import DIGEST_BYTES, Snapshot, SnapshotError, encode_snapshot
from trex_paxos.core.wire.messages import (
    Ballot,
    Era,
    Eras,
    Genesis,
    Kind,
    Seat,
    Value,
    encode_value,
)

CLUSTER = bytes(range(16))
GENESIS = Genesis((1, 2, 3, 4, 5), (11, 12, 13, 14, 15))
RUNS = (Run(8, Ballot(0, 2, 1), (b"one", b"two")),)
TAIL = SeedTail(CLUSTER, "here", 2, 12, 9, RUNS, ((6, bytes(32)), (7, b"c" * 32)))


def snapshot(slot=7, genesis=GENESIS):
    return b"".join(encode_snapshot(slot, b"c" * 32, genesis, NO_SESSIONS, [b"machine"]))


def test_what_goes_in_comes_out():
    data = b"".join(encode_seed([snapshot()[:9], snapshot()[9:]], TAIL))
    seed = decode_seed("2.seed", data)
    assert seed.tail == TAIL
    assert (seed.name, seed.snapshot.slot, seed.snapshot.machine) == ("2.seed", 7, b"machine")
    alone = decode_seed("a", snapshot())
    assert (alone.snapshot, alone.tail) == (seed.snapshot, SeedTail())


def test_every_flipped_byte_and_every_cut_is_noticed():
    data = b"".join(encode_seed([snapshot()], TAIL))
    for at in range(len(data)):
        for bit in (1, 0x80):
            damaged = data[:at] + bytes([data[at] ^ bit]) + data[at + 1 :]
            with pytest.raises(SnapshotError):
                decode_seed("", damaged)
    whole = len(snapshot())
    for end in (*range(whole), *range(whole + 1, len(data))):
        with pytest.raises(SnapshotError):
            decode_seed("", data[:end])


OF_BACKUP = SeedTail(CLUSTER, "orion", machine="metadata")


def for_etcd(data, piece_bytes=50, tail=OF_BACKUP):
    file = EtcdSeed()
    pieces = [file.add(data[at : at + piece_bytes]) for at in range(0, len(data), piece_bytes)]
    return b"".join(pieces) + file.end(tail.cluster_id, tail.cluster, tail.machine)


def test_a_seed_of_any_size_passes_the_checks_of_etcdctl():
    for size in range(520):
        tail = SeedTail(CLUSTER, "x" * size, machine="metadata")
        data = for_etcd(snapshot(), 1 + size, tail)
        assert len(data) % 512 == 32 and hashlib.sha256(data[:-32]).digest() == data[-32:]
        plain = b"".join(encode_seed([snapshot()], tail))
        assert data.startswith(plain)
        assert decode_seed("", data) == decode_seed("", plain)


def test_a_file_of_etcdctl_that_is_changed_or_cut_is_refused():
    data = for_etcd(snapshot())
    intact = len(snapshot()), len(b"".join(encode_seed([snapshot()], OF_BACKUP)))
    for at in range(len(data)):
        with pytest.raises(SnapshotError):
            decode_seed("", data[:at] + bytes([data[at] ^ 1]) + data[at + 1 :])
        if at not in intact:
            with pytest.raises(SnapshotError):
                decode_seed("", data[:at])


def test_a_snapshot_that_arrives_damaged_gets_no_checksum():
    for data in (b"", snapshot()[:-1], snapshot().replace(b"machine", b"mAchine")):
        with pytest.raises(SnapshotError, match="truncated or modified"):
            for_etcd(data)
    for at in range(len(snapshot())):
        with pytest.raises(SnapshotError, match="truncated or modified"):
            for_etcd(snapshot()[:at] + bytes([snapshot()[at] ^ 1]) + snapshot()[at + 1 :])


def test_a_seed_of_a_newer_version_and_one_whose_tail_is_no_tail_are_refused():
    data = b"".join(encode_seed([snapshot()], TAIL))
    version = len(data) - DIGEST_BYTES - 1
    with pytest.raises(SnapshotError, match="version: seed format 9"):
        decode_seed("", data[:version] + b"\x09" + data[version + 1 :])
    with pytest.raises(SnapshotError, match="tail"):
        decode_seed("", b"".join(encode_seed([snapshot()], SeedTail("no id"))))


# --- the merge, against a model -------------------------------------------------------------------


class Model:
    """Five voters that vote on slots 1..SLOTS under one ballot after the other, each led by whoever
    a random majority promised; some of what is chosen is known to be fixed here and there."""

    SLOTS = 12

    def __init__(self, chance: random.Random) -> None:
        self.accepted = {voter: {} for voter in GENESIS.voters}
        """voter -> slot -> (ballot, value)"""
        self.chosen = {}
        for number in range(1, chance.randint(2, 6)):
            ballot = Ballot(0, number, chance.randint(1, 5))
            promised = chance.sample(GENESIS.voters, 3)
            for slot in range(1, self.SLOTS + 1):
                known = [self.accepted[voter].get(slot) for voter in promised]
                _, value = max(
                    (each for each in known if each), default=(None, b"%d in %d" % (number, slot))
                )
                if chance.random() < 0.2:
                    continue  # it never got to this slot
                takers = chance.sample(GENESIS.voters, chance.choice((0, 1, 2, 3, 5)))
                for voter in takers:
                    self.accepted[voter][slot] = (ballot, value)
                if len(takers) >= 3:
                    assert self.chosen.setdefault(slot, value) == value, "the model is no Paxos"
        self.prefix = tuple(
            self.chosen[slot]
            for slot in itertools.takewhile(self.chosen.__contains__, range(1, self.SLOTS + 1))
        )
        chains = (bytes(32), *chain_run(bytes(32), 1, self.prefix))
        self.fixed = {voter: chance.randint(0, len(self.prefix)) for voter in GENESIS.voters}
        self.seeds = {}
        for voter, fixed in self.fixed.items():
            runs = ()
            for slot, (ballot, value) in self.accepted[voter].items():
                if slot > fixed:
                    runs = overlay(runs, Run(slot, ballot, (value,)))
            known = tuple(enumerate(chains[: fixed + 1]))[-chance.randint(1, 9) :]
            last = max(fixed, *self.accepted[voter], 0)
            found = Snapshot(fixed, chains[fixed], GENESIS, NO_SESSIONS, b"")
            tail = SeedTail(CLUSTER, "", voter, 10 + voter, last, runs, known)
            self.seeds[voter] = Seed(f"{voter}.seed", found, tail)

    def merged(self, voters):
        """By the words of the promise, slot by slot: the first slot after what is fixed, values."""
        slot = first = max(self.fixed[voter] for voter in voters) + 1
        values = []
        while found := [self.accepted[v][slot] for v in voters if slot in self.accepted[v]]:
            values.append(max(found)[1])
            slot += 1
        return first, tuple(values)


@pytest.mark.parametrize("number", range(4))
def test_the_merge_is_what_was_promised(number):
    chance = random.Random(number)
    for _, count in itertools.product(range(250), range(1, 6)):
        model = Model(chance)
        voters = chance.sample(GENESIS.voters, count)
        merged = merge([model.seeds[voter] for voter in voters])
        first, values = model.merged(voters)
        assert (merged.newest.snapshot.slot + 1, merged.values) == (first, values)
        assert merged.last_slot == max(model.seeds[voter].tail.last_slot for voter in voters)
        assert (merged.salvaged, merged.voters) == (tuple(sorted(voters)), GENESIS.voters)
        assert merged.is_whole == (count >= 3)
        if merged.is_whole:  # nothing that was acknowledged is lost, or is another value
            whole = (*model.prefix[: first - 1], *values)
            assert whole[: len(model.prefix)] == model.prefix


def seed(name="a", slot=7, genesis=GENESIS, chain=b"c" * 32, tail=None):
    return Seed(name, Snapshot(slot, chain, genesis, NO_SESSIONS, b""), tail or SeedTail(CLUSTER))


def test_seeds_of_different_clusters_are_refused_by_name():
    others = (
        seed("b", tail=SeedTail(bytes(16))),
        seed("b", tail=SeedTail(), genesis=Genesis((1, 2, 3), (1, 2, 3))),
    )
    for other in others:
        with pytest.raises(SeedError, match=r"^a and b are from different clusters"):
            merge([seed(), other])
    # what does not say where it is from, or was never formed, fits
    merge([seed(), seed("b", tail=SeedTail()), seed("c", 1, genesis=NOT_FORMED)])


def test_seeds_that_contradict_each_other_are_refused_by_name():
    known = SeedTail(CLUSTER, chains=((7, b"x" * 32),))
    with pytest.raises(SeedError, match=r"^a and b contradict each other at slot 7"):
        merge([seed(), seed("b", 9, tail=known)])
    runs = (Run(8, Ballot(0, 2, 1), (b"one", b"other")),)
    with pytest.raises(SeedError, match=r"^a and b contradict each other at slot 9"):
        merge([seed(tail=TAIL), seed("b", tail=msgspec.structs.replace(TAIL, accepted=runs))])


def test_a_backup_alone_is_one_and_a_foreign_disk_does_not_count_as_a_voter():
    merged = merge([seed()])
    assert (merged.is_backup, merged.is_whole, merged.salvaged) == (True, False, ())
    foreign = merge([seed(tail=TAIL), seed("b", tail=SeedTail(CLUSTER, "", 3, 99))])
    assert (foreign.is_backup, foreign.salvaged) == (False, (2,))
    unformed = merge([seed(genesis=NOT_FORMED, tail=TAIL)])
    assert (unformed.is_whole, unformed.salvaged, unformed.voters) == (False, (2,), ())


@pytest.mark.parametrize("border", [9, 10, 11])
def test_at_the_border_of_an_era_a_majority_of_both_is_needed(border):
    """Voters 4 to 6 replace 1 to 3 from slot ``border`` on. Slots up to 9 are known here."""
    old, new = (tuple(Seat(each, 10 + each) for each in ids) for ids in ((1, 2, 3), (4, 5, 6)))
    eras = Eras(Era(1, 1, 1, old), Era(2, border, 3, new))

    def merged(*voters):
        tails = [SeedTail(CLUSTER, "", each, 10 + each, 9, RUNS) for each in voters]
        found = Snapshot(7, b"c" * 32, GENESIS, NO_SESSIONS, b"", eras)
        return merge([Seed(f"{tail.voter}.seed", found, tail) for tail in tails])

    assert merged(1, 2, 4, 5).is_whole
    assert merged(1, 2).is_whole == (border > 10), "slot 10 may have been acknowledged by others"
    assert not merged(4, 5).is_whole
    assert merged(1, 2).voters == ((1, 2, 3) if border > 10 else (4, 5, 6))


def test_a_new_life_begins_above_every_slot_that_was_known():
    for last, first in (
        (7, LIFE_SLOTS),
        (LIFE_SLOTS // 2 - 1, LIFE_SLOTS),
        (LIFE_SLOTS - 1, 2 * LIFE_SLOTS),  # the old cluster went on after its backup
        (LIFE_SLOTS, 2 * LIFE_SLOTS),
        (2 * LIFE_SLOTS + 5, 3 * LIFE_SLOTS),
    ):
        assert merge([seed(slot=last)]).first_slot == first
        assert merge([seed(tail=SeedTail(CLUSTER, last_slot=last))]).first_slot == first
        assert merge([seed(slot=7)]).after(last).first_slot == first
        assert merge([seed(slot=last)]).after(7).first_slot == first


# --- the machine, and values that were not applied ------------------------------------------------


METADATA_STATE = b"".join(MetadataMachine().snapshot())
SERVICE_STATE = b"".join(joined_state(StateHead("Bank", 1, 1, 0), [METADATA_STATE], [b"own"]))


def holding(state, slot=7):
    return Snapshot(slot, b"c" * 32, GENESIS, NO_SESSIONS, state)


def test_a_seed_without_the_newer_fields_has_the_bytes_and_the_version_of_older_programs():
    def end_of(tail):
        data = b"".join(encode_seed([snapshot()], tail))
        assert decode_seed("", data).tail == tail
        return data[len(snapshot()) : -DIGEST_BYTES]

    assert end_of(SeedTail(b"i", "n")) == (
        b"\x97\xc4\x01i\xa1n\0\0\0\x90\x90" + (11).to_bytes(8, "big") + b"TxSeed\0\1"
    )
    assert end_of(SeedTail(machine="metadata")).endswith(b"TxSeed\0\1")
    assert end_of(SeedTail(fixed=(b"v",))).endswith(b"TxSeed\0\2"), "older ones would drop them"
    assert end_of(SeedTail(machine="machine"))[0] == 0x99, "nine fields, as older ones write"
    assert end_of(SeedTail(machine="machine", results={"code": b"c"})).endswith(b"TxSeed\0\1")
    assert end_of(SeedTail(time_ms=5)).endswith(b"TxSeed\0\1"), "older ones ignore the time"


@pytest.mark.parametrize(
    ("state", "name"),
    [
        (METADATA_STATE, "metadata"),
        (METADATA_STATE + b"damage", "metadata"),
        (piece_of(msgspec.msgpack.encode((9, 7))), "metadata"),  # of a newer version
        (SERVICE_STATE, "service:Bank"),
        (SERVICE_STATE[:12], "service:"),
        (b"", "machine"),
        (b"42", "machine"),
        (bytes(8), "machine"),
        (piece_of(msgspec.msgpack.encode((0, 0))), "machine"),
        (piece_of(msgspec.msgpack.encode((1, 8))), "machine"),  # above the snapshot's slot
        (piece_of(msgspec.msgpack.encode((1, -1))), "machine"),
    ],
)
def test_a_state_tells_its_machine(state, name):
    assert machine_in(holding(state)) == machine_of(holding(state), ()) == name
    assert name_to_record("machine", holding(state)) == ("" if name == "machine" else "machine")
    assert name_to_record("metadata", holding(state)) == "metadata"


def test_before_the_first_snapshot_the_commands_tell_the_machine():
    def judged(*commands):
        values = [encode_value(Value(Kind.COMMAND, Ballot(), command=each)) for each in commands]
        opening = encode_value(Value(Kind.OPEN, Ballot(), command=b"admin"))
        return machine_of(holding(b"", 0), [opening, b"no value", *values])

    put = encode_command(ConfigPut("a", "b"))
    assert judged() == judged(put) == "metadata"
    assert judged(b"42") == judged(put, b"42") == "machine"
    assert judged(put[:-1]) == judged(b"\xc1\x09x") == "machine", "they only begin alike"
    assert judged(put, encode_request(ServiceRaise(2))) == "service:"


def test_seeds_of_different_machines_are_refused():
    own = Seed("own", holding(b"42"), SeedTail(machine="machine"))
    assert merge([Seed("empty", holding(b"", 0)), own]).machine == "machine"
    with pytest.raises(SeedError, match=r"own \(machine\) and stock \(metadata\) hold different"):
        merge([own, Seed("stock", holding(METADATA_STATE))])


def test_fixed_values_come_first_whatever_was_accepted_in_their_slots():
    far = seed("far", 5, tail=SeedTail(CLUSTER, "", 1, 11, fixed=(b"6", b"7", b"8")))
    merged = merge([seed(tail=SeedTail(CLUSTER, "", 2, 12, accepted=RUNS)), far])
    assert (merged.newest, merged.values) == (far, (b"6", b"7", b"8", b"two"))
    assert merged.last_slot == 8


def test_a_majority_is_not_needed_of_an_era_that_ended_among_the_fixed_values():
    now, coming = (
        Era(number, first, 1, (Seat(voter, 10 + voter),))
        for number, first, voter in ((0, 1, 1), (1, 9, 2))
    )
    base = msgspec.structs.replace(holding(b""), eras=Eras(now, coming))
    assert merge([Seed("", base, SeedTail(CLUSTER, "", 2, 12, fixed=(b"8", b"9")))]).is_whole


def test_the_slot_of_the_clock_rises_each_hour_unless_the_clock_is_absurd():
    start_s = datetime(2026, 1, 1, tzinfo=UTC).timestamp()
    slots = [slot_of_clock(start_s + 3600 * hours) for hours in (-1, 0.5, 1, 2**20 - 1, 2**20)]
    assert slots == [0, LIFE_SLOTS * 3 // 2, 2 * LIFE_SLOTS, 2**52, 0]
    merged = merge([decode_seed("a", snapshot())])
    assert [merged.at(slot).first_slot for slot in slots[:2]] == [LIFE_SLOTS, slots[1]]
