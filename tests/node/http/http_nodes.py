"""A small store without stamps that uses only the routes, as a program of 0.3.0 does.

Its nodes call each other in memory, and keep their data in the disks of ``tests.node.stores``. So
they can share a ring with nodes of ``open_node``.
"""

from __future__ import annotations

import asyncio
import hashlib
import itertools
from contextlib import suppress
from urllib.parse import quote

import anyio

from tests.node.stores import KEYS, SOON_S

REFUSED = "refused"
_versions = itertools.count(1_000_000)


def is_in(key, ranges):
    token = int.from_bytes(hashlib.blake2b(b"trex key\0" + key.encode()).digest()[:8], "big")
    return any(int(first) <= token <= int(last) for first, last in ranges)


def rows_in(disk, ranges):
    return {key: row for key, row in disk.items() if is_in(key, ranges)}


def keep_newer(disk, rows):
    for key, row in rows.items():
        disk[key] = max(row, disk.get(key, row))


def epochs(contacts):
    return {(each["id"], each["epoch"]) for each in contacts}


class HttpNode:
    """One process of the node ``name``. ``last`` is the last answer to a request for work."""

    def __init__(self, store, name, web):
        self.store, self.name, self.web = store, name, web
        self.path = f"nodes/{quote(name, safe='')}"
        self.lease, self.last, self.copied, self.task = 0, {}, [], None

    async def hold(self, *, has_data, **more):
        self.lease = await self.web.grant()
        return await self.web.put(self.path, {"lease": self.lease, "has_data": has_data, **more})

    async def ask(self, wait="20ms", **instead):
        report = {"lease": self.lease, "ticket": self.last.get("ticket", ""), "copied": self.copied}
        return await self.web.post(f"{self.path}/work?wait={wait}", report | instead)

    async def turn(self, wait="20ms"):
        """Report, and do the next work."""
        answer = await self.ask(wait)
        assert answer.status == 200, answer.body
        self.last, self.copied = answer.json, []
        disk = self.store.disks[self.name]
        for source in self.last["copies"]:
            with suppress(ConnectionError):
                keep_newer(disk, await self.store.copy(source))
                self.copied.append(source["id"])
        for key in [key for key in disk if is_in(key, self.last["delete"])]:
            del disk[key]
        return self.last

    async def turns_until(self, is_so):
        with anyio.fail_after(SOON_S):
            while not is_so(await self.turn()):
                pass
        return self.last

    async def status_after_turns(self):
        """Its status after more turns than a return takes, in which it copies nothing."""
        for _ in range(8):
            self.last = (await self.ask()).json
            self.copied = []
        return self.last["status"]

    async def work(self):
        while True:
            await self.turn("10m")  # so a change that does not wake the request fails the test


class HttpStore:
    """The nodes over HTTP in the ring of ``stores``."""

    def __init__(self, stores, web):
        self.stores, self.web, self.disks = stores, web, stores.disks
        self.nodes = {}

    async def start(self, short, *, has_data=False, web=None, address=None):
        """Hold a node. It works only when the test says so."""
        name = self.stores.id(short)
        self.disks[name] = self.disks[name] if has_data else {}
        node = self.nodes[name] = HttpNode(self, name, web or self.web)
        answer = await node.hold(has_data=has_data, address=address or f"{short}:1")
        assert answer.status == 200, answer.body
        return node

    async def serve(self, *shorts, **options):
        """Start nodes that work by themselves, and wait until they are current."""
        nodes = [await self.start(short, **options) for short in shorts]
        for node in nodes:
            node.task = asyncio.create_task(node.work())
        await self.until(lambda: all(node.last.get("status") == "current" for node in nodes))
        return nodes

    async def until(self, is_so):
        def has_ended():
            for node in self.nodes.values():
                if node.task and node.task.done():
                    node.task.result()
            return is_so()

        await self.stores.until(has_ended)

    def kill(self, short):
        """End the process of a node, but not its lease."""
        node = self.nodes.pop(self.stores.id(short))
        if node.task:
            node.task.cancel()
        return node

    async def stop(self, *shorts):
        for node in [self.kill(short) for short in shorts]:
            await self.web.delete(f"leases/{node.lease}")

    async def close(self):
        await self.stop(*(name.partition("/")[2] for name in self.nodes))

    def answers(self, contact):
        """Whether the process that is meant runs."""
        if node := self.nodes.get(contact["id"]):
            return node.lease == contact["lease"]
        return contact["id"].partition("/")[2] in self.stores.nodes

    async def copy(self, source):
        if not self.answers(source):
            raise ConnectionError
        return rows_in(self.disks[source["id"]], source["ranges"])

    async def look(self, key):
        answer = await self.web.get(f"ring/nodes?ring={self.stores.name}&key={key}")
        assert answer.status == 200, answer.body
        return answer.json

    def send(self, key, value, writers):
        """Returns the epochs of those that have stored it."""
        row, stored = (next(_versions), value), list(filter(self.answers, writers))
        for each in stored:
            self.disks[each["id"]][key] = row
        return epochs(stored)

    async def may_acknowledge(self, key, written):
        after = await self.look(key)
        return after["enough"] and epochs(after["writers"]) <= written

    async def put(self, key, value):
        written = self.send(key, value, (await self.look(key))["writers"])
        return await self.may_acknowledge(key, written)

    async def put_all(self, value):
        for key in KEYS:
            assert await self.put(key, value)

    async def epoch_as_reader(self, node, key):
        """The epoch in which the process ``node`` may read ``key``; None if it must refuse."""
        readers = (await self.look(key))["readers"]
        own = (each for each in readers if (each["id"], each["lease"]) == (node.name, node.lease))
        return next((each["epoch"] for each in own), None)

    async def read(self, node, key):
        """What the process ``node`` answers to a read."""
        epoch = await self.epoch_as_reader(node, key)
        if epoch is None:
            return REFUSED
        _, value = self.disks[node.name].get(key, (0, None))
        return value if await self.epoch_as_reader(node, key) == epoch else REFUSED

    async def values(self):
        """The values of all keys at all their readers."""
        found = set()
        for key in KEYS:
            readers = (await self.look(key))["readers"]
            found.update(self.disks[each["id"]][key][1] for each in readers)
        return found

    async def row(self, short):
        return (await self.web.get(f"members/{quote(self.stores.id(short), safe='')}")).json
