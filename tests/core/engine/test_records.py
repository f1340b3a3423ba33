"""P2: the storage is a bounded list of opaque records, and damage is refused by name."""

from itertools import combinations, product
from random import Random

import pytest
from msgspec.structs import replace

from tests.core.engine.group import CLUSTER, MIB, Group, Tape, damaged, envelope, serving
from trex_paxos.core.engine.records import framed, read_records
from trex_paxos.core.wire.frames import encode_body
from trex_paxos.core.wire.messages import (
    Accepted,
    Promise,
    Refused,
)
from trex_paxos.engine import RECORD_BYTES_MAX, Engine, EngineStorageError, first_records

REPLACEMENT = 3
"""The records of a small replacement: the head, the snapshot and the votes."""


@pytest.fixture(scope="module")
def records():
    group = serving(1)
    for command in (b"a", b"b", b"c"):
        group.submit(1, command)
    return group.disks[1]


def refused(records, words):
    with pytest.raises(EngineStorageError, match=words) as caught:
        Engine(Tape(), records)
    assert "joining=True" in str(caught.value)


def test_no_records_is_never_a_new_voter():
    refused([], "has no records.*first_records")
    assert Engine(Tape(), first_records(CLUSTER, voter=2, voters=[2, 1])).status().voters == (1, 2)


def test_every_lost_end_starts_but_no_part_of_a_replacement(records):
    for count in range(1, REPLACEMENT):
        refused(records[:count], "replacement is incomplete")
    states = []
    for count in range(REPLACEMENT, len(records) + 1):
        group = Group(1)
        group.disks[1] = records[:count]
        group.start(1)
        states.append(group.read(1))
    assert states == [b""] * (len(states) - 3) + [b"a", b"ab", b"abc"]


def test_every_gap_swap_and_repeat_is_named(records):
    positions = range(len(records))
    for low, high in combinations(positions, 2):
        refused(records[:low] + records[high:], f"gap, because record {low} is missing")
        swapped = list(records)
        swapped[low], swapped[high] = records[high], records[low]
        refused(swapped, f"wrong order, with record {high} before {low}")
    for source, at in product(positions, range(len(records) + 1)):
        words = f"record {source} is repeated" if at >= source else "wrong order"
        refused([*records[:at], records[source], *records[at:]], words)


def test_every_changed_byte_and_every_torn_record_is_refused(records):
    for position, record in enumerate(records):
        for at in range(len(record)):
            changed = record[:at] + bytes([record[at] ^ 1]) + record[at + 1 :]
            for bad in (changed, record[:at]):
                words = f"ecord {position} (is damaged|has an unknown version)"
                refused([*records[:position], bad, *records[position + 1 :]], words)


@pytest.mark.parametrize("seed", range(3))
def test_random_damage_is_refused(records, seed):
    random = Random(seed)
    for _ in range(300):
        bad = list(records)
        at = random.randrange(len(bad))
        bad[at] = damaged(bad[at], random)
        refused(bad, "damaged")


def test_each_kind_of_foreign_record_is_refused(records):
    def followed_by(writer, generation=1):
        return records + framed(writer, generation, len(records), [encode_body([])])

    me = read_records(records).writer
    Engine(Tape(), followed_by(me))
    refused(followed_by(me, generation=2), "does not belong with record 0")
    for other in ({"cluster_id": bytes(16)}, {"sender": 2}, {"incarnation": 9}, {"boot": 9}):
        refused(followed_by(replace(me, **other)), "does not belong with record 0")
    refused([*records, envelope(1, 1)], r"damaged \(channel\)")


def test_records_with_a_right_checksum_must_still_make_sense(records):
    me = read_records(records).writer
    unknown = framed(me, 1, len(records), [encode_body([[99]])])
    refused(records + unknown, "unknown version.*install that version")
    refused([records[0], *framed(me, 1, 1, [b"no snapshot"]), *records[2:]], "contradict")


@pytest.mark.parametrize(
    ("voter", "voters", "joining", "words"),
    [
        (0, [1], True, "from 1 to 65535"),
        (1, [1, 65536], False, "from 1 to 65535"),
        (True, [1], False, "must be an int"),
        (1, "1", False, "must be an int"),
        (1, [1, 1], False, "only once"),
        (1, [], False, "1 to 7 voters"),
        (1, range(1, 9), False, "1 to 7 voters"),
        (1, [1], True, "List them in `voters`"),
        (2, [1], False, "pass joining=True"),
    ],
)
def test_first_records_refuses_ids_that_do_not_fit(voter, voters, joining, words):
    with pytest.raises(ValueError, match=words):
        first_records(CLUSTER, voter=voter, voters=voters, joining=joining)


def test_each_first_records_is_a_new_identity():
    made = [first_records(CLUSTER, voter=1, voters=[1]) for _ in range(20)]
    assert len({read_records(each).writer.incarnation for each in made}) == 20
    with pytest.raises(TypeError, match=r"uuid\.UUID, not str"):
        first_records(str(CLUSTER), voter=1, voters=[1])


def test_a_replacement_keeps_accepted_values():
    group = serving()
    group.paused = {3}
    group.submit(1, b"a")
    group.paused = {1}
    for _ in range(2):
        group.start(2)
        group.settle()
    assert group.machines[2].data == b"", "voter 2 does not know of the commit"
    assert group.read(3) == b"a"


def test_a_replacement_keeps_the_promise():
    group = serving()
    group.hold(Promise)
    group.paused = {1}
    sender, _, promise = group.until(lambda: group.sent[Promise])[0]
    group.paused = {1, 2, 3} - {sender}
    for _ in range(2):
        group.start(sender)
        group.settle()
    group.paused.remove(1)
    group.sent.clear()
    group[1].submit(b"a")
    group.settle()
    assert not group.sent[Accepted]
    assert group.sent[Refused][0][2].promised == promise.ballot


def test_a_restart_with_a_used_machine_applies_nothing_twice(records):
    machine = Tape()
    for _ in range(2):
        Engine(machine, map(memoryview, records))
        assert machine.data == b"ab"


def test_snapshots_bound_the_storage():
    group = serving(1)
    for _ in range(10):
        group.submit(1, b"a".ljust(MIB))
        group.tick()
        assert sum(map(len, group.disks[1])) < 4 * MIB
        assert max(map(len, group.disks[1])) <= RECORD_BYTES_MAX
    group.start(1)
    assert group.read(1) == b"a" * 10


def test_commands_during_a_snapshot_of_several_ticks_are_kept():
    group = serving(1)
    for _ in range(3):
        group.submit(1, b"a" * MIB)
    head = group.disks[1][0]
    group.tick()
    group.submit(1, b"b" * MIB)
    group.submit(1, b"c" * MIB)
    assert group.disks[1][0] == head
    group.tick()
    assert group.disks[1][0] != head
    assert max(map(len, group.disks[1])) <= RECORD_BYTES_MAX
    group.start(1)
    assert group.read(1)[::MIB] == b"aaabc"


def test_a_failed_snapshot_is_reported_and_tried_again():
    group = serving(1)
    group.machines[1].snapshot = lambda: 1 / 0
    group.snapshot()
    assert group[1].status().snapshot_error == "ZeroDivisionError: division by zero"
    assert group.submit(1, b"a") == b"1"
    del group.machines[1].snapshot
    group.until(lambda: not group[1].status().snapshot_error)
    assert sum(map(len, group.disks[1])) < MIB
