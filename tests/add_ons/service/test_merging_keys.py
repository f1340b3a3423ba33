"""Keys that differ only by an enum's class: a dictionary arrives whole, or the caller is told."""

import datetime as dt
import enum
from dataclasses import dataclass

import pytest
from pydantic import SecretStr

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_hiding import giving, results, shown
from trex_paxos.core.metadata.calls import Lost, decode_call_result
from trex_paxos.service import command, query
from trex_paxos.testing import open_cluster
from trex_paxos.voters import TrexError

HUGE = 1 << 64


class Colour(enum.Enum):
    RED = 1


class Tone(enum.Enum):
    RED = "1"


Key = Colour | bool | float
Table = dict[Key | tuple[Key, ...], int | dt.time]


@dataclass(frozen=True)
class Boxed:
    key: Key


class Tables:
    table: Table

    def __init__(self) -> None:
        self.table = {}

    @command
    def put(self, key: Key, value: int) -> None:
        self.table[key] = value

    @query
    def read(self) -> Table:
        return self.table

    @query
    def echo(self, tables: list[Table]) -> list[Table]:
        return tables

    @query
    def echo_tones(self, table: dict[Tone | bool, int]) -> dict[Tone | bool, int]:
        return table


@pytest.mark.parametrize("extension", [HUGE, dt.time(2, 30, fold=1)])
@pytest.mark.parametrize("keys", [(Colour.RED, True), (1.0, Colour.RED), ((Colour.RED,), (True,))])
def test_an_argument_that_would_lose_an_entry_is_refused(keys, extension):
    local, table, other = Local(Tables, level=7), dict.fromkeys(keys, 5), {Colour.RED: extension}
    assert local("echo", [table]) == [table]
    assert local("echo", [other]) == [other]
    with pytest.raises(TypeError, match="two keys of a dictionary would become one"):
        local("echo", [table, other])


def test_keys_that_are_objects_stay_apart():
    table = {Boxed(Colour.RED): HUGE, Boxed(True): 5}
    assert giving(dict[Boxed, int], table)("get") == table


@pytest.mark.parametrize("method", ["get", "make"])
def test_a_caller_without_the_class_gets_both_entries_or_is_told(method):
    table = {Colour.RED: HUGE, True: 5}
    for result in results(giving(dict[Key, int], table), method):
        assert shown(result) == {"1": HUGE, "true": 5}
    masked = giving(tuple[dict[Key, int], SecretStr], (table, SecretStr("hush")))
    for result in results(masked, method):
        lost = decode_call_result(result)
        assert isinstance(lost, Lost) and "would become one" in str(lost)
    table[Colour.RED] = 4
    for result in results(masked, method):
        assert shown(result)[0] == {"1": 4, "true": 5}


def test_the_advice_works():
    table = {Tone.RED: HUGE, True: 5}
    assert Local(Tables, level=7)("echo_tones", table) == table


def test_a_state_keeps_both_entries():
    local = Local(Tables, level=7)
    local("put", Colour.RED, HUGE)
    local("put", True, 5)
    assert local.restored().machine.instance.table == {Colour.RED: HUGE, True: 5}


async def test_a_result_that_would_lose_an_entry_raises():
    async with open_cluster(service=Tables, check_state=False) as cluster:
        tables = await cluster.service()
        await tables.put(Colour.RED, HUGE)
        await tables.put(True, 5)
        with pytest.raises(TrexError, match="two keys of a dictionary would become one"):
            await tables.read()
