"""The simulated links with a limited bandwidth, on which the judges of overload rely."""

from collections import Counter

import pytest

from tests.core.engine.simulation import bandwidth as engines
from tests.simulator.options import Options
from tests.simulator.world import World

RATE = 1_000_000


class Voters:
    """The network of three voters that send nothing themselves."""

    def __init__(self, slow_voter=0):
        limits = {"link_bytes_per_s": RATE, "link_queue_bytes": 50_000, "slow_voter": slow_voter}
        self.world = World(0, Options(listeners=0, clients=0, **limits))
        self.world.heap.clear()
        self.arrived_s = {}

    def send(self, way, to, name, size):
        def note(_data, _):
            self.arrived_s[name] = self.world.now / 1e6

        getattr(self.world.network, way)(1, self.world.voters[to], bytes(size), note)

    def run(self):
        while self.world.heap:
            self.world.turn()
        return self.arrived_s


@pytest.mark.parametrize(("slow_voter", "expected"), [(0, {2: 2, 3: 2}), (3, {2: 8 / 7, 3: 8})])
def test_the_connections_of_a_voter_share_its_uplink(slow_voter, expected):
    voters = Voters(slow_voter)
    for to in expected:
        voters.send("connection", to, to, RATE)
    assert voters.world.network.is_sending(1, 2)
    assert voters.run() == pytest.approx(expected, rel=0.05)
    assert not voters.world.network.is_sending(1, 2)


def test_a_datagram_overtakes_a_connection_which_keeps_its_order():
    voters = Voters()
    voters.send("connection", 2, "large", RATE)
    voters.send("connection", 2, "small", 100)
    voters.send("datagram", 2, "datagram", 100)
    assert list(voters.run()) == ["datagram", "large", "small"]


def test_a_full_queue_drops_datagrams():
    voters = Voters()
    for number in range(100):
        voters.send("datagram", 2, number, 952)
    assert sorted(voters.run()) == list(range(50))


def test_a_full_connection_drops_its_oldest_waiting_messages():
    voters = Voters()
    for number in range(6):
        voters.send("connection", 2, number, 4 << 20)
    assert list(voters.run()) == [0, 3, 4, 5]


@pytest.mark.parametrize(("slow_voter", "expected"), [(0, {2: 2, 3: 2}), (3, {2: 8 / 7, 3: 8})])
def test_the_links_of_an_engine_share_its_uplink(slow_voter, expected):
    links = engines.Bandwidth(RATE, slow_voter, Counter())
    for to in expected:
        links.send(1, to, bytes(RATE))
    arrived_s = {to: moment / 100 for moment in range(1, 900) for _, to, _ in links.advance()}
    assert arrived_s == pytest.approx(expected, rel=0.05)


def test_a_link_of_an_engine_keeps_the_newest_messages_in_order():
    links = engines.Bandwidth(RATE, 0, Counter())
    messages = [b"%d" % number for number in range(300)]
    for data in messages:
        links.send(1, 2, data)
    assert [data for _, _, data in links.advance()] == messages[-256:]
