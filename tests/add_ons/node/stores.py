"""Small stores on ``open_node``, all in one process, for tests on a real cluster."""

from __future__ import annotations

from contextlib import asynccontextmanager, suppress

from tests.helpers.waiting import until_async
from trex_paxos import open_node
from trex_paxos.voters import Rejected

SOON_S = 120
KEYS = [f"key-{number}" for number in range(40)]


class Disk(dict):
    """(version, value) by key."""

    label = ""

    async def load_label(self):
        return self.label

    async def save_label(self, text):
        self.label = text

    def keep_newer(self, rows):
        for key, row in rows.items():
            self[key] = max(row, self.get(key, row))


class Stores:
    """The nodes of the ring ``name``, and the :class:`Disk` of each by its id."""

    def __init__(self, cluster, client, name):
        self.cluster, self.client, self.name = cluster, client, name
        self.nodes, self.disks, self.blocks = {}, {}, {}
        self.broken = set()
        """The nodes whose copy function raises."""

    def id(self, short):
        return f"{self.name}/{short}"

    async def start(self, short, *, is_empty=False, **options):
        name = self.id(short)
        disk = self.disks[name] = Disk() if is_empty else self.disks.get(name, Disk())

        async def copy(source, ranges):
            if name in self.broken:
                raise OSError("the disk is full")
            async with self._asking(source) as (other, _):
                rows = {key: row for key, row in other.items() if key in ranges}
            disk.keep_newer(rows)

        async def delete(ranges):
            for key in [key for key in disk if key in ranges]:
                del disk[key]

        usual = {"copy": copy, "delete": delete, "load_label": disk.load_label}
        usual |= {"save_label": disk.save_label, "ttl_ms": 60_000}
        block = open_node(name, cluster=self.cluster.config_path, **(usual | options))
        self.nodes[short] = await block.__aenter__()
        self.blocks[short] = block
        return self.nodes[short]

    @asynccontextmanager
    async def _asking(self, peer):
        """A request to ``peer``. Yields its disk, and the version of a write."""
        async with self.nodes[peer.id.partition("/")[2]].answering(peer.stamp) as request:
            yield self.disks[peer.id], request.version
        peer.answered(request.answer_stamp)

    async def serve(self, *shorts, **options):
        """Start these nodes, and wait until all are current in each running node's view."""
        for short in shorts:
            await self.start(short, **options)
        await self.current(*shorts)

    async def current(self, *shorts):
        for short in shorts:
            await self.nodes[short].wait_current(deadline_s=SOON_S)
        await self.settle()

    async def settle(self):
        for node in self.nodes.values():
            await node.listener.barrier(SOON_S)

    async def stop(self, *shorts):
        for short in shorts:
            del self.nodes[short]
            await self.blocks.pop(short).__aexit__(None, None, None)
        await self.settle()

    async def remove(self, short):
        """Ask for the leave of a node, and wait for its end."""
        await self.client.plans.leave(self.id(short))
        with suppress(Rejected):  # the nodes may have finished it already
            await self.client.plans.run(self.id(short), deadline_s=SOON_S)
        assert self.id(short) not in [each.id for each in await self.client.members(ring=self.name)]

    async def put(self, at, key, value, deadline_s=SOON_S):
        async def version_of(peer):
            async with self._asking(peer) as (disk, _):
                return disk.get(key, (None,))[0]

        async def send(peer):
            async with self._asking(peer) as (disk, version):
                disk.keep_newer({key: (version, value)})

        return await self.nodes[at].write(key, send, version_of=version_of, deadline_s=deadline_s)

    async def put_all(self, at, value):
        for key in KEYS:
            await self.put(at, key, value)

    async def get(self, at, key, deadline_s=SOON_S):
        async def ask(peer):
            async with self._asking(peer) as (disk, _):
                return disk[key][1]

        return await self.nodes[at].read(key, ask, deadline_s=deadline_s)

    def values(self):
        """The values of all keys at all their current owners."""
        node = next(iter(self.nodes.values()))
        return {self.disks[each.id][key][1] for key in KEYS for each in node.readers(key)}

    async def owners(self):
        return [(await self.client.owner(key, ring=self.name)).replicas for key in KEYS]

    async def until(self, is_so):
        """Wait for what follows some change of the ring."""
        await until_async(is_so, SOON_S, every_s=0.01)


@asynccontextmanager
async def open_stores(cluster, name, replicas=3):
    client = await cluster.client()
    try:
        await client.rings.create(name, prefix=f"{name}/", replicas=replicas, tokens_per_weight=8)
    except Rejected as error:
        if error.reason != "exists":
            raise
    # A busy machine must not get a node reported.
    await client.put(f"ring/{name}/report_after_ms", "60000")
    stores = Stores(cluster, client, name)
    try:
        yield stores
    finally:
        for block in stores.blocks.values():
            await block.__aexit__(None, None, None)
