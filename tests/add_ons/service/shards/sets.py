"""A set of groups in the test's process, each of one voter, and an admin's handles on them."""

from __future__ import annotations

import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from tests.helpers.waiting import until_async
from tests.linear.accounts import Accounts
from trex_paxos import connect_service
from trex_paxos.client.driver.driver import contact_of
from trex_paxos.core.machine import SERVICE_PREFIX
from trex_paxos.runtime.identity.cluster_file import read_cluster
from trex_paxos.service.shards.groups import ShardGroup, find_groups, open_groups
from trex_paxos.service.shards.mover import BucketProgress, Mover
from trex_paxos.testing import InProcessCluster, open_cluster

WAIT_S = 60.0
"""A deadline that no test reaches."""
MOVES_S = 200.0
"""The same for all moves of one mover. Each move forks the process of the test, which can take
seconds on a busy machine."""


class StoppedError(Exception):
    """A test has stopped a mover."""


def stop_after(steps: int) -> Callable[[BucketProgress], None]:
    """A callback that stops a mover after so many steps."""
    left = iter(range(steps - 1))

    def count(_progress: BucketProgress) -> None:
        if next(left, None) is None:
            raise StoppedError

    return count


@dataclass
class GroupSet:
    """The groups are numbered in the order of their ids, so the first founder has bucket 0."""

    clusters: list[InProcessCluster]
    groups: list[ShardGroup]
    stack: AsyncExitStack

    def files(self, *numbers: int) -> list[Path]:
        return [self.clusters[at].config_path for at in numbers or range(len(self.clusters))]

    async def proxy(self, *numbers: int, deadline_s: float = WAIT_S, **options):
        opened = connect_service(Accounts, self.files(*numbers), deadline_s=deadline_s, **options)
        return await self.stack.enter_async_context(opened)

    def mover(
        self, *numbers: int, deadline_s: float = MOVES_S, on_progress=lambda _: None
    ) -> Mover:
        """A mover that knows nothing yet."""
        named = [self.groups[at] for at in numbers] or self.groups
        return Mover([ShardGroup(g.name, g.driver) for g in named], deadline_s, on_progress)

    async def freeze(self, bucket: int, source: int, target: int) -> Mover:
        mover = self.mover(source, target)
        await mover.look()
        await mover.freeze(mover.groups[0], bucket, mover.groups[1])
        return mover

    async def finish(self, bucket: int, source: int, target: int) -> None:
        mover = self.mover(source, target)
        await mover.look()
        assert await mover._finish(mover.groups[0], bucket)

    async def move(self, bucket: int, source: int, target: int) -> None:
        await self.freeze(bucket, source, target)
        await self.finish(bucket, source, target)

    async def install(self, bucket: int, source: int, target: int) -> None:
        """Take the step after the freeze, and not the drop."""
        mover = self.mover(source, target, on_progress=stop_after(1))
        await mover.look()
        with suppress(StoppedError):
            await mover._finish(mover.groups[0], bucket)

    async def places(self, bucket: int, *numbers: int) -> list[str]:
        await (mover := self.mover(*numbers)).look()
        places = (group.table.places[bucket] for group in mover.groups)
        return [f"{place.status} {place.epoch}" for place in places]

    async def counts(self) -> list[int]:
        """How many buckets each group serves. Nothing may be wrong or under way."""
        mover = self.mover()
        assert await mover.faults() == {}
        assert mover.moves() == []
        return [len(mover.served_by(group)) for group in mover.groups]

    async def stop(self, number: int, *others: ShardGroup) -> None:
        """Stop a group, and wait until the drivers of the admin and of ``others`` have noticed."""
        await self.clusters[number].stop(1)
        drivers = [group.driver for group in (self.groups[number], *others)]
        await until_async(lambda: not any(contact_of(driver).has_leader for driver in drivers))

    async def backup(self, number: int):
        """Copy a group's files. Returns the function that puts the copy in their place."""
        cluster = self.clusters[number]
        config, base = read_cluster(cluster.config_path)
        live, copy = base / config.voter(1).directory, base / "backup"
        await self.stop(number)
        shutil.copytree(live, copy)
        await cluster.start()

        async def restore() -> None:
            await self.stop(number)
            shutil.rmtree(live)
            copy.rename(live)
            await cluster.start()
            found = find_groups(self.files(number), None)  # the old session is in the future
            opened = open_groups(found, SERVICE_PREFIX, WAIT_S)
            (self.groups[number],) = await self.stack.enter_async_context(opened)

        return restore


@asynccontextmanager
async def group_set(*services: type, founders: int = 2) -> AsyncIterator[GroupSet]:
    """A group for each of ``services``. The first ``founders`` of them have the buckets."""
    async with AsyncExitStack() as stack:
        opened = (open_cluster(service=each, buckets=False, check_state=False) for each in services)
        clusters = [await stack.enter_async_context(each) for each in opened]
        if len(set(services)) == 1:
            clusters.sort(key=lambda each: read_cluster(each.config_path)[0].cluster_id_bytes)
        found = find_groups([each.config_path for each in clusters], None)
        groups = await stack.enter_async_context(open_groups(found, SERVICE_PREFIX, WAIT_S))
        made = GroupSet(clusters, list(groups), stack)
        if founders:
            await made.mover(*range(founders)).init()
        yield made
