"""Which members of a ring get requests."""

import pytest

from tests.core.metadata.members.test_routing import member
from trex_paxos.core.metadata.members.serving import serving_among


@pytest.mark.parametrize(
    ("conditions", "serving", "ignores_health"),
    [
        ((), "", False),
        (("up", "silent"), "a", False),
        (("up", "silent", "failing"), "abc", True),
        (("up", "silent", "stopped", "drained", "set down"), "a", False),
        (("silent", "stopped"), "a", True),
    ],
)
def test_suspect_members_serve_once_they_are_two_thirds(conditions, serving, ignores_health):
    found = serving_among(map(member, "abcde", conditions, strict=False))
    assert [each.id for each in found.members] == list(serving)
    assert found.ignores_health == ignores_health
