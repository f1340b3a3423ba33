"""What one seed draws before it begins. Times are in moments, and rates are for each moment."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from random import Random
from unittest.mock import patch

MOMENTS_PER_TICK = 2
MOMENTS_PER_S = 100
LOW_LIMITS = {
    "engine.log.PART_BYTES": (200, 1000),
    "engine.log.ENTRIES_MAX": (100, 4096),
    "engine.store.SNAPSHOT_AFTER_BYTES": (1000, 4000, 30_000),
    "engine.store.PARTS_PER_TICK": (1, 4),
    "engine.store.UNWRITTEN_MAX": (10, 1000, 1000),
    "engine.commands.SENT_MAX": (2, 16, 1024),
    "engine.commands.RUN_BYTES_MAX": (30, 1 << 20),
    "engine.messages.RUN_BYTES_MAX": (30, 1 << 20),
    "engine.leading.READS_MAX": (2, 4096),
    "engine.requests.WAITING_MAX": (20, 200, 1000),
    "sessions.SESSION_RESULT_BYTES_MAX": (40, 400),
}
"""Constants of the core, with values that a short run reaches."""


class Options:
    """Each seed leaves some faults out, since one kind of fault can hide another."""

    def __init__(self, seed: int, random: Random) -> None:
        choice = random.choice
        self.voters = choice((1, 2, 3, 3, 3, 3, 4, 5))
        self.moments = choice((1000, 2500))
        self.is_large = seed % 10 == 9
        """Real limits, with commands, bursts and a state that reach them."""
        self.limits = {name: choice(values) for name, values in LOW_LIMITS.items()}
        self.state_bytes = choice((0, 500, 2000))
        if self.is_large:
            self.limits, self.state_bytes = {}, 1_200_000
        self.undo = choice((True, False)) and not self.is_large

        self.request_rate = choice((0.05, 0.3, 0.6))
        self.give_up_rate = choice((0, 0.01, 0.1))
        self.hand_over_rate = choice((0, 0.003, 0.01))
        self.change_rate = choice((0, 0.003, 0.02))

        self.loss = choice((0, 0.02, 0.2))
        self.repeats = choice((0, 0.02, 0.2))
        self.delay = choice((1, 1, 3, 8))
        self.echo_rate = choice((0, 0.1, 0.5))
        self.partition_rate = choice((0, 0.004, 0.01))

        self.disk_speed = choice((0.9, 0.6, 0.3))
        self.diligence = choice((1, 0.9, 0.6))
        """The chance that a caller does a piece of work now, and not later."""
        self.keeps_order = False
        """Whether a caller sends and receives the messages of one moment in their order."""
        self.crash_rate = choice((0, 0.004, 0.015))
        self.write_crash_rate = choice((0, 0.005, 0.03))
        self.blackout_rate = choice((0, 0.001, 0.004))
        self.absence_rate = choice((0, 0, 0, 0.01))
        self.pause_rate = choice((0, 0.003, 0.008))
        self.buffers_in_pause = choice((True, False, False))

        links = Random(f"links {seed}")
        self.link_bytes_per_s = links.choice((0, 0, 0, 0, links.choice((30_000, 100_000))))
        """The rate of each voter's uplink; 0: no limit."""
        if self.is_large:
            self.link_bytes_per_s *= 200
        self.slow_voter = links.choice((0, 0, links.randint(1, self.voters)))

        data = Random(f"data {seed}")
        self.founding = data.choice(("empty", "empty", "empty", "import", "backup"))
        """What the founders get as ``state=``."""

        deploys = Random(f"deploys {seed}")
        self.close_share = deploys.choice((0, 0.5, 0.8))
        """The share of the single crashes that are closes instead."""
        self.local_read_rate = deploys.choice((0, 0.05))

        self.is_moving = seed % 10 == 4
        """The cluster moves to new voters, while one is absent. Few other faults hold that up."""
        if self.is_moving:
            self.voters = min(self.voters, 3)
            self.change_rate, self.absence_rate = 0.05, 0.1
            self.crash_rate = self.blackout_rate = self.pause_rate = self.partition_rate = 0
        if seed % 10 == 7:  # requests outlast a partition, and the snapshot lacks their results
            self.request_rate, self.partition_rate = 0.6, 0.004
            self.crash_rate = self.write_crash_rate = self.blackout_rate = self.give_up_rate = 0
            self.limits["engine.store.SNAPSHOT_AFTER_BYTES"] = 1000
            self.limits["sessions.SESSION_RESULT_BYTES_MAX"] = 40

    @contextmanager
    def limits_in_force(self) -> Iterator[None]:
        with ExitStack() as stack:
            for name, value in self.limits.items():
                stack.enter_context(patch(f"trex_paxos.core.{name}", value))
            yield
