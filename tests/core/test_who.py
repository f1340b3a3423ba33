"""Who wrote a slot: the owner of its session, and the caller for whom a listener vouches."""

from __future__ import annotations

from itertools import pairwise

import msgspec
import pytest

from tests.core.runs import BALLOT, FIRST, NOOP, OPEN, START, Adder, run_of
from trex_paxos.core.access import NAME_CHARS_MAX, Grant
from trex_paxos.core.access.vouching import is_proven, vouched
from trex_paxos.core.metadata.commands import ConfigCas, ConfigPut, LevelRaise, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import LEADER
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.frames import decode_request, encode_body
from trex_paxos.core.wire.keys import Key, KeyRing
from trex_paxos.core.wire.messages import (
    KV_COMMAND_BYTES_MAX,
    VALUE_BYTES_MAX,
    Ballot,
    Kind,
    Submit,
    Value,
    ValueWithCaller,
    Vouched,
    decode_value,
    encode_value,
    value_caller,
    value_kind,
)

OLD, NEW = Key(1, b"o" * 32), Key(2, b"n" * 32)
RING = KeyRing((OLD,))
PORT = Grant("etcd", "writer")
PUT = encode_command(ConfigPut("k", "v"))
NOBODY = (None, None)
LONGEST = "\U0001f996" * NAME_CHARS_MAX


def raised(level):
    return Value(Kind.ENGINE, BALLOT, command=encode_command(LevelRaise(level)))


def sent(session, sequence, caller="", command=PUT, kind=Kind.COMMAND):
    fields = kind, BALLOT, 0, session, sequence, 1, command
    return ValueWithCaller(*fields, caller) if caller else Value(*fields)


def names(replica, *values):
    return [replica.who_wrote(data) for _, data, _ in replica.apply(run_of(replica, *values))]


@pytest.fixture
def replica():
    """At level 6. Ann has session 3, and the port has session 4."""
    replica = MachineReplica(MetadataMachine(), START)
    opened = names(replica, FIRST, raised(6), OPEN, Value(Kind.OPEN, BALLOT, command=b"etcd"))
    assert opened == [NOBODY, NOBODY, ("ann", None), ("etcd", None)]
    return replica


def test_the_writer_owns_the_session_whatever_becomes_of_the_command(replica):
    rejected = encode_command(ConfigCas("k", "w", 1))
    cases = (
        (sent(3, 1), ("ann", None)),
        (sent(4, 1, "bob"), ("etcd", "bob")),
        (sent(4, 2), ("etcd", None)),
        (sent(4, 1, "bob"), ("etcd", "bob")),  # a retry
        (sent(3, 2, command=rejected), ("ann", None)),
        (sent(3, 9), ("ann", None)),  # behind a gap
        (sent(3, 3, kind=Kind.SKIP), ("ann", None)),
        (sent(4, 0, kind=Kind.CLOSE), ("etcd", None)),
    )
    assert names(replica, *(value for value, _ in cases)) == [who for _, who in cases]


def test_a_session_that_is_not_open_names_nobody(replica):
    """The leader lets anybody send these, so they must not show the former owner."""
    close = sent(3, 0, kind=Kind.CLOSE)
    found = names(replica, close, close, sent(3, 1, "bob"), sent(99, 1))
    assert found == [("ann", None), NOBODY, NOBODY, NOBODY]


def test_the_leaders_own_slots_name_nobody(replica):
    own = Value(Kind.OPEN, BALLOT, command=LEADER)
    expiries = sent(5, 0, kind=Kind.ENGINE), sent(3, 0, kind=Kind.ENGINE)
    assert names(replica, own, *expiries, NOOP) == [NOBODY] * 4


def test_names_begin_at_level_6_also_in_an_older_session():
    replica = MachineReplica(MetadataMachine(), START)
    found = names(replica, FIRST, OPEN, raised(5), sent(2, 1), raised(6), sent(2, 2))
    assert found == [NOBODY] * 5 + [("ann", None)]
    assert names(MachineReplica(Adder(), START), FIRST, OPEN) == [NOBODY] * 2


def test_a_replica_that_starts_from_a_snapshot_knows_the_writers(replica):
    later = MachineReplica(MetadataMachine(), START)
    later.restore(decode_snapshot(b"".join(replica.capture().encode())))
    assert names(later, sent(4, 1, "bob")) == [("etcd", "bob")]


def test_a_value_without_a_caller_has_the_bytes_of_earlier_releases():
    plain = encode_value(sent(3, 1, command=b"c"))
    assert plain == bytes.fromhex("97 01 93000101 00 03 01 01 c40163")
    named = encode_value(sent(3, 1, "bob", b"c"))
    assert (value_caller(plain), value_caller(named)) == (None, "bob")
    assert decode_value(named) == decode_value(plain) and value_kind(named) == Kind.COMMAND


def test_the_largest_value_has_room_for_the_longest_name():
    most = (1 << 63) - 1
    numbers = Ballot(most, most, most), most, most, most, most
    value = ValueWithCaller(Kind.COMMAND, *numbers, bytes(KV_COMMAND_BYTES_MAX), LONGEST)
    assert len(encode_value(value)) <= VALUE_BYTES_MAX


def test_a_request_of_an_older_client_has_no_caller():
    older = msgspec.msgpack.encode([80, 1, Kind.COMMAND, 3, 1, 1, PUT])
    assert decode_request(older) == Submit(1, Kind.COMMAND, 3, 1, 1, PUT, None)
    named = Submit(1, Kind.COMMAND, 3, 1, 1, PUT, vouched(RING, PORT, "bob"))
    assert decode_request(encode_body(named)) == named


def test_a_proof_holds_for_one_caller_one_writer_and_one_key():
    bob = vouched(RING, PORT, "bob")
    assert bob.name == "bob" and is_proven(RING, PORT, bob)
    assert not is_proven(RING, PORT, Vouched("eve", bob.proof))
    assert not is_proven(RING, Grant("other", "writer"), bob)
    assert not is_proven(RING, Grant("etcdb", "writer"), Vouched("ob", bob.proof))
    assert not is_proven(KeyRing((NEW,)), PORT, bob)
    assert not is_proven(RING, PORT, Vouched("bob", b""))
    assert not is_proven(None, PORT, bob) and vouched(None, PORT, "bob") is None


def test_a_proof_holds_while_a_step_of_a_rotation_has_reached_only_one_side():
    steps = [RING, KeyRing((OLD, NEW)), KeyRing((NEW, OLD)), KeyRing((NEW,))]
    for before, after in pairwise(steps):
        assert is_proven(before, PORT, vouched(after, PORT, "bob"))
        assert is_proven(after, PORT, vouched(before, PORT, "bob"))


def test_a_writer_that_follows_cannot_name_a_caller():
    node = Grant("cache-7", "writer", follows=True)
    assert not is_proven(RING, node, vouched(RING, node, "bob"))


@pytest.mark.parametrize("name", ["", "a\nb", "\x1b[2J", LONGEST + "x"])
def test_a_caller_has_a_name_that_a_certificate_could_have(name):
    assert not is_proven(RING, PORT, vouched(RING, PORT, name))
    assert is_proven(RING, PORT, vouched(RING, PORT, LONGEST))
