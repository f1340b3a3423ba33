"""A function for workers that records who runs which partition, and notices a second owner."""

from __future__ import annotations

from collections import Counter

import anyio

from tests.helpers.waiting import until_async


class Crew:
    def __init__(self):
        self.running = {}
        """The worker and the partition of each call that has not ended, by partition name."""
        self.starts = []
        self.overlaps = []

    def work_of(self, worker, clean_up=None):
        async def work(partition):
            if partition.name in self.running:
                self.overlaps.append((partition.name, worker))
            self.running[partition.name] = worker, partition
            self.starts.append((partition.name, partition.token))
            try:
                await anyio.sleep_forever()
            finally:
                if clean_up is not None:
                    await clean_up(partition)
                self.running.pop(partition.name, None)

        return work

    def worker(self, client, name, clean_up=None, group="mail", **options):
        return client.partitions.worker(group, self.work_of(name, clean_up), name=name, **options)

    @property
    def shares(self):
        return dict(Counter(worker for worker, _ in self.running.values()))

    async def reaches(self, **shares):
        await until_async(lambda: self.shares == shares, 50)
        assert not self.overlaps


async def info_when(client, holds, group="mail"):
    """The first view of the group for which ``holds`` is true."""
    with anyio.fail_after(50):
        while not holds(info := await client.partitions.info(group)):
            await anyio.sleep(0.01)
    return info
