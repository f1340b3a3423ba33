"""Copy hooks cannot change the live state, and what they lose is named."""

import logging
import re
import threading
import time
import zlib
from decimal import Decimal
from functools import cached_property
from pathlib import PurePosixPath
from queue import Queue
from typing import ClassVar

import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.objects.holding import holder, holding
from trex_paxos.core.machine import StateUnwritable
from trex_paxos.core.monitoring.fingerprints import StateHash
from trex_paxos.core.sessions import NO_SESSIONS
from trex_paxos.service import command
from trex_paxos.service.dev.state_check import StateCheck
from trex_paxos.service.snapshots.verify.record import TrialSide, compare, record_of

pytestmark = pytest.mark.compatibility


class Room:
    """``Room("a")`` is always the same object."""

    known: ClassVar[dict] = {}

    def __new__(cls, name):
        if name not in cls.known:
            cls.known[name] = super().__new__(cls)
            cls.known[name].name, cls.known[name].guests = name, []
        return cls.known[name]

    def __reduce__(self):
        return Room, (self.name,), list(self.guests)

    def __setstate__(self, guests):
        self.guests += guests


class Hotel:
    state_form, not_state = "objects", ("Room.known",)

    def __init__(self):
        self.rooms = []

    @command
    def book(self, guest: str) -> float:
        self.rooms = [Room("a")]
        self.rooms[0].guests.append(guest)
        return time.time()


class OwnHotel(Hotel):
    state_form = "typed"

    def snapshot(self):
        return " ".join(guest for room in self.rooms for guest in room.guests).encode()

    def restore(self, data):
        for guest in data.decode().split():
            self.book(guest)


@pytest.mark.parametrize("cls", [Hotel, OwnHotel])
def test_no_snapshot_hash_or_check_restores_into_a_live_singleton(cls, monkeypatch):
    monkeypatch.setattr(Room, "known", {})
    live, faults = Local(cls), []
    live.machine = StateCheck(cls, faults.append).machine()
    live.apply(live.machine.level_command(7))
    live("book", "ann"), live("book", "bob")
    StateHash(NO_SESSIONS, live.machine.snapshot()).read()
    assert Room("a").guests == ["ann", "bob"] and not faults
    assert len(live.machine.replies) == 2, "both calls ran on copies too"


class Sketch:
    """Its hooks keep only ``count``."""

    __slots__ = ("__dict__", "in_slot")

    def __init__(self, **more):
        self.count, self.in_slot, self.hashed, self.index = 1, 0, zlib.adler32, {"a": [self]}
        self.guard, self.log = threading.Lock(), logging.getLogger()
        for name, value in more.items():
            setattr(self, name, value)

    def __getstate__(self):
        return self.count

    def __setstate__(self, count):
        self.__init__(count=count, guard=None)

    @cached_property
    def double(self):
        return 2 * self.count


class Finer(Sketch):
    pass


class Careless:
    def __init__(self):
        self.kept, self.note = 1, "a"

    def __getstate__(self):
        vars(self).pop("note", None)
        return vars(self)


class Tidy:
    def __init__(self, *pending):
        self.pending = list(pending)

    def __getstate__(self):
        self.pending.clear()
        return vars(self)


def lost(value, **settings):
    """The attributes that the error of a failing snapshot names."""
    live = holding([Sketch(), value], holder(**settings))
    try:
        live.snapshot()
    except StateUnwritable as error:
        return re.match(r"A restart would lose or change (.+?)\. Correct", str(error))[1].split(
            ", "
        )
    assert not live.machine.notices.texts
    return []


@pytest.mark.parametrize(
    ("make", "titles"),
    [
        (lambda: Sketch(hashed=zlib.crc32), ["Sketch.hashed"]),
        (lambda: Sketch(in_slot=1, added=None), ["Sketch.added", "Sketch.in_slot"]),
        (lambda: Sketch(index={"a": [Sketch()]}), ["Sketch.index"]),
        (Careless, ["Careless.note"]),
        (lambda: Tidy("an order"), ["Tidy.pending"]),
        (Tidy, []),
        (lambda: Sketch(count=5, double=10, log=logging.getLogger("other")), []),
    ],
)
def test_what_a_hook_loses_fails_the_snapshot_but_no_lock_logger_or_cache(make, titles):
    assert lost(make()) == titles


def test_a_hook_that_changes_its_own_object_does_not_change_the_live_one():
    assert lost(value := Careless())
    assert value.note == "a"


def test_the_advised_declaration_ends_the_failure_also_for_subclasses():
    live = holding(Sketch(in_slot=1), holder())
    with pytest.raises(StateUnwritable, match=re.escape('`not_state = ("Sketch.in_slot",)`')):
        live.snapshot()
    both = [Sketch(in_slot=1), Finer(in_slot=1, added=1)]
    assert lost(both, not_state=("Sketch.in_slot",)) == ["Finer.added"]


def test_the_check_after_a_command_reports_the_loss_before_any_snapshot():
    live, faults = Local(cls := holder()), []
    live.machine = StateCheck(cls, faults.append).machine()
    live.machine.instance.held = Sketch(in_slot=1)
    live("touch")
    assert "Sketch.in_slot" in faults[0]


class Money(Decimal):
    pass


class Basket:
    def __init__(self):
        self.items = []

    @cached_property
    def size(self):
        return len(self.items)


@pytest.mark.parametrize(("added", "titles"), [([], []), (["pear"], ["Money.basket"])])
def test_a_stale_cache_within_a_subclass_of_a_standard_type_is_named(added, titles):
    money = Money("1")
    money.basket = Basket()
    assert money.basket.size == 0
    money.basket.items += added
    assert lost(money) == titles


class Upload(PurePosixPath):
    __slots__ = ("owner",)


@pytest.mark.parametrize(("cls", "name"), [(Money, "currency"), (Upload, "owner")])
def test_the_verifier_sees_the_attributes_of_a_subclass_of_a_standard_type(cls, name):
    sides = [TrialSide([cls("1"), Queue()], (), (), (), {}) for _ in range(2)]
    setattr(sides[0].instance[0], name, "a")
    hash(sides[0].instance[0])  # a path keeps that in a slot
    (lost,) = compare(record_of(sides[0], {}), sides[1]).lost
    assert lost.is_among([f"{cls.__name__}.{name}"])
