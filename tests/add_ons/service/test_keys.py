"""The keys of a sharded class: their buckets, how they are marked, and callers with other keys."""

import enum
import hashlib
import sqlite3
from typing import Annotated, Literal, NewType
from uuid import UUID

import msgspec
import pytest

from tests.add_ons.service.groups import BUCKET, KEY, NEIGHBOUR, Diaries, LocalGroup
from tests.add_ons.service.local import Local
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import Declined, ServiceCall, joined_state, split_state
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import ServiceError, bucket_of, command, query
from trex_paxos.service.definition.service import service_of
from trex_paxos.service.machine import ClassTooOld
from trex_paxos.service.values.packing import encode_unsorted

ID = UUID("12345678-1234-5678-1234-56781234abcd")
Tint = enum.Enum("Tint", {"RED": "ann"}, type=str)


@pytest.mark.parametrize(
    ("key", "bucket"),
    [  # the first byte of `printf %s KEY | b2sum`
        ("", 0x78),
        ("ann", 0x33),
        (b"ann", 0x33),
        (Tint.RED, 0x33),
        ("é", 0xAC),
        (b"\xff", 0xEB),
        (0, 0xE9),
        (42, 0x03),
        ("42", 0x03),
        (-7, 0x7F),
        (10**5000, 0x11),
        (ID, 0x83),
    ],
    ids=lambda each: type(each).__name__,
)
def test_the_bucket_of_a_key_never_changes(key, bucket):
    assert bucket_of(key) == bucket


@pytest.mark.parametrize("key", [None, 1.0, ("a",), bytearray(b"a")])
def test_nothing_else_has_a_bucket(key):
    with pytest.raises(TypeError, match="a key is a str, bytes, int or UUID"):
        bucket_of(key)


def keyed_by(annotation, key="name"):
    def add(self, name, amount: int = 1) -> int:  # noqa: ARG001
        self.total += amount
        return self.total

    add.__annotations__["name"] = annotation
    members = {"__annotations__": {"total": int}, "total": 0, "add": command(key=key)(add)}
    return type("Sums", (), members)


@pytest.mark.parametrize(
    ("annotation", "key"),
    [
        (str, "é"),
        (bytes, b"\xff"),
        (int, -(1 << 70)),
        (UUID, ID),
        (NewType("UserId", int), 7),
        (Annotated[str, msgspec.Meta(min_length=1, description="who")], "ann"),
    ],
)
def test_a_call_runs_on_the_instance_of_its_bucket(annotation, key):
    group = LocalGroup(keyed_by(annotation), "a")
    assert (group("add", key), group("add", amount=2, name=key)) == (1, 3)
    totals = {at: each.total for at, each in group.held.instances.items() if each.total}
    assert totals == {bucket_of(key): 3}


def test_a_key_goes_to_the_bucket_of_the_value_that_the_method_gets():
    group = LocalGroup(keyed_by(UUID), "a")
    assert [group("add", each) for each in (ID, str(ID).upper(), ID.hex)] == [1, 2, 3]


def test_an_int_that_takes_too_long_to_hash_is_refused_by_caller_and_leader():
    group, longest = LocalGroup(keyed_by(int), "a"), (1 << 65_536) - 1
    assert group("add", longest) == 1
    with pytest.raises(TypeError, match="at most 65,536 bits"):
        group("add", longest + 1)
    call = ServiceCall("add", 1, {"name": encode_unsorted(longest + 1)}, 0)
    assert "at most 65,536 bits" in group.machine.why_no_call(calls.encode_request(call))


@pytest.mark.parametrize(
    "annotation", [float, bool, str | None, int | str, tuple[str], Tint, Literal["a"], bytearray]
)
def test_a_key_of_another_type_is_refused(annotation):
    with pytest.raises(ServiceError, match=r"'name' of Sums\.add is .* str, bytes, int or UUID"):
        service_of(keyed_by(annotation))


@pytest.mark.parametrize("key", ["nmae", "", "self", "amount", "return", "name.id"])
def test_a_key_must_be_an_argument_without_a_default(key):
    with pytest.raises(ServiceError, match=r"key of Sums\.add .* an argument without a default"):
        service_of(keyed_by(str, key))


@pytest.mark.parametrize("key", [0, True, ["name"], ("a", "b"), b"name", len])
def test_a_key_must_be_a_name(key):
    with pytest.raises(ServiceError, match="a key is the name of an argument"):
        query(key=key)
    with pytest.raises(ServiceError, match=r"as in @command\(key='name'\)"):
        command("name")


def test_each_command_of_a_sharded_class_needs_a_key():
    class Cleared(Diaries):
        @command
        def clear(self) -> None: ...

    class Unkeyed(Diaries):  # only a query has one
        write = command(Diaries.write)

    for cls, method in ((Cleared, "clear"), (Unkeyed, "write")):
        with pytest.raises(ServiceError, match=rf"{cls.__name__}\.{method} has no key"):
            service_of(cls)


def test_buckets_may_not_share_an_object():
    entries, database = {}, sqlite3.connect(":memory:")

    class OneDict(Diaries):
        def __init__(self):
            self.entries = entries

    class OneDatabase(Diaries):
        db: sqlite3.Connection

        def __init__(self):
            self.entries, self.db = {}, database

    for cls, name in ((OneDict, "entries"), (OneDatabase, "db")):
        with pytest.raises(ServiceError, match=rf"share {cls.__name__}\.{name}, but each bucket"):
            LocalGroup(cls)
    database.close()


class DiariesByEntry(Diaries):
    service_name = "Diaries"
    write = command(key="entry")(Diaries.write)


class DiariesWithoutKeys(Diaries):
    service_name = "Diaries"
    write, read = command(Diaries.write), query(Diaries.read)


@pytest.mark.parametrize(
    ("voters", "caller", "why"),
    [
        (Diaries, DiariesByEntry, "has the key 'name' here, but not at its caller"),
        (Diaries, DiariesWithoutKeys, "has the key 'name' here, but not at its caller"),
        (DiariesWithoutKeys, Diaries, "has no keys, so it is not sharded"),
    ],
)
def test_a_call_with_other_keys_is_never_proposed_and_never_applied(voters, caller, why):
    local, data = Local(voters), service_of(caller).methods["write"].encode_call((KEY, "x"), {})
    assert why in local.machine.why_no_call(data)
    with pytest.raises(ClassTooOld, match=why):
        local.apply(data)


def test_a_query_without_a_key_is_answered_for_the_bucket_that_it_names():
    group = LocalGroup(name="a")
    for key in (KEY, "bob", NEIGHBOUR):
        group("write", key, "x")
    answer = group.ask(ServiceCall("names", 1, {}, BUCKET))
    assert msgspec.msgpack.decode(answer.value) == [KEY, NEIGHBOUR]
    assert "has no keys at its caller" in group.result("names").why
    assert "has the key" in group.ask(ServiceCall("read", 1, {"name": b"\xa3bob"}, BUCKET)).why


def test_a_class_without_keys_takes_nothing_of_shards():
    plain, group = Local(DiariesWithoutKeys), LocalGroup(name="a")
    init = calls.encode_request(calls.ShardsInit("a", ("a",)))
    assert plain.machine.why_no_call(init)
    asked = calls.decode_call_result(plain.machine.query(calls.encode_request(calls.ShardsAsk())))
    assert isinstance(asked, Declined) and "not sharded" in asked.why
    with pytest.raises(ClassTooOld, match="is for a sharded class"):
        plain.apply(init)
    for source, cls in ((plain, Diaries), (group, DiariesWithoutKeys)):
        with pytest.raises(StateError, match="A cluster cannot change that"):
            source.restored(cls)


def test_a_step_waits_only_for_a_voter_without_keys():
    class Newer(Diaries):
        service_name = "Diaries"
        add = command(key="name")(Diaries.write)

    machine, init = Local(Newer).machine, calls.encode_request(calls.ShardsInit("a", ("a",)))

    def why_not(cls):
        return machine.why_too_new(init, {2: machine.interface - Local(cls).machine.interface})

    assert "voter 2 runs a version of Diaries without any keys" in why_not(DiariesWithoutKeys)
    assert not why_not(Diaries)


class Heaps:
    numbers: set[int]
    names: dict[str, int]

    def __init__(self) -> None:
        self.numbers, self.names = set(), {}

    @command
    def fill(self, count: int) -> None:
        self.numbers = {n * 7919 - 5 << n % 70 for n in range(count)}
        self.names = {str(-n): n for n in range(count)}


@pytest.mark.parametrize(
    ("count", "digest"),
    [
        (3, "57412dfe2ed01864"),
        (1000, "287debd05b9ba107"),
        (1001, "ee0ced38c265a1f9"),
        (2500, "96fa2cef317a97e1"),
    ],
)
@pytest.mark.compatibility
def test_calls_and_snapshots_without_keys_have_the_bytes_from_before_shards(count, digest):
    local, call = Local(Heaps), service_of(Heaps).methods["fill"].encode_call((count,), {})
    local.apply(call)
    head, metadata, own = split_state(local.snapshot())
    without_layout = joined_state(msgspec.structs.replace(head, layout=b""), [metadata], [own])
    assert hashlib.blake2b(call + b"".join(without_layout), digest_size=8).hexdigest() == digest
