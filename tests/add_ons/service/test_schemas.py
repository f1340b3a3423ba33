"""Arguments and results as JSON, and the schemas that describe them."""

import datetime as dt
import json
from dataclasses import dataclass, field
from decimal import Decimal
from typing import Annotated, Generic, Literal, NamedTuple, TypeVar

import msgspec
import pydantic
import pytest
from pydantic import AliasPath, BaseModel, Field, RootModel

from tests.add_ons.service.fitting import fits, parsed
from tests.add_ons.service.groups import BUCKET, KEY, LocalGroup
from tests.add_ons.service.local import Local
from tests.add_ons.service.programs import Program
from trex_paxos.core.metadata import calls
from trex_paxos.service import command, query
from trex_paxos.service.calls.schemas import VALUES_MAX
from trex_paxos.service.values.for_callers.results import json_of_result

T = TypeVar("T")


class Stay(BaseModel):
    room: int = Field(ge=1, alias="roomNumber")
    night: dt.date | None = None


@dataclass
class Cash:
    cents: int


@dataclass
class Card:
    cents: int


@dataclass
class Box(Generic[T]):
    item: T


@dataclass
class Tree:
    below: list["Tree"] = field(default_factory=list)


class Point(NamedTuple):
    x: int
    y: int = 0


class Tagged(msgspec.Struct, tag=True, array_like=True):
    x: int


class Desk:
    @query
    def echo(
        self,
        number: int = 0,
        text: str | None = "",
        price: Decimal = Decimal(0),
        data: bytes = b"",
        stay: Stay | None = None,
        paid: Cash | Card | None = None,
        boxes: tuple[Box[int], Box[str]] | None = None,
        tree: Tree | None = None,
        point: Point | None = None,
        tagged: Tagged | None = None,
        counts: dict[int, float] | None = None,
    ) -> str:
        """Show the arguments.

        Only those that are given."""
        return repr(*(it for name, it in locals().items() if name != "self" and it not in NONE))

    @query
    def second(self, first: int = 1, second: int = 2, /) -> int:
        return second - first

    @command(level=2)
    def later(self) -> None: ...


NONE = (0, "", b"", None)


@pytest.mark.parametrize(
    ("given", "seen"),
    [
        ({"number": 10**30}, 10**30),
        ({"text": "null"}, "null"),
        ({"price": "1.10"}, Decimal("1.10")),
        ({"data": "/wA="}, b"\xff\0"),
        ({"stay": {"roomNumber": 5, "night": None}}, Stay(roomNumber=5)),
        ({"paid": {"cents": 5}}, Cash(5)),
        ({"paid": {"as_Card": {"cents": 5}}}, Card(5)),
        ({"boxes": [{"item": 1}, {"item": "1"}]}, (Box(1), Box("1"))),
        ({"tree": {"below": [{}]}}, Tree([Tree()])),
        ({"point": [3]}, Point(3)),
        ({"tagged": {"type": "Tagged", "x": 1}}, Tagged(1)),
        ({"counts": {"7": 1}}, {7: 1.0}),
    ],
)
def test_an_argument_arrives_as_its_json_says(given, seen):
    desk = Local(Desk, 6)
    call = parsed(desk, "echo", given)
    assert not call.fault and fits(desk, "echo", "arguments", given), call.why
    result = calls.decode_call_result(desk.machine.query(call.call))
    assert json.loads(json_of_result(result.value)) == repr(seen)


@pytest.mark.parametrize(
    ("given", "why"),
    [
        ({"number": "5"}, "number must be of the type integer, not string"),
        ({"number": True}, "not boolean"),
        ({"number": None}, "not null"),
        ({"text": 5}, "text must be of the type string"),
        ({"price": 0.1}, "price must be of the type string"),
        ({"stay": {"roomNumber": "5"}}, "stay.roomNumber must be of the type integer"),
        ({"stay": {"roomNumber": 5, "nigth": None}}, "stay has the unknown field 'nigth'"),
        ({"stay": {}}, "stay lacks the field 'roomNumber'"),
        ({"stay": {"roomNumber": 0}}, "greater than or equal to 1"),
        ({"boxes": [{"item": 1}, {"item": 1}]}, "boxes.1.item must be of the type string"),
        ({"point": [1, 2, 3]}, "must be Point"),
        ({"tagged": {"type": "Other", "x": 1}}, "tagged.type must be one of"),
        ({"numbr": 1}, "the body has the unknown field 'numbr'"),
        ([1], "the body must be of the type object"),
    ],
)
def test_what_its_schema_refuses_is_refused(given, why):
    desk = Local(Desk, 6)
    call = parsed(desk, "echo", given)
    assert (call.call, call.fault) == (b"", "invalid") and why in call.why
    assert not fits(desk, "echo", "arguments", given)


@pytest.mark.parametrize(
    ("body", "why"),
    [
        (b'{"number": 1', "truncated"),
        (b'{"text": "\xff"}', "Desk.echo("),
        (b'{"tree": ' + b'{"below": [' * 40 + b"]}" * 40 + b"}", "too deep"),
        (b"[" * 100_000, "the body is nested too deep"),
        ({"tree": {"below": [{}] * VALUES_MAX}}, "20,000 values"),
        ({"counts": {str(n * ((1 << 61) - 1)): 1 for n in range(200)}}, "the same hash"),
    ],
    ids=lambda each: each if isinstance(each, str) else "",
)
def test_a_body_that_is_damaged_or_would_hold_up_the_leader_is_refused(body, why):
    assert why in parsed(Local(Desk, 6), "echo", body).why


class Cat(BaseModel):
    kind: Literal["cat"] = "cat"


class Dog(BaseModel):
    kind: Literal["dog"] = "dog"


class Order(BaseModel):
    paid: Cash | Card
    pet: Annotated[Cat | Dog, Field(discriminator="kind")] = Cat()
    stays: list[Stay] = []
    data: bytes = b""


class Open(BaseModel, extra="allow"):
    room: int = Field(1, alias="roomNumber")


class Inside(BaseModel):
    room: int = Field(validation_alias=AliasPath("rooms", 0))


@pydantic.dataclasses.dataclass(config={"strict": True})
class Strict:
    night: dt.date = Field(alias="theNight")


STAY = Stay(roomNumber=5, night=dt.date(2030, 5, 1))
SENT_BACK = [
    (Stay | None, STAY),
    (Box[dict[int, Stay]], Box({7: STAY})),
    (Cat | Stay, STAY),
    (Order, Order(paid=Card(5))),
    (Order, Order(paid=Cash(5), pet=Dog(), stays=[STAY], data=b"\xff")),
    (RootModel[list[Stay]], RootModel[list[Stay]]([STAY])),
    (Open, Open(roomNumber=5)),
    (Inside, Inside(rooms=[5])),
    (Strict, Strict(theNight=dt.date(2030, 5, 1))),
]


def mirror(annotation):
    class Mirror:
        @query
        def echo(self, value: annotation) -> annotation:
            return value

    return Local(Mirror, 6)


@pytest.mark.parametrize(("annotation", "value"), SENT_BACK)
def test_a_result_with_aliases_or_a_union_can_be_sent_back(annotation, value):
    local = mirror(annotation)
    given = {"value": json.loads(json_of_result(local.result("echo", value).value))}
    call = parsed(local, "echo", given)
    assert not call.fault and fits(local, "echo", "arguments", given), call.why
    method = local.machine.service.methods["echo"]
    assert method.decode_call(calls.decode_request(call.call)) == ([], {"value": value})


@pytest.mark.parametrize(
    ("annotation", "given", "why"),
    [
        (Stay, {"room": 0, "night": None}, "greater than or equal to 1"),
        (Stay, {"room": "5", "night": None}, "room must be of the type integer"),
        (Stay, {"room": 5, "night": None, "nigth": None}, "unknown field"),
        (Stay | Cat, {"room": 0, "night": None}, "greater than or equal to 1"),
    ],
)
def test_a_result_that_is_sent_back_is_checked_as_any_argument(annotation, given, why):
    assert why in parsed(mirror(annotation), "echo", {"value": given}).why


class Undescribed(BaseModel):
    count: int

    @classmethod
    def __get_pydantic_json_schema__(cls, *_):
        raise NotImplementedError


class Mixed:
    @query
    def both(self, odd: Undescribed, stay: Stay) -> None: ...


def test_a_model_without_a_schema_leaves_the_others_checked():
    mixed, odd = Local(Mixed, 6), {"odd": {"count": 1}}
    assert parsed(mixed, "both", odd | {"stay": {"roomNumber": 5}}).call
    assert "type integer" in parsed(mixed, "both", odd | {"stay": {"roomNumber": "5"}}).why


def test_a_method_that_cannot_be_called_says_why():
    desk = Local(Desk, 6)
    assert parsed(desk, "second", b"").call and parsed(desk, "second", {"first": 5}).call
    assert parsed(desk, "second", {"second": 5}).fault == "invalid", "it is not taken for `first`"
    assert parsed(desk, "later", {}).fault == "level"
    assert parsed(desk, "__init__", {}).why.endswith("It has echo, second, later")
    assert desk.machine.why_no_call(calls.encode_request(calls.ServiceParseJson("later", b"")))


def test_a_group_names_the_one_to_ask():
    first, second = LocalGroup(name="a"), LocalGroup(name="b")
    assert parsed(first, "names", {}).is_for_all
    assert parsed(second, "read", {"name": KEY}).group == "a"
    first.move_to(second)
    assert calls.decode_request(parsed(second, "read", {"name": KEY}).call).bucket == BUCKET
    moved = parsed(first, "write", {"name": KEY, "entry": ""})
    assert (moved.fault, moved.group, moved.call) == ("wrong_group", "b", b"")
    assert parsed(first, "names", {}).fault == "wrong_group"
    assert "shards init" in parsed(LocalGroup(), "read", {"name": KEY}).why


def test_for_random_types_each_result_fits_its_schema():
    checked = 0
    for seed in range(120):
        program = Program(seed)
        module = program.module()
        local, shape = Local(module.Shop, 6), program.shapes[0]
        for _ in range(0 if shape.first else 3):
            result = local.result("put0", eval(shape.value(), vars(module)))
            shown = json.loads(json_of_result(result.value))
            assert fits(local, "put0", "result", shown), (program.source, shown)
            call = parsed(local, "put0", {"value": shown})
            assert call.fault in ("", "invalid")
            checked += not call.fault
    assert checked > 150, "most results can be sent back as arguments"
