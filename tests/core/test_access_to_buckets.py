"""Only an admin moves a bucket or reads its data."""

import pytest

from trex_paxos.core.access import ROLES, Grant, voter_name, why_denied
from trex_paxos.core.metadata import calls
from trex_paxos.core.metadata.commands import what_changes
from trex_paxos.core.wire.messages import Kind, Query, Submit

FOR_ADMINS = (
    calls.ShardsInit("a", ("a",)),
    calls.BucketStep("drop", "set", 7, 1),
    calls.BucketRead(7, 1, 0),
)
GRANTS = (*(Grant("bob", role) for role in ROLES), Grant(voter_name(1), "voter"))


def encodings(request):
    """The usual bytes, and others that MessagePack allows for the same request."""
    data = calls.encode_request(request)
    mark, count, tag, rest = data[:2], data[2] & 0xF, data[3:4], data[4:]
    yield data
    yield mark + b"\xdc" + count.to_bytes(2) + tag + rest
    yield data[:3] + b"\xcd\0" + tag + rest
    yield mark + bytes((0x91 + count,)) + tag + rest + b"\x91\x01"


def allowed(request):
    return [each for each in GRANTS if not why_denied(each, request, what_changes, voters=(1,))]


def submit(data):
    return Submit(1, Kind.COMMAND, 1, 1, 1, data)


@pytest.mark.parametrize("asked", FOR_ADMINS, ids=lambda each: type(each).__name__)
def test_only_an_admin_moves_or_reads_a_bucket(asked):
    for data in encodings(asked):
        assert calls.decode_request(data) == asked
        assert allowed(submit(data)) == allowed(Query(1, data, True)) == [Grant("bob", "admin")]
    assert "needs the role admin" in why_denied(Grant("bob", "writer"), submit(data), what_changes)


def test_a_request_that_nests_too_deep_to_tell_is_only_for_admins():
    """How deep a decoder gets depends on its stack, so a later one might take it."""
    *_, data = encodings(calls.BucketRead(7, 1, 0))
    deep = data[:-1] + b"\x91" * 1_000_000 + b"\x01"
    assert allowed(Query(1, deep, True)) == [Grant("bob", "admin")]
    assert allowed(Query(1, data[:-1], True)) == list(GRANTS), "the voter says what is wrong"


def test_all_roles_see_who_serves_what_and_writers_call():
    call = calls.ServiceCall("push", 1, {}, 7)
    for asked in (calls.ShardsAsk(), calls.BucketSize(7), call):
        for data in encodings(asked):
            assert allowed(Query(1, data, True)) == list(GRANTS)
    assert Grant("bob", "writer") in allowed(submit(calls.encode_request(call)))
