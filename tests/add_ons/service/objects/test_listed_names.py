"""A snapshot can make a replica load and call only what is listed."""

import os
import sys
from collections import Counter
from os import system  # noqa: F401 - a listed module that has imported it

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.holding import holder
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.listed_names import Names
from trex_paxos.service.snapshots.objects.table import OBJECT, Shape, encode_piece
from trex_paxos.service.snapshots.pieces import OBJECTS, piece

pytestmark = pytest.mark.compatibility

SHAPES = [
    Shape("memory", "object", attributes=("held",), declared=("held",)),
    Shape("call", "object"),
    Shape("name", "inline"),
    Shape("method", "inline"),
    Shape("given", "inline"),
    Shape("function", "inline"),
]
SERVICE, CALL, NAME, METHOD, GIVEN, FUNCTION = range(len(SHAPES))
HERE = __name__
FIRST, SECOND, THIRD, FOURTH, FIFTH = ((OBJECT, number) for number in range(1, 6))
SAME = (NAME, f"{HERE}:Plain.of")


class Plain:
    runner = os.system

    def method(self): ...

    @staticmethod
    def of(value):
        return value


class Tally(Counter):
    pass


def call(function, *arguments, state=None):
    return [CALL, function, len(arguments), *arguments, state, 0]


def restore(*rows, shapes=(), cls=None):
    local = Local(cls or holder(), level=7)
    head, metadata, _ = split_state(local.snapshot())
    own = piece(OBJECTS, encode_piece([*SHAPES, *shapes], [[SERVICE, FIRST], *rows]))
    local.machine.restore(b"".join(joined_state(head, [metadata], [own])))
    return local.machine.instance.held


def test_a_listed_name_is_called():
    assert restore(call((NAME, f"{HERE}:Plain.of"), 1)) == 1
    assert restore(call((NAME, "fractions:Fraction"), 1, 2)) == 0.5
    assert type(restore(call((NAME, f"{HERE}:Plain")))) is Plain


@pytest.mark.parametrize(
    "name",
    [
        *("os:system", "posix:system", "subprocess:call", "builtins:exec", "builtins:getattr"),
        *("builtins:type", "builtins:__import__", "builtins:open", "operator:methodcaller"),
        *(f"{HERE}:system", f"{HERE}:os.system", f"{HERE}:Plain.runner", f"{HERE}:os"),
        *("builtins:object.__getattribute__", f"{HERE}:Plain.method.__globals__", "io:open"),
    ],
)
def test_any_other_name_is_refused_and_not_called(name, tmp_path):
    with pytest.raises(StateError, match=r"is not among the types|defines no class or function"):
        restore(call((NAME, name), f"touch {tmp_path}/ran"))
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("row", "shapes"),
    [
        (call((NAME, "planted:run")), []),
        (call((GIVEN, "planted:run")), []),
        (call((FUNCTION, "planted:run()", None, None, None, None)), []),
        ([len(SHAPES)], [Shape("memory", "object", "planted:run")]),
        (call((len(SHAPES), "x")), [Shape("member", "inline", "planted:run")]),
        (call((len(SHAPES), "x")), [Shape("text", "inline", "planted:run")]),
    ],
)
def test_an_unlisted_module_is_not_imported(row, shapes, tmp_path, monkeypatch):
    (tmp_path / "planted.py").write_text("def run(): ...")
    monkeypatch.syspath_prepend(tmp_path)
    with pytest.raises(StateError, match=r"state_packages = \('planted',\)"):
        restore(row, shapes=shapes)
    assert "planted" not in sys.modules


@pytest.mark.parametrize(
    ("rows", "words"),
    [
        ([call((NAME, "operator:attrgetter"), "__globals__")], "special attributes"),
        ([call((METHOD, (NAME, f"{HERE}:Plain.method"), "__getattribute__"), "a")], "no method"),
        ([call(SECOND, 1), call((NAME, "functools:partial"), (NAME, "builtins:abs"))], "be called"),
        ([call((GIVEN, f"{HERE}:os"))], "constant"),
        ([call(SAME, (NAME, f"{HERE}:Plain"), state=1)], "may not change a class"),
        ([call((NAME, "logging:getLogger"), "trex", state=1)], "may not change a class"),
    ],
)
def test_listed_names_give_no_way_to_others(rows, words):
    with pytest.raises(StateError, match=words):
        restore(*rows)


def test_a_backup_cannot_make_a_file_by_a_method_of_a_path(tmp_path):
    path = call((NAME, "pathlib:PosixPath"), str(tmp_path / "marker"))
    with pytest.raises(StateError, match="touch is no method that a state may hold"):
        restore(call((METHOD, SECOND, "touch")), path)
    assert not list(tmp_path.iterdir())


class Rows:
    """The rows of a state, in which ``alarm`` is the method ``append`` of the list ``rung``. That
    list is an attribute which is no state, so the test sees it."""

    def __init__(self):
        self.rows, self.shapes = [None], []
        self.alarm = METHOD, (GIVEN, ".rung"), "append"

    def add(self, row):
        self.rows.append(row)
        return OBJECT, len(self.rows)

    def shape(self, *fields):
        self.shapes.append(Shape(*fields))
        return len(SHAPES) + len(self.shapes) - 1

    def memory(self, name, base="", items=(), **attributes):
        cls = Names(Plain, (), ()).find(name)
        declared = class_info_of(cls).declared
        shape = self.shape("memory", "object", name, base, tuple(attributes), declared, True)
        return self.add([shape, *attributes.values(), *items])

    def of(self, base, *items):
        return self.memory(f"builtins:{base}", base, items)

    def call(self, name, *arguments, state=None, items=(), entries=()):
        make = (NAME, name) if isinstance(name, str) else name
        return self.add([*call(make, *arguments, state=state)[:-1], len(items), *items, *entries])

    @property
    def bell(self):
        """It rings if it is called without arguments."""
        return self.call("functools:partial", self.alarm, 1)

    @property
    def posing(self):
        """An object whose attributes pose as methods. It has a hash."""
        return self.memory(f"{HERE}:Plain", keys=self.bell, items=self.bell, partition=self.alarm)

    @property
    def lazy(self):
        """It rings if it is asked for an item."""
        return self.memory("collections:defaultdict", "defaultdict", [self.bell_once])

    @property
    def bell_once(self):
        """It rings, and then raises, so that a loop over ``endless`` ends."""
        return self.call("functools:partial", (METHOD, (GIVEN, ".rung"), "remove"), "quiet")

    @property
    def endless(self):
        """It rings if something goes through it."""
        return self.memory("collections:UserList", data=self.lazy)


class Rung(list):
    pass


WAYS = {
    "bound method": lambda it: it.call(it.alarm, 1),
    "unbound method": lambda it: it.call("builtins:list.append", (GIVEN, ".rung"), 1),
    "method of a partial": lambda it: it.call((METHOD, 1, it.call("functools:partial", it.alarm))),
    "function": lambda it: it.call("builtins:max", it.endless),
    "new with keywords": lambda it: it.call(
        "copyreg:__newobj_ex__", (NAME, "builtins:tuple"), it.of("tuple", it.endless), it.of("dict")
    ),
    "factory": lambda it: it.call("builtins:list", it.endless),
    "pairs": lambda it: it.call("builtins:dict", it.of("list", it.endless)),
    "posing keys": lambda it: it.call("builtins:dict", it.posing),
    "keys of a dict": lambda it: it.call(
        "builtins:dict", it.memory("collections:OrderedDict", "OrderedDict", keys=it.bell)
    ),
    "inherited constructor": lambda it: it.call(f"{HERE}:Tally", it.endless),
    "class method": lambda it: it.call((METHOD, (NAME, "builtins:dict"), "fromkeys"), it.endless),
    "new": lambda it: it.call("copyreg:__newobj__", (NAME, "builtins:tuple"), it.endless),
    "reconstructor": lambda it: it.call(
        "copyreg:_reconstructor", (NAME, "builtins:list"), (NAME, "builtins:list"), it.endless
    ),
    "group": lambda it: it.call("builtins:ExceptionGroup", "a", it.endless),
    "callback": lambda it: it.call("weakref:ref", it.posing, it.alarm),
    "setstate": lambda it: it.call("random:Random", state=it.lazy),
    "args": lambda it: it.call("builtins:KeyError", state=it.of("dict", "args", it.endless)),
    "attributes": lambda it: it.call(f"{HERE}:Plain", state=it.posing),
    "items": lambda it: it.call(
        SAME, it.memory("collections:UserList", data=(GIVEN, ".rung")), items=[1]
    ),
    "shadowed append": lambda it: it.call(
        SAME, it.memory("types:SimpleNamespace", append=it.alarm), items=[1]
    ),
    "entries": lambda it: it.call(
        SAME, it.memory("collections:ChainMap", maps=it.lazy), entries=[1, 1]
    ),
    "name": lambda it: it.add([it.shape("name", "object"), it.posing]),
    "inside of a value": lambda it: it.memory("fractions:Fraction", _numerator=it.posing),
    "state of a value": lambda it: it.call(
        "fractions:Fraction", state=it.of("dict", "_numerator", it.posing)
    ),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_restore_calls_no_method_of_a_value_type(way):
    rung, rows = Rung(["quiet"]), Rows()
    cls = holder(not_state=("rung",))
    cls.__init__ = lambda self: vars(self).update(held=None, rung=rung)
    rows.rows[0] = call(SAME, WAYS[way](rows))
    with pytest.raises(StateError, match=r"may not (be called|set)"):
        restore(*rows.rows, shapes=rows.shapes, cls=cls)
    assert rung == ["quiet"]


@pytest.mark.parametrize("rows", [[], [[99]], [[CALL]], [call(FIRST)], [[-3, 7, 1]], [[]]])
def test_damaged_rows_are_refused(rows):
    with pytest.raises(StateError):
        restore(*rows)
