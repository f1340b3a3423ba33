"""Named rings in simulated worlds: replicas agree on them through crashes and snapshots."""

from __future__ import annotations

from collections import Counter

import msgspec
import pytest

from tests.simulator.options import draw
from tests.simulator.replica import Machine
from tests.simulator.world import World
from trex_paxos.core.metadata.rings import ring_name_of
from trex_paxos.core.metadata.state import state_of

pytestmark = pytest.mark.computes


@pytest.mark.parametrize("seeds", [8, pytest.param(500, marks=pytest.mark.long)])
def test_a_member_stays_in_its_ring_at_every_replica(seeds, monkeypatch):
    seen, carry_out = Counter(), Machine.carry_out

    def checked(machine, slot, command):
        before = machine.state
        result = carry_out(machine, slot, command)
        state = machine.state
        built = state_of(slot, (*state.config.values(), *state.leases.values()), state.level)
        assert state.rings == built.rings
        weights = Counter()
        for member in state.members.values():
            name = ring_name_of(state.rings, member.id)
            assert member.joined_slot == slot or name == ring_name_of(before.rings, member.id)
            weights[name] += member.weight if name else 0
        assert dict(state.ring_weights) == +weights
        seen["created"] += len(state.rings) > len(before.rings)
        seen["deleted"] += len(state.rings) < len(before.rings)
        seen["with members"] += bool(+weights)
        seen["refused"] += b"must leave" in result
        return result

    monkeypatch.setattr(Machine, "carry_out", checked)
    for seed in range(seeds):
        options = msgspec.structs.replace(draw(seed, 2000), rings=True, snapshot_slots=8)
        seen["snapshots"] += World(seed, options).run().counts["snapshots"]
    assert min(seen.values()) > 0, seen
