"""The budget of steps for reading a call, by each way in."""

from __future__ import annotations

import json
import random
from collections import Counter, deque
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from typing import Annotated, Literal, NamedTuple

import msgspec
import pytest
from pydantic import BaseModel, Field, Json

from tests.add_ons.service.local import Local
from trex_paxos.core.metadata import calls
from trex_paxos.service import command
from trex_paxos.service.calls.schemas import VALUES_MAX
from trex_paxos.service.values.packing import encode_unsorted
from trex_paxos.service.values.steps import STEPS_MAX, PackedCounts, values_in_json

PRIME = (1 << 61) - 1
"""Its multiples have the same hash."""


@dataclass
class And:
    left: And | Or | After


@dataclass
class Or:
    left: And | Or | After


@dataclass
class After:
    day: date


class Both(BaseModel):
    left: Both | Either | date


class Either(BaseModel):
    left: Both | Either | date


class Row(NamedTuple):
    tree: Both


class Tagged(BaseModel):
    op: Literal["and"]
    left: Annotated[Tagged | OtherTag, Field(discriminator="op")] | None


class OtherTag(Tagged):
    op: Literal["or"]


class Form(BaseModel):
    renamed: Both | None = Field(None, alias="aka")
    row: Row | None = None
    queue: deque[Both] | None = None
    text: Json[Both] | None = None
    counts: dict[int, int] = {}
    ids: set[int] = set()


@dataclass(frozen=True)
class Point:
    x: int


class Desk:
    @command
    def take(
        self,
        rule: And | Or | After | None = None,
        tree: Both | None = None,
        tagged: Tagged | None = None,
        form: Form | None = None,
        grid: Counter[tuple[int, int]] | None = None,
        by_point: Counter[Point] | None = None,
        points: set[Point] | None = None,
        numbers: set[int] | None = None,
        rows: list[list[int]] | None = None,
        price: Decimal | None = None,
    ) -> None: ...


def nested(leaf, depth=26, **more):
    for _ in range(depth):
        leaf = {"left": leaf, **more}
    return leaf


def why_not_json(name, value):
    ask = calls.ServiceParseJson("take", json.dumps({name: value}).encode())
    result = calls.decode_call_result(Local(Desk, 6).machine.query(calls.encode_request(ask)))
    return msgspec.msgpack.decode(result.value, type=calls.ParsedCall).why


def why_not_words(name, value):
    ask = calls.ServiceParse("take", (), {name: json.dumps(value)})
    result = calls.decode_call_result(Local(Desk, 6).machine.query(calls.encode_request(ask)))
    return getattr(result, "why", "")


def packed(name, value):
    return calls.encode_request(calls.ServiceCall("take", 1, {name: encode_unsorted(value)}))


both_ways = pytest.mark.parametrize("why_not", [why_not_json, why_not_words])


@both_ways
def test_the_mistyped_place_in_a_tree_is_named(why_not):
    assert not why_not("rule", nested({"as_After": {"day": "2030-12-01"}}))
    why = why_not("rule", nested({"as_After": {"day": "2030-13-01"}}))
    assert f"at rule.{'left.' * 26}as_After.day: Invalid" in why


def test_it_is_named_for_a_caller_in_python_and_for_a_tree_of_models():
    with pytest.raises(TypeError, match="must be And"):
        Local(Desk, 6)("take", rule=nested({"day": "never"}))
    assert f"tree{'.left' * 26} must be of the type" in why_not_json("tree", nested(5))


@both_ways
def test_a_tree_that_pydantic_would_never_finish_needs_a_discriminator(why_not):
    assert not why_not("tree", nested("2030-01-01", 8))
    assert "Give the unions a discriminator" in why_not("tree", nested("2030-01-01"))
    assert not why_not("tagged", nested(None, op="and"))


@pytest.mark.parametrize(
    "form",
    [
        {"aka": nested("")},
        {"row": [nested("")]},
        {"queue": [nested("")]},
        {"text": json.dumps(nested(""))},
        {"aka": nested([[]] * 10_000, 6)},  # each error would hold a copy of the list
    ],
    ids=range(5),
)
def test_such_a_tree_is_found_anywhere_in_a_model(form):
    assert "250,000 steps" in why_not_words("form", form)


@both_ways
@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("grid", {f"[{n * PRIME}, 0]": 1 for n in range(101)}),
        ("by_point", {f'{{"x": {n * PRIME}}}': 1 for n in range(101)}),
        ("points", [{"x": n * PRIME} for n in range(101)]),
        ("form", {"counts": {f" {n * PRIME:_}": 1 for n in range(101)}}),
        ("form", {"ids": [n * PRIME for n in range(101)]}),
    ],
    ids=range(5),
)
def test_equal_hashes_are_found_however_json_spells_the_keys(why_not, name, value):
    assert "have the same hash" in why_not(name, value)


@both_ways
def test_a_key_that_is_repeated_has_no_equal_hash(why_not):
    assert not why_not("numbers", [7] * 500 + [n * PRIME for n in range(100)])


def test_as_many_values_as_the_limits_name_are_read():
    most = range(VALUES_MAX - 5)
    assert not why_not_json("form", {"ids": list(most)})
    assert not why_not_json("grid", {f"[{n}, 0]": 1 for n in most})
    assert not Local(Desk, 6).machine.why_no_call(packed("rows", [[0] * 1_000_000]))


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("rows", [[]] * STEPS_MAX),
        ("numbers", [group + n * PRIME for group in range(60) for n in range(100)]),
        ("numbers", [n * PRIME for n in range(100)] + [0] * 5000),
        ("price", 1 << 70_000),
    ],
    ids=range(4),
)
@pytest.mark.parametrize("level", [6, 7])
def test_a_call_over_the_budget_is_not_proposed_but_is_applied_from_the_log(name, value, level):
    desk, call = Local(Desk, level), packed(name, value)
    assert "250,000 steps" in desk.machine.why_no_call(call)
    assert calls.decode_call_result(desk.apply(call)) == calls.Returned(encode_unsorted(None))


def counted(value):
    """The values and the containers in a value, with the keys of dicts and without them."""
    if not isinstance(value, list | dict):
        return 1, 1, 0
    items = list(map(counted, value.values() if isinstance(value, dict) else value))
    with_keys, without_keys, containers = (1 + sum(each[at] for each in items) for at in range(3))
    return with_keys + (len(value) if isinstance(value, dict) else 0), without_keys, containers


TEXTS = ["", '"', "\\", '\\"', "[],{ }", "é" * 20, "é" * 200, "é" * 40_000]
NUMBERS = [sign << bits for sign in (1, -1) for bits in (0, 7, 15, 31, 62, 100, 3000)]


def drawn(chance, depth=3):
    count = chance.choice((0, 1, 2, 16))
    sort = chance.choice(("single", "list", "dict")) if depth else "single"
    if sort == "single":
        return chance.choice([None, True, 0.5, *TEXTS, *NUMBERS])
    items = [drawn(chance, depth - 1) for _ in range(count)]
    return items if sort == "list" else {f"{at}:,": each for at, each in enumerate(items)}


def test_values_are_counted_without_decoding_them():
    for seed in range(40):
        value = drawn(random.Random(seed))
        with_keys, without_keys, containers = counted(value)
        data = encode_unsorted([value, b"\x90" * 300])
        counts = PackedCounts(data, len(data))
        assert (counts.values, counts.containers) == (with_keys + 2, containers + 1)
        assert values_in_json(json.dumps(value, indent=1).encode()) == without_keys
