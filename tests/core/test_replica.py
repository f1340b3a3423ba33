"""Applying the log to any machine: results, voters, snapshots and failures of a user's machine."""

from __future__ import annotations

import msgspec
import pytest

from tests.core.runs import (
    BALLOT,
    FIRST,
    GENESIS,
    NOOP,
    OPEN,
    START,
    Adder,
    command,
    outcomes,
    run_of,
)
from trex_paxos.core.eras import ERA_SLOTS, eras_after, first_eras
from trex_paxos.core.machine import QueryFailed, TooOld
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.replica import MachineReplica
from trex_paxos.core.sessions import NO_SESSIONS, Delivered
from trex_paxos.core.snapshot import NOT_FORMED, decode_snapshot
from trex_paxos.core.wire.messages import (
    EraChange,
    Kind,
    OutcomeStatus,
    Seat,
    Value,
)

CHANGE = Value(Kind.ERA, BALLOT, command=msgspec.msgpack.encode(EraChange(0, (Seat(4, 10),))))


class LeveledAdder(Adder):
    level = level_known = 1

    def level_command(self, _level):
        return b"newer"


def snapshot_of(replica):
    return b"".join(replica.capture().encode())


def test_each_slot_is_yielded_when_the_replica_is_exactly_at_it():
    replica = MachineReplica(Adder(), START)
    values = (FIRST, OPEN, command(1, b"40"), command(2, b"2"))
    run = run_of(replica, *values)
    seen = [
        (slot, data, replica.applied, replica.chain, replica.value, replica.machine.total)
        for slot, data, _ in replica.apply(run)
    ]
    slots = (1, 2, 3, 4)
    totals = (0, 0, 40, 42)
    assert seen == list(zip(slots, run.values, slots, run.chains, values, totals, strict=True))
    assert (replica.genesis, replica.eras, replica.level_first) == (GENESIS, first_eras(GENESIS), 2)
    assert replica.query(b"total") == b"42"
    assert type(replica.query(b"total")) is bytes
    assert not replica.why_not_owner(2, b"ann")
    assert replica.why_not_owner(2, b"bob")


@pytest.mark.parametrize("first", [1, 3])
def test_a_gap_or_a_repeated_slot_is_refused(first):
    replica = MachineReplica(Adder(), START)
    outcomes(replica, FIRST)
    with pytest.raises(AssertionError, match="without a gap"):
        next(replica.apply(run_of(replica, NOOP, first=first)))


def test_the_voters_change_at_the_first_slot_of_their_era():
    replica = MachineReplica(Adder(), START)
    run = run_of(replica, FIRST, CHANGE, *[NOOP] * ERA_SLOTS)
    voters = [replica.eras.now.voters for _ in replica.apply(run)]
    assert voters == [(1, 2, 3)] * ERA_SLOTS + [(4,)] * 2
    assert replica.eras == eras_after(None, GENESIS, 1, run.values)


@pytest.mark.parametrize(
    ("machine", "data"), [(Adder, b"5"), (MetadataMachine, encode_command(ConfigPut("k", "v")))]
)
def test_a_restored_replica_continues_like_the_original(machine, data):
    one, other = MachineReplica(machine(), START), MachineReplica(machine(), START)
    first = outcomes(one, FIRST, OPEN, command(1, data), CHANGE)[2]
    other.restore(decode_snapshot(snapshot_of(one)))
    assert (other.applied, other.chain, other.genesis) == (4, one.chain, GENESIS)
    assert other.eras == one.eras
    assert snapshot_of(other) == snapshot_of(one)
    more = (command(1, data), command(2, data))
    again, second = outcomes(other, *more)
    assert again == first, "a repeated command gets its first result"
    assert outcomes(one, *more) == [again, second]
    assert snapshot_of(other) == snapshot_of(one)


def test_a_replica_resumed_before_genesis_learns_it_from_the_log():
    machine = Adder()
    machine.total = 40
    replica = MachineReplica(machine, START)
    replica.resume(9, bytes(32), NOT_FORMED, NO_SESSIONS, None)
    assert replica.capture().genesis == NOT_FORMED
    outcomes(replica, NOOP)
    assert (replica.genesis, replica.eras) == (None, None)
    outcomes(replica, FIRST, OPEN, command(1, b"x", 12), command(2, b"2", 12))
    assert (replica.genesis, replica.applied, machine.total) == (GENESIS, 14, 42)


def test_failures_of_a_users_machine_are_undone_and_reported():
    errors = []
    replica = MachineReplica(
        Adder(), START, lambda method, slot, error: errors.append((method, slot, type(error)))
    )
    assert outcomes(replica, FIRST, OPEN, command(1, b"x"), command(2, b"array"))[2:] == [
        Delivered(3, OutcomeStatus.FAILED, b"ValueError"),
        Delivered(4, OutcomeStatus.FAILED, b"TypeError"),
    ]
    assert replica.machine.total == 0
    with pytest.raises(QueryFailed, match="TypeError"):
        replica.query(b"text")
    assert errors == [("apply", 3, ValueError), ("apply", 4, TypeError), ("query", 0, TypeError)]


def test_a_clients_command_of_a_newer_level_fails():
    replica = MachineReplica(LeveledAdder(), START)
    failed = outcomes(replica, FIRST, OPEN, command(1, b"newer"))[2]
    assert failed == Delivered(3, OutcomeStatus.FAILED, b"LevelNotReached")


@pytest.mark.parametrize(
    ("machine", "value"),
    [(LeveledAdder, Value(Kind.ENGINE, BALLOT, command=b"newer")), (Adder, command(2, b"newer"))],
)
def test_too_old_stops_the_replica_before_that_slot(machine, value):
    replica = MachineReplica(machine(), START)
    run = run_of(replica, FIRST, OPEN, command(1, b"7"), value, NOOP)
    with pytest.raises(TooOld):
        list(replica.apply(run))
    assert (replica.applied, replica.chain, replica.machine.total) == (3, run.chains[2], 7)


@pytest.mark.parametrize(("undo", "total"), [(False, 1), (True, 0), (None, 0), ([], 0)])
def test_only_a_machine_that_says_so_keeps_what_a_failed_command_changed(undo, total):
    replica = MachineReplica(type("Own", (Adder,), {"undo": undo})(), START)
    *_, failed = outcomes(replica, FIRST, OPEN, command(1, b"no number"))
    assert (failed.status, replica.machine.total) == (OutcomeStatus.FAILED, total)


def _yielded(self):
    yield b"%d" % self.total


class _Captured:
    def __init__(self, machine):
        self.total, self.reads = machine.total, machine.reads

    def __iter__(self):
        self.reads.append(self.total)
        return _yielded(self)


@pytest.mark.parametrize("snapshot", [_yielded, lambda self: map(bytes, _yielded(self))])
def test_a_snapshot_that_is_an_iterator_does_not_see_later_commands(snapshot):
    replica = MachineReplica(type("Own", (Adder,), {"snapshot": snapshot})(), START)
    outcomes(replica, FIRST, OPEN, command(1, b"1000"))
    capture = replica.capture()
    outcomes(replica, command(2, b"34"))
    assert decode_snapshot(b"".join(capture.encode())).machine == b"1000"


def test_any_other_snapshot_is_read_later():
    own = {"snapshot": lambda self: _Captured(self), "reads": [], "undo": False}  # noqa: PLW0108
    replica = MachineReplica(type("Own", (Adder,), own)(), START)
    capture = replica.capture()
    assert own["reads"] == []
    assert decode_snapshot(b"".join(capture.encode())).machine == b"0"


def test_a_service_gets_the_time_of_its_slot():
    replica = MachineReplica(MetadataMachine(), START)
    outcomes(replica, Value(Kind.NOOP, BALLOT, 77))
    assert replica.machine.slot_time_ms() == 77
