"""The file that names a voter's state machine, and what old data shows of its machine."""

from __future__ import annotations

import pytest

from trex_paxos.core.machine import METADATA, OWN_MACHINE, SERVICE_PREFIX
from trex_paxos.core.metadata.commands import ConfigPut, LevelRaise, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.core.snapshot import NOT_FORMED, Snapshot
from trex_paxos.core.wire.messages import NO_BALLOT, Kind, Value, encode_value
from trex_paxos.voters.storage.machine_file import (
    MACHINE_FILE,
    machine_of_log,
    machine_of_state,
    read_machine,
    write_machine,
)


def value(command, kind=Kind.COMMAND):
    return encode_value(Value(kind, NO_BALLOT, command=command))


PUT, OWN = value(encode_command(ConfigPut("a", "b"))), value(b"42")
RAISE = value(encode_command(LevelRaise(3)), Kind.ENGINE)
EMPTY = b"".join(MetadataMachine().snapshot())


def test_the_file_counts_only_for_its_own_journal(tmp_path):
    assert read_machine(tmp_path, 7) == ""
    write_machine(tmp_path, "service:Büro 1", 7)
    assert read_machine(tmp_path, 7) == read_machine(tmp_path) == "service:Büro 1"
    assert read_machine(tmp_path, 8) == ""


@pytest.mark.parametrize(("text", "name"), [(b"machine\n", OWN_MACHINE), (b"", ""), (b"\xff", "")])
def test_the_file_may_be_written_by_hand_and_a_damaged_one_names_nothing(tmp_path, text, name):
    (tmp_path / MACHINE_FILE).write_bytes(text)
    assert read_machine(tmp_path, 7) == name


@pytest.mark.parametrize(
    ("values", "name"),
    [
        ([value(b"admin", Kind.OPEN)], ""),
        ([PUT], METADATA),
        ([RAISE, OWN, OWN], METADATA),
        ([RAISE, value(b"\xc1\xff\x90")], SERVICE_PREFIX),
        ([PUT, PUT, OWN], OWN_MACHINE),
        ([*[PUT] * 20, OWN], ""),
        ([value(b"\xc1\x01own")], OWN_MACHINE),
        ([value(b"\xc1\xff\x90")], OWN_MACHINE),
        ([value(b"level 2", Kind.ENGINE)], OWN_MACHINE),
    ],
)
def test_a_log_shows_its_machine(values, name):
    assert machine_of_log(values) == name


@pytest.mark.parametrize(
    ("data", "name"),
    [(EMPTY, METADATA), (b"", OWN_MACHINE), (b"42", OWN_MACHINE), (EMPTY + b"42", OWN_MACHINE)],
)
def test_a_snapshot_shows_its_machine(data, name):
    assert machine_of_state(Snapshot(9, bytes(32), NOT_FORMED, NO_SESSIONS, data)) == name
