"""A client's list of voters and their addresses, as statuses change it."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from tests.voters.fake_gateway import FakeCluster
from trex_paxos.client.driver.topology import Topology
from trex_paxos.core.eras import GENERATION_BITS, GENERATION_SLOTS
from trex_paxos.core.recovery import recovery_eras

pytestmark = pytest.mark.anyio


@pytest.fixture
async def fake():
    async with FakeCluster(4) as cluster:
        yield cluster


async def test_newer_eras_replace_the_voters_and_older_ones_are_ignored(fake):
    topology = Topology(fake.config)
    assert topology.eras is None and topology.cluster == fake.config
    fake.vote(1, 2, 3)
    old = fake.status(1, 1)
    fake.vote(1, 2, 4, number=1)
    for status in (fake.status(1, 1), old, replace(old, eras=None)):
        topology.update(status)
        assert topology.eras == fake.eras and topology.cluster.voter_ids == (1, 2, 4)
    assert [place.id for place in topology.places] == [1, 2, 4, 3], "the file's come last"


async def test_a_client_ignores_a_dormant_recovery_and_never_leaves_an_established_one(fake):
    topology = Topology(fake.config)
    before = fake.vote(1, 2, 3, number=5)
    topology.update(old := fake.status(3, 3))
    topology.update(replace(old, eras=recovery_eras(GENERATION_SLOTS, 100, fake.seat(1))))
    assert topology.eras == before and not topology.is_replaced(old)
    after = fake.vote(1, 2, number=(1 << GENERATION_BITS) + 1)
    for status in (fake.status(1, 1), old):
        topology.update(status)
    assert topology.eras == after and topology.is_replaced(old)


async def test_the_level_never_falls(fake):
    topology = Topology(fake.config)
    for level in (3, 1):
        topology.update(replace(fake.status(1, 1), level=level))
        assert topology.level == 3


async def test_an_avoided_address_gives_way_to_the_next_one_for_a_while(fake):
    listed = replace(fake.config.voter(1), client_port=9)
    topology = Topology(replace(fake.config, voters=(listed, *fake.config.voters[1:])))
    fake.vote(1, 2, 3)
    topology.update(fake.status(1, 1))
    current = topology.cluster.voter(1)
    assert topology.places_of(1) == [current, listed]
    topology.avoid(current, until=5.0)
    assert topology.usable_place(1, now=4.0) == listed
    assert topology.usable_place(1, now=5.0) == current
    topology.avoid(listed, until=5.0)
    assert topology.usable_place(1, now=4.0) is None
    assert topology.usable_place(7, now=4.0) is None


async def test_all_addresses_are_tried_in_turn(fake):
    topology = Topology(fake.config)
    assert [topology.after(place).id for place in topology.places] == [2, 3, 4, 1]
    assert topology.after(replace(topology.places[1], client_port=9)).id == 1
