"""Cases for ``tests/fuzz``: the requests, the parts and the snapshots of a sharded service."""

import functools
from random import Random

import msgspec

from tests.add_ons.service.groups import BUCKET, KEY, LocalGroup, cut
from tests.fuzz.mutate import good, message, spoilt
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.commands import CommandError


@functools.cache
def _moving():
    """A part with a whole bucket, and the snapshot of a group that holds it and some of another."""
    source, target = LocalGroup(name="a"), LocalGroup(name="b")
    source("write", KEY, "first")
    source.step("freeze", 1, to="b")
    part = source.part(1)
    target.step("install", 1, part)
    target.step("install", 3, cut(part.data, part.source, 9)[0])
    return part, target.snapshot()


def _group():
    group = LocalGroup()
    group.machine.restore(_moving()[1])
    return group


def request_case(chance: Random) -> bytes:
    """Any request; any step for this group; or any data with its right digest."""
    kind, (part, _) = chance.randrange(3), _moving()
    if kind == 0:
        return b"\xc1\xff" + message(calls.ShardRequest, chance)
    if kind == 1:
        _, name, _, _, epoch, *_ = msgspec.msgpack.decode(good(calls.BucketStep, chance))
        return calls.encode_request(_group().request(name, epoch, part))
    (part,) = cut(spoilt(part.data, chance, ()), part.source)
    shape = chance.choice((b"", b"", b"another"))
    step = _group().request("install", 3, msgspec.structs.replace(part, shape=shape))
    return calls.encode_request(step)


def take_request(data: bytes) -> None:
    """No request that a leader admits may stop a replica or corrupt its snapshots."""
    group = _group()
    calls.is_for_admins(data)
    calls.describe_request(data)
    calls.decode_call_result(group.machine.query(data))
    if why := group.machine.why_no_call(data):
        raise CommandError(why)
    calls.decode_call_result(group.apply(data))
    assert group.restored().snapshot() == group.snapshot()


def snapshot_case(chance: Random) -> bytes:
    return spoilt(_moving()[1], chance, ())


def restore(data: bytes) -> None:
    """What can be restored can be used."""
    group = LocalGroup()
    group.machine.restore(data)
    for bucket in (BUCKET, calls.BUCKETS - 1):
        group.machine.instance_of(bucket)
    group.snapshot()
