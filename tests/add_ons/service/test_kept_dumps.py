"""Dumps of what a state keeps from feature level 7 on."""

import datetime as dt
import json
import logging
import threading
from collections import deque

import pytest

from tests.add_ons.service.dumping import as_floats, dumped, faults, loaded, started
from tests.add_ons.service.groups import BUCKET, LocalGroup
from tests.add_ons.service.local import Local
from tests.add_ons.service.test_kept import (
    BERLIN,
    LOG,
    MORE,
    TWICE,
    ZONES,
    Aged,
    Closed,
    Till,
    Visit,
    exactly,
    noted,
)
from trex_paxos.core.metadata.commands import LevelRaise, encode_command
from trex_paxos.service import command, query
from trex_paxos.service.snapshots import state, typed

pytestmark = pytest.mark.compatibility


def holding(annotation, value):
    class Shop:
        held: annotation | None

        def __init__(self):
            self.held = None

        @query
        def get(self) -> None: ...

    local = Local(Shop, level=7)
    local.machine.instance.held = value
    return local, Shop


def overruled():
    model = Closed(name="a")
    model.__pydantic_extra__ = {}
    return model


SHOWN = [
    *MORE,
    (list[float], [1, 1.0, -0.0, 2**53 + 1, 2.0**60, 2**53, 3.0, 3]),
    (deque[float], deque([1.0, 1.0, 1.0, 1, 1.0])),
    (dict[float, float], {1.0: 1.0, 2.0: 2.0, 3.0: 3.0, 4: 4.0, 5.0: 5}),
    (
        dict[dt.datetime, dt.datetime],
        {TWICE.replace(tzinfo=ZONES[2]): TWICE.replace(tzinfo=ZONES[6])},
    ),
    (Closed, overruled()),
]


@pytest.mark.parametrize(("annotation", "value"), SHOWN, ids=range(len(SHOWN)))
def test_a_dump_loads_to_the_same_state_also_through_jq(monkeypatch, annotation, value):
    monkeypatch.setattr(typed, "PIECE_ITEMS", 3)
    local, cls = holding(annotation, value)
    text = dumped(local)
    assert loaded(text, cls) == loaded(as_floats(text), cls) == local.snapshot()
    assert exactly(started(text, cls).machine.instance.held) == exactly(value)


def test_numbers_stay_numbers_and_times_texts():
    times = [TWICE.replace(tzinfo=ZONES[at], fold=0) for at in (2, 6, 0, 3)]
    local, _ = holding(tuple[float, float, list[dt.datetime]], (1, 1.0, times))
    whole = json.loads(dumped(local))
    ends = "+09:00", "-03:30", "+02:00[Europe/Berlin]", "+09:00[name=JST]"
    assert whole["state"]["held"] == [1, 1, [f"2030-10-27T02:30:00{end}" for end in ends]]
    assert whole["exact"] == [".state.held[0]", ".state.held[2][1]"]
    assert json.loads(dumped(local, attribute="held")) == whole["state"]["held"]
    assert "exact" not in json.loads(dumped(holding(float, 1.0)[0]))


def test_a_changed_number_or_time_is_taken_as_it_stands():
    local, cls = holding(tuple[float, dt.datetime], (77, TWICE.replace(fold=0)))
    text = dumped(local).replace("  77,", "  77.5,").replace("10-27T", "12-24T")
    assert "Berlin has another offset at that time. Leave the offset out" in faults(text, cls)[0]
    text = text.replace("+02:00[", "[")
    eve = dt.datetime(2030, 12, 24, 2, 30, tzinfo=BERLIN)
    assert repr(started(text, cls).machine.instance.held) == repr((77.5, eve))
    assert "'Europe/Atlantis' is unknown" in faults(text.replace("Berlin", "Atlantis"), cls)[0]
    assert "write a zone as" in faults(text.replace("Europe/Berlin", "name=CET"), cls)[0]


def test_locks_and_loggers_are_shown_by_their_names():
    visit = noted(Visit(1.0), lock=threading.RLock(), log=LOG)
    local, cls = holding(tuple[Till, Visit], (Till(logs=(logging.root,)), visit))
    text = dumped(local)
    till, shown = json.loads(text)["state"]["held"]
    assert till == {"lock": "Lock", "inner": None, "by_name": {}, "logs": ["root"]}
    assert shown["$other"] == {"lock": {"Lock": "RLock"}, "log": {"Logger": "shop.till"}}
    assert loaded(text, cls) == local.snapshot()
    assert 'a lock is "Lock" or "RLock"' in faults(text.replace('"RLock"', '"open"'), cls)[0]


@pytest.mark.filterwarnings("error::DeprecationWarning")
def test_the_size_of_locks_and_deprecated_fields_is_estimated_below_level_7():
    machine = holding(tuple[Till, Aged], (Till(), Aged(name="a" * 1000)))[0].machine
    assert 1000 < state.estimated_bytes(machine.service, machine.instance, 6) < 2000


class Clinics:
    visits: dict[str, tuple[dt.datetime, float]]
    fees: float

    def __init__(self):
        self.visits, self.fees = {}, 0.0

    @command(key="name")
    def book(self, name: str) -> None:
        self.visits[name], self.fees = (TWICE, 1), 2


def test_a_group_keeps_them_in_a_spread_dict_and_in_each_bucket():
    group = LocalGroup(Clinics, "a")
    group.apply(encode_command(LevelRaise(7)))
    group("book", "ann")
    text = dumped(group)
    assert json.loads(text)["exact"] == [
        f'.state.fees["$buckets"]["{BUCKET}"]',
        ".state.visits.ann[1]",
    ]
    assert loaded(as_floats(text), Clinics) == group.snapshot()
