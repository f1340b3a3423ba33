"""A subclass of one of Python's types keeps its attributes, and a library's objects their ways."""

import array
import datetime as dt
import importlib
import ipaddress
import itertools
import random
import sys
import threading
import weakref
from decimal import Decimal
from fractions import Fraction
from pathlib import PosixPath, PurePosixPath
from typing import ClassVar
from uuid import UUID

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.holding import back_again, holder, holding
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.service import ServiceError, command

pytestmark = pytest.mark.compatibility

ARGUMENTS = {
    Decimal: ("1.50",),
    Fraction: (1, 3),
    dt.date: (2030, 1, 2),
    dt.datetime: (2030, 1, 2, 3, 4, 5, 6, dt.UTC),
    dt.time: (1, 2),
    dt.timedelta: (1, 2),
    UUID: ("1" * 32,),
    PosixPath: ("/a", "b"),
    PurePosixPath: ("a",),
    ipaddress.IPv4Address: ("10.0.0.1",),
    ipaddress.IPv6Network: ("::/64",),
    ipaddress.IPv4Interface: ("10.0.0.1/8",),
    array.array: ("d", [1.5]),
    itertools.count: (5, 2),
    KeyError: ("a",),
    int: (1,),
    str: ("a",),
    complex: (1, 2),
    bytearray: (b"a",),
}


def subclass(base, *, has_slots):
    name = f"{'Slim' if has_slots else 'Own'}{base.__name__}"
    members = {"__module__": __name__} | ({"__slots__": ("note",)} if has_slots else {})
    globals()[name] = type(name, (base,), members)
    return globals()[name]


def noted(value):
    object.__setattr__(value, "note", ["kept"])
    return value


def note_of(value):
    return getattr(value, "note", "lost")


SUBCLASSES = [
    (subclass(base, has_slots=has_slots), arguments)
    for base, arguments in ARGUMENTS.items()
    for has_slots in (False, True)
    if not (has_slots and base is int)
]


def test_a_subclass_keeps_its_attributes():
    values = [noted(cls(*arguments)) for cls, arguments in SUBCLASSES]
    for value, back in zip(values, back_again(values), strict=True):
        assert (type(back), repr(back), note_of(back)) == (type(value), repr(value), ["kept"])


class Dice(random.Random):
    pass


def test_a_generator_of_random_numbers_keeps_them_from_level_8_on():
    dice = noted(Dice(5))
    back = back_again(dice, level=8)
    assert (back.note, back.random()) == (["kept"], dice.random())
    with pytest.raises(StateUnwritable, match=r"would lose or change Dice\.note"):
        holding(dice, level=7).snapshot()


def test_an_event_keeps_an_attribute_that_it_was_given():
    assert back_again(noted(threading.Event())).note == ["kept"]


def test_a_set_event_and_a_taken_semaphore_stay_so():
    event, places = threading.Event(), threading.BoundedSemaphore(1)
    event.set(), places.acquire()
    event, places = back_again([event, places])
    assert event.is_set() and not places.acquire(blocking=False)


class Money(Decimal):
    def __new__(cls, amount, currency):
        new = super().__new__(cls, amount)
        new.currency = currency
        return new


def test_a_constructor_with_other_arguments_does_not_run():
    back = back_again(Money("1.50", "EUR"))
    assert (type(back), str(back), back.currency) == (Money, "1.50", "EUR")


@pytest.mark.parametrize("base", [Decimal, dt.datetime, dt.date, UUID, PurePosixPath, int, str])
@pytest.mark.parametrize("is_annotated", [False, True])
def test_a_typed_state_keeps_them_too_or_is_refused(base, is_annotated):
    cls = globals()[f"Own{base.__name__}"]

    class Shop:
        def __init__(self):
            self.held = None

        @command
        def touch(self) -> None: ...

    Shop.__annotations__ = {"held": (cls if is_annotated else base) | None}
    if is_annotated and base is not PurePosixPath:
        with pytest.raises(ServiceError, match=r"Shop\.held"):
            holding(None, Shop)
    else:
        live = holding(noted(cls(*ARGUMENTS[base])), Shop)
        assert note_of(live.restored().machine.instance.held) == ["kept"]


class Symbol:
    known: ClassVar = weakref.WeakValueDictionary()

    def __new__(cls, name):
        return cls.known.setdefault(name, super().__new__(cls))

    def __init__(self, name):
        self.name = name

    def __getnewargs__(self):
        return (self.name,)


class Unit(Symbol):
    def __new__(cls, *, name):
        return super().__new__(cls, name)

    def __getnewargs_ex__(self):
        return (), {"name": self.name}


METRE = Symbol("metre")


def test_an_interned_object_is_the_one_that_its_class_gives():
    live = [Symbol("a"), Unit(name="b"), METRE]
    assert back_again(live, holder()) == live


class Trie:
    """As that of pygtrie."""

    ORDERS = (lambda names: [*names], lambda names: sorted(names, key=str))

    def __init__(self):
        self.order = self.ORDERS[1]


def test_a_lambda_in_a_tuple_of_a_class_is_found():
    assert back_again(Trie()).order("ba") == ["a", "b"]


def test_the_refusal_of_a_native_object_names_the_methods_that_keep_it():
    with pytest.raises(StateUnwritable, match=r"snapshot\(\) and restore\(data\)"):
        holding([threading.local()]).snapshot()


LIBRARY = """
import itertools

SERIALS = itertools.count()

class Ticket:
    last_id, is_warm, _cache = 0, False, {}

    def __init__(self):
        Ticket.last_id += 1
        Ticket.is_warm = Ticket._cache[Ticket.last_id] = True
        self.serial = next(SERIALS) + inner.Compiler().compiled
"""
INNER = """
class Compiler:
    compiled = 0

    def __init__(self):
        Compiler.compiled += 1
"""


@pytest.mark.parametrize(
    ("not_state", "named"),
    [((), ["Ticket.last_id", "ticketing.SERIALS"]), (("last_id", "SERIALS"), [])],
)
def test_the_counters_of_a_library_give_a_warning_and_its_caches_none(
    not_state, named, tmp_path, monkeypatch
):
    (tmp_path / "ticketing").mkdir()
    (tmp_path / "ticketing" / "__init__.py").write_text(f"from . import inner\n{LIBRARY}")
    (tmp_path / "ticketing" / "inner.py").write_text(INNER)
    monkeypatch.syspath_prepend(tmp_path)
    for name in ("ticketing", "ticketing.inner"):
        monkeypatch.setitem(sys.modules, name, None)  # so that it is removed afterwards
        del sys.modules[name]
    library = importlib.import_module("ticketing")
    live = Local(holder(state_packages=("ticketing",), not_state=not_state), level=7)
    live.machine.instance.held = library.Ticket()
    live.snapshot()
    assert sorted(text.split()[0] for text in live.machine.notices.texts) == named
