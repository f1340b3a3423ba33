"""The callers that a leader writes into the log."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from tests.core.runs import BALLOT, OPEN, START, outcomes
from tests.core.test_who import PUT, raised
from tests.helpers.credentials import issue, stream_ring
from tests.voters.net.test_clients import desk
from tests.voters.server.test_leadership import caller
from trex_paxos.core.access import Grant
from trex_paxos.core.access.vouching import vouched
from trex_paxos.core.metadata.machine import MetadataMachine
from trex_paxos.core.wire.keys import Key, KeyRing
from trex_paxos.core.wire.messages import Kind, Submit, Vouched, value_caller
from trex_paxos.voters.server.leadership import Leadership
from trex_paxos.voters.server.replica import Replica

__all__ = ["desk"]


@pytest.mark.anyio
async def test_a_caller_without_proof_is_dropped_and_its_command_stays(desk):
    port, keys = Grant("port", "writer"), stream_ring(desk.cluster)
    issue(desk.cluster, port)
    good = vouched(keys, port, "bob")
    stale = vouched(KeyRing((Key(keys.first.epoch, bytes(32)),)), port, "bob")
    callers = good, stale, vouched(keys, Grant("other", "writer"), "bob"), None
    client = await desk.connect("port")
    client.send(*(Submit(1, Kind.COMMAND, 1, 1, 1, PUT, each) for each in callers))
    await desk.until(lambda: len(desk.gateway.submits) == len(callers))
    queued = [(each.command, each.caller) for _, each in desk.gateway.submits]
    assert queued == [(PUT, good), (PUT, None), (PUT, None), (PUT, None)]
    assert desk.counted["caller.dropped"] == 2


@pytest.mark.parametrize(("level", "logged"), [(5, None), (6, "bob")])
def test_the_log_has_callers_from_level_6_on(level, logged):
    replica = Replica(MetadataMachine(), START)
    outcomes(replica, OPEN, raised(level))
    role = SimpleNamespace(ballot=BALLOT, barrier=0, next_slot=3)
    submit = Submit(1, Kind.COMMAND, 1, 1, 1, PUT, Vouched("bob", b"checked before"))
    leadership = Leadership(None, role, 80, replica, None, lambda: 0.0)
    (value,) = leadership.propose(role, (), [(caller("ann"), submit)]).values
    assert value_caller(value) == logged and b"checked" not in value
