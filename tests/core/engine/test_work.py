"""P1: all work may be done at once. P7: fatal errors are final."""

import subprocess
import sys

import pytest
from msgspec.structs import replace

from tests.core.engine.group import MIB, Group, Tape, serving
from trex_paxos.core.engine import store
from trex_paxos.core.paxos import vote_gate
from trex_paxos.core.wire.messages import NO_BALLOT, Accept, Accepted, Promise
from trex_paxos.engine import Engine, EngineFailedError, EngineStorageError, EngineWork

NOTHING = EngineWork([], [], [])


def assert_every_call_raises(engine, words):
    for call in (
        engine.tick,
        engine.take_work,
        engine.status,
        engine.hand_over,
        lambda: engine.leader,
        lambda: engine.receive(b""),
        lambda: engine.submit(b""),
        lambda: engine.query(b""),
        lambda: engine.give_up(1),
        lambda: engine.stored(0),
        lambda: engine.change_voters(add=[4]),
    ):
        with pytest.raises(EngineFailedError, match=words):
            call()


def test_a_start_replaces_all_records_and_is_silent_until_then():
    group = serving()
    group.slow = {2}
    group.start(2)
    request = group[2].submit(b"a")
    group.tick(60)
    assert [write.replaces for write in group.writes[2]] == [True]
    assert {sender for sent in group.sent.values() for sender, _, _ in sent} == {1, 3}
    assert "is waiting for its storage" in group[2].status().why_no_leader
    group.slow.clear()
    assert group.result(2, request) == b"1"


@pytest.mark.parametrize("slow", [(1, 2), (1, 3), (2, 3), (1, 2, 3)])
def test_no_vote_and_no_answer_comes_before_the_disk(slow):
    group = serving()
    group.slow = set(slow)
    request = group[1].submit(b"a")
    group.tick(10)
    assert {to for _, to, _ in group.sent[Accept]} == {2, 3}, "the leader sends while it syncs"
    assert not {sender for sender, _, _ in group.sent[Accepted]} & group.slow
    assert request not in group.answers[1]
    assert all(len(group.writes[voter]) == 1 for voter in slow)
    group.slow.clear()
    assert group.result(1, request) == b"1"


def test_no_promise_comes_before_the_disk():
    group = serving()
    group.paused, group.slow = {1}, {2, 3}
    group.tick(120)
    assert not group.sent[Promise]
    group.slow.clear()
    assert group.submit(2, b"a") == b"1"
    assert group.sent[Promise]


def test_only_a_write_that_was_given_out_can_be_stored():
    engine = Group()[1]
    (write,) = engine.take_work().writes
    for number in (0, write.number + 1):
        with pytest.raises(ValueError, match="not issued a write with the number"):
            engine.stored(number)
    engine.stored(write.number)
    engine.stored(write.number)
    assert engine.take_work() == NOTHING


def test_a_report_for_an_earlier_start_is_refused():
    (early,) = Group()[1].take_work().writes
    engine = Engine(Tape(), early.records)
    engine.take_work()
    with pytest.raises(ValueError, match="not issued a write with the number"):
        engine.stored(early.number)


@pytest.mark.parametrize(("limit", "value"), [("UNWRITTEN_MAX", 8), ("UNWRITTEN_BYTES_MAX", MIB)])
def test_a_voter_with_a_hanging_disk_collects_no_more(monkeypatch, limit, value):
    group = serving()
    monkeypatch.setattr(store, limit, value)
    group.slow = {3}
    for _ in range(12):
        group.submit(1, b"a".ljust(MIB // 8))
        group.tick(4)  # the answer to a heartbeat opens the window
    assert len(group.machines[3].data) <= 8
    assert "is waiting for its storage" in group[3].status().why_no_leader
    group.slow.clear()
    assert group.read(3) == b"a" * 12


def test_a_halted_engine_marks_its_records_and_the_advice_replaces_it():
    group = serving()
    backup = group.disks[3]
    for _ in range(2):
        group.start(3)
        group.submit(3, b"")
    group.submit(1, b"a")
    group.disks[3] = backup  # against the caller's duties
    group.start(3)
    group.settle()
    group.slow = {3}
    group.until(lambda: "has halted" in group[3].status().why_no_leader)
    assert group[3].leader is None
    group[3].tick()
    assert group[3].take_work() == NOTHING
    group.slow.clear()
    with pytest.raises(EngineFailedError, match="joining=True"):
        group.tick()
    assert_every_call_raises(group[3], "has halted")
    with pytest.raises(EngineStorageError, match=r"must never start again.*joining=True"):
        group.start(3)
    group.format(3, joining=True)
    group.change(3, add=[3])
    assert group.submit(3, b"b") == b"2"


def test_a_step_that_breaks_an_invariant_is_fatal(monkeypatch):
    engine = serving()[2]
    step = vote_gate.step

    def forgetful(*args):
        state, effects = step(*args)
        return replace(state, promised=NO_BALLOT), effects

    with monkeypatch.context() as patch:
        patch.setattr(vote_gate, "step", forgetful)
        with pytest.raises(EngineFailedError):
            engine.tick()
    assert_every_call_raises(engine, "InvariantViolation")


@pytest.mark.parametrize(
    ("raised", "seen"), [(MemoryError, EngineFailedError), (SystemExit, SystemExit)]
)
def test_a_half_done_step_is_fatal_and_a_new_start_goes_on(raised, seen):
    def apply(*_):
        raise raised

    group = serving(1)
    group.machines[1].apply = apply
    with pytest.raises(seen):
        group.submit(1, b"a")
    assert_every_call_raises(group[1], raised.__name__)
    group.start(1)
    assert group.read(1) == b"a"


def test_a_machine_that_calls_its_engine_gets_no_result_of_its_own():
    group = serving(1)
    group.machines[1].apply = lambda *_: group[1].tick()
    request = group[1].submit(b"a")
    with pytest.raises(EngineFailedError):
        group.settle()
    assert request not in group.answers[1]
    assert_every_call_raises(group[1], "never from its state machine")


def test_a_wrong_argument_is_not_fatal():
    group = serving(1)
    engine = group[1]
    for call in (engine.submit, engine.query, engine.receive, lambda bad: Engine(Tape(), [bad])):
        for bad in ("text", 3, None):
            with pytest.raises(TypeError, match="must be bytes"):
                call(bad)
    with pytest.raises(ValueError, match="at least one voter"):
        engine.change_voters()
    with pytest.raises(ValueError, match="from 1 to 65535"):
        engine.hand_over(0)
    command = bytearray(b"a")
    request = engine.submit(command)
    command += b"changed later"
    assert group.result(1, request) == b"1"


def test_the_import_loads_no_library_for_networks_cryptography_or_sql():
    program = "import sys; from trex_paxos.engine import Engine; print(*sys.modules)"
    names = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    loaded = {name.partition(".")[0] for name in names if not name.startswith("_")}
    assert not loaded & {"socket", "ssl", "asyncio", "http", "sqlite3"}
    allowed = {"trex_paxos", "msgspec", "typing_extensions", "sitecustomize"}
    assert loaded - sys.stdlib_module_names <= allowed
