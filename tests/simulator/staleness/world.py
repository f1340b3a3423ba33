"""A cluster with default timing, listeners of every way, and the faults that may age a ring."""

from __future__ import annotations

from contextlib import contextmanager
from functools import partial
from unittest.mock import patch

from tests.add_ons.partitions.simulation.clock import Clock
from tests.simulator.staleness.judge import Judge
from tests.simulator.staleness.listener import Listener, installed
from tests.simulator.staleness.voter import Voter
from trex_paxos.core.cluster import ClusterConfig, StreamConfig, TimingConfig, VoterEntry
from trex_paxos.core.paxos.state import Propose
from trex_paxos.core.stream import freshness
from trex_paxos.core.wire.messages import NO_BALLOT, Kind, Value, encode_value

WAYS = ("multicast", "unicast", "relayed", "polling")
WRITE = Propose((encode_value(Value(Kind.NOOP, NO_BALLOT)),))
LOSSES = (0, 0.01, 0.1)
STEP_S = 0.05
START_S = 6
"""Enough for an election, and for every listener to find its way."""
ANCHORS_MAX = 8
"""Small, so that short runs have logs that end before the oldest hash that a listener keeps."""


class World:
    """Each way has as many listeners as there are voters, so that every archive has a relay."""

    cluster_id = bytes(16)
    timing = TimingConfig()

    def __init__(self, seed, voters, writes_per_s):
        self.seed = seed
        self.writes_per_s = writes_per_s
        self.loss = 0.0
        self.has_majority = True
        self.errors = []
        self.clock = Clock(seed)
        self.judge = Judge(self.clock)
        self.voter_ids = tuple(range(1, voters + 1))
        entries = tuple(
            VoterEntry(
                each,
                "127.0.0.1",
                peer_port=100 + each,
                client_port=200 + each,
                archive_port=each,
                directory=f"voter-{each}",
            )
            for each in self.voter_ids
        )
        stream = StreamConfig(group="239.0.0.1", port=300)
        self.cluster = ClusterConfig("simulated", self.cluster_id.hex(), entries, stream)
        self.voters = {each: Voter(self, each) for each in self.voter_ids}
        self.nodes = {each.id: each.archive for each in self.voters.values()}
        """Archives and listeners by port. An archive's port is the id of its voter."""
        self.listeners = []

    def add_listeners(self):
        for way in WAYS:
            for _ in self.voters:
                listener = Listener(self, port=len(self.nodes) + 1, way=way)
                self.listeners.append(listener)
                self.nodes[listener.port] = listener

    @property
    def relays(self):
        return [each for each in self.listeners if each.way == "unicast"]

    @property
    def leader(self):
        """The voter that leads, or else is most likely to."""
        return max(self.voters.values(), key=lambda each: (each.is_leading, each.state.promised))

    def any_follower(self):
        others = [each for each in self.voters.values() if each is not self.leader]
        return self.clock.chance.choice(others)

    def run(self, seconds):
        for _ in range(round(seconds / STEP_S)):
            if self.clock.chance.random() < self.writes_per_s * STEP_S:
                self.leader.deliver(partial(self.leader.fold, WRITE))
            self.clock.run(STEP_S)
            for listener in self.listeners:
                if listener.hangs or not self.has_majority:
                    self.judge.excuse(listener)
                self.judge.check(listener)

    def heal(self):
        self.has_majority = True
        for voter in self.voters.values():
            voter.side = 0
        for process in (*self.voters.values(), *self.nodes.values()):
            process.resume()


@contextmanager
def open_world(seed, *, voters=3, writes_per_s=0):
    world = World(seed, voters, writes_per_s)
    with installed(world), patch.object(freshness, "ANCHORS_MAX", ANCHORS_MAX):
        try:
            world.run(2)
            world.add_listeners()
            world.run(START_S)
            yield world
        finally:
            for listener in world.listeners:
                listener.close()


def cut(voter):
    """Cut ``voter`` and its archive from the other voters, but not from the listeners."""
    voter.side = voter.id


def hang(*processes):
    for process in processes:
        process.hangs = True


def cut_largest_minority(world):
    """The leader keeps as many followers as are too few."""
    others = [each for each in world.voters.values() if each is not world.leader]
    for voter in world.clock.chance.sample(others, len(world.voters) // 2 + 1):
        voter.side = 1


def leave_only_a_minority(world):
    world.has_majority = False
    hang(*world.clock.chance.sample(list(world.voters.values()), len(world.voters) // 2 + 1))


def format_all_voters(world):
    """Give the listeners a long log. Then start a new one, which grows to nearly that length."""
    world.writes_per_s = 5
    world.run(10)
    world.writes_per_s = 0
    world.run(5)
    old_slot = min(each.learning.state.slot for each in world.listeners)
    assert old_slot > 2 * ANCHORS_MAX
    world.has_majority = False
    for voter in world.voters.values():
        cut(voter)
    world.run(1)  # until no message of the old voters is in flight
    for voter in world.voters.values():
        voter.format()
    world.judge.formatted_s = world.clock.now_s
    world.heal()
    world.run(15)
    for _ in range(old_slot - world.leader.state.fixed - ANCHORS_MAX // 2):
        world.leader.deliver(partial(world.leader.fold, WRITE))
    world.run(8)
    assert all(each.freshness.is_ahead for each in world.listeners)


FAULTS = {
    "cut-leader": lambda world: cut(world.leader),
    "cut-follower": lambda world: cut(world.any_follower()),
    "cut-minority": cut_largest_minority,
    "hung-leader": lambda world: hang(world.leader),
    "hung-follower": lambda world: hang(world.any_follower()),
    "hung-machine": lambda world: hang(world.leader, world.leader.archive),
    "dead-archive": lambda world: world.any_follower().archive.kill(),
    "dead-archive-of-leader": lambda world: world.leader.archive.kill(),
    "hung-archive": lambda world: hang(world.any_follower().archive),
    "hung-archive-of-leader": lambda world: hang(world.leader.archive),
    "hung-relay": lambda world: hang(world.clock.chance.choice(world.relays)),
    "suspended-listeners": lambda world: hang(*world.listeners),
    "no-majority": leave_only_a_minority,
}


def play(seed):
    """Play four random faults, one after the other. Every fourth seed then formats all voters.
    Returns the judge."""
    with open_world(seed, voters=5 if seed % 2 else 3) as world:
        chance = world.clock.chance
        world.loss = LOSSES[seed % len(LOSSES)]
        played = []
        try:
            for fault in chance.choices(list(FAULTS), k=4):
                played.append(fault)
                world.writes_per_s = chance.choice((0, 0.3, 5))
                FAULTS[fault](world)
                world.run(chance.uniform(0.5, chance.choice((5, 30))))
                world.heal()
                world.run(chance.uniform(3, 12))
            if seed % 4 == 0:
                played.append("format-all-voters")
                format_all_voters(world)
        except AssertionError as error:
            raise AssertionError(f"seed {seed}, after {', '.join(played)}: {error}") from error
        return world.judge
