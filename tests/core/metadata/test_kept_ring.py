"""A kept ring is edited or rebuilt only for changes that place data."""

import pytest

from trex_paxos.core.metadata import commands as c
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.metadata.rings.ring import Ring

NAMES = [f"member-{number}" for number in range(20)]


def ring_after(machine, commands):
    for command in commands:
        machine.apply(machine.state.slot + 1, c.encode_command(command))
    ring = machine.ring_named("")
    assert list(ring.ranges()) == list(
        Ring.of(machine.state.members.values(), tokens_per_weight=8).ranges()
    )
    return ring


@pytest.mark.parametrize(
    ("fields", "is_same"),
    [
        ({"attributes": {"load": "7"}}, True),
        ({"address": "127.0.0.1:1"}, True),
        ({"state": "down"}, True),
        ({"state": "joining"}, False),
        ({"zone": "a"}, False),
        ({"weight": 15}, False),
        ({"tokens": (7,)}, False),
    ],
)
def test_all_members_change_between_two_reads(fields, is_same):
    """Nodes compute their ranges again for each new ring. Under load that made the load worse."""
    machine = MetadataMachine()
    before = ring_after(machine, [c.MemberJoin(name, weight=16) for name in NAMES])
    after = ring_after(machine, [c.MemberUpdate(name, **fields) for name in NAMES])
    assert after.places_as(before) is is_same
