"""``check_machine`` finds the usual mistakes in a machine, and passes a lawful one."""

import ast
import json
import pickle
import random
import time
from collections import defaultdict
from itertools import count

import pytest

from tests.core.engine.group import Tape
from tests.engine.test_guide import EXAMPLES, run, snippet
from trex_paxos.testing import WrongMachine, check_machine

COMMANDS = [b"a", b"b", b"!", b"c", b"a"]


@pytest.fixture(autouse=True)
def pauses(monkeypatch):
    pauses = []
    monkeypatch.setattr("trex_paxos.testing.machine.time.sleep", pauses.append)
    return pauses


class Pickled(Tape):
    def __init__(self):
        self.jobs = []

    def apply(self, slot, _command):
        self.jobs.append({"id": slot, "state": "ready"})
        return pickle.dumps(self.jobs[-2:])

    def snapshot(self):
        return [pickle.dumps(self.jobs)]

    def restore(self, data):
        self.jobs = pickle.loads(data)


class Clock(Tape):
    def apply(self, slot, command):
        return b"%d" % time.perf_counter_ns() if command == b"c" else super().apply(slot, command)


class Dice(Tape):
    def apply(self, slot, command):
        return random.randbytes(9) if command == b"b" else super().apply(slot, command)


class Stub(Tape):
    def snapshot(self):
        return []

    def restore(self, data):
        pass


class Forgetful(Tape):
    has_b = False

    def apply(self, _slot, command):
        self.has_b |= command == b"b"
        return b"%d" % (command == b"c" and self.has_b)


class Merging(Tape):
    def __init__(self):
        self.seen = {}

    def apply(self, slot, command):
        return b"%d" % self.seen.setdefault(command.decode(), slot) + b"%d" % len(self.seen)

    def snapshot(self):
        return [json.dumps(self.seen).encode()]

    def restore(self, data):
        self.seen.update(json.loads(data))


class Silent(Stub):
    def apply(self, _slot, command):
        self.data += command
        return b""


@pytest.mark.parametrize(
    ("machine", "text"),
    [
        (Pickled, "command 2, b'b', .* restored .* pickle"),
        (Clock, "command 4, b'c', .* second new machine.* a clock"),
        (Dice, "command 2, b'b', .* random numbers"),
        (Stub, "command 2, b'b', gives b'2' at a new machine, but b'1' .* a stub"),
        (Forgetful, "command 4, b'c', .* omits a field"),
        (Merging, "command 1, b'a', .* a used machine .* keeps a part"),
    ],
)
def test_the_first_command_that_differs_is_named_with_the_cause(machine, text):
    commands = [b"a", b"b", b"d", b"c", b"a"]
    with pytest.raises(WrongMachine, match=text):
        check_machine(machine, commands)


def test_a_clock_of_whole_seconds_is_found(pauses):
    class Seconds(Tape):
        def apply(self, _slot, _command):
            return b"%d" % sum(pauses)

    with pytest.raises(WrongMachine, match="a clock"):
        check_machine(Seconds, COMMANDS)


def test_a_query_shows_what_no_result_does():
    with pytest.raises(WrongMachine, match="query b'all', after command 1, b'a', gives b'a' at"):
        check_machine(Silent, COMMANDS, [b"all"])


@pytest.mark.parametrize("undo", [True, False])
def test_exceptions_and_unequal_snapshots_are_lawful(undo):
    numbers = count()

    class Lawful(Tape):
        def apply(self, slot, command):
            if command == b"c":
                raise LookupError(next(numbers))
            return super().apply(slot, command)

        def snapshot(self):
            yield from (b"%9d" % next(numbers), self.data)

        def restore(self, data):
            self.data = data[9:]

    Lawful.undo = undo
    assert "has passed" in check_machine(Lawful, iter(20 * COMMANDS), [b"", b"!"])


@pytest.mark.parametrize(
    ("methods", "text"),
    [
        ({"snapshot": lambda _: b"data"}, "snapshot failed with TypeError"),
        ({"restore": lambda *_: 1 / 0}, "restore failed with ZeroDivisionError"),
        ({"apply": lambda *_: "text"}, "Every command failed, the first with TypeError"),
    ],
)
def test_a_method_that_fails_is_named(methods, text):
    with pytest.raises(WrongMachine, match=text):
        check_machine(type("Machine", (Tape,), methods), [b"a"])


class Roles:
    """A correct machine, whose snapshot has all attributes."""

    def __init__(self):
        self.roles, self.cache = defaultdict(list), {}

    def apply(self, _slot, name):
        if name == b"!":
            raise KeyError(name)
        self.roles[name].append("user")
        return b""

    def query(self, name):
        return b"%d" % len(self.roles.get(name, ()))

    def snapshot(self):
        return [pickle.dumps(vars(self))]

    def restore(self, data):
        vars(self).update(pickle.loads(data))


class AddsKey(Roles):
    def query(self, name):
        return b"%d" % len(self.roles[name])


class ShowsInCommand(AddsKey):
    def apply(self, slot, name):
        return super().apply(slot, name) + b"%d" % len(self.roles)


class ShowsInQuery(AddsKey):
    def query(self, name):
        return super().query(name) + b"%d" % len(self.roles)


class CacheInSnapshot(Roles):
    def apply(self, slot, name):
        self.cache.clear()
        return super().apply(slot, name)

    def query(self, name):
        return self.cache.setdefault(name, super().query(name))


class CacheOutsideSnapshot(Roles):
    def query(self, name):
        return super().query(self.cache.setdefault(name, name.lower()))

    def snapshot(self):
        return [pickle.dumps({"roles": self.roles})]


class CacheNotRestored(CacheOutsideSnapshot):
    snapshot = Roles.snapshot

    def restore(self, data):
        self.roles, self.cache = pickle.loads(data)["roles"], {}


class Reordering(Roles):
    def query(self, name):
        if name in self.roles:
            self.roles[name] = self.roles.pop(name)
        return super().query(name)


@pytest.mark.parametrize(
    ("machine", "text"),
    [
        (ShowsInCommand, "command 2, b'b', gives b'3' after earlier queries, but b'2' without"),
        (ShowsInQuery, "query b'a', after command 1, b'a', gives b'12' after earlier queries"),
        (AddsKey, "The snapshot gives"),
    ],
)
def test_a_query_that_changes_the_state_is_found(machine, text):
    with pytest.raises(WrongMachine, match=f"{text}.* a query that changes the state"):
        check_machine(machine, COMMANDS, [b"nobody", b"a"])


@pytest.mark.parametrize(
    "machine", [Roles, CacheInSnapshot, CacheOutsideSnapshot, CacheNotRestored, Reordering]
)
def test_a_harmless_cache_passes(machine):
    assert "has passed" in check_machine(machine, COMMANDS, [b"nobody", b"a"])


def test_snapshots_that_differ_between_machines_are_not_blamed_on_queries():
    numbers = count()

    class Unordered(Roles):
        """Its bytes depend on the object, as those of a pickled set of objects do."""

        def __init__(self):
            super().__init__()
            self.padding = bytes(next(numbers) // 2 % 2)

        def snapshot(self):
            return [pickle.dumps({"roles": self.roles}), self.padding]

    assert "has passed" in check_machine(Unordered, COMMANDS, [b"a"])


def test_commands_must_be_a_list_of_bytes():
    with pytest.raises(ValueError, match="at least one command"):
        check_machine(Tape, [])
    with pytest.raises(TypeError, match="commands must be a list of bytes"):
        check_machine(Tape, b"one")


def class_of(example, name):
    """Only the class, since importing an example would run it."""
    tree = ast.parse((EXAMPLES / example).read_text())
    (found,) = [node for node in tree.body if getattr(node, "name", "") == name]
    names = {"json": json}
    exec(ast.unparse(found), names)
    return names[name]


async def test_the_lines_of_the_guide_pass():
    names = await run(snippet("check_machine"), Counter=class_of("counter.py", "Counter"))
    names["test_counter"]()


@pytest.mark.parametrize(
    ("example", "name", "commands"),
    [
        ("one_loop.py", "Text", ["a", "b"]),
        ("key_value.py", "KeyValues", [{"a": "1"}, {"b": "2"}, {"a": "3"}]),
        (
            "locks.py",
            "Locks",
            [["take", "a", 9, 1], ["take", "a", 9, 2], ["free", "a", 1, 3], ["take", "a", 9, 4]],
        ),
    ],
)
def test_the_examples_pass(example, name, commands):
    check_machine(class_of(example, name), [json.dumps(each).encode() for each in commands], [b"a"])


def test_queries_that_all_fail_are_no_check():
    with pytest.raises(WrongMachine, match="Every query failed"):
        check_machine(type("Machine", (Tape,), {"query": lambda *_: 1 / 0}), [b"a"], [b""])
