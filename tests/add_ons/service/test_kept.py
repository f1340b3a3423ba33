"""What the typed form of a state keeps, and an argument does not."""

import datetime as dt
import enum
import logging
import threading
from collections import defaultdict, deque
from dataclasses import dataclass, field
from typing import Annotated, Literal, NamedTuple, Optional, TypedDict
from zoneinfo import ZoneInfo

import msgspec
import pydantic
import pytest

from tests.add_ons.service.local import Local
from trex_paxos.service import ServiceError, command
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.values.codec import Codec
from trex_paxos.service.values.kinds import Unfaithful, Walk
from trex_paxos.service.values.objects import blank_struct, set_stored
from trex_paxos.service.values.packing import encode_unsorted

BERLIN = ZoneInfo("Europe/Berlin")
ZONES = [
    BERLIN,
    ZoneInfo("UTC"),
    dt.timezone(dt.timedelta(hours=9)),
    dt.timezone(dt.timedelta(hours=9), "JST"),
    dt.timezone(dt.timedelta(0), "odd [name=]\n"),
    dt.timezone(-dt.timedelta(seconds=61, microseconds=5)),
    pydantic.TypeAdapter(dt.datetime).validate_python("2030-01-01T00:00-03:30").tzinfo,
    pydantic.TypeAdapter(dt.datetime).validate_python("2030-01-01T00:00Z").tzinfo,
]
TWICE = dt.datetime(2030, 10, 27, 2, 30, tzinfo=BERLIN, fold=1)
MOMENTS = [TWICE.replace(tzinfo=zone, fold=fold) for zone in ZONES for fold in (0, 1)]


def written(annotation, value, *, keeps_more=True):
    """The bytes of a state, and whether they need feature level 7."""
    walk = Walk(is_state=True, keeps_more=keeps_more)
    return encode_unsorted(*Codec(annotation).kind.pack([value], walk)), walk.has_kept_more


def restored(annotation, value, *, keeps_more=True):
    return Codec(annotation).decode_state(written(annotation, value, keeps_more=keeps_more)[0])


def exactly(value):
    if isinstance(value, pydantic.BaseModel):
        return exactly(value.__getstate__())
    if isinstance(value, set | frozenset):
        return sorted(map(repr, value))
    if isinstance(value, dict):
        return [(repr(key), exactly(each)) for key, each in value.items()]
    return repr(value), repr(sorted(getattr(value, "__dict__", {}).items()))


@dataclass
class Visit:
    fee: float
    later: "list[Visit]" = field(default_factory=list)


@dataclass(frozen=True)
class Slot:
    start: dt.datetime
    hours: float


class Point(NamedTuple):
    x: float
    y: float = 0


class Rate(msgspec.Struct, tag=True, rename="camel"):
    per_hour: float


class Span(msgspec.Struct, tag=True, array_like=True):
    hours: float


class Totals(TypedDict):
    net: float
    parts: "list[Totals]"


class Size(enum.Enum):
    SMALL = 1


def noted(value, **attributes):
    vars(value).update(attributes)
    return value


MORE = [
    (list[dt.datetime], [*MOMENTS, TWICE.replace(tzinfo=dt.UTC), TWICE.replace(tzinfo=None)]),
    (list[dt.time], [each.timetz() for each in MOMENTS]),
    (dt.datetime, dt.datetime.min.replace(tzinfo=ZONES[2])),
    (dict[dt.datetime, float], {each.replace(day=at + 1): at for at, each in enumerate(MOMENTS)}),
    (set[dt.datetime | float], {*MOMENTS, 1, 2.0}),
    (dict[Slot, bytes], {Slot(TWICE, 1): b"a", Slot(TWICE, 2.0): b""}),
    (float, 0),
    (list[float], [1, 1.0, -0.0, 2**53 + 1, -(2**70), 10**400]),
    (list[float | str | bool | list[float] | None], [1, 1.0, "1", True, [1, 1.0], None]),
    (dict[float, tuple[float, int | float]], {1: (1, 1), 2.0: (2.0, 2.0), 2**53 + 1: (0, 0.5)}),
    (Annotated[list[Annotated[float, msgspec.Meta(gt=0.5)]], msgspec.Meta(min_length=1)], [1, 1.0]),
    (deque[float], deque([1, 1.0], 3)),
    (list[Visit | Slot | Point | None], [Visit(1, [Visit(2)]), Slot(TWICE, 1), Point(1.0), None]),
    (list[Rate | Span], [Rate(1), Span(2), Rate(1.0)]),
    (Totals, {"parts": [{"net": 1, "parts": []}], "net": 1.0}),
    (Visit, noted(Visit(1.0), seen={"at": [*MOMENTS, TWICE.timetz()]})),
]


@pytest.mark.parametrize(("annotation", "value"), MORE, ids=range(len(MORE)))
def test_zones_and_ints_in_floats_come_back_and_have_the_same_bytes_again(annotation, value):
    back = restored(annotation, value)
    assert exactly(back) == exactly(value)
    assert written(annotation, back) == (written(annotation, value)[0], True)


def test_a_state_that_needs_nothing_new_has_the_bytes_of_an_argument():
    annotation = tuple[list[dt.datetime], list[dt.time], Visit, int | float]
    moments = [TWICE.replace(tzinfo=dt.UTC, fold=0), TWICE.replace(tzinfo=None)]
    times = [dt.time(1), dt.time(1, tzinfo=dt.UTC), dt.time(1, tzinfo=ZONES[2], fold=1)]
    value = moments, times, Visit(1.0), 1
    assert written(annotation, value) == (Codec(annotation).encode(value), False)
    assert repr(restored(annotation, value)) == repr(value)


def test_below_level_7_a_state_has_the_bytes_that_it_had():
    old = msgspec.msgpack.encode((1.0, TWICE))
    assert written(tuple[float, dt.datetime], (1, TWICE), keeps_more=False) == (old, False)


def test_an_argument_gets_nothing_of_it():
    assert repr(Codec(Visit).decode(written(Visit, Visit(1))[0])) == repr(Visit(1.0))
    for annotation, value in (dt.datetime, TWICE), (Visit, noted(Visit(1.0), seen=TWICE)):
        with pytest.raises(ValueError, match="extension 3 is unknown"):
            Codec(annotation).decode(written(annotation, value)[0])


class Summer(dt.tzinfo):
    def utcoffset(self, _):
        return dt.timedelta(hours=2)


@pytest.mark.parametrize(
    ("annotation", "value", "words"),
    [
        (dt.datetime, TWICE.replace(tzinfo=Summer()), "has a zone that would be lost, a Summer"),
        (dt.time, dt.time(tzinfo=Summer()), "has a zone that would be lost"),
        (dt.datetime, TWICE.replace(tzinfo=ZoneInfo.no_cache("UTC")), "would be lost, a ZoneInfo"),
        (Size | float, 1, "is not of the type"),
        (Annotated[float, msgspec.Meta(gt=0.5)] | Literal["a"], 0, "is not of the type.* > 0.5"),
        (float, True, "it is a bool"),
    ],
)
def test_what_cannot_be_kept_is_named(annotation, value, words):
    with pytest.raises(Unfaithful, match=rf"\$\[0\] .*{words}"):
        written(list[annotation], [value])


# --- descriptors ----------------------------------------------------------------------------

SET = []


class Cents:
    """Takes euros, and keeps cents under ``key``. It gives them back divided by ``unit``."""

    def __init__(self, key, unit=1):
        self.key, self.unit = key, unit

    def __get__(self, instance, owner=None):
        return 0 if instance is None else vars(instance).get(self.key, 0) // self.unit

    def __set__(self, instance, euros):
        SET.append(self.key)
        vars(instance)[self.key] = euros * 100


@dataclass
class Sale:
    price: int = Cents("price")
    tip: int = Cents("_tip")
    tax: int = Cents("_tax", unit=100)
    fee: int = Cents("fee", unit=100)


@pytest.mark.parametrize("euros", [0, 5])
def test_a_restore_runs_a_setter_only_if_the_field_would_read_otherwise(euros):
    sales = [Sale(euros, euros, euros, euros), Sale(1, 2, 3, 4)]
    SET.clear()
    back = restored(list[Sale], sales, keeps_more=False)
    assert list(map(vars, back)) == list(map(vars, sales))
    assert set(SET) == {"fee"}


class Checkout:
    @command
    def sell(self, sale: Sale) -> Sale:
        return sale


@pytest.mark.parametrize(("level", "price"), [(6, 50_000), (7, 500)])
def test_an_argument_passes_through_its_descriptor_again_only_in_an_older_log(level, price):
    assert Local(Checkout, level=level)("sell", Sale(5)).price == price


class Doubling:
    def __setattr__(self, name, value):
        super().__setattr__(name, value * 2)


class Slotted(Doubling):
    __slots__ = ("count",)


@dataclass(frozen=True, slots=True)
class Frozen:
    count: int = 0


class Fixed(msgspec.Struct, frozen=True):
    count: int = 0

    def __post_init__(self):
        SET.append(self)


class Model(pydantic.BaseModel, frozen=True):
    count: int = 0
    _count: int = 0


@pytest.mark.parametrize("cls", [Doubling, Slotted, Frozen, Fixed, Model])
def test_an_attribute_is_stored_as_it_is_in_any_class(cls):
    instance = cls()
    set_stored(instance, "count", 7)
    assert instance.count == 7


def test_an_attribute_that_getattr_finds_elsewhere_is_not_hidden():
    model = Model()
    set_stored(model, "_count", 7)
    model._count += 1
    assert model._count == 8


def test_a_blank_struct_has_run_no_hook():
    SET.clear()
    assert type(blank_struct(Fixed)) is Fixed and not SET


# --- pydantic -------------------------------------------------------------------------------


class Closed(pydantic.BaseModel):
    name: str


class Open(Closed, extra="allow"):
    pass


@pytest.mark.skipif(
    int(pydantic.VERSION.split(".")[1]) < 12, reason="model_validate takes no `extra`"
)
@pytest.mark.parametrize(
    ("cls", "given", "extra", "keeps_more"),
    [
        (Closed, {"name": "a", "age": 1}, "allow", False),
        (Closed, {"name": "a", "age": 1}, "allow", True),
        (Closed, {"name": "a"}, "allow", True),
        (Open, {"name": "a", "age": 1}, "ignore", True),
    ],
)
def test_a_model_keeps_the_extras_that_its_validation_allowed(cls, given, extra, keeps_more):
    model = cls.model_validate(given, extra=extra)
    assert restored(cls, model, keeps_more=keeps_more).__getstate__() == model.__getstate__()
    assert written(cls, model, keeps_more=keeps_more)[1] == keeps_more


class Aged(pydantic.BaseModel):
    name: str = pydantic.Field(deprecated=True)
    tags: dict[str, list["Aged"]] = pydantic.Field({}, deprecated="use name")
    _tries: int = 0


@pydantic.dataclasses.dataclass
class AgedRow:
    name: str = pydantic.Field(deprecated=True)


@pytest.mark.filterwarnings("error")
def test_a_deprecated_field_neither_warns_nor_fails():
    class Shop:
        @command
        def put(self, value: Aged) -> None: ...

    old = written(Closed, Closed(name="a"))[0]
    assert Codec(Aged).decode_state(old) == Aged(name="a")
    assert Codec(AgedRow).decode_state(old) == AgedRow(name="a")
    value = Aged(name="a", tags={"b": [Aged(name="b")]})
    value._tries = 1
    assert restored(Aged, value) == value == Codec(Aged).decode(Codec(Aged).encode(value))
    assert restored(AgedRow, AgedRow(name="a")) == AgedRow(name="a")
    Codec(Aged).kind.adopt(value)
    put = service_of(Shop).methods["put"]
    assert put.encode_call([{"name": "a"}], {}) == put.encode_call([Aged(name="a")], {})


# --- locks and loggers ----------------------------------------------------------------------

LOG = logging.getLogger("shop.till")


@dataclass
class Till:
    lock: threading.Lock = field(default_factory=threading.Lock)
    inner: Optional[threading.RLock] = None  # noqa: UP045 - a function has no |
    by_name: dict[str, threading.Lock] = field(default_factory=lambda: defaultdict(threading.Lock))
    logs: tuple[logging.Logger, ...] = (LOG, LOG, logging.root)


class Guarded(pydantic.BaseModel):
    _lock: object = pydantic.PrivateAttr(default_factory=threading.RLock)


def test_an_annotated_lock_comes_back_unlocked_and_a_logger_by_its_name():
    till = Till(inner=threading.RLock())
    with till.lock, till.by_name["a"]:
        back = restored(Till, till, keeps_more=False)
    assert not (back.lock.locked() or back.by_name["a"].locked() or back.by_name["b"].locked())
    assert back.lock is not till.lock and type(back.inner) is type(till.inner)
    assert back.logs == till.logs


def test_locks_and_loggers_beside_the_fields_need_level_7():
    visit = noted(Visit(1.0), guards={"a": [threading.Lock(), LOG]})
    with visit.guards["a"][0]:
        back, guarded = restored(tuple[Visit, Guarded], (visit, Guarded()))
    assert not back.guards["a"][0].locked() and back.guards["a"][1] is LOG
    assert type(guarded._lock) is type(threading.RLock())
    assert written(Visit, visit)[1]
    with pytest.raises(Unfaithful, match=r"guards is no field, and holds a Lock.*level 7"):
        written(Visit, visit, keeps_more=False)


def test_a_shared_lock_and_a_logger_that_has_no_place_are_named():
    lock = threading.Lock()
    with pytest.raises(Unfaithful, match=r"\[1\]\.lock stands in two places"):
        written(list[Till], [Till(lock), Till(lock)])
    with pytest.raises(Unfaithful, match=r"Use logging\.getLogger"):
        written(logging.Logger, logging.Logger("shop.till"))  # noqa: LOG001


def test_a_new_hook_runs_on_a_copy_of_an_object_with_locks():
    @dataclass
    class Newer(Till):
        def __post_init__(self):
            self.by_name.clear()
            self.count = 0

    back = Codec(Newer).decode_state(
        written(Till, Till(by_name=defaultdict(threading.Lock, a=threading.Lock())))[0]
    )
    assert back.count == 0 and list(back.by_name) == ["a"]


def test_no_call_carries_a_lock_or_a_logger():
    class Shop:
        @command
        def put(self, till: list[Till]) -> logging.Logger: ...

    with pytest.raises(ServiceError, match=r"(?s)'till' .* a Lock, .* result .* a Logger, which"):
        service_of(Shop)
    visit = noted(Visit(1.0), log=LOG)
    with pytest.raises(Unfaithful, match="log is no field, and holds a Logger"):
        Codec(Visit).encode(visit)
    with pytest.raises(ValueError, match="damaged"):
        Codec(Visit).decode(written(Visit, visit)[0])
