"""A service's machine: exceptions, ``current``, levels, and the metadata beside it."""

import builtins
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from decimal import Decimal, localcontext
from uuid import UUID

import pytest

from tests.add_ons.service.local import Local
from trex_paxos.core.machine import RESULT_BYTES_MAX, TooOld
from trex_paxos.core.metadata.calls import (
    Declined,
    Lost,
    Raised,
    ServiceCall,
    decode_call_result,
    encode_request,
)
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.service import command, current, query
from trex_paxos.service.calls.outcomes import error_of
from trex_paxos.service.definition.context import with_room
from trex_paxos.service.definition.service import service_of


class OverdrawnError(Exception):
    def __init__(self, name, missing):
        super().__init__(f"{name} lacks {missing}")
        self.missing = missing


class UnlistedError(KeyError):
    pass


ERRORS = [
    KeyError((1, "a")),
    KeyError(UUID(int=1)),
    ValueError("a", 10**30, [None, 1.5], {"k": {b"x"}}),
    FileNotFoundError(2, "No such file", "name"),
    UnicodeDecodeError("utf-8", b"\xff", 0, 1, "bad"),
    OverdrawnError("ann", Decimal("1.5")),
]
OTHERS = [
    UnlistedError("a"),
    type("ValueError", (Exception,), {})("a"),
    SystemExit("a"),
    StopIteration("a"),
]


class Counter:
    raises = (OverdrawnError,)
    count: int = 0

    @command
    def fail(self, number: int) -> None:
        self.count += 1
        raise (ERRORS + OTHERS)[number]

    @command
    def throw(self, name: str, size: int = 0) -> None:
        raise getattr(builtins, name)("x" * size, object())

    @query
    def throw_in_query(self, name: str) -> None:
        raise getattr(builtins, name)

    @command
    def text(self, size: int) -> str:
        self.count += 1
        return "x" * size if size else "\ud800"

    @command
    def moment(self) -> tuple[int, int, float, float]:
        return current.slot, current.level, current.time, current.random.random()

    @command
    def third(self) -> Decimal:
        return Decimal(1) / 3

    @query
    def time(self) -> float:
        return current.time

    @command
    def dive(self) -> None:
        self.count = 0

        def deeper():
            self.count += 1
            deeper()

        deeper()


class NewCounter(Counter):
    service_name = "Counter"
    resets: int = 7

    @command(level=2)
    def reset(self) -> int:
        self.resets += 1
        return self.resets


@pytest.mark.parametrize("number", range(len(ERRORS)))
def test_a_method_that_raises_keeps_its_changes_and_the_caller_gets_the_exception(number):
    local, expected = Local(Counter), ERRORS[number]
    with pytest.raises(type(expected)) as caught:
        local("fail", number)
    got = caught.value
    assert (type(got), got.args, str(got)) == (type(expected), expected.args, str(expected))
    assert vars(got) == vars(expected) and local.machine.instance.count == 1
    assert getattr(got, "filename", None) == getattr(expected, "filename", None)


@pytest.mark.parametrize("number", range(len(OTHERS)))
def test_any_other_exception_gives_only_its_name_and_message(number):
    raised = Local(Counter).result("fail", len(ERRORS) + number)
    assert raised == Raised(type(OTHERS[number]).__name__, str(OTHERS[number]))
    assert error_of(raised, service_of(Counter)) is None


def test_only_exceptions_that_are_not_listed_are_reported():
    local, reported = Local(Counter), []
    local.machine.on_error = lambda *said: reported.append(said)
    local.result("fail", 5)
    local.result("fail", 0)
    assert reported == [("fail", 2, ERRORS[0])]


def test_arguments_that_cannot_travel_are_replaced():
    local = Local(Counter)
    with pytest.raises(ValueError, match=r"^\('', '<object>'\)$"):
        local("throw", "ValueError")
    with pytest.raises(ValueError, match="xxx") as caught:
        local("throw", "ValueError", RESULT_BYTES_MAX)
    assert len(str(caught.value)) == 4096


def test_only_what_comes_from_the_host_stops_a_replica():
    local = Local(Counter)
    with pytest.raises(MemoryError, match=r"Counter\.throw ran out of memory in slot 1"):
        local.result("throw", "MemoryError")
    assert local.result("throw_in_query", "MemoryError").name == "MemoryError"
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            local.result("throw", "KeyboardInterrupt")
        signal.signal(signal.SIGINT, lambda *_: None)
        assert local.result("throw", "KeyboardInterrupt").name == "KeyboardInterrupt"
    finally:
        signal.signal(signal.SIGINT, before)


def test_a_result_that_cannot_be_sent_is_lost_and_the_command_stays_applied():
    local = Local(Counter)
    assert isinstance(local.result("text", RESULT_BYTES_MAX), Lost)
    assert isinstance(local.result("text", 0), Lost)
    assert local.machine.instance.count == 2
    call = local.machine.service.methods["text"].encode_call([RESULT_BYTES_MAX - 21], {})
    assert RESULT_BYTES_MAX - 16 < len(local.apply(call)) <= RESULT_BYTES_MAX


def test_every_replica_has_the_same_room_on_its_stack():
    def reached(depth):
        if depth:
            return next(map(reached, [depth - 1]))  # through C too
        local = Local(Counter)
        assert local.result("dive").name == "RecursionError"
        return local.machine.instance.count

    limit = sys.getrecursionlimit()
    counts = {reached(depth) for depth in (0, 1, 200, *[0] * 20)}
    sys.setrecursionlimit(5000)
    try:
        counts.add(reached(0))
        assert sys.getrecursionlimit() == 5000
    finally:
        sys.setrecursionlimit(limit)
    assert len(counts) == 1 and 980 < counts.pop() < 1000


def test_the_other_threads_keep_their_recursion_limit_and_may_set_it():
    def down(depth):
        return depth and 1 + down(depth - 1)

    limit = sys.getrecursionlimit()
    sys.setrecursionlimit(5000)
    try:
        with ThreadPoolExecutor(1) as other:
            assert with_room(lambda: other.submit(down, 3000).result()) == 3000
            with_room(lambda: other.submit(sys.setrecursionlimit, 7000).result())
        assert (sys.getrecursionlimit(), down(6000)) == (7000, 6000)
        with pytest.raises(RecursionError):
            down(7000)
    finally:
        sys.setrecursionlimit(limit)


def test_a_command_does_not_see_the_precision_of_its_program():
    with localcontext(prec=4):
        assert str(Local(Counter)("third")) == "0." + "3" * 28


def test_time_and_chance_come_from_the_log_also_after_a_restore():
    local = Local(Counter)
    local.time_ms = 5500
    first = local("moment")
    assert first[:3] == (1, 1, 5.5)
    local.time_ms = 1000  # a leader whose clock is behind
    other = local.restored()
    second = local("moment")
    assert second == other("moment") and second[:3] == (2, 1, 5.5) and second[3] != first[3]
    for outside in (lambda: local("time"), lambda: current.slot):
        with pytest.raises(RuntimeError, match="only while a replica runs a command"):
            outside()


@pytest.mark.compatibility
def test_a_command_of_a_new_level_waits_for_the_raise_at_old_and_new_replicas_alike():
    old, new = Local(Counter), Local(NewCounter)
    reset = new.machine.service.methods["reset"].encode_call((), {})
    assert "`trex upgrade raise`" in new.machine.why_no_call(reset)
    assert "level 2" in new.machine.why_no_call(encode_request(ServiceCall("reset", 1, {})))
    declined = new.apply(reset)
    assert declined == old.apply(reset) and isinstance(decode_call_result(declined), Declined)
    assert new.restored(Counter).snapshot() == old.snapshot()
    assert old.restored(NewCounter).machine.instance.resets == 7
    assert old.machine.shape != new.machine.shape

    raising = new.machine.service_level_command(2)
    assert new.machine.why_no_call(raising)
    new.apply(raising)
    assert not new.machine.why_no_call(reset)
    assert new.restored()("reset") == 8 and new("moment")[1] == 2
    for stop in (lambda: old.apply(raising), lambda: new.restored(Counter)):
        with pytest.raises(TooOld, match="a version of the class that knows it"):
            stop()


@pytest.mark.parametrize(
    "call",
    [
        ServiceCall("missing", 1, {}),
        ServiceCall("time", 1, {}),
        ServiceCall("text", 1, {}),
        ServiceCall("text", 1, {"size": b"\xa1a"}),
        ServiceCall("text", 1, {"size": b"\x01", "other": b"\x01"}),
    ],
)
def test_a_call_that_does_not_fit_is_not_proposed_and_stops_a_replica_that_would_differ(call):
    local = Local(Counter)
    assert local.machine.why_no_call(encode_request(call))
    with pytest.raises(TooOld):
        local.apply(encode_request(call))
    assert local.machine.instance.count == 0


def test_a_command_is_never_run_as_a_query():
    local = Local(Counter)
    call = local.machine.service.methods["text"].encode_call([1], {})
    assert isinstance(decode_call_result(local.machine.query(call)), Declined)
    assert local.machine.instance.count == 0


def test_the_metadata_runs_beside_the_service():
    local = Local(Counter)
    local.apply(encode_command(ConfigPut("k", "v")))
    assert local.machine.changes
    local("text", 1)
    assert local.machine.changes == ()
    other = local.restored().machine
    assert (other.state.config["k"].value, other.instance.count) == ("v", 1)
    plain = MetadataMachine()
    call = local.machine.service.methods["text"].encode_call([1], {})
    assert "runs no service" in plain.why_no_call(call)
    for stop in (lambda: plain.restore(local.snapshot()), lambda: plain.apply(1, call)):
        with pytest.raises(TooOld):
            stop()
