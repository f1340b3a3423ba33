"""A small store with stamps that uses only the routes, as docs/add-ons/ring-over-http.md says.

Its nodes call each other in memory. So they can share a ring with nodes of ``open_node``.
"""

from __future__ import annotations

import asyncio
import hashlib
from contextlib import AsyncExitStack, asynccontextmanager
from urllib.parse import quote

import anyio

from tests.add_ons.node.stores import SOON_S
from trex_paxos import open_node
from trex_paxos.core.metadata.nodes.view import holder_key


def is_in(key, ranges):
    token = int.from_bytes(hashlib.blake2b(b"trex key\0" + key.encode()).digest()[:8], "big")
    return any(int(first) <= token <= int(last) for first, last in ranges)


def rows_in(disk, ranges):
    return {key: row for key, row in disk.items() if is_in(key, ranges)}


def keep_newer(disk, rows):
    for key, row in rows.items():
        disk[key] = max(row, disk.get(key, row))


def body_of(answer):
    if answer.status != 200:
        raise ConnectionError(answer.json["message"])
    return answer.json


class StampedNode:
    """One process of the node ``name``. It asks ``web`` for work, and ``answers_at`` for stamps."""

    def __init__(self, store, name, web):
        self.store, self.name, self.web, self.answers_at = store, name, web, web
        self.id = quote(name, safe="")
        self.lease, self.heard, self.last, self.answers, self.task = 0, 0, {}, [], None

    @property
    def label(self):
        return self.store.labels.get(self.name, "")

    async def hold(self, **instead):
        self.lease = instead.get("lease") or await self.web.grant()
        self.last, self.answers = {}, []
        fields = {"lease": self.lease, "label": self.label} | instead
        answer = await self.web.put(f"nodes/{self.id}", fields)
        if answer.status == 200:
            self.store.labels[self.name] = answer.json["label"]
        return answer

    async def ask(self, wait="20ms", **instead):
        ticket = self.last.get("ticket", "")
        report = {"lease": self.lease, "label": self.label, "ticket": ticket}
        report |= {"answers": self.answers} | instead
        return await self.web.post(f"nodes/{self.id}/work?wait={wait}", report)

    async def turn(self, wait="20ms"):
        """Report, and do the next work."""
        answer = await self.ask(wait)
        assert answer.status == 200, answer.body
        return await self._do(answer.json)

    async def _do(self, work):
        self.last, self.answers, self.heard = work, [], max(self.heard, work["heard"])
        disk = self.store.disks[self.name]
        for source in work["copies"]:
            try:
                rows, stamp = await self.store.call(source, "copy", source["ranges"])
                keep_newer(disk, rows)
                self.answers.append({"id": source["id"], "stamp": stamp})
            except OSError as error:
                self.answers.append({"id": source["id"], "error": str(error)})
        for key in rows_in(disk, work["delete"]):
            del disk[key]
        return work

    async def turns_until(self, is_so):
        with anyio.fail_after(SOON_S):
            while not is_so(await self.turn()):
                pass
        return self.last

    async def status_after_turns(self):
        """Its status after more turns than a return takes, in which it copies nothing."""
        for _ in range(8):
            self.last, self.answers = (await self.ask()).json, []
        return self.last["status"]

    async def work(self):
        """Until its lease ends. A change that does not wake the request fails the test."""
        while (answer := await self.ask("10m")).status != 404:
            assert answer.status == 200 or answer.status >= 500, answer.body
            if answer.status == 200:
                await self._do(answer.json)
        self.last = answer.json

    async def begin(self, **request):
        report = {"lease": self.lease} | request
        return await self.answers_at.post(f"answers/{self.id}/begin", report)

    async def end(self, begun):
        report = {"ticket": begun["ticket"], "label": self.label, "heard": self.heard}
        return await self.answers_at.post(f"answers/{self.id}/end", report)

    async def answer(self, request, kind, body):
        fields = {"stamp": request.get("stamp", ""), "named_lease": request["lease"]}
        begun = body_of(await self.begin(**fields, read_key=body if kind == "read" else None))
        self.heard = max(self.heard, begun["heard"])
        result = self.store.touch(self.name, kind, body, begun["version"])
        return result, body_of(await self.end(begun))["stamp"]


class PythonNode:
    """The ``node`` of ``open_node`` in ``store``."""

    def __init__(self, store, node):
        self.store, self.node = store, node

    async def answer(self, request, kind, body):
        try:
            async with self.node.answering(request["stamp"]) as begun:
                result = self.store.touch(self.node.name, kind, body, begun.version)
        except Exception as error:
            raise ConnectionError(str(error)) from error
        return result, begun.answer_stamp


class StampedStore:
    """The nodes with stamps in the ring of ``stores``, and a gateway that steps at ``gateway``."""

    def __init__(self, stores, web, gateway):
        self.stores, self.web, self.gateway, self.disks = stores, web, gateway, stores.disks
        self.nodes, self.python, self.labels = {}, {}, {}
        self.old = set()
        """The nodes that count as older ones, without stamps."""
        self.full, self.hung = set(), set()
        """The nodes that store no write, and those that never answer."""
        self.blocks = AsyncExitStack()

    # --- nodes ------------------------------------------------------------------------------

    def node(self, short, web=None):
        """A process that is not held yet."""
        name = self.stores.id(short)
        self.disks.setdefault(name, {})
        return StampedNode(self, name, web or self.web)

    async def start(self, short, web=None, **fields):
        """Hold a node. It works only when the test says so."""
        node = self.node(short, web)
        answer = await node.hold(**fields)
        assert answer.status == 200, answer.body
        self.nodes[node.name] = node
        return node

    async def serve(self, *shorts, **options):
        """Start nodes that work by themselves, and wait until they are current."""
        nodes = [await self.start(short, **options) for short in shorts]
        for node in nodes:
            node.task = asyncio.create_task(node.work())
        await self.until(lambda: all(node.last.get("status") == "current" for node in nodes))
        await self.gateway.listener.barrier(SOON_S)
        return nodes

    async def serve_in_python(self, short, **options):
        name = self.stores.id(short)
        disk = self.disks[name] = {}

        async def copy(peer, ranges):
            keep_newer(disk, await self.call_peer(peer, "copy", list(ranges)))

        async def load_label():
            return self.labels.get(name)

        async def save_label(text):
            self.labels[name] = text

        options |= {"cluster": self.stores.cluster.config_path, "ttl_ms": 60_000}
        block = open_node(name, copy=copy, load_label=load_label, save_label=save_label, **options)
        node = await self.blocks.enter_async_context(block)
        self.python[name] = PythonNode(self, node)
        await node.wait_current(deadline_s=SOON_S)
        return node

    async def until(self, is_so):
        def has_ended():
            for node in self.nodes.values():
                if node.task and node.task.done():
                    node.task.result()
            return is_so()

        await self.stores.until(has_ended)

    def pause(self, node):
        """Let the test take the turns of ``node`` from now on."""
        if node.task:
            node.task.cancel()
        node.task = None

    async def stop(self, *shorts):
        for node in [self.nodes.pop(self.stores.id(short)) for short in shorts]:
            self.pause(node)
            await self.web.delete(f"leases/{node.lease}")

    async def without_stamps(self, node):
        """Let ``node`` do no more work, and look as if a listener of 0.13.0 had held it without a
        label."""
        self.pause(node)
        self.old.add(node.name)
        await self.stores.client.delete(holder_key(node.name))
        await self.gateway.listener.barrier(SOON_S)

    async def row(self, short):
        return (await self.web.get(f"members/{quote(self.stores.id(short), safe='')}")).json

    def wipe(self, short):
        self.disks[self.stores.id(short)].clear()
        del self.labels[self.stores.id(short)]

    # --- calls between nodes ----------------------------------------------------------------

    def touch(self, name, kind, body, version):
        disk = self.disks[name]
        if kind == "copy":
            return rows_in(disk, body)
        if kind == "write":
            if name in self.full:
                raise OSError("the disk is full")
            key, value = body
            return keep_newer(disk, {key: (version, value)})
        stored, value = disk.get(body, (None, None))
        return stored if kind == "version" else value

    async def call(self, request, kind, body):
        """The result and the stamp of the node's answer. Raises ``OSError``."""
        name = request["id"]
        if name in self.hung:
            await anyio.sleep_forever()
        if name in self.old and not request["stamp"]:
            return self.touch(name, kind, body, request.get("version")), ""
        if node := self.nodes.get(name) or self.python.get(name):
            return await node.answer(request, kind, body)
        raise ConnectionError("nobody listens")

    async def call_peer(self, peer, kind, body):
        request = {"id": peer.id, "lease": peer.lease, "stamp": peer.stamp}
        result, stamp = await self.call(request, kind, body)
        peer.answered(stamp)
        return result

    # --- the gateway ------------------------------------------------------------------------

    async def step(self, do, key, report=b"", wait=f"{SOON_S}s", web=None):
        path = f"ring/step?ring={self.stores.name}&do={do}&key={key}&wait={wait}"
        return await (web or self.gateway).post(path, report)

    async def run(self, do, key, value=None, **options):
        """The last step of a write or a read, and its value."""
        results, running, report = {}, set(), {}

        async def make(call):
            kind, answer = call["kind"], {"call": call["call"]}
            try:
                result, stamp = await self.call(
                    call, kind, (key, value) if kind == "write" else key
                )
            except OSError as error:
                return answer | {"error": str(error)}
            results[call["call"]] = result
            return answer | {"stamp": stamp, "version": result if kind == "version" else None}

        try:
            while (step := body_of(await self.step(do, key, report, **options)))["ticket"]:
                running |= {asyncio.create_task(make(call)) for call in step["calls"]}
                pause = asyncio.create_task(asyncio.sleep(step["pause_ms"] / 1000))
                await asyncio.wait({pause, *running}, return_when=asyncio.FIRST_COMPLETED)
                pause.cancel()
                ended = {each for each in running if each.done()}
                running -= ended
                report = {"ticket": step["ticket"], "answers": [each.result() for each in ended]}
        finally:
            for each in running:
                each.cancel()
        return step, results.get(step["result"])

    async def put(self, key, value, **options):
        step, _ = await self.run("write", key, value, **options)
        assert step["status"] == "done", step["why"]

    async def get(self, key, **options):
        step, value = await self.run("read", key, **options)
        assert step["status"] == "done", step["why"]
        return value

    async def calls_after_versions(self, key):
        """The calls of a new write in the step at which all owners have told their versions."""
        first, answers = body_of(await self.step("write", key)), []
        assert first["calls"]
        for call in first["calls"]:
            version, stamp = await self.call(call, "version", key)
            answers.append({"call": call["call"], "stamp": stamp, "version": version})
        report = {"ticket": first["ticket"], "answers": answers}
        return body_of(await self.step("write", key, report))["calls"]


@asynccontextmanager
async def open_stamped(stores, web, gateway):
    store = StampedStore(stores, web, gateway)
    async with store.blocks:
        try:
            yield store
        finally:
            await store.stop(*(name.partition("/")[2] for name in store.nodes))
