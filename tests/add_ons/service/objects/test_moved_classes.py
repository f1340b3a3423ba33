"""A snapshot names TRex's own classes as the releases did, wherever they are defined."""

import pytest

from tests.add_ons.service.objects.holding import back_again, holder, holding
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.ring import Move, RingSettings, key_token
from trex_paxos.core.metadata.rings.ring import built
from trex_paxos.voters import Progress, Route, Rows, Ticket, TokenGuard, do, read_cluster

pytestmark = pytest.mark.compatibility

RING = "trex_paxos.core.metadata.ring"
GROUPS = "trex_paxos.core.metadata.partitions.view"
VOTERS = "trex_paxos.voters"
DELIVERIES = "trex_paxos.runtime.deliveries"
MOVE = Move(1, 2, ("a",), ("b",))


@pytest.mark.parametrize(
    ("value", "settings", "name"),
    [
        (MOVE, {"__annotations__": {"held": Move | None}}, f"{RING}:Move"),
        (MOVE, {"state_packages": (RING,)}, f"{RING}:Move"),
        (key_token, {"state_packages": (RING,)}, f"{RING}:key_token"),
        (Rows(1, (2,)), {"state_packages": ("trex_paxos",)}, f"{VOTERS}.client.api:Rows"),
        (Progress(7), {"state_packages": ("trex_paxos.runtime",)}, f"{DELIVERIES}:Progress"),
        (TokenGuard, {"state_packages": (VOTERS,)}, f"{VOTERS}.client.locks:TokenGuard"),
        (Ticket, {"state_packages": (VOTERS,)}, f"{VOTERS}.driver.pipeline:Ticket"),
        (read_cluster, {"state_packages": ("trex_paxos",)}, "runtime.cluster_file:read_cluster"),
        (do.put, {"state_packages": (VOTERS,)}, f"{VOTERS}.do:put"),
        (Route("mail", "0", "a", None, 7), {"state_packages": (GROUPS,)}, f"{GROUPS}:Route"),
    ],
)
def test_a_public_value_keeps_its_released_name(value, settings, name):
    cls = holder(**settings)
    assert name.encode() in holding(value, cls).snapshot()
    assert back_again(value, cls) == value


def test_the_parts_of_a_ring_keep_their_released_names():
    members = [Member(name, None, name, 1, "up", {}, None, 0, 1, 1) for name in "abc"]
    ring = built(RingSettings(2, "balanced"), members)
    cls = holder(state_packages=("trex_paxos",))
    data = holding(ring, cls).snapshot()
    assert b"trex_paxos.core.metadata.balanced:BalancedWalk" in data
    assert b"metadata.rings." not in data
    assert back_again(ring, cls).replicas("key") == ring.replicas("key")
