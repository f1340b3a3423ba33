"""The encoding of a service's calls, results and snapshots."""

import pytest

from tests.core.monitoring.hashes import state_hash
from trex_paxos.core.machine import TooOld
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.calls import Declined, Lost, Raised, Returned
from trex_paxos.core.metadata.commands import CommandError, ConfigPut, encode_command
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.sessions import NO_SESSIONS

CALL = calls.ServiceCall("push", 2, {"item": b"\x01"})
HEAD = calls.StateHead("Stack", 1, 2, 3)
PUT = encode_command(ConfigPut("k", "v"))


def test_the_bytes_of_a_call_never_change():
    assert calls.encode_request(CALL) == b"\xc1\xff\x94\x01\xa4push\x02\x81\xa4item\xc4\x01\x01"


def test_a_call_has_only_the_fields_that_it_uses():
    for fields, header in (((0,), b"\x95"), ((None, True), b"\x96"), ((0, True), b"\x96")):
        call = calls.ServiceCall("push", 2, {}, *fields)
        data = calls.encode_request(call)
        assert (data[2:3], calls.decode_request(data)) == (header, call)
        assert not calls.is_for_admins(data)


def test_a_masked_result_is_read_as_any_other_and_compared_by_its_digest():
    data = calls.encode_call_result(calls.Masked(b"shown", b"1234"))
    assert calls.decode_call_result(data) == Returned(b"shown")
    assert calls.without_texts(data) == b"1234"


def test_the_head_of_a_snapshot_says_only_of_a_sharded_class_whether_it_is():
    assert next(calls.joined_state(HEAD, [], [])).endswith(b"\0\x0a\x94\xa5Stack\x01\x02\x03")
    sharded = calls.StateHead("Stack", 1, 2, 3, is_sharded=True)
    assert calls.split_state(b"".join(calls.joined_state(sharded, [], [])))[0] == sharded
    with_layout = calls.StateHead("Stack", 1, 2, 3, layout=b"x")
    assert calls.split_state(b"".join(calls.joined_state(with_layout, [], [])))[0] == with_layout


@pytest.mark.parametrize(
    "asked",
    [
        calls.ServiceCall("push", 1, {}, 256),
        calls.ServiceCall("push", 1, {}, -1),
        calls.ShardsInit("a", ()),
        calls.ShardsInit("a", ("a",) * 257),
        calls.ShardsInit("a" * 101, ("a",)),
        calls.BucketStep("refuse", "set", 0, -1),
        calls.BucketStep("refuse", "set", 0, (1 << 63) - 1),
        calls.BucketStep("freeze", "set", 0, 1, "b" * 101),
        calls.BucketRead(0, 1, -1),
    ],
)
def test_a_request_beyond_the_bounds_of_the_shards_is_not_decoded(asked):
    with pytest.raises(CommandError):
        calls.decode_request(calls.encode_request(asked))


def test_only_the_result_moved_has_a_place():
    place = calls.BucketPlace("frozen", 3, "b")
    moved = calls.encode_call_result(calls.Moved(place))
    assert calls.moved_to(moved) == place and calls.without_texts(moved) == moved
    for other in (Returned(moved), Raised("Moved"), Lost(), Declined()):
        assert calls.moved_to(calls.encode_call_result(other)) is None


@pytest.mark.parametrize(
    ("asked", "described"),
    [
        (CALL, ("call", "push")),
        (calls.ServiceRaise(2), ("service_level_raise", "2")),
        (calls.ServiceDescribe(), ("malformed", None)),
        (calls.ServiceCall("push", 2, {}, 0), ("call", "push")),
        (calls.ShardsInit("a", ("a", "b")), ("shards_init", None)),
        (calls.BucketStep("freeze", "set", 255, 1, "b"), ("bucket_freeze", "255")),
    ],
)
def test_a_request_is_told_from_the_metadata_and_stops_a_machine_without_a_service(
    asked, described
):
    data = calls.encode_request(asked)
    assert calls.is_service(data) and not calls.is_service(PUT)
    assert (calls.decode_request(data), calls.describe_request(data)) == (asked, described)
    assert calls.describe_request(data[:-1]) == ("malformed", None)
    with pytest.raises(CommandError):
        calls.decode_request(data + b"\0")
    assert "no service" in MetadataMachine().why_no_call(data)
    with pytest.raises(TooOld):
        MetadataMachine().apply(1, data)


def test_results_are_compared_without_texts_and_with_all_else():
    def compared(result):
        data = calls.encode_call_result(result)
        assert calls.decode_call_result(data) == result
        return calls.without_texts(data)

    different = [Returned(b"1"), Returned(b"2"), Raised("A"), Raised("B"), Lost(), Declined()]
    assert len(set(map(compared, different))) == len(different)
    worded = [Raised("B", "text", b"\x01"), Lost("text"), Declined("text")]
    assert list(map(compared, worded)) == list(map(compared, different[3:]))
    done = MetadataMachine().apply(1, PUT)
    assert calls.without_texts(done) == done


def test_the_program_that_wrote_a_snapshot_is_stored_but_not_compared():
    heads = [calls.StateHead("Stack", 1, 2, 3, origin=each) for each in (b"", b"old", b"new")]
    states = [list(calls.joined_state(head, [], [b"own"])) for head in heads]
    assert [calls.split_state(b"".join(chunks))[0] for chunks in states] == heads
    assert len({state_hash(NO_SESSIONS, chunks) for chunks in states}) == 1


def test_a_snapshot_splits_into_its_parts_and_every_cut_is_noticed():
    machine = MetadataMachine()
    machine.apply(1, PUT)
    metadata = b"".join(machine.snapshot())
    data = b"".join(calls.joined_state(HEAD, machine.snapshot(), [b"\0\0\0\0", b"own"]))
    assert calls.split_state(data) == (HEAD, metadata, b"\0\0\0\0own")
    assert calls.split_state(metadata) == (None, metadata, b"")
    for end in range(8, len(data) - 7):
        with pytest.raises(StateError):
            calls.split_state(data[:end])
    with pytest.raises(TooOld):
        machine.restore(data)
