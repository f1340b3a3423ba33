"""P3 and P5: a command runs at most once, a query is linearizable, and an error is true."""

from itertools import permutations
from unittest.mock import Mock

import pytest

from tests.core.engine.group import MIB, Group, Tape, envelope, serving
from trex_paxos.core.engine import forwarding
from trex_paxos.core.engine.messages import AskRead, Entries, Forward, OpenSession, ReadSlot
from trex_paxos.core.engine.records import read_records
from trex_paxos.core.snapshot import decode_snapshot
from trex_paxos.core.wire.messages import Accept
from trex_paxos.engine import (
    MESSAGE_BYTES_MAX,
    Failed,
    NoQuorum,
    OutcomeUnknown,
    TooLarge,
    Unavailable,
)


@pytest.mark.parametrize("count", [1, 2, 3, 7])
def test_each_voter_serves_without_waiting_for_a_tick(count):
    group = serving(count)
    for voter in group.founders:
        assert group.answer(voter, group[voter].submit(b"a"), 1).result == b"%d" % voter
        assert group.answer(count, group[count].query(b""), 1).result == b"a" * voter


@pytest.mark.parametrize("order", list(permutations(range(3))))
def test_commands_run_once_and_in_order_however_they_arrive(order):
    group = serving()
    group.hold(Forward)
    for command in (b"a", b"b", b"c"):
        group[2].submit(command)
        group.settle()
    for index in order * 2:
        group[1].receive(group.held[index][1])
        group.settle()
    assert group.read(2) == b"abc"


def test_a_command_that_two_leaders_propose_runs_once():
    group = serving()
    group.hold(Accept, Entries, to=2)
    request = group[2].submit(b"a")
    group.result(1, group[1].hand_over(3))
    group.tick(5)
    assert {to for _, to, _ in group.sent[Forward]} == {1, 3}
    group.hold()
    assert group.result(2, request) == b"1"
    assert group.read(2) == b"a"


@pytest.mark.parametrize("lost", [OpenSession, Forward, AskRead, ReadSlot])
def test_a_lost_request_is_repeated(lost):
    group = serving()
    group.hold(lost)
    group.start(2)
    command, query = group[2].submit(b"a"), group[2].query(b"")
    group.until(lambda: group.held)
    group.hold()
    assert group.result(2, command) == b"1"
    assert group.result(2, query) in (b"", b"a")


def test_a_command_that_was_given_up_unsent_never_runs():
    group = Group()
    error = group.give_up(1, group[1].submit(b"a"))
    assert (type(error), error.ran, error.retry_safe) == (NoQuorum, False, True)
    assert "did not run. A new cluster cannot start" in str(error)
    assert group.submit(1, b"b") == b"1"


@pytest.mark.parametrize("arrives", [False, True])
def test_a_sent_command_may_run_and_blocks_no_later_one(arrives):
    group = serving()
    group.hold(Forward)
    group[2].submit(b"a")
    request = group[2].submit(b"b")
    error = group.give_up(2, request)
    assert (type(error), error.ran, error.retry_safe) == (OutcomeUnknown, None, False)
    group.hold()
    if arrives:
        del group.held[1:]  # the skip of its number comes too late
        group.release()
    group.submit(2, b"c")
    group[2].give_up(request)
    assert group.read(2) == (b"abc" if arrives else b"ac")


def test_a_deposed_leader_answers_no_query():
    group = serving()
    group.paused = {1}
    group.submit(2, b"a")
    group.paused = {2, 3}
    assert group[1].leader == 1
    assert isinstance(group.give_up(1, group[1].query(b"")), NoQuorum)
    group.paused.clear()
    assert group.read(1) == b"a"


def test_a_query_waits_for_the_local_machine():
    group = serving()
    group.hold(Accept, Entries, to=2)
    group.submit(1, b"a")
    request = group[2].query(b"")
    group.settle()
    assert group.sent[ReadSlot]
    group.hold()
    assert group.result(2, request) == b"a"


@pytest.mark.parametrize("meanwhile", ["nothing", "restart", "new disk"])
def test_a_late_reply_confirms_no_later_query(meanwhile):
    group = serving()
    group.hold(ReadSlot)
    group[2].query(b"")
    group.settle()
    late = group.held[0][1]
    if meanwhile == "restart":
        group.start(2)
    elif meanwhile == "new disk":
        group.format(2, joining=True)
    group.until(lambda: group[2].status().applied == group[1].status().applied)
    group.paused = {2}
    group.submit(1, b"a")
    group.paused = {1, 3}
    request = group[2].query(b"")
    group[2].receive(late)
    group.settle()
    assert request not in group.answers[2]


def test_a_new_start_gets_no_result_of_its_predecessor_and_one_session():
    group = serving()
    group.hold(Forward)
    group[2].submit(b"old")
    group.settle()
    group.hold(OpenSession)
    group.start(2)
    group.tick(40)
    group.hold()
    assert group.submit(2, b"a") == b"1"
    group.release()
    group.tick(50)
    assert group.submit(2, b"b") == b"2"
    group.snapshot()
    snapshot = decode_snapshot(b"".join(read_records(group.disks[1]).snapshot))
    assert len(snapshot.sessions.open) == 3


@pytest.mark.parametrize(
    ("undo", "state", "words"), [(True, b"", "as before"), (False, b"!", "is kept")]
)
def test_an_exception_of_the_machine_is_an_answer(undo, state, words):
    group = serving(machine=type("Machine", (Tape,), {"undo": undo}))
    for call, end in ((group[2].submit, words), (group[2].query, "in a query: 'bad query'")):
        error = group.answer(2, call(b"!")).error
        assert (type(error), error.ran, type(error.__cause__)) == (Failed, True, KeyError)
        assert str(error).endswith(end)
    assert group.read(3) == state


@pytest.mark.parametrize(("size", "kept"), [(0, 4), (1280, 10)])
def test_a_large_state_is_copied_less_often_and_still_rolled_back(monkeypatch, size, kept):
    monkeypatch.setattr("trex_paxos.core.machine.UNDO_COMMANDS_MAX", 4)
    group = serving(1)
    group.submit(1, b"a" * size)
    group.answer(1, group[1].submit(b"!"))  # a failure begins a new count
    machine = group.machines[1]
    machine.snapshot = Mock(wraps=machine.snapshot)
    for count in range(1, kept + 2):
        group.submit(1, b"b")
        assert machine.snapshot.call_count == count // kept
    group.answer(1, group[1].submit(b"!"))
    assert group.read(1) == b"a" * size + b"b" * (kept + 1)


def test_the_largest_requests_fit_the_largest_message():
    group = serving()
    for call in (group[2].submit, group[2].query):
        error = group.answer(2, call(b"a" * (MIB + 1))).error
        assert isinstance(error, TooLarge)
        assert "limit is 1,048,576. Split it" in str(error)
    requests = [group[2].submit(b"a".ljust(MIB)) for _ in range(5)]
    assert group.result(2, requests[-1]) == b"5"
    assert group.result(2, group[2].query(bytes(MIB))) == b"aaaaa"
    assert MIB < max(len(data) for _, data in group.wire) <= MESSAGE_BYTES_MAX


def test_commands_that_fill_a_wide_window_are_forwarded_in_several_messages(monkeypatch):
    monkeypatch.setattr(forwarding, "FORWARDED_BYTES_MIN", 8 * MIB)  # as on a long, fast link
    group = serving()
    requests = [group[2].submit(b"a".ljust(MIB // 2)) for _ in range(6)]
    assert group.result(2, requests[-1]) == b"6"
    assert max(len(data) for _, data in group.wire) <= MESSAGE_BYTES_MAX


def test_at_most_1024_commands_are_under_way():
    group = serving()
    group.hold(Forward)
    requests = [group[2].submit(b"a") for _ in range(1026)]
    assert isinstance(group.give_up(2, requests[1023]), OutcomeUnknown)
    assert isinstance(group.give_up(2, requests[1024]), NoQuorum)
    group.hold()
    group.release()
    assert group.result(2, requests[-1]) == b"1024"


@pytest.mark.parametrize(("count", "size"), [(16_384, 0), (64, MIB)])
def test_waiting_requests_are_bounded(count, size):
    group = Group(1)
    engine, query = group[1], bytes(size)
    requests = [engine.query(query) for _ in range(count)]
    extra = [engine.submit(b"a"), engine.query(b"a")]
    if not size:
        extra += [engine.hand_over(), engine.change_voters(add=[2])]
    assert engine.status().waiting == count
    for request in extra:
        error = group.answer(1, request, 1).error
        assert isinstance(error, Unavailable)
        assert "Retry it later" in str(error)
    engine.give_up(requests[0])
    assert group.submit(1, b"a") == b"1"


def test_the_leader_keeps_at_most_4096_reads():
    group = serving()
    group.read(2)
    _, _, asked = group.sent[AskRead][0]
    group.sent.clear()
    group[1].receive(envelope(2, 1, *[asked] * 4097))
    group.settle()
    assert len(group.sent[ReadSlot]) == 4096


def test_a_result_may_have_one_mib():
    group = serving(1)
    group.machines[1].apply = lambda _, command: bytes(MIB + len(command))
    assert len(group.submit(1, b"")) == MIB
    error = group.answer(1, group[1].submit(b"a")).error
    assert (type(error), error.detail) == (Failed, "ResultTooLarge")
