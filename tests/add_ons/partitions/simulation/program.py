"""A user's program: a worker whose function writes checkpoints, and misbehaves in a storm."""

from __future__ import annotations

import asyncio
from contextlib import suppress

from tests.add_ons.partitions.simulation.judge import CHECKPOINTS, GROUP
from tests.add_ons.partitions.simulation.process import Process
from trex_paxos.core.request_errors import TrexError
from trex_paxos.voters import do

TTL_S = 3
STOP_S = 2
PROGRESS_S = 45
"""Longer than a round of work, with a checkpoint that runs into its deadline."""


class Worker(Process):
    """A process that is a worker until :meth:`stop`."""

    def __init__(self, world, name, weight=1, grace_s=0, **options):
        super().__init__(world, name, self._be_worker)
        self.weight = weight
        self.grace_s = grace_s
        self.options = options
        """Further arguments of the worker."""
        self.must_stop = asyncio.Event()
        self.hangs = False
        """Its functions ignore that they must stop."""
        self.raises = False
        """Its functions raise as soon as they begin, or have written a checkpoint."""
        self.fails_after_s = 0
        """How long its functions take to raise."""
        self.fails_on = set()
        """The partitions whose function raises at this worker alone."""
        self.stalls = False
        """Its functions wait for ever, without a sign of progress, but can be cancelled."""
        self.crashes = False
        """Its program raises where it would stop."""
        self._is_for_good = False

    def can_do(self, name):
        """Whether its function works on the partition ``name``."""
        return not (self.raises or self.stalls or name in self.fails_on | self._world.poisoned)

    def stop(self, *, for_good=False):
        self._is_for_good = for_good
        if self.is_alive:
            self.must_stop.set()
            self.run()

    async def _be_worker(self, client):
        async def work(partition):
            with self._world.judge.calling(self, partition):
                await self._work(client, partition)

        with suppress(ZeroDivisionError):
            await self._join(client.partitions, work)

    async def _join(self, partitions, work):
        async with partitions.worker(
            GROUP,
            work,
            count=self._world.count,
            name=self.name,
            weight=self.weight,
            grace_s=self.grace_s,
            **{"stop_s": STOP_S, "ttl_ms": TTL_S * 1000} | self.options,
        ) as worker:
            await self.must_stop.wait()
            if self._is_for_good:
                worker.leave_for_good()
            if self.crashes:
                raise ZeroDivisionError

    async def _work(self, client, partition):
        world = self._world
        chance = world.clock.chance_for(self.name, partition.name)
        try:
            while True:
                partition.alive()  # before the work, where it proves the least
                if self.stalls:
                    await asyncio.Event().wait()
                if not self.can_do(partition.name) or (world.is_stormy and chance.random() < 0.05):
                    break
                await self._checkpoint(client, partition)
                await asyncio.sleep(chance.uniform(0.1, 3 if world.is_stormy else 10))
            await asyncio.sleep(self.fails_after_s)
            world.seen["a function raises"] += 1
            raise RuntimeError("the function has failed")
        except asyncio.CancelledError:
            slow_s = chance.choice((0, 0, 0.5, 3 * TTL_S)) if world.is_stormy else 0
            with suppress(asyncio.CancelledError):
                await asyncio.sleep(slow_s + chance.uniform(0, 0.05))
                await self._checkpoint(client, partition)
            while self.hangs:
                with suppress(asyncio.CancelledError):
                    await asyncio.sleep(1)
                    await self._checkpoint(client, partition)
                if not self.is_alive:
                    break
            raise

    async def _checkpoint(self, client, partition):
        """It does not ask whether it still owns the partition: only the fence protects the key."""
        self._world.judge.works(self, partition)
        put = do.put(CHECKPOINTS + partition.name, str(partition.token))
        with suppress(TrexError):
            done = await client.txn(compare=[partition.fence], then=[put])
            self._world.seen["a checkpoint is written" if done.held else "a fence fails"] += 1
