"""Worlds in which a caller at the leader commits several times in a tick, so Accepts are batched.

In other worlds a commit takes longer than a tick, and most commands are submitted at followers.
"""

from tests.core.engine.group import opened
from tests.core.engine.simulation.mixed import OLD, MixedWorld
from tests.core.engine.simulation.network import Network
from tests.core.engine.simulation.options import MOMENTS_PER_TICK
from tests.core.engine.simulation.world import CLUSTER, World
from trex_paxos.core.engine.store import SERVING_TICKS
from trex_paxos.core.wire.messages import Accept, Ballot

SPEED_UP = 6
"""The network and the disks are this much faster than in other worlds, measured in ticks."""
RARE = (
    "request_rate",
    "give_up_rate",
    "hand_over_rate",
    "change_rate",
    "loss",
    "echo_rate",
    "partition_rate",
    "crash_rate",
    "write_crash_rate",
    "blackout_rate",
    "absence_rate",
    "pause_rate",
    "local_read_rate",
)
"""The options that are scaled down, so that they occur as often in a tick as in other worlds."""


class WatchedNetwork(Network):
    def __init__(self, world: BusyWorld) -> None:
        super().__init__(world.options, world.random, world.seen)
        self._world = world

    def send(self, sender: int, to: int, data: bytes) -> None:
        for message in opened(to, data, CLUSTER)[1]:
            # The tip of a single proposal names only earlier slots.
            if type(message) is Accept and message.tip.fixed >= message.first:
                self._world.note_merged(to, message.ballot)
        super().send(sender, to, data)


class BusyWorld(World):
    moments_per_tick = SPEED_UP * MOMENTS_PER_TICK

    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        options = self.options
        options.voters = self.random.choice((3, 4, 5))
        options.moments = 1000 * SPEED_UP
        options.delay = min(options.delay, 2)
        options.disk_speed, options.diligence = 0.9, max(options.diligence, 0.9)
        options.link_bytes_per_s = 0
        for name in RARE:
            setattr(options, name, getattr(options, name) / SPEED_UP)
        self.network = WatchedNetwork(self)
        self._ballots: set[Ballot] = set()

    def note_merged(self, _to: int, ballot: Ballot) -> None:
        self.seen["merged Accept"] += 1
        self.seen["leader of a merged Accept"] += ballot not in self._ballots
        self._ballots.add(ballot)

    def _any_time(self) -> int:
        return SPEED_UP * super()._any_time()

    def _make_requests(self) -> None:
        super()._make_requests()
        for host in self.hosts.values():
            if host.is_awake and host.engine.leader == host.voter and len(host.waiting) < 2:
                self._request(host, "command")

    def _check_rest(self) -> None:
        # The calm takes few ticks here, and a voter that has served a download delays its snapshot.
        for _ in range(SERVING_TICKS * self.moments_per_tick):
            self._pass_moment()
        super()._check_rest()


class BusyMixedWorld(BusyWorld, MixedWorld):
    def note_merged(self, to: int, ballot: Ballot) -> None:
        super().note_merged(to, ballot)
        self.seen[f"merged Accept for {OLD}"] += self._versions.get(self.hosts.get(to)) == OLD
