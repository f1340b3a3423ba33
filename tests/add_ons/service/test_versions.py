"""A new version of a class reads a snapshot as it was meant, or is refused."""

import enum
from collections import Counter, namedtuple
from dataclasses import field, make_dataclass
from decimal import Decimal
from uuid import UUID, uuid4

import msgspec
import pytest

from tests.add_ons.service.local import Local
from tests.add_ons.service.test_faithful import Payment, Price, Transfer, holding
from trex_paxos.core.metadata.calls import (
    BucketPart,
    BucketRead,
    BucketStep,
    Declined,
    ShardsInit,
    decode_call_result,
    encode_request,
)
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import bucket_of, command

pytestmark = pytest.mark.compatibility


def role(names):
    return enum.Enum("Role", names)


def row(*names):
    made = namedtuple("Row", names, defaults=[""])  # noqa: PYI024
    made.__annotations__ = dict.fromkeys(names, str)
    return made


def job(*fields):
    return make_dataclass("Job", [("name", str), *fields])


def upgraded(old, value, new):
    before, after = holding(old | None), holding(new | None)
    before("put", value)
    after.machine.restore(before.snapshot())
    return after


@pytest.mark.parametrize(
    ("old", "value", "new", "words"),
    [
        (
            role("USER GUEST"),
            2,
            role("USER ADMIN GUEST"),
            "Role.GUEST is stored as 2, .* Role.ADMIN",
        ),
        (role("USER GUEST"), 2, role("USER ADMIN"), "Role.GUEST is stored as 2"),
        (role({"A": "a", "B": "b"}), "a", role({"A": "b", "B": "a"}), "Role.A is stored as 'a'"),
        (row("payer", "payee"), ["a", "b"], row("payee", "payer"), "stored by position"),
        (list[str], ["1"], list[Decimal], r"Shop.held\[\] was str, and would be read as Decimal"),
        (list[int], [1, 1], set[int], r"was list\[int\], and would be read as set"),
        (int | float, 1, float, "was int"),
        (Payment, Payment(1), Transfer | Payment, "was Payment, and would be read as Transfer"),
        (
            job(),
            {"name": "a"},
            job(("id", UUID, field(default_factory=uuid4))),
            "differs each time",
        ),
    ],
)
def test_a_class_that_would_read_a_snapshot_otherwise_is_refused(old, value, new, words):
    with pytest.raises(StateError, match=words):
        upgraded(old, value, new)


@pytest.mark.parametrize(
    ("old", "value", "new", "shown"),
    [
        (role("USER GUEST"), 2, role("USER GUEST ADMIN"), "<Role.GUEST: 2>"),
        (role("USER GUEST"), 2, role({"USER": 1, "VISITOR": 2, "GUEST": 2}), "<Role.VISITOR: 2>"),
        (role({"A": "a"}), "a", role({"B": "a"}), "<Role.B: 'a'>"),
        (row("payer"), ["a"], row("payer", "note"), "Row(payer='a', note='')"),
        (int, 1, int | str, "1"),
        (dict[str, int], {"a": 1}, Counter[str], "Counter({'a': 1})"),
        (Payment, Payment(1), Payment | Transfer, "Payment(cents=1)"),
    ],
)
def test_a_class_may_grow(old, value, new, shown):
    assert repr(upgraded(old, value, new).machine.instance.held) == shown


def test_a_logged_call_may_lack_the_new_last_field_of_an_array():
    before, after = holding(row("payer") | None), holding(row("payer", "note") | None)
    after.apply(before.machine.service.methods["put"].encode_call([["a"]], {}))
    assert after.machine.instance.held == ("a", "")


def test_equal_states_have_equal_bytes_whichever_version_a_replica_began_with():
    new = job(("tries", int, 0))
    restored, live = upgraded(job(), {"name": "a"}, new), holding(new | None)
    live("put", new("a"))
    short = holding(new | None)  # as a call leaves it below feature level 6
    short("put", new("a"))
    del vars(short.machine.instance.held)["tries"]
    assert restored.snapshot() == live.snapshot() == short.snapshot()


def group_of(annotation, level):
    class Shop:
        held: annotation | None = None
        not_state = ("tests.add_ons.service.test_faithful.HOOKS",)

        @command(key="name")
        def put(self, name: str, value: annotation) -> None:  # noqa: ARG002
            self.held = value

    local = Local(Shop, level=level)
    local.apply(encode_request(ShardsInit("a", ("a",))))
    return local


def moved(source, value, target):
    """What ``target`` makes of the bucket in which ``source`` has put ``value``."""
    source("put", "ann", value)
    bucket, machine = bucket_of("ann"), source.machine
    source.apply(
        encode_request(BucketStep("freeze", machine.instance.table.set_id, bucket, 1, "b"))
    )
    for _ in range(100):
        read = decode_call_result(machine.query(encode_request(BucketRead(bucket, 1, 0))))
        if isinstance(read, Declined):
            return read.why
        if part := msgspec.msgpack.decode(read.value, type=BucketPart | None):
            break
    part = msgspec.structs.replace(part, shape=target.machine.shape)
    return target.machine.why_no_call(
        encode_request(BucketStep("install", "", bucket, 1, "", part))
    )


def test_a_bucket_moves_only_to_a_class_that_reads_it_alike():
    old, new = role("USER GUEST"), role("USER ADMIN GUEST")
    assert moved(group_of(old, 6), 2, group_of(old, 6)) == ""
    assert "Role.GUEST is stored as 2" in moved(group_of(old, 6), 2, group_of(new, 6))


def test_a_bucket_that_a_hook_would_change_moves_only_at_level_6():
    assert moved(group_of(Price, 6), Price(1), group_of(Price, 6)) == ""
    assert moved(group_of(Payment, 5), Payment(1), group_of(Payment, 5)) == ""
    for level in (5, 6):
        assert "trex upgrade raise" in moved(group_of(Price, level), Price(1), group_of(Price, 5))
