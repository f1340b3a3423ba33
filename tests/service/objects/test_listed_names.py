"""A snapshot can make a replica load and call only what is listed."""

import os
import sys
from os import system  # noqa: F401 - a listed module that has imported it

import pytest

from tests.service.local import Local
from tests.service.objects.holding import holder
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service.snapshots.objects.table import OBJECT, Shape, encode_piece
from trex_paxos.service.snapshots.pieces import OBJECTS, piece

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
FIRST, SECOND = (OBJECT, 1), (OBJECT, 2)


class Plain:
    runner = os.system

    def method(self): ...


def call(function, *arguments, state=None):
    return [CALL, function, len(arguments), *arguments, state, 0]


def restore(*rows, shapes=()):
    local = Local(holder(), level=7)
    head, metadata, _ = split_state(local.snapshot())
    own = piece(OBJECTS, encode_piece([*SHAPES, *shapes], [[SERVICE, FIRST], *rows]))
    local.machine.restore(b"".join(joined_state(head, [metadata], [own])))
    return local.machine.instance.held


def test_a_listed_name_is_called():
    assert restore(call((NAME, "builtins:max"), 1, 2)) == 2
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
        (
            [
                call((METHOD, SECOND, "get"), 1, (NAME, f"{HERE}:Plain"), state=1),
                call((NAME, "builtins:dict")),
            ],
            "may not change a class",
        ),
    ],
)
def test_listed_names_give_no_way_to_others(rows, words):
    with pytest.raises(StateError, match=words):
        restore(*rows)


@pytest.mark.parametrize("rows", [[], [[99]], [[CALL]], [call(FIRST)], [[-3, 7, 1]], [[]]])
def test_damaged_rows_are_refused(rows):
    with pytest.raises(StateError):
        restore(*rows)
