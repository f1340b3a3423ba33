"""The conditions of a linearizable read, for all small slots and heartbeat rounds."""

from itertools import product

import pytest
from msgspec.structs import replace

from tests.simulator.table import begin
from trex_paxos.core.paxos.reads import ReadIndex, last_recovered, read_index


@pytest.fixture(scope="module")
def state():
    """That of a leader."""
    return begin().seats[1].state


def test_a_read_is_served_exactly_when_all_three_conditions_hold(state):
    for barrier, proposed, fixed, beat, acked, applied in product(range(4), repeat=6):
        elected = replace(state.role, barrier=barrier, next_slot=proposed + 1)
        busy = replace(elected, beat=beat, next_slot=9)  # a read waits for no later proposal
        index = read_index(replace(state, fixed=fixed), busy, last_recovered(elected))
        may_be_deposed = acked <= beat
        lacks_a_slot = any(applied < slot for slot in (barrier, proposed, fixed))
        assert index.is_reached(acked, applied) == (not may_be_deposed and not lacks_a_slot)


def test_a_read_begins_a_round_unless_a_later_one_has_begun_or_two_are_in_flight(state):
    needing = {
        (beat, acked)
        for beat in range(3, 7)
        for acked in range(beat + 1)
        if ReadIndex(3, 0).needs_round(replace(state.role, beat=beat, beat_acked=acked))
    }
    assert needing == {(3, 2), (3, 3)}
