"""Values by their annotations: what comes back, and that equal values give equal bytes."""

import datetime as dt
import enum
from collections import defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from decimal import Decimal
from typing import Any, NamedTuple, TypedDict
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.packing import DEPTH_MAX, check_depth, decode_untyped

BIG = 10**5000


class Colour(enum.Enum):
    RED = "red"
    BLUE = "blue"


@dataclass(frozen=True, slots=True)
class Point:
    x: int
    y: int = 0


@dataclass
class Tagged:
    tags: set[str]
    _hidden: int = 0
    late: int = field(default=0, init=False)


@attrs.define
class Account:
    total: int
    tags: frozenset[int]


@attrs.define
class Private:
    _total: int


class Row(msgspec.Struct, frozen=True, array_like=True, tag=True):
    numbers: frozenset[int]
    when: dt.datetime | None = None


class Pair(NamedTuple):
    left: int
    right: str


class Typed(TypedDict):
    count: int


@dataclass
class Node:
    inner: "Node | None"


VALUES = [
    *((int, each) for each in (0, 1 << 63, 1 << 64, -(1 << 63), -(1 << 63) - 1, 255 << 64, -BIG)),
    (float, float("inf")),
    (bytes, b"\xff"),
    (bytearray, bytearray(b"a")),
    (Decimal, Decimal("1.10")),
    (UUID, UUID(int=7)),
    (Colour, Colour.RED),
    (dt.datetime, dt.datetime(2020, 1, 2, 3, 4, 5, 6, tzinfo=dt.UTC)),
    (dt.datetime, dt.datetime(2020, 1, 2)),  # noqa: DTZ001
    (dt.timedelta, dt.timedelta(seconds=1.5)),
    (dict[tuple[int, str], list[int]], {(2, "b"): [1], (1, "a"): []}),
    (dict[Point, list[str]], {Point(each): ["a"] * each for each in range(20)}),
    (dict[Colour, set[Colour]], {Colour.RED: set(Colour)}),
    (set[int | str | None], {None, 1, "a"}),
    (set[frozenset[str]], {frozenset("ab"), frozenset("c")}),
    (set[Point], {Point(2), Point(1)}),
    (Tagged, Tagged({"b", "a"}, 3)),
    (Account, Account(1, frozenset({8, 0}))),
    (Row | None, Row(frozenset({8, 0}), dt.datetime(2020, 1, 2, tzinfo=dt.UTC))),
    (Private, Private(1)),
    (Pair, Pair(1, "a")),
    (Typed, {"count": 1}),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES, ids=range(len(VALUES)))
def test_a_value_comes_back_as_it_was_also_beside_a_large_integer(annotation, value):
    back = Codec(annotation).decode(Codec(annotation).encode(value))
    assert back == value and type(back) is type(value)
    both = Codec(tuple[annotation, int])
    back, big = both.decode(both.encode((value, BIG)))
    assert back == value and type(back) is type(value) and big == BIG


@settings(deadline=None, suppress_health_check=list(HealthCheck))
@given(st.lists(st.integers() | st.text("abé") | st.none() | st.tuples(st.integers()), unique=True))
def test_a_set_has_the_same_bytes_in_whatever_order_it_was_filled(items):
    codec = Codec(set[int | str | tuple[int] | None])
    backwards = items[::-1]
    assert codec.encode(set(items)) == codec.encode(set(backwards))
    assert codec.decode(codec.encode(set(items))) == set(items)


def test_sets_are_sorted_and_dictionaries_keep_their_order():
    value = {"z": Tagged({"b", "aa", "c"}), "a": Tagged(set())}
    seen = decode_untyped(Codec(dict[str, Tagged]).encode(value))
    assert list(seen) == ["z", "a"] and seen["z"]["tags"] == ["aa", "b", "c"]
    assert value["z"].tags == {"b", "aa", "c"}, "the value itself is left alone"
    assert decode_untyped(Codec(set[int]).encode({8, -1, BIG, 0})) == [-1, 0, 8, BIG]


@pytest.mark.parametrize(
    "annotation",
    [Any, dict, list[Any], object, deque, defaultdict, complex, list[int] | set[int], str | UUID],
)
def test_a_type_that_would_not_come_back_is_refused(annotation):
    with pytest.raises(TypeError):
        Codec(annotation)


@pytest.mark.parametrize(
    ("annotation", "is_immutable"),
    [
        *((each, True) for each in (int, str | None, Colour, Point, Row, tuple[Pair, ...])),
        *((each, False) for each in (list[int], Tagged, Account, Typed, tuple[set[int]], Node)),
    ],
)
def test_a_codec_knows_whether_its_values_can_be_changed(annotation, is_immutable):
    assert Codec(annotation).is_immutable == is_immutable


def test_the_depth_is_bounded_also_for_a_cycle():
    node = None
    for _ in range(DEPTH_MAX):
        node = Node(node)
    check_depth(node)
    cycle = []
    cycle += [cycle, cycle]
    for value in (Node(node), {"a": node}, cycle):
        with pytest.raises(ValueError, match="more than 32 deep"):
            check_depth(value)


class Model(pydantic.BaseModel):
    x: int


@pytest.mark.parametrize("annotation", [Point, Model, Model | None, dict[str, int], deque[int]])
def test_malformed_json_on_a_command_line_is_called_so(annotation):
    with pytest.raises(ValueError, match="JSON is malformed: trailing comma"):
        Codec(annotation).parse('{"x": 1,}')


def test_a_field_that_may_hold_anything_is_named():
    with pytest.raises(TypeError, match=r"in Bag\.things, list may hold anything"):
        Codec(make_dataclass("Bag", [("things", list)]))
