"""A voter's replica: restoring a snapshot, and logging the exceptions of a user's machine."""

from __future__ import annotations

import pytest

from trex_paxos.core.chain import FixedRun, chain_run, chain_start
from trex_paxos.core.machine import GuardedMachine, QueryFailed
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.messages import Ballot, Genesis, Kind, OutcomeStatus, Value, encode_value
from trex_paxos.voters.server.replica import Replica

CLUSTER = bytes(range(1, 17))
BALLOT = Ballot(0, 1, 1)
GENESIS = Genesis((1, 2, 3), (7, 8, 9))
OPEN = Value(Kind.OPEN, BALLOT)


def put(session: int, sequence: int, text: str) -> Value:
    command = encode_command(ConfigPut("k", text))
    return Value(Kind.COMMAND, BALLOT, 0, session, sequence, 1, command)


def applied(replica: Replica, *values: Value) -> list[object]:
    """What is told of each slot, when these are fixed next."""
    encoded = tuple(map(encode_value, values))
    first = replica.applied + 1
    run = FixedRun(first, replica.chain, encoded, chain_run(replica.chain, first, encoded))
    return [told for _, _, told in replica.apply(run)]


def new() -> Replica:
    return Replica(MetadataMachine(), chain_start(CLUSTER))


def test_a_replica_put_back_to_a_snapshot_is_at_its_slot_with_all_sessions() -> None:
    one, other = new(), new()
    first = applied(one, OPEN, put(1, 1, "a"), put(1, 2, "b"))[1]
    applied(other, OPEN, OPEN)
    data = b"".join(one.capture().encode())
    other.restore(decode_snapshot(data))
    assert (other.applied, other.chain) == (one.applied, one.chain)
    assert b"".join(other.capture().encode()) == data
    for replica in (one, other):
        again, third, strange = applied(replica, put(1, 1, "x"), put(1, 3, "c"), put(2, 1, "y"))
        assert again == first, "the first result, and not applied"
        assert third is not None and third.status == OutcomeStatus.APPLIED
        assert strange is not None and strange.status == OutcomeStatus.SESSION_EXPIRED
    assert b"".join(one.capture().encode()) == b"".join(other.capture().encode())


class Adder:
    """Adds numbers. Some of its results are no bytes."""

    total = 0

    def apply(self, _slot: int, command: bytes) -> bytes:
        self.total += 1
        if command == b"str":
            return "text"  # type: ignore[return-value]  # the mistake
        if command == b"array":
            return bytearray(b"1")  # type: ignore[return-value]  # looks right, and fails as well
        self.total += int(command) - 1
        return b"%d" % self.total

    def query(self, query: bytes) -> bytes:
        return self.apply(0, query)

    def snapshot(self) -> list[bytes]:
        return [b"%d" % self.total]

    def restore(self, data: bytes) -> None:
        self.total = int(data)


def test_what_a_users_machine_raises_is_logged_and_replicated_as_ever(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    now_s = 100.0
    monkeypatch.setattr("trex_paxos.voters.server.replica.time.monotonic", lambda: now_s)
    machine, bare = Adder(), GuardedMachine(Adder())
    replica = Replica(machine, chain_start(CLUSTER))
    commands = [b"40", b"x", b"str", b"array", b"2"]
    values = [Value(Kind.COMMAND, BALLOT, 0, 1, n, 1, each) for n, each in enumerate(commands, 1)]
    told = applied(replica, OPEN, *values)[1:]
    expected = [bare.apply(slot, each) for slot, each in enumerate(commands, 2)]
    assert [(each.status, each.body) for each in told] == expected  # type: ignore[attr-defined]
    assert machine.total == 42
    assert "int(command)" in caplog.text and "ValueError" in caplog.text
    assert "invalid literal for int()" not in caplog.text, "a message may quote a caller's data"
    assert "TypeError" not in caplog.text, "one in 10 s"
    now_s += 11
    with pytest.raises(QueryFailed, match="TypeError"):
        replica.query(b"str")
    assert "query must return bytes" in caplog.text and "TypeError" in caplog.text
    assert [each.trex_fields["left_out"] for each in caplog.records] == [0, 2]  # type: ignore[attr-defined]
