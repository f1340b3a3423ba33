"""Simulated paths with a small MTU, which lose every larger datagram for good."""

from __future__ import annotations

from collections import Counter

import pytest
from msgspec.structs import replace

from tests.simulator.judge import Violation
from tests.simulator.options import Options
from tests.simulator.world import World

pytestmark = pytest.mark.computes

BUSY = Options(
    listeners=2,
    events=2_500,
    large=0.3,
    large_bytes=8_000,
    burst=24,
    in_flight=24,
    stream_loss=0.1,
    faults=("crash", "isolate_leader"),
    small_limits=True,
    change_every_us=100_000,
)


def narrow(mtu: int, seed: int) -> Options:
    return replace(BUSY, mtu=mtu, mtu_from_us=seed % 2 * 200_000, mtu_one_way=seed % 4 > 1)


@pytest.mark.parametrize(
    ("mtu", "seeds"),
    [(1280, 4), *(pytest.param(it, 60, marks=pytest.mark.long) for it in (1280, 1420))],
)
def test_no_datagram_is_too_large(mtu, seeds):
    counts = sum((World(seed, narrow(mtu, seed)).run().counts for seed in range(seeds)), Counter())
    assert counts["datagrams_too_large"] == 0
    assert all(counts[it] for it in ("repairs_of_some_parts", "leaders_stepped_down", "eras_begun"))


@pytest.mark.long
def test_the_datagrams_of_version_0_2_0_would_stop_the_cluster(monkeypatch):
    monkeypatch.setattr("tests.core.wire.fragments.DATAGRAM_BODY_BYTES_MAX", 1320)
    with pytest.raises(Violation, match="no progress"):
        World(0, narrow(1420, 0)).run()
