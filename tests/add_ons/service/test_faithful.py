"""What people write comes back as it was, or the snapshot names the place where it would not."""

import datetime as dt
import enum
import sqlite3
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from decimal import Decimal
from functools import cached_property
from pathlib import Path
from typing import Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
from uuid import UUID
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest

from tests.add_ons.service.local import Local
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.metadata.calls import Lost, ServiceCall, decode_request, encode_request
from trex_paxos.service import ServiceError, command, query
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.snapshots.typed import PIECE_ITEMS
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.hashes import EQUAL_HASHES_MAX
from trex_paxos.service.values.packing import encode_unsorted

pytestmark = [pytest.mark.filterwarnings("ignore::ResourceWarning"), pytest.mark.compatibility]
T = TypeVar("T")
HOOKS = []


def holding(annotation, first=lambda: None):
    """A replica at level 6 of a service with one attribute."""

    class Shop:
        held: annotation

        def __init__(self):
            self.held = first()

        @command
        def put(self, value: annotation) -> annotation:
            self.held = value
            return value

    return Local(Shop, level=6)


@dataclass
class Price:
    cents: int

    def __post_init__(self):
        HOOKS.append(self)
        self.cents *= 100
        self.notes = {"seen": [1, Decimal(2)]}


@attrs.frozen(cache_hash=True)
class Coin:
    cents: int = attrs.field(converter=lambda cents: cents * 100)

    def __attrs_post_init__(self):
        HOOKS.append(self)


class Note(msgspec.Struct, omit_defaults=True, rename="camel"):
    in_cents: int = 0
    extra: int | msgspec.UnsetType = msgspec.UNSET

    def __post_init__(self):
        HOOKS.append(self)
        self.in_cents *= 100


class Room(enum.StrEnum):
    SMALL = "small"
    LARGE = "large"


class Booking(pydantic.BaseModel, extra="allow"):
    cents: pydantic.PositiveInt = pydantic.Field(alias="euros")
    room: Room = Room.SMALL
    kind: Literal[Room.LARGE] | None = None
    site: pydantic.HttpUrl | None = None
    when: pydantic.AwareDatetime | None = None
    more: list["Booking"] = []
    _tries: int = 0

    @pydantic.field_validator("cents")
    @classmethod
    def _in_cents(cls, euros):
        HOOKS.append(euros)
        return euros * 100


@pydantic.dataclasses.dataclass
class Show:
    name: str = pydantic.Field(min_length=1)
    tags: list[str] = pydantic.Field(default_factory=list)


@dataclass
class Payment:
    cents: int


@dataclass
class Transfer(Payment):
    reference: str = ""


@dataclass
class Box(Generic[T]):
    items: list[T]
    counts: dict[str, int] = field(default_factory=lambda: defaultdict(lambda: 5))

    @cached_property
    def size(self):
        return len(self.items)


@dataclass(frozen=True)
class Crate:
    items: list[int]

    @cached_property
    def size(self):
        return len(self.items)


class Tree(TypedDict):
    name: str
    below: "NotRequired[deque[Tree]]"


class Pair(NamedTuple):
    price: Price
    count: int = 1


def moved():
    ordered = OrderedDict(a=1, b=2)
    ordered.move_to_end("a")
    return ordered


def tried():
    booking = Booking(euros=2, site="http://localhost/a", other={"a": [1]}, more=[{"euros": 1}])
    booking._tries = 3
    return booking


def seen(value):
    """All that tells two values apart."""
    if isinstance(value, pydantic.BaseModel):
        return type(value), seen(value.__getstate__())
    if isinstance(value, dict):
        missing = value.default_factory() if isinstance(value, defaultdict) else None
        return type(value), seen(list(value.items())), repr(missing)
    if isinstance(value, list | tuple | deque):
        return type(value), [seen(each) for each in value], getattr(value, "maxlen", None)
    if isinstance(value, set | frozenset):
        return value
    if isinstance(value, Box):
        return seen([value.items, value.counts])
    is_open = hasattr(value, "__dict__") and not isinstance(value, enum.Enum)
    return repr(value), seen(dict(sorted(vars(value).items()))) if is_open else None


MANY = range(2 * PIECE_ITEMS + 1)
KEPT = [
    (Price, lambda: Price(2)),
    (set[Coin], lambda: {Coin(2), Coin(1)}),
    (list[Note], lambda: [Note(2), Note(0, 1)]),
    (Booking, tried),
    (pydantic.RootModel[list[int]], lambda: pydantic.RootModel[list[int]]([1])),
    (Show, lambda: Show("a")),
    (list[Payment | Transfer], lambda: [Transfer(1, "a"), Payment(2)]),
    (Payment | pydantic.RootModel[list[int]], lambda: pydantic.RootModel[list[int]]([1])),
    (list[Pair | Payment], lambda: [Pair(Price(1)), Payment(2)]),
    (Box[Price], lambda: Box([Price(1)])),
    (Tree, lambda: {"below": deque([{"name": "b"}], 2), "name": "a"}),
    (dict[frozenset[int], Pair], lambda: {frozenset((1, 2)): Pair(Price(1))}),
    (OrderedDict[str, int], moved),
    (Counter[int], lambda: Counter(dict.fromkeys(MANY, 7))),
    (deque[int], lambda: deque(MANY, 5000)),
    (defaultdict[int, list[int]], lambda: defaultdict(list, {each: [] for each in MANY})),
    (defaultdict[str, defaultdict[str, int]], lambda: defaultdict(lambda: defaultdict(int))),
    (list[dt.datetime], lambda: [dt.datetime(2020, 10, 25, 2, 30, fold=1)]),  # noqa: DTZ001
    (dt.time, lambda: dt.time(2, 30, fold=1)),
    (Path, lambda: Path("a/b")),
]


@pytest.mark.parametrize(("annotation", "make"), KEPT, ids=range(len(KEPT)))
def test_a_value_is_the_same_as_argument_state_and_result_and_no_hook_runs_again(annotation, make):
    local, value = holding(annotation | None), make()
    HOOKS.clear()
    result, back = local("put", value), local.restored()
    assert seen(result) == seen(back.machine.instance.held) == seen(value)
    assert back.snapshot() == local.snapshot()
    assert not HOOKS


def test_below_level_6_a_call_runs_its_hooks_as_it_did():
    local = Local(holding(Price | None).machine.service.cls, level=5)
    result = local.result("put", Price(2))
    assert local.machine.instance.held.cents == 20000
    assert result.value == msgspec.msgpack.encode({"cents": 20000})
    call = holding(dt.time | None).machine.service.methods["put"]
    old = Local(holding(dt.time | None).machine.service.cls, level=5).machine
    assert "feature level 6" in old.why_no_call(call.encode_call([dt.time(fold=1)], {}))


def test_an_object_of_an_older_program_gets_its_other_attributes_and_keeps_its_fields():
    price = Codec(Price).decode(msgspec.msgpack.encode({"cents": 7}))
    assert vars(price) == {"cents": 7, "notes": {"seen": [1, 2]}}


@pytest.mark.parametrize(
    ("annotation", "loose", "text", "expected"),
    [
        (Booking, {"euros": "2"}, '{"euros": 2}', lambda: Booking(euros=2)),
        (Show, {"name": "a"}, '{"name": "a"}', lambda: Show("a")),
        (Price, {"cents": 2}, '{"cents": 2}', lambda: Price(2)),
        (deque[Pair], [[{"cents": 2}]], '[[{"cents": 2}]]', lambda: deque([Pair(Price(2))])),
        (Counter[int], {1: 2}, '{"1": 2}', lambda: Counter({1: 2})),
        (
            Payment | Transfer,
            {"cents": 1, "reference": "a"},
            '{"as_Transfer": {"cents": 1, "reference": "a"}}',
            lambda: Transfer(1, "a"),
        ),
    ],
)
def test_a_dict_or_a_command_line_is_validated_once(annotation, loose, text, expected):
    local = holding(annotation | None)
    assert seen(local("put", loose)) == seen(expected())
    local.apply(local.machine.service.methods["put"].parse_call([text], {}))
    assert seen(local.machine.instance.held) == seen(expected())


def test_what_does_not_pass_its_validation_is_not_sent():
    for annotation, loose, text in (
        (Booking, {"euros": 0}, '{"euros": 0}'),
        (Show, {"name": ""}, "{}"),
    ):
        method = holding(annotation | None).machine.service.methods["put"]
        with pytest.raises(TypeError, match="validation error"):
            method.encode_call([loose], {})
        with pytest.raises(TypeError, match="validation error"):
            method.parse_call([text], {})


def with_attribute(value, **attributes):
    vars(value).update(attributes)
    return value


class Badge(pydantic.BaseModel, frozen=True):
    _uses: int = 0


class Patch(msgspec.Struct):
    cents: int | msgspec.UnsetType = 0


SHARED = [1]
LOST = [
    (Patch, Patch(msgspec.UNSET), r"held\.cents is UNSET"),
    (
        list[Payment],
        [Payment(1), Transfer(1)],
        r"held\[1\] is a Transfer, and would come back as a Payment",
    ),
    (list[Payment], [*(Payment(1) for _ in MANY), Transfer(1)], r"held\[2001\] is a Transfer"),
    (
        dict[str, Payment],
        {"a": Payment(True)},
        r"held\['a'\]\.cents is not of the type int: it is a bool",
    ),
    (dict[str, int], {Room.SMALL: 1}, r"held\{.*\} is a Room, and would come back as a str"),
    (list[int], (1,), "held is a tuple, and would come back as a list"),
    (dict[str, int], moved(), "held is an OrderedDict, and would come back as a dict"),
    (float, 2**53 + 1, "held is not of the type float"),
    (Payment, with_attribute(Payment(1), lock=threading.Lock()), r"held\.lock is no field"),
    (
        Box[int],
        with_attribute(Box([1]), size=2),
        r"held\.size would come back with another value",
    ),
    (
        defaultdict[str, int],
        defaultdict(lambda: 5),
        "held would come back with another default_factory",
    ),
    (Crate, with_attribute(Crate([1]), size=2), r"held\.size would come back with another value"),
    (list[Badge], [Badge()] * 2, r"held\[1\] is the same object as"),
    (Counter[str], {}, "held is a dict, and would come back as a Counter"),
    (dt.time, dt.time(tzinfo=ZoneInfo("Europe/Berlin")), "held has a zone that would be lost"),
    (dt.time, dt.time(tzinfo=dt.timezone(dt.timedelta(seconds=61))), "held has a zone"),
    (Tree, {"name": "a", "age": 1}, "there is no field 'age'"),
    (Literal["a"], "b", "held is not of the type"),
    (
        tuple[dict[str, list[int]], Box[int]],
        ({"a": SHARED}, Box(SHARED)),
        r"held\[1\]\.items is the same object as Shop\.held\[0\]\['a'\]",
    ),
    (
        list[list[int]],
        [SHARED, *([] for _ in MANY), SHARED],
        r"held\[2002\] is the same object as Shop\.held\[0\]",
    ),
]


@pytest.mark.parametrize(("annotation", "value", "words"), LOST, ids=range(len(LOST)))
def test_a_snapshot_that_would_be_another_state_names_the_path(annotation, value, words):
    local = holding(annotation | None)
    local.machine.instance.held = value
    with pytest.raises(StateUnwritable, match=words):
        local.snapshot()


def test_a_subclass_is_refused_as_an_argument_and_reported_as_a_result():
    class Till:
        @command
        def pay(self, payment: Payment) -> Payment:
            return Transfer(payment.cents, "lost")

    local = Local(Till, level=6)
    with pytest.raises(TypeError, match="is a Transfer, and would come back as a Payment"):
        local("pay", Transfer(1))
    assert isinstance(result := local.result("pay", Payment(1)), Lost) and "Transfer" in result.why


def test_an_int_in_a_float_and_another_zone_raise_no_alarm_and_have_the_restored_bytes():
    local = holding(tuple[float, dt.datetime, Box[int]] | None)
    short = Box([1])
    assert short.size == 1
    east = dt.timezone(dt.timedelta(hours=2))
    local.machine.instance.held = 1, dt.datetime(2020, 1, 1, tzinfo=east), short
    assert local.restored().snapshot() == local.snapshot()


class Words:
    counts: dict[str, int]
    nested: dict[str, dict[str, list[int]]]
    fresh: defaultdict[str, int]
    step: int

    def __init__(self):
        self.counts, self.nested = Counter(), defaultdict(lambda: defaultdict(list))
        self.fresh, self.step = defaultdict(lambda: self.step), 1

    @command
    def add(self, word: str) -> int:
        self.counts[word] += 1
        self.nested[word[0]][word].append(1)
        self.step += 1
        return self.fresh[word]

    @query
    def peek(self, word: str) -> list[int]:
        return self.nested[word[0]][word]


def test_a_dict_comes_back_as_what_init_made_it_and_a_query_adds_no_key():
    live = Local(Words, level=6)
    live("add", "ab")
    back, before = live.restored(), live.snapshot()
    assert (live("peek", "ax"), live("peek", "x"), live("peek", "ab")) == ([], [], [1])
    assert live.snapshot() == before
    assert [back("add", each) for each in ("ac", "b")] == [3, 4]
    assert [live("add", each) for each in ("ac", "b")] == [3, 4]
    assert back.snapshot() == live.snapshot()


def test_a_snapshot_that_is_unread_keeps_the_state_of_its_slot():
    local = holding(list[int] | None, lambda: list(MANY))
    before, chunks = local.snapshot(), local.machine.snapshot()
    local.machine.instance.held.clear()
    assert b"".join(chunks) == before


def test_what_a_command_has_put_into_a_connection_is_named():
    local = holding_database()
    local.restored()
    local.machine.instance.db.execute("create temp table scratch (n)")
    with pytest.raises(StateUnwritable, match=r"Notes\.db has the temporary table scratch"):
        local.snapshot()


def holding_database():
    class Notes:
        db: sqlite3.Connection

        def __init__(self):
            self.db = sqlite3.connect(":memory:")
            self.db.row_factory = lambda _, row: {"row": row}
            self.db.execute("create table notes (text)")

        @query
        def get(self) -> None: ...

    return Local(Notes, level=6)


def test_all_faults_of_a_class_are_in_one_message():
    @dataclass
    class Inner:
        one: dict
        two: complex

    class Poor:
        inner: Inner

        @command
        def first(self, a, b: object) -> None: ...

        @query
        async def second(self) -> list[int]:
            yield 1

    with pytest.raises(ServiceError, match="Poor has 4 faults") as caught:
        service_of(Poor)
    for words in ("Inner.one", "Inner.two", "'a' of Poor.first", "'b' of Poor.first", "second is"):
        assert words in str(caught.value)


PRIME = (1 << 61) - 1
EQUAL = [each * PRIME for each in range(EQUAL_HASHES_MAX + 1)]
SIGNS = [tuple(-1 - (each >> bit & 1) for bit in range(8)) for each in range(256)]


@pytest.mark.parametrize(
    ("annotation", "given"),
    [
        (set[int], EQUAL),
        (set[int], [*EQUAL, *range(1, 200), "no int"]),
        (list[frozenset[UUID]], [[UUID(int=each) for each in EQUAL]]),
        (dict[Decimal, int], dict.fromkeys(map(Decimal, EQUAL), 1)),
        (set[tuple[int, ...]], SIGNS),
        (int, dict.fromkeys(EQUAL)),
        (Payment, {"cents": 1, "?": dict.fromkeys(SIGNS)}),
    ],
    ids=range(7),
)
def test_keys_with_equal_hashes_are_refused_before_they_are_decoded(annotation, given):
    machine = holding(annotation | None).machine
    call = encode_request(ServiceCall("put", 1, {"value": encode_unsorted(given)}))
    assert "have the same hash" in machine.why_no_call(call)


def test_many_large_numbers_are_fine_and_a_command_line_is_checked_too():
    method = holding(set[int] | None).machine.service.methods["put"]
    many = {each << 70 for each in range(1000)} | set(EQUAL[1:EQUAL_HASHES_MAX])
    assert method.decode_call(decode_request(method.encode_call([many], {})))[1] == {"value": many}
    with pytest.raises(TypeError, match="have the same hash"):
        method.parse_call([str(EQUAL)], {})
    by_number = holding(dict[int, int] | None).machine.service.methods["put"]
    with pytest.raises(TypeError, match="have the same hash"):
        by_number.parse_call([msgspec.json.encode(dict.fromkeys(EQUAL, 1)).decode()], {})
