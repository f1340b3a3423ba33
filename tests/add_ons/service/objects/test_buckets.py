"""A bucket moves as objects, and only to a group that can read it."""

import datetime as dt
import sqlite3
from dataclasses import dataclass

import pytest

from tests.add_ons.service.groups import BUCKET, KEY, LocalGroup
from trex_paxos.core.metadata.calls import Declined, encode_request
from trex_paxos.service import command, query

pytestmark = pytest.mark.compatibility

TOKYO = dt.timezone(dt.timedelta(hours=9), "JST")


@dataclass
class Seat:
    row: int = 0
    since: dt.datetime | None = None


class Halls:
    seats: dict[str, list[Seat]]
    db: sqlite3.Connection

    def __init__(self):
        self.seats, self.db = {}, sqlite3.connect(":memory:")
        self.db.execute("create table sold (hall)")

    @command(key="hall")
    def sell(self, hall: str, times: int) -> None:
        self.seats[hall] = [Seat()] * times
        self.db.execute("insert into sold values (?)", (hall,))

    @command(key="hall")
    def stamp(self, hall: str) -> None:
        self.seats[hall][0].since = dt.datetime(2030, 1, 1, tzinfo=TOKYO)

    @command(key="hall")
    def push(self, hall: str) -> None:
        self.seats[hall][0].row += 1

    @query(key="hall")
    def shown(self, hall: str) -> str:
        rows = [(each.row, each.since and each.since.tzname()) for each in self.seats[hall]]
        return repr((rows, self.db.execute("select * from sold").fetchall()))


class ObjectHalls(Halls):
    state_form = "objects"


def group(cls, name, level=7):
    local = LocalGroup(cls, name)
    local.apply(local.machine.level_command(level))
    return local


def filled(kind):
    """A group whose bucket needs feature level 7."""
    source = group(ObjectHalls if kind == "asked for" else Halls, "a")
    source("sell", KEY, 1 if kind == "zone" else 2)
    source("stamp", KEY)
    return source


KINDS = pytest.mark.parametrize("kind", ["asked for", "fallen back", "zone"])


@KINDS
def test_a_bucket_arrives_with_its_shared_objects_its_zones_and_its_database(kind):
    source = filled(kind)
    target = group(source.machine.service.cls, "b")
    source.move_to(target)
    target("push", KEY)
    rows = [(1, "JST")] * (1 if kind == "zone" else 2)
    assert target("shown", KEY) == target.restored()("shown", KEY) == repr((rows, [(KEY,)]))
    assert bool(source.machine.notices.texts) == (kind == "fallen back")


@KINDS
def test_a_group_below_level_7_declines_it_until_the_advised_raise(kind):
    source = filled(kind)
    target = group(source.machine.service.cls, "b", level=6)
    source.step("freeze", 1, to="b")
    (part,) = source.parts(1)
    why = target.machine.why_no_call(encode_request(target.request("install", 1, part)))
    assert "feature level 7. Run `trex upgrade raise`" in why
    target.apply(target.machine.level_command(7))
    assert target.step("install", 1, part).place.status == "serving"


def test_a_typed_bucket_without_such_values_moves_down_to_level_6():
    source, target = group(Halls, "a"), group(Halls, "b", level=6)
    source("sell", KEY, 1)
    source.move_to(target)
    assert target("shown", KEY) == repr(([(0, None)], [(KEY,)]))


class Drifting(Seat):
    def __setstate__(self, state):
        self.row = state["row"] + 1


def test_a_bucket_that_fails_its_trial_does_not_leave():
    source = filled("asked for")
    source.held.instances[BUCKET].seats[KEY] = [Drifting()]
    source.step("freeze", 1, to="b")
    result = source.part(1)
    assert isinstance(result, Declined) and "ObjectHalls.seats['ann'][0]" in result.why
