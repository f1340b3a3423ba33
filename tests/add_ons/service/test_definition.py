"""Which classes and arguments are refused, and with which words."""

import datetime as dt
import sqlite3
import sys
import textwrap
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Any, ClassVar

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_codec import Colour, Node, Point
from trex_paxos.core.metadata.calls import decode_request
from trex_paxos.service import ServiceError, command, query
from trex_paxos.service.definition.service import load_service, service_of
from trex_paxos.service.machine import ServiceMachine

GOOD = "\n@command\ndef good(self) -> None: ..."
BAD = {
    "S has no method": "x: int = 0",
    "S.x has no annotation": "def __init__(self): self.x = 0" + GOOD,
    "S.y has no annotation": "__slots__ = ('y',)" + GOOD,
    "S.x has no value": "x: int" + GOOD,
    "attribute S.x has a type": "x: Any = 0" + GOOD,
    "attribute S.y has a type": "y: dict = None" + GOOD,
    "annotation of S cannot be evaluated": "x: 'Missing' = 0" + GOOD,
    "all instances share S.x": "x: list[int] = []" + GOOD,
    "after __init__, S.x is not of the type int": "x: int = None" + GOOD,
    "S.db is a file": "db: sqlite3.Connection\ndef __init__(s): s.db = sqlite3.connect(f)" + GOOD,
    r"S\(\) raised TypeError": "def __init__(self, size): ..." + GOOD,
    "S.each is a generator": "@query\nasync def each(self) -> list[int]: yield 1",
    "S.m is a generator": "@query\ndef m(self) -> list[int]: yield 1",
    "'a' of S.m has no annotation": "@command\ndef m(self, a) -> None: ...",
    "'a' of S.m has a type": "@command\ndef m(self, a: object) -> None: ...",
    "'a' of S.m takes any number": "@command\ndef m(self, *a: int) -> None: ...",
    "S.m has no annotation for its result": "@command\ndef m(self): ...",
    "result of S.m has a type": "@query\ndef m(self) -> Any: ...",
    "S.m must be a plain method": "@property\n@query\ndef m(self) -> int: ...",
    "mark plain methods": "@command\n@staticmethod\ndef m() -> int: ...",
    "a level is a whole number": "@command(level=0)\ndef m(self) -> int: ...",
    "S.raises must be": "raises = ('KeyError',)" + GOOD,
    "S.level_known must be": "level_known = 0" + GOOD,
    "S.service_name must be": "service_name = ''" + GOOD,
    "snapshot, but no restore": "def snapshot(self): ..." + GOOD,
}


@pytest.mark.parametrize("words", BAD)
@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_class_that_cannot_work_is_refused_with_the_name_of_the_cause(words, tmp_path):
    names = {"command": command, "query": query, "Any": Any, "sqlite3": sqlite3}
    names["f"] = tmp_path / "db"
    with pytest.raises(ServiceError, match=words):  # noqa: PT012 - a decorator may refuse it
        exec("class S:\n" + textwrap.indent(BAD[words], "    "), names)
        ServiceMachine(names["S"])


def test_an_annotation_may_name_a_class_that_is_defined_further_down():
    names = {"query": query}
    exec("class S:\n  @query\n  def m(self) -> Later: ...\nLater = int", names)
    assert service_of(names["S"]).methods["m"].result.name == "int"


class Stack:
    def __init__(self):
        self.items = []

    def push(self, item: str, *, times: int = 1) -> int:
        self.items += [item] * times
        return len(self.items)


class ReplicatedStack(Stack):
    service_name = "stack"
    LIMIT: ClassVar[Any] = 3
    items: list[str]
    push = command(Stack.push)


def test_a_class_is_marked_in_a_subclass_and_both_stay_plain():
    assert ReplicatedStack().push("a", times=2) == 2
    local = Local(ReplicatedStack)
    assert (local("push", "a"), local.restored()("push", "b", times=2)) == (1, 3)
    assert local.machine.name == "service:stack"
    with pytest.raises(ServiceError, match="no method"):
        service_of(Stack)


def test_a_method_that_replaces_a_marked_one_must_be_marked():
    class Other(ReplicatedStack):
        def push(self, item): ...

    with pytest.raises(ServiceError, match=r"Other\.push replaces"):
        service_of(Other)


@dataclass
class Kinds:
    seen: list[int] = field(default_factory=list)

    @query
    def take(
        self,
        number: int,
        /,
        text: str = "",
        *,
        point: Point | None = None,
        node: Node | None = None,
        colour: Colour = Colour.RED,
        day: dt.date | None = None,
        price: Decimal = Decimal(0),
        flag: bool = False,
        share: float = 0,
        data: bytes = b"",
    ) -> None: ...


def deep(depth):
    return Node(deep(depth - 1)) if depth else None


@pytest.mark.parametrize(
    ("args", "kwargs", "words"),
    [
        (("1",), {}, "'number' of Kinds.take must be int"),
        ((True,), {}, "'number' of Kinds.take must be int"),
        ((1, "\ud800"), {}, "'text' of Kinds.take must be str"),
        ((1, object()), {}, "'text' of Kinds.take must be str"),
        ((1,), {"point": Point("a")}, r"'point' of Kinds.take must be Point \| None.*\$\.x"),
        ((1,), {"node": deep(33)}, "'node' .* more than 32 deep"),
        ((1,), {"point": {"x": 1, "z": 2}}, "'point' .* no field 'z'"),
        ((), {}, "missing a required argument: 'number'"),
        ((1,), {"other": 1}, "unexpected keyword argument 'other'"),
    ],
)
def test_a_bad_argument_is_refused_with_its_name_and_type(args, kwargs, words):
    with pytest.raises(TypeError, match=words):
        service_of(Kinds).methods["take"].encode_call(args, kwargs)


def test_words_of_a_command_line_are_parsed_by_the_annotations():
    method = service_of(Kinds).methods["take"]
    named = {"point": '{"x": 1}', "colour": "blue", "day": "2020-01-02", "price": "1.10"}
    named |= {"flag": "True", "share": "1", "data": "abcd", "node": "null"}
    args, kwargs = method.decode_call(
        decode_request(method.parse_call([str(-(10**30)), "5"], named))
    )
    assert args == [-(10**30)]
    assert kwargs == {
        "text": "5",
        "point": Point(1),
        "colour": Colour.BLUE,
        "day": dt.date(2020, 1, 2),
        "price": Decimal("1.10"),
        "flag": True,
        "share": 1.0,
        "data": b"abcd",
        "node": None,
    }
    assert method.parse_call(["1"], {"colour": "BLUE"}) == method.parse_call(
        ["1"], {"colour": "blue"}
    )
    with pytest.raises(TypeError, match="no field 'z'"):
        method.parse_call(["1"], {"point": '{"x": 1, "z": 2}'})
    for text in ("five", "5.5", ""):
        with pytest.raises(TypeError, match=r"'number' of Kinds\.take must be int"):
            method.parse_call([text], {})


def test_a_service_is_found_in_the_current_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    head = "from trex_paxos.service import command\nclass S:"
    (tmp_path / "found_here.py").write_text(head + textwrap.indent(GOOD, "    "))
    (tmp_path / "broken_here.py").write_text("import missing_here")
    assert load_service("found_here:S").__name__ == "S"
    for path, words in {
        "found_here": "MODULE:CLASS",
        "found_here:T": "has no class T",
        "found_here:command": "a service is a class",
        "missing_here.inner:S": "there is no module missing_here.inner",
        "broken_here:S": "importing broken_here raised ModuleNotFoundError",
    }.items():
        with pytest.raises(ServiceError, match=words):
            load_service(path)
