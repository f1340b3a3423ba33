"""A process of real listeners. Each has its own replica, certificate, connections and relay.

With the argument ``leases``, each is a whole machine: it also keeps a member on a lease, by a
client of its own. ``orders`` lists the orders. This module also runs with older releases.

To fit on one machine, the listeners start one after the other, look for new credentials only every
3 s, and verify equal signatures only once in a process. They offer the curve P-256, and have a
lower priority than the archives.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import random
import sys
import time
from collections import Counter
from contextlib import suppress
from functools import lru_cache, partial
from pathlib import Path

import uvloop

from benchmarks.fanout.orders import Row, offer_a_quick_curve, take_orders
from trex_paxos import connect
from trex_paxos.core.wire import crypto
from trex_paxos.listeners import Listener, open_listener

START_S = 0.3
"""Between two starts. Hundreds that start at once would measure only this machine."""
TTL_MS = 10_000
GRACE_S = 600
"""Longer than any scene, so that no member is removed."""
LOOK_S = 0.2
REFRESH_S = 3.0
"""How often a listener looks for new credentials. Each look wakes a thread."""
NICE = 10
"""Otherwise the listeners would take the core that an archive has in production."""


class Machine:
    """One listener, and with ``has_lease`` one member."""

    def __init__(self, name: str, folder: Path, *, starting: asyncio.Lock, has_lease: bool) -> None:
        self._name = name
        self._folder = folder
        self._starting = starting
        self._has_lease = has_lease
        self._listener: Listener | None = None
        self._arrivals: list[tuple[int, float]] = []
        self._counts = Counter[str]()

    async def run(self) -> None:
        """Follow until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            if self._has_lease:
                # Members join first. Hundreds of listeners that apply each join overload this host.
                has_joined = asyncio.Event()
                tasks.create_task(self._hold_member(has_joined))
                await has_joined.wait()
            await self._follow()

    async def _follow(self) -> None:
        async with self._starting:
            await asyncio.sleep(START_S)
        seed = random.getrandbits(60)  # listeners without a seed would share one replica
        async with open_listener(None, self._folder, name=self._name, seed=seed) as listener:
            await listener.wait_ready(3600)
            self._listener = listener
            async for change in listener.changes():
                slot = getattr(change, "slot", 0) or listener.status.applied  # a reset has none
                self._arrivals.append((slot, time.monotonic()))

    async def _hold_member(self, has_joined: asyncio.Event) -> None:
        name = f"web/{self._name}/app"
        async with (
            connect(None, self._folder) as client,
            client.registered(name, ttl_ms=TTL_MS, grace_s=GRACE_S, wait=False) as member,
        ):
            await member.wait_joined()
            has_joined.set()
            sure_until_s, was_joined = 0.0, True
            while True:
                held = member._held  # noqa: SLF001 - no public name has the time of a renewal
                if held is not None and held.sure_until_s > sure_until_s:
                    sure_until_s = held.sure_until_s
                    self._counts["renewals"] += 1
                self._counts["lapsed"] += was_joined and not member.joined
                self._counts["ended"] = member.losses
                was_joined = member.joined
                await asyncio.sleep(LOOK_S)

    def row(self) -> Row:
        """Its state, with all arrivals."""
        if self._listener is None:
            return Row(self._name, "", 0, [], {})
        status = self._listener.status
        applied = self._arrivals[-1][0] if self._arrivals else status.applied
        return Row(self._name, status.stream, applied, self._arrivals, self._counts)


def share_the_processor() -> None:
    """Save the time that real machines, with a processor each, would not take from each other."""
    crypto.crypto_sign_open = lru_cache(256)(crypto.crypto_sign_open)
    gc.set_threshold(20_000, 10, 1 << 30)  # a full collection would stop all listeners at once
    if receiver := sys.modules.get("trex_paxos.listeners.source.receiver"):
        receiver.REFRESH_S = REFRESH_S
    os.nice(NICE)
    with suppress(OSError):  # the priority of this session, where Linux schedules by sessions
        Path("/proc/self/autogroup").write_text(str(NICE))
    offer_a_quick_curve()


if __name__ == "__main__":
    logging.basicConfig(filename="real.log", format="%(asctime)s %(message)s", level=logging.INFO)
    share_the_processor()
    starting = asyncio.Lock()
    uvloop.run(take_orders(partial(Machine, starting=starting, has_lease="leases" in sys.argv)))
