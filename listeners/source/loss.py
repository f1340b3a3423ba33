"""Simulated loss of a listener's datagrams, for tests."""

from __future__ import annotations

import os
import random
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Final, TypeAlias

from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.wire.frames import (
    is_from_voter,
)
from trex_paxos.listeners.source.multicast import REPAIR

DROP_VARIABLE: Final = "TREX_TEST_DROP_PERCENT"
SEED_VARIABLE: Final = "TREX_TEST_DROP_SEED"

Keep: TypeAlias = Callable[[bytes], bool]
"""A test hook, called with each received stream datagram. Returning False drops the datagram, to
simulate loss.
"""


def drop_from_environment(name: str) -> Keep | None:
    """The test hook for processes: ``TREX_TEST_DROP_PERCENT=5`` drops that share of the received
    stream datagrams, seeded by ``TREX_TEST_DROP_SEED`` (default 0) and the listener's name.

    For tests only; without the variable nothing is dropped. Raises :class:`ConfigError` if the
    percentage is not a number from 0 to 100.
    """
    text = os.environ.get(DROP_VARIABLE, "")
    if not text:
        return None
    try:
        percent = float(text)
    except ValueError:
        percent = -1.0
    if not 0 <= percent <= 100:
        raise ConfigError(f"{DROP_VARIABLE} must be a number from 0 to 100, not {text!r}")
    return drop_share(percent / 100, f"{os.environ.get(SEED_VARIABLE, '0')}/{name}")


def drop_share(share: float, seed: str) -> Keep:
    """A filter that drops ``share`` (0..1) of all datagrams, reproducibly from ``seed``."""
    draw = random.Random(seed).random  # noqa: S311 - a test seam, not cryptography
    return lambda _data: draw() >= share


def kept(
    keep: Keep | None, counters: Counter[str], origin: int, came: Sequence[bytes]
) -> Sequence[bytes]:
    """The datagrams that are not lost. What listeners send to the repair port is never lost."""
    if keep is None:
        return came
    left = [data for data in came if (origin == REPAIR and not is_from_voter(data)) or keep(data)]
    if lost := len(came) - len(left):
        counters["dropped_by_test"] += lost
    return left
