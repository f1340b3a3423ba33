"""One group of a sharded service: ``init``, the steps of a move, and the parts of a bucket."""

import sqlite3
from types import SimpleNamespace

import msgspec
import pytest
from msgspec.structs import replace

from tests.add_ons.service.groups import BUCKET, KEY, NEIGHBOUR, Diaries, LocalGroup, value_in
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import (
    BucketPlace,
    BucketRead,
    BucketSize,
    Declined,
    Moved,
    Returned,
    ServiceRaise,
    ShardsInit,
)
from trex_paxos.core.metadata.commands import ConfigPut, encode_command
from trex_paxos.core.wire.messages import COMMAND_BYTES_MAX
from trex_paxos.service import command, query
from trex_paxos.service.machine import ClassTooOld
from trex_paxos.service.shards import machine as sharded
from trex_paxos.service.shards.buckets import StepResult, founded
from trex_paxos.service.snapshots import state, typed

NOWHERE, SERVED = BucketPlace(), StepResult(BucketPlace("serving", 2))
ENTRIES = [f"entry {number}" for number in range(9)]
IN_SMALL_PARTS = pytest.mark.usefixtures("small_parts")


@pytest.fixture
def small_parts(monkeypatch):
    monkeypatch.setattr(sharded, "PART_BYTES", 32)


def frozen(cls=Diaries, entries=ENTRIES):
    """A group that has frozen the bucket at epoch 1."""
    source = LocalGroup(cls, "a")
    for entry in entries:
        source("write", KEY, entry)
    source.step("freeze", 1, to="b")
    return source


def install(group, parts, epoch=1):
    return [group.step("install", epoch, part) for part in parts][-1]


# --- init and steps -------------------------------------------------------------------------------


@pytest.mark.parametrize("count", [1, 2, 3, 7, 256])
def test_the_founders_share_all_buckets_evenly(count):
    founders = tuple(map(str, range(count)))
    shares = [
        [at for at, place in enumerate(founded(name, founders).places) if place != NOWHERE]
        for name in (*founders, "later")
    ]
    assert [at for share in shares for at in share] == list(range(256)) and not shares.pop()
    assert max(map(len, shares)) - min(map(len, shares)) <= 1


def test_init_is_repeated_without_effect_and_another_assignment_is_refused():
    source = frozen()
    source.step("drop", 1)
    source("write", "bob", "stays")
    before = source.snapshot()
    assert isinstance(source.submit(ShardsInit("a", ("a",))), Returned)
    for other in (ShardsInit("a", ("a", "b")), ShardsInit("b", ("a",))):
        assert isinstance(source.submit(other), Declined)
    assert source.snapshot() == before


def test_a_step_of_another_set_or_before_init_has_no_effect():
    for group, set_id in ((LocalGroup(), ""), (LocalGroup(name="b"), "another")):
        step = replace(group.request("install", 1), set_id=set_id)
        assert "another set" in group.submit(step).why
        assert group.place == NOWHERE


def test_only_a_served_bucket_is_called_and_only_a_frozen_one_is_read():
    source = LocalGroup(name="a")
    assert source.ask(BucketRead(BUCKET, 1, 0)) == Moved(BucketPlace("serving", 1))
    source("write", KEY, "first")
    source.step("freeze", 1, to="b")
    moved = Moved(BucketPlace("frozen", 1, "b"))
    assert source.result("write", KEY, "late") == source.result("read", KEY) == moved
    assert source.ask(BucketRead(BUCKET, 0, 0)) == moved
    source.step("thaw", 1)
    assert source("read", KEY) == ["first"]


def test_a_bucket_that_is_frozen_again_is_encoded_again():
    source, target = frozen(entries=["first"]), LocalGroup(name="b")
    source.parts(1)
    source.step("thaw", 1)
    source("write", NEIGHBOUR, "second")
    source.move_to(target)
    assert (target("read", KEY), target("read", NEIGHBOUR)) == (["first"], ["second"])
    assert BUCKET not in source.held.instances and not source.held.exports


def test_the_source_of_a_move_does_not_refuse_its_own_bucket():
    source = frozen()
    assert isinstance(source.step("refuse", 1), Declined)
    source.step("thaw", 1)
    assert source("read", KEY) == ENTRIES


def test_a_query_changes_nothing_and_is_never_proposed():
    source = frozen()
    before = source.snapshot()
    for asked in (source.request("drop", 1), ShardsInit("a", ("a",)), ServiceRaise(1)):
        assert source.ask(asked) == Declined("this is no query")
    for asked in (calls.ShardsAsk(), BucketRead(BUCKET, 1, 0), BucketSize(BUCKET)):
        data = calls.encode_request(asked)
        assert source.machine.why_no_call(data)
        assert calls.decode_call_result(source.apply(data)) == Declined("this is no command")
    assert source.snapshot() == before


def test_a_request_with_a_surplus_field_is_never_proposed():
    """It may nest just so deep that a leader can decode it, and a replica cannot."""
    group = LocalGroup(name="a")
    call = group.machine.service.methods["write"].encode_call((KEY, "x"), {})
    with_all_fields = msgspec.structs.replace(calls.decode_request(call), is_masked=True)
    for data in map(calls.encode_request, (with_all_fields, group.request("freeze", 1))):
        longer = data[:2] + bytes((data[2] + 1,)) + data[3:]
        assert calls.decode_request(longer + b"\x91\x01") == calls.decode_request(data)
        assert "does not know" in group.machine.why_no_call(longer + b"\x91\x01")
        assert group.machine.preparation(1, longer + b"\x91" * 1_000_000 + b"\x01") is None


def test_the_time_of_a_bucket_never_goes_back():
    source, target = LocalGroup(name="a"), LocalGroup(name="b")
    source.time_ms, target.time_ms = 9_000, 1_000
    assert source("write", KEY, "first") == 9.0
    source.restored().move_to(target)
    assert target.restored()("write", KEY, "second") == 9.0


def test_the_size_of_a_bucket_is_estimated_within_a_tenth():
    source = frozen(entries=[f"{number:050}" for number in range(200)])
    estimate = value_in(source.ask(BucketSize(BUCKET)), int)
    assert estimate == pytest.approx(source.part(1).size, rel=0.1)
    assert value_in(LocalGroup(name="b").ask(BucketSize(BUCKET)), int) == 0


# --- parts ----------------------------------------------------------------------------------------


def test_a_part_is_under_a_mebibyte_and_fits_into_a_command():
    source, target = frozen(entries=["x" * 400_000] * 3), LocalGroup(name="b")
    parts = source.parts(1)
    sizes = [len(calls.encode_request(target.request("install", 1, part))) for part in parts]
    assert len(parts) == 4 and max(sizes) < min(1 << 20, COMMAND_BYTES_MAX)
    assert install(target, parts) == SERVED


@IN_SMALL_PARTS
def test_parts_count_only_in_order_and_once():
    (first, second, *rest), target = frozen().parts(1), LocalGroup(name="b")
    sent = (second, rest[-1], first, first, rest[0], rest[-1], second, first, second)
    for part, received in zip(sent, (0, 0, 32, 32, 32, 32, 64, 64, 64), strict=True):
        assert target.step("install", 1, part) == StepResult(NOWHERE, received)
    assert install(target, rest) == SERVED
    target("write", KEY, "later")
    assert install(target, [first, second, *rest]) == SERVED
    assert target("read", KEY) == [*ENTRIES, "later"] and not target.held.arriving


@IN_SMALL_PARTS
def test_two_movers_share_the_work_whichever_replica_they_read():
    source, target = frozen(), LocalGroup(name="b")
    replicas, result = [source, source.restored()], StepResult(NOWHERE)
    for turn in range(len(source.parts(1))):
        result = target.step("install", 1, replicas[turn % 2].part(1, result.received))
    assert result == SERVED and target("read", KEY) == ENTRIES


@IN_SMALL_PARTS
def test_parts_of_two_encodings_are_never_mixed():
    old, new = frozen(entries=ENTRIES[::-1]).parts(1), frozen().parts(1)
    target = LocalGroup(name="b")
    sent = (old[0], old[1], new[2], new[0], old[1])
    assert [target.step("install", 1, part).received for part in sent] == [32, 64, 0, 32, 0]
    assert install(target, new[1:]) == SERVED and target("read", KEY) == ENTRIES


@IN_SMALL_PARTS
def test_parts_of_an_older_epoch_give_way_and_do_not_disturb():
    old, new = frozen(entries=ENTRIES[::-1]).parts(1), frozen().parts(1)
    target = LocalGroup(name="b")
    install(target, old[:2])
    install(target, new[:2], epoch=3)
    assert install(target, old) == StepResult(NOWHERE)
    target.step("refuse", 1)
    assert install(target, new[2:], epoch=3).place == BucketPlace("serving", 4)
    assert target("read", KEY) == ENTRIES


@IN_SMALL_PARTS
def test_a_wrong_digest_installs_nothing_and_the_move_can_begin_again():
    (first, *rest), target = frozen().parts(1), LocalGroup(name="b")
    changed = replace(first, data=first.data.replace(b"entry", b"ENTRY"))
    assert changed != first
    result = install(target, [changed, *rest[:-1]])
    assert result == Declined("the bucket's data does not match its digest")
    assert target.step("install", 1, rest[-1]) == StepResult(NOWHERE)
    assert install(target, [first, *rest]) == SERVED and target("read", KEY) == ENTRIES


@IN_SMALL_PARTS
@pytest.mark.compatibility
def test_a_snapshot_after_any_part_goes_on_like_the_live_replica():
    source, live, restored = frozen(), LocalGroup(name="b"), LocalGroup(name="b")
    live.time_ms = restored.time_ms = 10**12
    for part in source.parts(1):
        assert restored.step("install", 1, part) == live.step("install", 1, part)
        restored = restored.restored()
        assert restored.snapshot() == live.snapshot()
    assert restored("read", KEY) == ENTRIES


@IN_SMALL_PARTS
def test_a_prepared_bucket_is_not_decoded_again(monkeypatch):
    parts, target, plain = frozen().parts(1), LocalGroup(name="b"), LocalGroup(name="b")
    install(plain, parts)
    decoded, decode = [], state.decoded
    monkeypatch.setattr(state, "decoded", lambda *a, **k: decoded.append(1) or decode(*a, **k))
    for part in (*parts, *parts):
        data = calls.encode_request(target.request("install", 1, part))
        before = target.snapshot()
        if work := target.machine.preparation(target.slot + 1, data):
            work()
        assert target.snapshot() == before
        count = len(decoded)
        target.apply(data)
        assert len(decoded) == count
    assert len(decoded) == 1 and target.snapshot() == plain.snapshot()


@IN_SMALL_PARTS
def test_equal_buckets_share_no_objects():
    (*parts, last), target = frozen().parts(1), LocalGroup(name="b")
    other = [replace(target.request("install", 1, part), bucket=0) for part in (*parts, last)]
    for step in other[:-1]:
        target.submit(step)
    install(target, [*parts, last])
    target("write", KEY, "later")
    target.submit(other[-1])
    assert target.held.instances[0].entries == {KEY: ENTRIES}


def test_a_large_bucket_is_encoded_in_slices(monkeypatch):
    source, target = LocalGroup(name="a"), LocalGroup(name="b")
    entries = source.held.instances[BUCKET].entries = {str(n): ["x"] for n in range(5000)}
    source.step("freeze", 1, to="b")
    monkeypatch.setattr(sharded, "SLICE_S", 0)
    pieces, encode = [], typed.encode_unsorted
    monkeypatch.setattr(typed, "encode_unsorted", lambda it: pieces.append(1) or encode(it))
    assert value_in(source.ask(BucketRead(BUCKET, 1, 0)), calls.BucketPart) is None
    assert not pieces, "another process encodes it"
    install(target, source.parts(1))
    assert list(target.held.instances[BUCKET].entries.items()) == list(entries.items())


@IN_SMALL_PARTS
def test_a_refusal_or_an_hour_drops_the_parts_at_every_replica():
    *parts, _ = frozen().parts(1)
    refusing, waiting = LocalGroup(name="b"), LocalGroup(name="b")
    for group in (refusing, waiting):
        group.time_ms = 5
        install(group, parts)
    refusing.step("refuse", 1)
    assert install(refusing, parts) == StepResult(BucketPlace("refused", 2))
    restored = waiting.restored()
    for time_ms, is_kept in ((3_600_004, True), (3_600_005, False)):
        for group in (waiting, restored):
            group.time_ms = time_ms
            group.apply(encode_command(ConfigPut("any", "command")))
            assert bool(group.held.arriving) == is_kept
    for group in (refusing, waiting):
        assert b"entry" not in group.snapshot() and group.machine._trial is None


def test_the_encoded_data_of_an_abandoned_move_is_forgotten(monkeypatch):
    source = frozen()
    clock = SimpleNamespace(monotonic=lambda: 1000.0)
    monkeypatch.setattr(sharded, "time", clock)
    part = source.part(1)
    for now_s, is_kept in ((1059.0, True), (1061.0, False)):
        clock.monotonic = lambda now_s=now_s: now_s
        source("write", "bob", "any command")
        assert bool(source.held.exports) == is_kept
    assert source.part(1) == part


# --- kinds of state -------------------------------------------------------------------------------


class DiariesInSql:
    db: sqlite3.Connection

    def __init__(self) -> None:
        self.db = sqlite3.connect(":memory:")
        self.db.create_function("same", 1, lambda value: value)

    @command(key="name")
    def write(self, name: str, entry: str) -> None:
        self.db.execute("create table if not exists entries (name, entry)")
        self.db.execute("insert into entries values (?, same(?))", (name, entry))

    @query(key="name")
    def read(self, name: str) -> list[str]:
        return [
            row[0] for row in self.db.execute("select entry from entries where name = ?", (name,))
        ]


class DiariesInSets:
    entries: set[tuple[str, str]]

    def __init__(self) -> None:
        self.entries = set()

    @command(key="name")
    def write(self, name: str, entry: str) -> None:
        self.entries.add((name, entry))

    @query(key="name")
    def read(self, name: str) -> list[str]:
        return sorted(entry for writer, entry in self.entries if writer == name)


class DiariesInLines(Diaries):
    def snapshot(self):
        return [f"{entry}\n".encode() for entry in self.entries.get(KEY, ())]

    def restore(self, data):
        self.entries = {KEY: data.decode().splitlines()}


@pytest.mark.parametrize("count", [0, 1, 9])
@pytest.mark.parametrize("cls", [Diaries, DiariesInSql, DiariesInSets, DiariesInLines])
def test_each_kind_of_state_moves_there_and_back(cls, count, monkeypatch):
    monkeypatch.setattr(sharded, "PART_BYTES", 3000 if cls is DiariesInSql else 32)
    monkeypatch.setattr(typed, "PIECE_ITEMS", 4)
    founders = tuple("a" if at == BUCKET else "c" for at in range(256))  # few instances
    source, target = LocalGroup(cls), LocalGroup(cls)
    source.submit(ShardsInit("a", founders))
    target.submit(ShardsInit("b", founders))
    for entry in ENTRIES[:count]:
        source("write", KEY, entry)
    assert value_in(source.ask(BucketSize(BUCKET)), int) >= count * len("entry")
    source.move_to(target)
    twin = target.restored()
    for group in (target, twin):
        group("write", KEY, "later")
    assert twin.snapshot() == target.snapshot()
    twin.move_to(source)
    assert source("read", KEY) == [*ENTRIES[:count], "later"]


def test_a_large_database_is_encoded_in_slices(monkeypatch):
    source = frozen(DiariesInSql, ["x" * 500_000] * 5)
    monkeypatch.setattr(sharded, "SLICE_S", 0)
    assert value_in(source.ask(BucketRead(BUCKET, 1, 0)), calls.BucketPart) is None
    assert source.part(1) == source.restored().part(1)


def test_a_bucket_that_cannot_be_encoded_is_declined_each_time():
    for wrong in (None, object()):
        source = frozen()
        source.held.instances[BUCKET].entries[KEY].append(wrong)
        for _ in range(2):
            assert "cannot be encoded: Diaries.entries" in source.part(1).why
    assert "cannot be encoded" in source.ask(BucketSize(BUCKET)).why


# --- other classes --------------------------------------------------------------------------------


class DiariesWithTitles(Diaries):
    service_name = "Diaries"
    titles: dict[str, str]

    def __init__(self) -> None:
        self.entries, self.titles = {}, {}

    @command(key="name", level=2)
    def entitle(self, name: str, title: str) -> None:
        self.titles[name] = title


@pytest.mark.compatibility
def test_a_bucket_moves_between_versions_until_the_level_is_raised():
    new, old = LocalGroup(DiariesWithTitles, "a"), LocalGroup(name="b")
    new("write", KEY, "first")
    new.move_to(old)
    old.move_to(new)
    new.apply(calls.encode_request(ServiceRaise(2)))
    new("entitle", KEY, "Mine")
    new.step("freeze", 3, to="b")
    unraised = LocalGroup(DiariesWithTitles, "b")
    for target in (old, unraised):
        assert "higher level" in install(target, new.parts(3), epoch=3).why
    unraised.apply(calls.encode_request(ServiceRaise(2)))
    install(unraised, new.parts(3), epoch=3)
    assert vars(unraised.held.instances[BUCKET]) == {
        "entries": {KEY: ["first"]},
        "titles": {KEY: "Mine"},
    }


def test_a_bucket_of_another_service_is_declined():
    target = LocalGroup(DiariesInLines, "b")
    assert "another service" in install(target, frozen().parts(1)).why
    assert target.place == NOWHERE


class DiariesWithoutEntries(Diaries):
    service_name = "Diaries"
    entries: dict[str, int]


class DiariesThatExit(DiariesInLines):
    service_name = "Diaries"

    def restore(self, data):
        if data:
            raise SystemExit("an unknown format")


UNABLE = pytest.mark.parametrize("cls", [DiariesWithoutEntries, DiariesThatExit])


@UNABLE
def test_a_single_part_that_the_leader_cannot_load_is_never_proposed(cls):
    target = LocalGroup(cls, "b")
    data = calls.encode_request(target.request("install", 1, frozen().part(1)))
    assert "this class cannot load the bucket" in target.machine.why_no_call(data)


@UNABLE
@IN_SMALL_PARTS
def test_a_class_that_can_load_a_cancelled_bucket_replays_the_log_without_it(cls):
    source, target, log = frozen(), LocalGroup(cls, "b"), []
    for _ in range(2):  # a mover that has failed is started again
        result = StepResult(NOWHERE)
        while isinstance(result, StepResult):
            log.append(target.request("install", 1, source.part(1, result.received)))
            result = value_in(target.submit(log[-1]), StepResult)
        assert "this class cannot load the bucket" in result.why
    upgraded = LocalGroup(name="b")
    for step in (*log, target.request("refuse", 1)):
        upgraded.apply(calls.encode_request(step))
    assert upgraded.place == BucketPlace("refused", 2)


@UNABLE
@IN_SMALL_PARTS
def test_only_a_replica_with_another_class_than_its_leader_stops(cls):
    *parts, last = frozen().parts(1)
    target = LocalGroup(cls, "b")
    install(target, parts)
    assert "cannot load" in target.step("install", 1, last).why and target.place == NOWHERE
    step = calls.encode_request(LocalGroup(name="b").request("install", 1, last))
    assert "class has changed" in target.machine.why_no_call(step)
    with pytest.raises(ClassTooOld, match="cannot load the bucket"):
        target.apply(step)
