"""``check_machine`` finds lost state that no result shows, and is fair to correct machines."""

import heapq
import json
import logging
import pickle
import sqlite3
import threading
from collections import ChainMap, defaultdict
from contextlib import closing
from dataclasses import dataclass
from decimal import Decimal
from functools import cached_property, lru_cache
from io import BytesIO
from ipaddress import ip_address
from itertools import count
from pathlib import Path
from queue import Queue
from random import Random

import pytest

from trex_paxos.testing import WrongMachine, check_machine

COMMANDS = [b"7", b"30", b"not a number", b"2", b"7", b"5"]


@pytest.fixture(autouse=True)
def no_pause(monkeypatch):
    monkeypatch.setattr("trex_paxos.testing.machine.CLOCK_STEP_S", 0)


class Numbers:
    """A correct machine, whose results say nothing about its state."""

    def __init__(self):
        self.data = []

    def add(self, number):
        self.data.append(number)

    def apply(self, _slot, command):
        self.add(int(command))
        return b"ok"

    def query(self, _query):
        return b"%d" % len(self.data)

    def snapshot(self):
        return [pickle.dumps(self.data)]

    def restore(self, data):
        self.data = pickle.loads(data)


class InJson(Numbers):
    def snapshot(self):
        return [json.dumps(self.data).encode()]

    def restore(self, data):
        self.data = json.loads(data)


# --- machines that lose state -------------------------------------------------------------------


class NumberKeys(InJson):
    def add(self, number):
        self.data.append({number: "ann"})


class ForgottenField(Numbers):
    cents = 0

    def add(self, number):
        self.cents += number


class ForgottenMeanwhile(Numbers):
    pending = None

    def add(self, number):
        self.pending = number if number == 30 else None


@dataclass(slots=True)
class Account:
    cents: int
    note: str = ""

    def __reduce__(self):
        return Account, (self.cents,)


class ForgottenWithin(Numbers):
    def add(self, number):
        self.data.append(Account(number, "new"))


class ForgottenSources(Numbers):
    def __init__(self):
        self.data, self.ids, self.dice = [], count(1), Random(1)

    def add(self, _number):
        next(self.ids), self.dice.random()


class KeepsOldEntries(Numbers):
    def __init__(self):
        self.data = set()

    def add(self, number):
        self.data.add(number)

    def restore(self, data):
        self.data |= pickle.loads(data)


@pytest.mark.parametrize(
    ("machine", "words"),
    [
        (NumberKeys, r"data\[0\] is \{7: 'ann'\}, but \{'7': 'ann'\}"),
        (ForgottenField, "command 1, cents is 7, but 0 in a new machine"),
        (ForgottenMeanwhile, "command 2, pending is 30, but None"),
        (ForgottenWithin, r"data\[0\].note is 'new', but ''"),
        (ForgottenSources, r"bring back ids, dice.* is count\(2\), but count\(1\)"),
        (KeepsOldEntries, r"a used machine .* data is \{2, 5, 7, 30\}, but set\(\)"),
    ],
)
def test_lost_state_is_named_without_any_query(machine, words):
    with pytest.raises(WrongMachine, match=words):
        check_machine(machine, COMMANDS)


@dataclass(frozen=True)
class Seat:
    row: int


def queue_of(number):
    (queue := Queue()).put(number)
    return queue


@pytest.mark.parametrize(
    "holding",
    [
        range,
        ip_address,
        queue_of,
        lambda number: Path(str(number)),
        lambda number: BytesIO(b"%d" % number),
        lambda number: ChainMap({"last": number}),
        lambda number: {Seat(number)},
    ],
)
def test_state_in_other_standard_types_is_compared_by_its_content(holding):
    class Forgets(Numbers):
        def __init__(self):
            self.data, self.last = [0], holding(0)

        def add(self, number):
            self.data, self.last = [number], holding(number)

    class Restores(Forgets):
        def restore(self, data):
            self.add(*pickle.loads(data))

    with pytest.raises(WrongMachine, match="bring back last"):
        check_machine(Forgets, COMMANDS)
    assert "has passed" in check_machine(Restores, COMMANDS)


# --- correct machines ---------------------------------------------------------------------------


class QueryCache(Numbers):
    def __init__(self):
        super().__init__()
        self.cache, self.square = {}, lru_cache(lambda number: number**2)

    def query(self, query):
        return self.cache.setdefault(query, b"%d" % self.square(len(query)))


class CommandCache(Numbers):
    not_state = ("label",)

    def __init__(self):
        super().__init__()
        self.squares = {}

    def add(self, number):
        self.data.append(self.squares.setdefault(number, number**2))


class LoggerAndLock(Numbers):
    def __init__(self):
        super().__init__()
        self.log, self.lock = logging.getLogger("machine"), threading.Lock()
        self.changed = threading.Condition()

    def add(self, number):
        with self.lock:
            self.log.debug("adding %d", number)
            super().add(number)


class Heap(InJson):
    def add(self, number):
        heapq.heappush(self.data, (number, "job"))

    def restore(self, data):
        self.data = list(map(tuple, json.loads(data)))


class SortedHeap(Heap):
    def snapshot(self):
        return [json.dumps(sorted(self.data)).encode()]


class Sets(Numbers):
    def __init__(self):
        self.data = defaultdict(set)

    def add(self, number):
        self.data[number % 2].add((str(number), frozenset([number])))


class Floats(InJson):
    def add(self, number):
        self.data.append((number / 3, float("nan"), float("inf"), -0.0))


class Link:
    def __init__(self, amount, before):
        self.amount, self.before, self.after = Decimal(amount) / 7, before, None

    @cached_property
    def double(self):
        return 2 * self.amount


class LinkedObjects(Numbers):
    def __init__(self):
        self.data = {"last": Link(0, None), "all": set()}

    def add(self, number):
        link = Link(number, self.data["last"])
        self.data["last"].after = self.data["last"] = link
        self.data["all"].add(link)
        assert link.double


class DerivedIndex(Numbers):
    def __init__(self):
        self.data, self.index = [], {}

    def add(self, number):
        self.index[number] = len(self.data)
        super().add(number)

    def restore(self, data):
        super().restore(data)
        self.index = {number: place for place, number in enumerate(self.data)}


class Sqlite(Numbers):
    def __init__(self, path):
        self.path = str(path)
        self.db = sqlite3.connect(path, isolation_level=None)
        self.db.executescript("PRAGMA synchronous = OFF; DROP TABLE IF EXISTS t; CREATE TABLE t(n)")

    def __del__(self):
        self.db.close()

    def add(self, number):
        self.db.execute("INSERT INTO t VALUES (?)", [number])

    def query(self, _query):
        return b"%d" % self.db.execute("SELECT total(n) FROM t").fetchone()

    def snapshot(self):
        return [pickle.dumps(self.db.execute("SELECT n FROM t").fetchall())]

    def restore(self, data):
        self.db.execute("DELETE FROM t")
        self.db.executemany("INSERT INTO t VALUES (?)", pickle.loads(data))


@pytest.mark.parametrize(
    "machine", [QueryCache, LoggerAndLock, Heap, Sets, Floats, LinkedObjects, DerivedIndex]
)
def test_a_correct_machine_passes(machine):
    assert "has passed" in check_machine(machine, COMMANDS, [b"", b"all"])


@pytest.mark.parametrize(
    ("machine", "line"),
    [(CommandCache, 'not_state = ("label", "squares",)'), (SortedHeap, 'not_state = ("data",)')],
)
def test_any_other_correct_machine_passes_with_the_line_that_the_error_names(machine, line):
    with pytest.raises(WrongMachine) as raised:
        check_machine(machine, COMMANDS, [b""])
    assert str(raised.value).endswith(f"add this line to the class: {line}")
    members = {}
    exec(line, {}, members)
    assert "has passed" in check_machine(type("Exempt", (machine,), members), COMMANDS, [b""])


@pytest.mark.parametrize("files", [1, 1000], ids=["one file", "a file each"])
def test_a_database_in_a_file_passes_and_stays_intact(files, tmp_path):
    paths = (tmp_path / f"{number % files}.db" for number in count())
    assert "has passed" in check_machine(lambda: Sqlite(next(paths)), COMMANDS, [b""])
    with closing(sqlite3.connect(tmp_path / "0.db")) as db:
        assert db.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
