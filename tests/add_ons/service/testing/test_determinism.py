# ruff: noqa: E501 - whole messages
"""``check_deterministic``: it names each fault, and lets right classes pass."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.add_ons.service.testing import planted
from tests.add_ons.service.testing.subjects import (
    Faulty,
    Forgets,
    OwnSnapshot,
    OwnStamp,
    Right,
    StartsWrong,
)
from trex_paxos.core.metadata.calls import decode_request
from trex_paxos.service import ServiceError, command
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.testing.call_lists import listed_calls
from trex_paxos.testing import NotDeterministic, check_deterministic

ROOT = Path(__file__).parents[4]
long = pytest.mark.long


def finding(cls, calls) -> str:
    with pytest.raises(NotDeterministic) as raised:
        check_deterministic(cls, calls, deadline_s=200)
    assert isinstance(raised.value, AssertionError)
    return str(raised.value)


@pytest.mark.parametrize(
    ("cls", "cause"),
    [
        (planted.ReadsTheClock, r"reads the clock \(planted.py:\d+\)"),
        (planted.DrawsRandom, "draws random numbers"),
        (planted.IteratesASet, r"iterates over a set \(planted.py:\d+\)"),
        (planted.UsesId, r"uses id\(\) \(planted.py:\d+\)"),
    ],
)
def test_a_planted_fault_is_named_with_call_attribute_and_cause(cls, cause):
    found = finding(cls, planted.CALLS)
    assert "After call 3, note('ann')" in found and f"{cls.__name__}.notes['ann'] is" in found
    assert re.search(f"Likely cause: it {cause}", found) and ". Or " not in found


@pytest.mark.parametrize(
    ("cls", "calls", "what"),
    [
        (planted.QueryWrites, planted.CALLS, "call 4, read('ann'), the query has changed QueryWrites.notes"),
        (Faulty, ["insert"], "the query has changed Faulty.db.log"),
        (Faulty, ["set_version"], "the query has changed Faulty.db"),
        (Faulty, ["remember"], "the query has changed Faulty.asked from not set to True"),
    ],
    ids=["dict", "SQLite", "pragma", "no annotation"],
)  # fmt: skip
def test_a_query_that_changes_the_state_is_found(cls, calls, what):
    assert what in finding(cls, calls)


@pytest.mark.parametrize(
    ("source", "cause"),
    [
        ("seconds", "clock"),
        ("date", "clock"),
        ("year", "clock"),
        ("past", "clock"),
        ("coin", "random"),
        ("by address", "id()"),
        ("pop", "over a set"),
        ("global", "global variable"),
        *(
            pytest.param(*each, marks=long)
            for each in {
                **dict.fromkeys(("weekday", "hour", "duration", "sql"), "clock"),
                **dict.fromkeys(("secret", "uuid", "generator"), "random"),
                **dict.fromkeys(("list", "keys"), "over a set"),
                "hash": "hash()",
                "local time": "time zone",
                "address": "outside its state",
            }.items()
        ),
    ],
)
def test_what_two_processes_may_have_alike_by_luck_is_found(source, cause):
    found, _, likely = finding(Faulty, [("store", source)]).partition("Likely cause")
    assert "Faulty.text is" in found and cause in likely


def test_an_attribute_in_a_snapshot_of_the_class_is_named():
    assert "OwnStamp._at is" in finding(OwnStamp, ["stamp"])


def test_a_result_that_differs_is_found():
    found = finding(Faulty, [("answer", "uuid")])
    assert "the result is" in found and "Faulty." not in found and "random" in found


def test_the_clock_of_sqlite_is_found_with_its_row():
    found = finding(Faulty, ["log"])
    assert "Faulty.db.log[0]['at'] is" in found and "reads the clock" in found


def test_a_zone_and_an_int_in_a_float_are_no_fault():
    check_deterministic(Faulty, ["change_types"], deadline_s=200)


@pytest.mark.parametrize(
    ("cls", "call", "what"),
    [
        (Faulty, "lose_age", "Faulty.users['bob'].age is not of the type int: it is None"),
        (Faulty, "remember_too", "Faulty.asked has no annotation"),
        (Faulty, "add_admin", "add_admin(), no snapshot can be made:\n  Faulty.users['eve'] is an Admin"),
        (Forgets, ("count", "ann"), "bring back everything: Forgets.counts is defaultdict("),
    ],
    ids=["None", "no annotation", "subclass", "own restore"],
)  # fmt: skip
def test_what_a_snapshot_cannot_hold_is_named(cls, call, what):
    assert what in finding(cls, [call])


def test_a_class_that_begins_with_a_wrong_state_is_refused():
    with pytest.raises(
        ServiceError, match=r"after __init__, StartsWrong\.count is not of the type"
    ):
        check_deterministic(StartsWrong, ["nothing"], deadline_s=200)


def test_models_collections_and_hooks_pass_and_a_fault_within_them_is_named():
    from tests.add_ons.service.testing.library import Library, Loan

    loans = [("lend", Loan(reader=name), f"/{name}") for name in ("ann", "bob", "ann", "cy")]
    check_deterministic(Library, [*loans, ("count", "dee"), ("renew",), *loans], deadline_s=200)
    found = finding(Library, [loans[0], ("stamp",)])
    assert "Library.loans['ann'][0].at is" in found and "reads the clock" in found


def test_right_classes_pass():
    def calls(right):
        for name in ("ann", "bob"):
            right.tag({name, "cy", name * 2})
            right.log(what=name)
            right.draw()
            right.refuse()
            right.forget()
            right.take_back()
            right.logged()
            right.user("bob")

    check_deterministic(Right, calls, deadline_s=200)
    counts = [("count", "bob"), ("total",), ("count", "ann"), ("total",)]
    check_deterministic(OwnSnapshot, counts, deadline_s=200)


# --- calls -------------------------------------------------------------------------------------


class Spelled:
    @command
    def pay(self, name: str, amount: int = 1) -> None:
        pass

    @command
    def merge(self, values: dict[str, int] | int) -> None:
        pass


@pytest.mark.parametrize(
    "calls",
    [
        [["pay", "ann", 5]],
        [("pay", {"name": "ann", "amount": 5})],
        [("pay", "ann", {"amount": 5})],
        [("pay", ("ann", 5))],
        [("pay", ("ann",), {"amount": 5})],
        [(Spelled.pay, "ann", 5)],
        iter([("pay", "ann", 5)]),
        lambda service: service.pay("ann", amount=5),
        [lambda service: service.pay("ann", 5)],
    ],
)
def test_spellings_of_one_call(calls):
    service = service_of(Spelled)
    (call,) = listed_calls(service, calls)
    assert call.request == service.methods["pay"].encode_call(("ann", 5), {})


def test_a_dict_is_an_argument_where_the_method_takes_one():
    (call,) = listed_calls(service_of(Spelled), [("merge", {"values": 1})])
    assert decode_request(call.request).arguments == {"values": b"\x81\xa6values\x01"}


async def _pays(service):
    await service.pay("ann")


@pytest.mark.parametrize(
    ("calls", "error", "words"),
    [
        ([], ValueError, "no calls"),
        (lambda _: None, ValueError, "no calls"),
        ("pay", TypeError, "must be a list"),
        (None, TypeError, "must be a list"),
        ([()], TypeError, "call 1 is ()"),
        ([("pay", "ann"), ("buy",)], TypeError, "call 2: Spelled has no command or query 'buy'"),
        ([("pay", "ann", "5")], TypeError, "call 1: the argument 'amount' of Spelled.pay must be int"),
        (lambda service: service.buy(), AttributeError, "'Spelled' object has no attribute 'buy'"),
        (_pays, TypeError, "is async"),
    ],
)  # fmt: skip
def test_bad_calls_are_refused(calls, error, words):
    with pytest.raises(error, match=re.escape(words)):
        check_deterministic(Spelled, calls)


# --- where the class is ------------------------------------------------------------------------

MODULE = """\
from __future__ import annotations
import dataclasses, time
from trex_paxos.service import command
from trex_paxos.testing import check_deterministic

class Stamps:
    last: Stamp | None = None

    @command
    def stamp(self) -> None:
        self.last = Stamp(now())

@dataclasses.dataclass
class Stamp:
    at: float

def now():
    return time.time()
"""


def python(folder, *arguments):
    variables = os.environ | {"PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(
        [sys.executable, *arguments], cwd=folder, env=variables, capture_output=True, text=True
    )


@pytest.mark.parametrize("mode", ["prepend", "importlib"])
def test_a_class_in_a_test_module(tmp_path, mode):
    (tmp_path / "my-tests").mkdir()
    test = "def test_it():\n    check_deterministic(Stamps, ['stamp'], deadline_s=200)\n"
    (tmp_path / "my-tests" / "test_stamps.py").write_text(MODULE + test)
    ran = python(tmp_path, "-P", "-m", "pytest", f"--import-mode={mode}")
    assert re.search(r"After call 1, stamp\(\), replicas differ", ran.stdout), ran


def test_a_class_in_a_script_whose_top_level_is_not_guarded(tmp_path):
    script = """
try:
    check_deterministic(Stamps, ["stamp"], deadline_s=200)
except AssertionError as error:
    found = error
print(found)

class Later(Stamps):
    pass

if __name__ == "__main__":
    class Guarded(Stamps):
        pass

for cls in (Later, Guarded):
    try:
        check_deterministic(cls, ["stamp"], deadline_s=200)
    except (AssertionError, TypeError) as error:
        print(error)
open("ended", "a").write("x")
"""
    (tmp_path / "script.py").write_text(MODULE + script)
    ran = python(tmp_path, "script.py")
    assert "Stamps.last.at is" in ran.stdout and "Later.last.at is" in ran.stdout, ran
    assert "Guarded cannot be imported by another process" in ran.stdout
    assert (tmp_path / "ended").read_text() == "x"


def test_a_name_that_only_the_first_process_has_is_no_success(tmp_path):
    script = """
if __name__ == "__main__":
    import time
    check_deterministic(Stamps, ["stamp"], deadline_s=200)
"""
    (tmp_path / "script.py").write_text(MODULE.replace(", time", "") + script)
    assert "call 1, stamp(): it raised NameError" in python(tmp_path, "script.py").stderr


def test_a_class_that_cannot_be_imported_is_refused():
    class Inner(Spelled):
        pass

    with pytest.raises(ServiceError, match=r"Inner cannot be imported.*in a function"):
        check_deterministic(Inner, [("pay", "ann")])
    typed = type("Typed", (Spelled,), {"__module__": "a notebook"})
    with pytest.raises(ServiceError, match=r"Typed cannot be imported.*not defined in a file"):
        check_deterministic(typed, [("pay", "ann")])


# --- processes ---------------------------------------------------------------------------------


def test_a_process_that_dies_is_reported():
    with pytest.raises(ChildProcessError, match=r"(?s)code 3 at call 1, crash\(\).*last words"):
        check_deterministic(Faulty, ["crash"], deadline_s=200)


def _hanging(folder, deadline_s):
    """A program whose check hangs, and a pipe that all the processes of the check hold open."""
    os.mkfifo(folder / "alive")
    alive = os.open(folder / "alive", os.O_RDONLY | os.O_NONBLOCK)
    os.set_blocking(alive, True)
    program = f"""
from tests.add_ons.service.testing.subjects import Faulty
from trex_paxos.testing import check_deterministic
check_deterministic(Faulty, [("hang", {str(folder)!r})], deadline_s={deadline_s})"""
    variables = os.environ | {"TMPDIR": str(folder)}
    child = subprocess.Popen(
        [sys.executable, "-c", program], cwd=ROOT, env=variables, stderr=subprocess.PIPE, text=True
    )
    return child, os.fdopen(alive, "rb", buffering=0)


def test_an_endless_call_ends_at_the_deadline_and_leaves_no_process(tmp_path):
    program, alive = _hanging(tmp_path, 1.5)
    with program, alive:
        assert "TimeoutError: the check of Faulty has not ended in 1.5 s" in program.stderr.read()
        alive.read()  # until all have closed it
    assert [path.name for path in tmp_path.iterdir()] == ["alive"]


def test_no_process_outlives_a_killed_caller(tmp_path):
    program, alive = _hanging(tmp_path, 1000)
    with program, alive:
        with (tmp_path / "alive").open("wb"):  # else the pipe ends before any process has opened it
            assert alive.read(1) + alive.read(1) == b"xx"
        program.kill()
        assert alive.read() == b""
