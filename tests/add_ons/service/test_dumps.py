"""A state as JSON and back: nothing is lost, and nothing is misread."""

import json
import shutil
import sqlite3
import subprocess
from collections import deque
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import IntEnum
from typing import Literal, NamedTuple

import msgspec
import pytest

from tests.add_ons.service.dumping import as_floats, backup, dumped, faults, loaded, started
from tests.add_ons.service.groups import BUCKET, KEY, Diaries, LocalGroup
from tests.add_ons.service.local import Local
from tests.add_ons.service.programs import Program
from trex_paxos.core.metadata.calls import joined_state, split_state
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.seed import decode_seed, merge
from trex_paxos.core.wire.messages import NO_BALLOT, Kind, Value
from trex_paxos.service import bucket_of, command
from trex_paxos.service.dumps.dumping import DumpError, SavedService, ServiceDump
from trex_paxos.service.dumps.loading import seed_of
from trex_paxos.service.snapshots import typed
from trex_paxos.service.snapshots.state import StateWriter

pytestmark = pytest.mark.compatibility


def check_round_trip(seed):
    program = Program(seed)
    module = program.module()
    live = Local(module.Shop, level=6)
    for _ in range(3):
        for at, shape in enumerate(program.shapes):
            live("run", f"self.a{at} = {shape.value()}")
        hooks, text = len(module.HOOKS), dumped(live)
        assert loaded(text, module.Shop) == live.snapshot(), text
        assert loaded(as_floats(text), module.Shop) == live.snapshot(), text
        assert len(module.HOOKS) == hooks


@pytest.mark.parametrize(
    "seeds",
    [
        range(100),
        pytest.param(range(100, 3000), marks=pytest.mark.long),
    ],
)
def test_random_classes_come_back_with_the_same_bytes(monkeypatch, seeds):
    monkeypatch.setattr(typed, "PIECE_ITEMS", 3)
    monkeypatch.setattr(StateWriter, "forks", False)  # so that a hook that runs is seen here
    for seed in seeds:
        print("seed", seed)
        check_round_trip(seed)


class Size(IntEnum):
    SMALL = 1
    LARGE = 2


class Spot(NamedTuple):
    x: int
    y: int


@dataclass
class Item:
    size: Size
    spot: Spot
    price: Decimal
    weight: float
    colour: Literal["red", "blue"] = "red"

    def __post_init__(self):
        self.price += 1


class Store:
    items: dict[int, Item]
    notes: dict[str, bytes]
    days: set[date]
    last: deque[int]
    grid: dict[Spot, int]

    def __init__(self):
        self.items, self.notes, self.days, self.grid = {}, {}, set(), {}
        self.last = deque(maxlen=1)

    @command
    def fill(self) -> None:
        self.items[7] = Item(Size.LARGE, Spot(1, 2), Decimal("0.50"), 2.0)
        self.notes = {"$int": b"\xff", "é\x9b": b"text"}
        self.days.add(date(2030, 5, 1))
        self.last.append(2**53 + 1)
        self.grid[Spot(3, 4)] = 5


@pytest.fixture
def store():
    local = Local(Store, level=6)
    local.time_ms = 1234
    local("fill")
    return local


def test_the_json_is_plain_where_it_can_be(store):
    text = dumped(store)
    item = {
        "size": "LARGE",
        "spot": {"x": 1, "y": 2},
        "price": "1.50",
        "weight": 2,
        "colour": "red",
    }
    assert json.loads(text)["state"] == {
        "days": ["2030-05-01"],
        "grid": {"$pairs": [[{"x": 3, "y": 4}, 5]]},
        "items": {"7": item},
        "last": {"$maxlen": 1, "$items": [{"$int": "9007199254740993"}]},
        "notes": {"$$int": {"$base64": "/w=="}, "é\x9b": "text"},
    }
    assert "\x9b" not in text and "é" in text
    assert json.loads(dumped(store, attribute="items")) == {"7": item}
    assert "no whole dump" in faults(dumped(store, attribute="items"), Store)[0]
    with pytest.raises(DumpError, match="There are: days, grid"):
        dumped(store, attribute="itmes")


@pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")
def test_jq_changes_nothing(store):
    text = subprocess.run(["jq", "."], input=dumped(store).encode(), capture_output=True).stdout
    assert loaded(text, Store) == store.snapshot()


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_a_file_that_windows_has_saved_is_read(store, encoding):
    assert loaded(dumped(store).replace("\n", "\r\n").encode(encoding), Store) == store.snapshot()


@pytest.mark.parametrize(
    ("old", "new", "fault"),
    [
        ('"x":1', '"x":1,"x":2', '.state.items["7"].spot.x: this key is there twice'),
        ('"x":1', '"x":"1"', '.state.items["7"].spot.x: expected int, found "1"'),
        ('"x":1', '"x":true', ".spot.x: expected int"),
        ('"x":1', '"x":1.5', ".spot.x: expected int"),
        ('"x":1', '"x":9007199254740993', "jq rounds"),
        ('"x":1,', "", ".spot.x: this is missing"),
        ('"colour"', '"color"', ".color: this name is unknown"),
        ('"red"', '"green"', ".colour: expected Literal"),
        ('"LARGE"', '"HUGE"', ".size: expected Size"),
        ('"LARGE"', "3", ".size: expected Size"),
        ('"1.50"', "1.50", "write a decimal as text"),
        ('"weight":2.0', '"weight":NaN', ".weight: expected float, found NaN"),
        ('"weight":2.0', '"weight":1e999', "JSON has no such number"),
        ('"7":', '"07":', '.state.items["07"]: expected int'),
        ('"2030-05-01"', '"2030-05-01","2030-05-01"', ".state.days[1]: this is equal to"),
        ('"2030-05-01"', '"01/05/2030"', ".state.days[0]: expected date"),
        ("},5]", '},5],[{"x":3,"y":4},6]', '.state.grid["$pairs"][1]: this is equal to'),
        ('"$maxlen":1', '"$maxlen":0', "at most"),
        ('"$$int"', '"$ref"', "with $$"),
        ('"/w=="', '"/w=!"', '.state.notes["$$int"]: expected bytes'),
        ('"text"', '"\\ud800"', "surrogates"),
        ('"days": [\n      "2030-05-01"\n    ],', "", ".state.days: this is missing"),
        ('"Store"', '"Shop"', ".service: the class is the service 'Store'"),
        ('"level": 1', '"level": 2', ".level: the class knows levels up to 1"),
        ('"format": 1', '"format": 2', ".format: expected"),
        ('"time_ms": 1234,', "", ".time_ms: this is missing"),
        ('"clusters": [\n    "', '"clusters": ["AAAA', ".clusters: it cannot be read"),
    ],
)
def test_each_fault_is_named_with_its_path(store, old, new, fault):
    text = dumped(store)
    assert text.count(old) == 1
    (found,) = faults(text.replace(old, new), Store)
    assert fault in found


def test_all_faults_are_named_and_broken_files_are_refused(store):
    text = dumped(store)
    assert len(faults(text.replace('"x"', '"z"'), Store)) == 4
    assert "not UTF-8" in faults(text.encode("latin-1"), Store)[0]
    for broken in (text[:-3], text + text, ""):
        assert "cut off" in faults(broken, Store)[0]


class Ledger:
    db: sqlite3.Connection

    def __init__(self):
        self.db = sqlite3.connect(":memory:")

    @command
    def fill(self) -> None:
        self.db.executescript("create table t (a); insert into t values (x'ff')")


class Opaque:
    def __init__(self):
        self.data = b""

    @command
    def fill(self) -> None:
        self.data = b"\0\xff"

    def snapshot(self):
        return self.data

    def restore(self, data):
        self.data = data


@pytest.mark.parametrize("cls", [Ledger, Opaque])
def test_a_database_and_a_snapshot_of_the_class_are_bytes(cls):
    local = Local(cls, level=6)
    assert loaded(dumped(local), cls) == local.snapshot()
    local("fill")
    assert loaded(dumped(local), cls) == local.snapshot()


def test_a_damaged_database_is_refused():
    local = Local(Ledger, level=6)
    local("fill")
    document = json.loads(dumped(local))
    document["state"]["db"]["$base64"] = document["state"]["db"]["$base64"][:6000]
    assert faults(json.dumps(document), Ledger)[0].startswith(".state.db: the class cannot load")


def test_a_backup_that_only_the_class_can_read_is_refused(store):
    head, metadata, own = split_state(store.snapshot())
    old = b"".join(joined_state(msgspec.structs.replace(head, layout=b""), [metadata], [own]))
    with pytest.raises(DumpError, match="older TRex"):
        SavedService(backup(store, old))
    value = msgspec.msgpack.encode(Value(Kind.COMMAND, NO_BALLOT, command=b"x"))
    with pytest.raises(DumpError, match="commands that no snapshot holds"):
        SavedService(backup(store, fixed=(value,)))


# --- shards ---------------------------------------------------------------------------------


class Counted:
    service_name = "Diaries"
    entries: dict[str, list[str]]
    by_number: dict[int, str]
    count: int

    def __init__(self):
        self.entries, self.by_number, self.count = {}, {}, 0

    @command(key="name")
    def write(self, name: str, entry: str) -> None:
        self.count += 1
        self.entries.setdefault(name, []).append(entry)
        self.by_number[self.count] = entry


class Unsharded(Counted):
    @command
    def write(self, name: str, entry: str) -> None:
        super().write(name, entry)


def test_a_group_comes_back_with_the_same_bytes():
    group = LocalGroup(Counted, "a")
    for name in ("ann", "bob", "ann"):
        group("write", name, "hello")
    text = dumped(group)
    shown = json.loads(text)["state"]
    assert shown["entries"] == {"ann": ["hello"] * 2, "bob": ["hello"]}
    assert shown["count"]["$buckets"][str(bucket_of("ann"))] == 2
    assert loaded(text, Counted) == group.snapshot()
    assert all("the class has no keys" in each for each in faults(text, Unsharded))


def test_dicts_are_spread_by_their_keys_and_the_rest_is_refused():
    local = Local(Unsharded)
    local("write", "ann", "hello")
    found = faults(dumped(local), Counted)
    assert len(found) == 2
    numbers, count = found
    assert numbers.startswith(".state.by_number: no method has a key of the type int")
    assert count.startswith(".state.count: only a dict")
    document = json.loads(dumped(local))
    document["state"] |= {"by_number": {}, "count": 0}
    instances = started(json.dumps(document), Counted).machine.instance.instances
    assert len(instances) == 256
    assert {at: it.entries for at, it in instances.items() if it.entries} == {
        bucket_of("ann"): {"ann": ["hello"]}
    }


def test_backups_from_any_moments_of_a_move_show_a_bucket_once_or_report_it():
    a, b = LocalGroup(name="a"), LocalGroup(name="b")
    a("write", KEY, "first")
    of_a, of_b = {"serving": SavedService(backup(a))}, {"none": SavedService(backup(b))}
    a.step("freeze", 1, to="b")
    of_a["frozen"] = SavedService(backup(a))
    b.step("install", 1, a.part(1))
    b("write", KEY, "second")
    of_b["serving"] = SavedService(backup(b))
    a.step("drop", 1)
    of_a["dropped"] = SavedService(backup(a))
    for at_a, from_a in of_a.items():
        for at_b, from_b in of_b.items():
            found = ServiceDump()
            missing = found.add([from_b, from_a])
            assert missing == ([BUCKET] if (at_a, at_b) == ("dropped", "none") else [])
            assert found.add([of_b["serving"], of_a["dropped"]]) == []
            entries = ["first"] if at_b == "none" and not missing else ["first", "second"]
            assert started("".join(found.text()), Diaries)("read", KEY) == entries
    assert ServiceDump().add([of_a["frozen"]]) == [BUCKET]  # it may have arrived
    with pytest.raises(DumpError, match="Name each once"):
        ServiceDump().add([of_a["frozen"], of_a["dropped"]])


def test_the_metadata_of_one_group_goes_on_and_no_other_is_dropped_unasked():
    a, b = LocalGroup(name="a"), LocalGroup(name="b")
    b.apply(encode_command(ConfigPut("of", "b")))
    a.slot = 1 << 40
    seed = decode_seed("", b"".join(seed_of(json.loads(dumped(a, b)), Diaries)))
    assert split_state(seed.snapshot.machine)[1] == split_state(b.snapshot())[1]
    assert merge([seed]).first_slot > a.slot
    a.apply(encode_command(ConfigPut("of", "a")))
    assert "--metadata-of" in faults(dumped(a, b), Diaries)[0]
    kept = loaded(dumped(a, b), Diaries, metadata_of=1)
    assert split_state(kept)[1] == split_state(a.snapshot())[1]
