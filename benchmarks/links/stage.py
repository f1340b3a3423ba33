"""What all scenes share: a running cluster, and the bystanders who notice its troubles."""

from __future__ import annotations

import asyncio
from argparse import Namespace
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from subprocess import Popen
from time import monotonic

from benchmarks.links.load import SMALL_BYTES, failed, median_ms, normal_after_s, steadily
from benchmarks.links.network import bytes_s, limit_sending
from benchmarks.links.systems import System, Write

Figures = dict[str, float | None]
LEASES_S = (3, 5, 10)
SMALL_WRITES_PER_S = 10
BEFORE_S = 4
RECOVERY_S = 10
AFTER_S = 4


@dataclass
class Stage:
    """A cluster, the options of the command line, and the figures of the scene so far."""

    system: System
    asked: Namespace
    disks: dict[int, Popen[bytes]]
    """The server of each host's disk, in a scene that has the setting ``disk``."""
    figures: Figures = field(default_factory=dict)

    @property
    def copies(self) -> int:
        """How often the leader must send each value."""
        return len(self.system.hosts) - 1

    @property
    def capacity(self) -> float:
        """The bytes of values that the leader's uplink can carry in a second."""
        return bytes_s(self.asked.mbit) / self.copies

    def limit_uplinks(self) -> None:
        """Give all hosts the rate that was asked for."""
        limit_sending(self.system.hosts.values(), self.asked.mbit)

    async def connect(self) -> Write:
        """A new client, at the leader or at a follower as asked."""
        if self.asked.at_follower:
            return await self.system.connect((await self.system.followers())[0])
        return await self.system.connect(await self.system.leader())

    @asynccontextmanager
    async def watched(self) -> AsyncIterator[None]:
        """Make small writes and hold leases before, during and after the trouble in the block."""
        write = await self.connect()
        leases = await self.system.hold_leases(LEASES_S, await self.system.leader())
        elections = await self.system.elections()
        async with steadily(write, SMALL_BYTES, SMALL_WRITES_PER_S) as small:
            await asyncio.sleep(BEFORE_S)
            began_s = monotonic()
            yield
            ended_s = monotonic()
            await asyncio.sleep(RECOVERY_S + AFTER_S)
        before_ms = median_ms(small, 0, began_s)
        self.figures |= {
            "small_before_ms": before_ms,
            "small_during_ms": median_ms(small, began_s, ended_s),
            "small_after_ms": median_ms(small, ended_s + RECOVERY_S, monotonic()),
            "normal_after_s": normal_after_s(small, ended_s, before_ms),
            "small_failed": failed(small),
            "elections": await self.system.elections() - elections,
        }
        if leases:
            self.figures["leases_lost"] = sum(lost.is_set() for lost in leases)
