"""A sharded class in the tools for tests, and in read replicas."""

from __future__ import annotations

import time

import pytest

from trex_paxos import connect_service
from trex_paxos.listeners import BucketNotServedError
from trex_paxos.service import bucket_of, command, query
from trex_paxos.service.shards.groups import find_groups, open_groups
from trex_paxos.service.shards.mover import Mover
from trex_paxos.testing import NotDeterministic, check_deterministic, open_shards


class Shelves:
    items: dict[str, list[int]]

    def __init__(self) -> None:
        self.items = {}

    @command(key="name")
    def put(self, name: str, item: int) -> None:
        self.items.setdefault(name, []).append(item)

    @query(key="name")
    def last(self, count: int, name: str) -> list[int]:
        return self.items.get(name, [])[-count:]

    @query(key="name")
    def whole(self, *, name: str) -> list[int]:
        return self.items.get(name, [])

    @query
    def names(self) -> int:
        return len(self.items)

    @query
    def crowded_at(self) -> float:
        return time.time() if len(self.items) > 1 else 0.0


@pytest.mark.trex(service=Shelves)
def test_one_test_cluster_and_its_replica_have_all_buckets(trex_cluster):
    trex_cluster.service().put("ann", 1)
    local = trex_cluster.replica().local
    assert local.last(1, "ann") == local.last(name="ann", count=1) == [1]
    local.whole(name="ann").append(2)
    assert (local.whole(name="ann"), local.whole(name="bob")) == ([1], [])
    assert local.names() == [bucket == bucket_of("ann") for bucket in range(256)]


@pytest.mark.anyio
async def test_a_replica_answers_only_while_its_group_serves_the_bucket():
    async with open_shards(Shelves) as clusters:
        files, bucket = [each.config_path for each in clusters], bucket_of("ann")
        async with connect_service(Shelves, files, deadline_s=60) as shelves:
            await shelves.put("ann", 1)
        replicas = [await each.replica(deadline_s=60) for each in clusters]

        async def answers():
            found = []
            for replica in replicas:
                await replica.barrier()
                try:
                    found.append(replica.local.last(1, "ann"))
                except BucketNotServedError as error:
                    found.append("moving" if "is moving" in str(error) else None)
            return found

        async with open_groups(find_groups(files, None), "service:", 60) as groups:
            mover = Mover(groups, 60)
            await mover.look()
            if bucket not in mover.served_by(groups[0]):
                replicas.reverse()
            source, target = groups if bucket in mover.served_by(groups[0]) else groups[::-1]
            assert await answers() == [[1], None]
            await mover.freeze(source, bucket, target)
            assert await answers() == ["moving", None]
            await mover._finish(source, bucket)
            assert await answers() == [None, [1]]
        with pytest.raises(BucketNotServedError):
            replicas[1].local.names()


def test_each_bucket_is_checked_in_an_instance_of_its_own():
    same, other = (
        next(name for name in map(str, range(9999)) if (bucket_of(name) == bucket_of("ann")) is its)
        for its in (True, False)
    )
    check_deterministic(Shelves, [("put", "ann", 1), ("put", other, 1), ("crowded_at",)])
    with pytest.raises(NotDeterministic, match=r"(?s)call 3, crowded_at.*reads the clock"):
        check_deterministic(Shelves, [("put", "ann", 1), ("put", same, 1), ("crowded_at",)])


@pytest.mark.anyio
async def test_groups_need_a_sharded_class_and_a_count():
    for service, groups, text in ((Shelves, 0, "from 1"), (Plain, 2, "no keys")):
        with pytest.raises(ValueError, match=text):
            async with open_shards(service, groups):
                pass


class Plain:
    @query
    def one(self) -> int:
        return 1
