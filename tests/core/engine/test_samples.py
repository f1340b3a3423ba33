"""Records and messages of the first version, which all later ones must open.

Never write a sample again. Add one for each new message or format.
"""

import json
from pathlib import Path
from typing import get_args

import msgspec
import pytest

from tests.core.engine.group import Group, Tape, founded_from, opened
from tests.core.engine.test_deploys import Changed
from trex_paxos.core.engine.messages import Message
from trex_paxos.core.engine.records import read_records
from trex_paxos.engine import Engine, EngineStorageError

SAMPLES = Path(__file__).with_name("samples")
RECORDS = json.loads((SAMPLES / "records.json").read_text())
MESSAGES = json.loads((SAMPLES / "messages.json").read_text())


def records(name):
    return list(map(bytes.fromhex, RECORDS[name]))


@pytest.mark.parametrize(
    ("name", "committed", "accepted"),
    [("founder", b"", b""), ("appended", b"ab", b"c"), ("replaced", b"ab", b"c")],
)
def test_stored_records_start(name, committed, accepted):
    """The command "a" is only in a snapshot."""
    group = Group(1)
    group.disks[1] = records(name)
    group.start(1)
    assert group.machines[1].data == committed
    assert group.read(1) == committed + accepted


def test_stored_checksums_keep_their_meaning():
    """The command "a" is in the snapshot of a close. "b" and one that raises follow."""
    Engine(machine := Tape(), records("checked"))
    assert machine.data == b"ab"
    with pytest.raises(EngineStorageError, match="other results"):
        Engine(Changed(), records("checked"))


def test_stored_marks_keep_their_meaning():
    """Voter 1 has found that it differs from voter 3."""
    assert Engine(Tape(), records("marked"), strict_replay=False).status().differs_from == (3,)
    held = read_records(records("marked")).marks.held
    assert {(mark.differs, mark.own, mark.other) for mark in held} == {(True, 1, 3)}


def test_a_stored_joining_voter_does_not_vote():
    status = Engine(Tape(), records("joining")).status()
    assert (status.voter, status.is_voting) == (2, False)


def test_a_stored_halt_forbids_the_start():
    with pytest.raises(EngineStorageError, match="must never start again"):
        Engine(Tape(), records("halted"))


def test_a_stored_saved_state_founds_a_cluster():
    group = founded_from((SAMPLES / "saved_state.bin").read_bytes())
    assert group.read(1) == b"ab"
    assert group[1].status().applied > 1 << 32


def test_each_message_has_a_sample():
    assert {kind.__name__ for kind in get_args(Message)} == set(MESSAGES)


def test_stored_messages_keep_their_fields():
    for name, sample in MESSAGES.items():
        header, (message,) = opened(1, bytes.fromhex(sample["bytes"]))
        assert (header.sender, type(message).__name__) == (2, name)
        fields = {field: getattr(message, field) for field in sample["fields"]}
        assert json.loads(msgspec.json.encode(fields)) == sample["fields"]
