"""The fast paths for applying a log agree with the reference functions, also at every limit."""

from __future__ import annotations

import itertools
import random

import msgspec
import pytest
from msgspec.structs import replace

from tests.core.metadata.applied import log_of
from tests.core.metadata.checks import check
from tests.core.metadata.test_kv_model import exactly
from trex_paxos.core import sessions, sessions_fastpath
from trex_paxos.core.metadata import commands, encoding, ordered, state, transitions
from trex_paxos.core.metadata.commands import (
    BytesPut,
    ConfigDelete,
    ConfigPut,
    KeyPut,
    LeaseGrant,
    LeaseRevoke,
    encode_command,
)
from trex_paxos.core.metadata.kv.commands import KvDelete, KvPut
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.paxos import algorithm
from trex_paxos.core.sessions import NO_SESSIONS, deliver, next_sequence, why_not_owner
from trex_paxos.core.sessions_fastpath import Delivery
from trex_paxos.core.wire.messages import NO_BALLOT, Kind, Value, decode_values, encode_value


class Both:
    """The definition and the quick way, given the same slots."""

    def __init__(self):
        self.slot, self.expected, self.wanted, self.applied = 0, NO_SESSIONS, [], []
        self.quick = Delivery(NO_SESSIONS, lambda *given: self.echo(self.applied, *given))

    @staticmethod
    def echo(applied, slot, command):
        applied.append(slot)
        return slot % 2, command

    def fix(self, kind, session=0, ahead=0, unanswered=0, command=b""):
        self.slot += 1
        due = next_sequence(self.expected, session)
        value = Value(kind, NO_BALLOT, 0, session, due + ahead, due + unanswered, command)
        self.expected, result = deliver(
            self.expected, self.slot, value, lambda *given: self.echo(self.wanted, *given)
        )
        assert self.quick.deliver(self.slot, value) == result
        assert self.applied == self.wanted
        assert self.quick.why_not_owner(session, b"a") == why_not_owner(
            self.expected, session, b"a"
        )


def test_every_short_history_of_one_session():
    steps = list(itertools.product((Kind.COMMAND, Kind.SKIP), (-1, 0, 1), (-2, -1, 0, 1)))
    for history in itertools.product(steps, repeat=3):
        both = Both()
        both.fix(Kind.OPEN)
        for kind, ahead, unanswered in history:
            both.fix(kind, 1, ahead, unanswered, b"x")
        assert both.quick.sessions == both.expected, history


@pytest.mark.parametrize(
    ("limit", "most"),
    [
        ("SESSION_RESULTS_MAX", 3),
        ("SESSION_RESULT_BYTES_MAX", 12),
        ("OWNER_RESULTS_MAX", 6),
        ("OWNER_RESULT_BYTES_MAX", 24),
    ],
)
def test_sessions_at_a_limit(monkeypatch, limit, most):
    monkeypatch.setattr(sessions, limit, most)
    monkeypatch.setattr(sessions_fastpath, "SESSION_RESULTS_MAX", sessions.SESSION_RESULTS_MAX)
    monkeypatch.setattr(sessions, "SESSIONS_MAX", 4)
    kinds = (Kind.COMMAND,) * 40 + (Kind.SKIP, Kind.CLOSE, Kind.NOOP, Kind.ENGINE)
    for seed in range(20):
        draw, both, seen = random.Random(seed), Both(), []
        for _ in range(300):
            if not both.expected.open or draw.random() < 0.04:
                both.fix(Kind.OPEN, command=draw.choice((b"a", b"b")))
            session, ahead = (
                draw.choice(sorted(both.expected.open)),
                draw.choice((0,) * 20 + (-2, 1)),
            )
            both.fix(
                draw.choice(kinds), session, ahead, draw.randint(-9, 1), bytes(draw.randrange(8))
            )
            if draw.random() < 0.1:
                seen.append((both.quick.sessions, both.expected))
        assert all(quick == expected for quick, expected in seen), seed


@pytest.mark.parametrize(
    ("limit", "most"),
    [
        ("CONFIG_KEYS_MAX", 5),
        ("STATE_BYTES_MAX", 500),
        ("CONFIG_VALUE_BYTES_MAX", 5),
        ("KEY_BYTES_MAX", 3),
    ],
)
def test_metadata_at_a_limit(monkeypatch, limit, most):
    monkeypatch.setattr(commands, limit, most)
    monkeypatch.setattr("trex_paxos.core.metadata.machine.WRITTEN_MAX", 4)
    keys = ["", "ring/replication_factor", "trex/bytes/ff", "é", "éa", "éé", *"abcdefg"]
    for seed in range(20):
        draw, expected, seen = random.Random(seed), replace(state.EMPTY, level=3 + seed % 2), []
        machine = MetadataMachine(expected)
        for slot in range(1, 300):
            key, value = draw.choice(keys), draw.choice("2é") * draw.randrange(8)
            put, lease = encode_command(ConfigPut(key, value)), min(expected.leases, default=1)
            others = (
                ConfigDelete(key),
                KeyPut(key, value, lease),
                BytesPut(key, b"\xff", 0),
                LeaseGrant(1000),
                LeaseRevoke(lease),
                KvPut(key.encode(), value.encode(), draw.choice((0, lease))),
                KvDelete(key.encode()),
                commands.LevelRaise(4 if slot > 150 else 3),
            )
            long_form = put[:4] + b"\xd9\x01a\xa0"
            command = draw.choice((*[put] * 20, put[:-1], long_form, *map(encode_command, others)))
            expected, result, changes = transitions.apply(expected, slot, command)
            assert (machine.apply(slot, command), machine.changes) == (result, changes)
            assert exactly(machine.changes) == exactly(changes)
            assert machine.leases == expected.leases and len(machine._written) <= 4
            if draw.random() < 0.1:
                seen.append((machine.snapshot(), machine.state, expected))
        for snapshot, held, expected in seen:
            assert list(snapshot) == list(encoding.state_chunks(expected)), seed
            check(held)


@pytest.mark.parametrize(
    ("command", "is_done"),
    [
        (encode_command(ConfigPut("a", "b"))[:-1], False),
        (encode_command(ConfigPut("", "b")), False),
        (encode_command(ConfigPut("new", "b" * 1000)), False),
        (encode_command(ConfigPut("leased", "b")), True),
        (encode_command(ConfigPut("bytes", "b")), True),
    ],
    ids=["cut off", "empty key", "state too large", "key on a lease", "binary value"],
)
def test_a_put_that_cannot_be_buffered_is_applied_as_usual(monkeypatch, command, is_done):
    log = log_of(LeaseGrant(1000), KeyPut("leased", "a", 2), BytesPut("bytes", b"\xff", 0))
    monkeypatch.setattr(commands, "STATE_BYTES_MAX", log.state.row_bytes + 1000)
    machine, slot = MetadataMachine(log.state), log.state.slot + 1
    expected, result, changes = transitions.apply(log.state, slot, command)
    assert isinstance(commands.decode_result(result), commands.Done) == is_done
    assert machine.apply(slot, command) == result
    assert (machine.state, exactly(machine.changes)) == (expected, exactly(changes))


def test_leases_and_members_are_read_without_merging_the_buffered_writes():
    log = log_of(LeaseGrant(1000), commands.MemberJoin("m"))
    machine = MetadataMachine(log.state)
    machine.apply(log.state.slot + 1, encode_command(ConfigPut("a", "b")))
    assert (list(machine.leases), list(machine.members)) == ([2], ["m"])
    assert list(machine._written) == ["a"]


def test_a_restore_forgets_what_was_collected():
    machine = MetadataMachine()
    empty = b"".join(machine.snapshot())
    machine.apply(1, encode_command(ConfigPut("a", "b")))
    machine.restore(empty)
    assert b"".join(machine.snapshot()) == empty


def test_every_merge_of_two_small_sequences(monkeypatch):
    monkeypatch.setattr(ordered, "CHUNK_MAX", 3)
    monkeypatch.setattr(ordered, "CHUNK_FILL", 2)
    for is_new in itertools.product((False, True), repeat=9):
        old = [item for item in range(9) if not is_new[item]]
        before = ordered.Ordered.of(old)
        after = before.merged([item for item in range(9) if is_new[item]])
        assert (list(after), len(after), list(before)) == (list(range(9)), 9, old)
        assert all(0 < len(chunk) <= 3 for chunk in after.chunks)


def test_every_short_run_is_clipped_at_its_limits(monkeypatch):
    monkeypatch.setattr(algorithm, "RUN_SLOTS_MAX", 3)
    assert algorithm.clip((), 3) == ()
    for sizes in itertools.product(range(5), repeat=4):
        values = tuple(map(bytes, sizes))
        longest = max(count for count in (1, 2, 3) if count == 1 or sum(sizes[:count]) <= 3)
        assert algorithm.clip(values, 3) == values[:longest]


def test_values_before_a_damaged_one_are_decoded():
    value = Value(Kind.NOOP, NO_BALLOT, 5)
    decoded = decode_values([encode_value(value), b"\xc1"])
    assert next(decoded) == value
    with pytest.raises(msgspec.DecodeError):
        next(decoded)
