"""Constraints and validators on arguments that are no models."""

import datetime as dt
import json
from dataclasses import dataclass
from decimal import Decimal
from typing import Annotated, TypedDict

import annotated_types as at
import msgspec
import pytest
from pydantic import (
    AfterValidator,
    AwareDatetime,
    BaseModel,
    Field,
    FiniteFloat,
    PositiveInt,
    StrictInt,
    condecimal,
    conlist,
    constr,
)

from tests.add_ons.service.local import Local
from trex_paxos.core.metadata import calls
from trex_paxos.service import ServiceError, command
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.values.codec import Codec


def even(number):
    assert number % 2 == 0, "it is odd"
    return number


@dataclass
class Line:
    count: PositiveInt


class Order(TypedDict):
    lines: list[Line]


def not_seven(line):
    if line.count == 7:
        raise ValueError("not seven")
    return line


def taking(annotation):
    class Shop:
        @command
        def put(self, value: annotation) -> str:
            return repr(value)

    return Local(Shop, 7)


def unchecked(annotation, value):
    """The call of a program that knows no constraints."""
    return calls.encode_request(
        calls.ServiceCall("put", 1, {"value": Codec(annotation).encode(value)})
    )


def answer(shop, request):
    return calls.decode_call_result(shop.machine.query(calls.encode_request(request)))


NOON = dt.datetime(2030, 1, 1, 12)  # noqa: DTZ001


@pytest.mark.parametrize(
    ("annotation", "good", "bad", "why"),
    [
        (PositiveInt, 1, -1000, "greater than 0"),
        (Annotated[int, Field(gt=0, description="cents")], 1, 0, "greater than 0"),
        (Annotated[float | None, Field(le=1)], None, 2, "at most 1"),
        (Annotated[int, at.Interval(ge=1, lt=5), at.MultipleOf(2)], 4, 3, "multiple of 2"),
        (Annotated[str, at.Predicate(str.islower)], "a", "A", "does not pass str.islower"),
        (Annotated[str, msgspec.Meta(max_length=2), at.MinLen(2)], "ab", "a", "at least 2"),
        (Annotated[int, AfterValidator(even)], 2, 1, "it is odd"),
        (constr(pattern="^a+$", max_length=3), "aa", "ab", "should match pattern"),
        (condecimal(decimal_places=1), Decimal("1.5"), Decimal("1.55"), "1 decimal place"),
        (AwareDatetime, NOON.replace(tzinfo=dt.UTC), NOON, "timezone"),
        (conlist(PositiveInt, min_length=1), [1], [], "length of at least 1"),
        (list[PositiveInt], [1], [1, -1], "$[1] is refused"),
        (dict[constr(min_length=2), int], {"ab": 1}, {"a": 1}, "at least 2"),
        (tuple[int, PositiveInt | None], (0, None), (0, 0), "greater than 0"),
        (PositiveInt | list[int], [-1], -1, "greater than 0"),
        (Annotated[int, at.Lt(0)] | Annotated[int, at.Gt(9)], 10, 5, "less than 0"),
        (Order, {"lines": [Line(1)]}, {"lines": [Line(0)]}, "$['lines'][0].count is refused"),
        (
            tuple[Line, Annotated[Line, AfterValidator(not_seven)]],
            (Line(7), Line(1)),
            (Line(1), Line(7)),
            "not seven",
        ),
    ],
    ids=range(18),
)
def test_a_constraint_is_checked_by_each_way_in_but_not_in_the_log(annotation, good, bad, why):
    shop = taking(annotation)
    assert shop("put", good) == repr(good)
    assert not shop.machine.why_no_call(unchecked(annotation, good))

    with pytest.raises(TypeError) as caught:
        shop("put", bad)
    assert why in str(caught.value)
    assert why in shop.machine.why_no_call(unchecked(annotation, bad))
    loose = msgspec.to_builtins(bad)
    parsed = answer(shop, calls.ServiceParseJson("put", json.dumps({"value": loose}).encode()))
    assert why in msgspec.msgpack.decode(parsed.value, type=calls.ParsedCall).why
    word = loose if isinstance(loose, str) else json.dumps(loose)
    assert why in answer(shop, calls.ServiceParse("put", (word,), {})).why

    assert isinstance(
        calls.decode_call_result(shop.apply(unchecked(annotation, bad))), calls.Returned
    )


def test_a_float_may_have_to_be_finite():
    with pytest.raises(TypeError, match="finite"):
        taking(FiniteFloat)("put", float("inf"))


def test_a_validator_changes_a_value_once():
    shop = taking(list[Annotated[int, AfterValidator(lambda euros: 100 * euros)]])
    assert shop("put", (5,)) == "[500]"
    call = answer(shop, calls.ServiceParse("put", ("[5]",), {})).value
    assert not shop.machine.why_no_call(call)
    assert calls.decode_call_result(shop.apply(call)).value == msgspec.msgpack.encode("[500]")
    assert taking(constr(strip_whitespace=True, to_lower=True))("put", " Ann ") == "'ann'"


def test_a_validator_whose_result_would_be_refused_needs_a_model():
    in_cents = Annotated[int, Field(le=100), AfterValidator(lambda euros: 100 * euros)]
    with pytest.raises(TypeError, match="Make it a field of a pydantic model"):
        taking(in_cents)("put", 5)

    class Price(BaseModel):
        cents: in_cents

    assert taking(Price)("put", {"cents": 5}) == "Price(cents=500)"


def test_a_model_checks_its_own_fields_and_a_result_or_a_state_is_not_checked():
    class Price(BaseModel):
        cents: Annotated[int, AfterValidator(lambda euros: 100 * euros)]
        parts: list[Annotated[int, AfterValidator(lambda euros: 100 * euros)]]

    class Till:
        left: PositiveInt = 1

        @command
        def pay(self, price: Price, note: StrictInt | Annotated[str, "a remark"]) -> PositiveInt:
            self.left -= price.cents + price.parts[0] + note
            return self.left

    till = Local(Till, 7)
    assert till("pay", Price(cents=1, parts=[2]), 1) == -300
    assert till.restored().machine.instance.left == -300


def test_a_constraint_that_pydantic_cannot_check_refuses_the_class():
    with pytest.raises(ServiceError, match=r"cannot be checked(?s:.*)check it in the method"):
        taking(Annotated[str, Field(pattern="(")])


def test_a_table_is_refused_in_a_call_and_a_plain_model_is_the_way_out():
    class Hero(BaseModel):
        name: str

    class HeroRow(Hero):
        pass

    HeroRow._sa_class_manager = object()  # as SQLAlchemy marks a class that it has mapped

    class Heroes:
        @command
        def add(self, hero: HeroRow) -> list[HeroRow]: ...

    with pytest.raises(
        ServiceError, match=r"'hero' of Heroes.add holds a HeroRow.*table=True"
    ) as it:
        service_of(Heroes)
    assert "the result of Heroes.add holds" in str(it.value)
    assert taking(Hero)("put", Hero(name="a")) == "Hero(name='a')"
