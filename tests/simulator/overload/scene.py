"""What a seed draws: the links, the load, and the kind of overload."""

from __future__ import annotations

from dataclasses import dataclass
from random import Random

from tests.simulator.options import SLOW_FACTOR

OVERLOADS = ("burst", "flood", "return")
"""Many values at once; twice the capacity for a while; a voter that returns and must catch up."""
HEADER_BYTES = 200
"""About what the copy of a command needs beside its value."""
VALUES_PER_S_MAX = 150
"""A link is never so fast that it carries more values, since they would take long to simulate."""
SLOW_BYTES_PER_S_MIN = 125_000
"""No link is slower than 1 Mbit/s."""
LARGEST_VALUE_S = 0.2
"""The time in which the largest value reaches all followers: well within an election timeout."""


@dataclass(frozen=True)
class Scene:
    """One cluster and its load."""

    seed: int
    voters: int
    link_bytes_per_s: int
    """The rate of each voter's uplink."""
    delay_s: float
    """The time from one voter to another, on an idle link."""
    has_slow_follower: bool
    value_bytes: int
    steady_share: float
    """The part of the capacity that the steady load uses."""
    overload: str
    overload_s: float
    """The time that a burst's values need, that a flood lasts, or that a voter is away."""
    loss: float
    """The share of messages that are lost during the faults."""
    deadlines_s: tuple[float, ...] = (5,)
    """In a lasting overload, the callers take these in turn."""

    @property
    def values_per_s(self) -> float:
        """The capacity: how many values the leader's uplink carries to all followers."""
        return self.link_bytes_per_s / (self.voters - 1) / (self.value_bytes + HEADER_BYTES)


def draw(seed: int) -> Scene:
    """The scene of ``seed``. Consecutive seeds take the kinds of overload in turn."""
    choice = Random(f"scene {seed}").choice
    voters = choice((3, 3, 5))
    link_bytes_per_s = choice((2, 8, 25, 25)) * 1_000_000 // 8
    follower_bytes_per_s = link_bytes_per_s // (voters - 1)
    slow_bytes_per_s = link_bytes_per_s // SLOW_FACTOR
    is_slow = choice((False, False, True)) and slow_bytes_per_s >= SLOW_BYTES_PER_S_MIN
    largest = int((slow_bytes_per_s if is_slow else follower_bytes_per_s) * LARGEST_VALUE_S)
    smallest = follower_bytes_per_s // VALUES_PER_S_MAX
    sizes = [size for size in (1_000, 4_000, 20_000, 50_000) if smallest <= size < largest]
    overload = OVERLOADS[seed % len(OVERLOADS)]
    return Scene(
        seed=seed,
        voters=voters,
        link_bytes_per_s=link_bytes_per_s,
        delay_s=choice((0.0002, 0.005, 0.04)),
        has_slow_follower=is_slow,
        value_bytes=choice((*sizes, largest)),
        steady_share=choice((0.3, 0.3, 0.5)),
        overload=overload,
        overload_s=choice((3, 5) if overload == "burst" else (3, 8)),
        loss=choice((0.0, 0.01, 0.05)),
        deadlines_s=choice(((5,), (5,), (1, 5, 5, 5), (2, 5, 10))),
    )
