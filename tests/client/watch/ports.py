"""Listeners' ports in the test's event loop, and a relay in front of them that can fail."""

from __future__ import annotations

import asyncio
import itertools
import socket
from contextlib import AsyncExitStack, suppress

from tests.add_ons.etcd.here import PATIENT_S, endpoint_of
from tests.helpers.stream_server import StreamServer
from trex_paxos import read_cluster
from trex_paxos.admin.authority import read_authority
from trex_paxos.core.access import Grant
from trex_paxos.etcd.guard import admitting
from trex_paxos.etcd.wire.port import serving
from trex_paxos.listeners.children.launcher import HttpSetup
from trex_paxos.listeners.http.service import guarded
from trex_paxos.listeners.options import DEFAULT_OPTIONS
from trex_paxos.runtime.http.binding import Callers, Site
from trex_paxos.runtime.http.credentials import Tls
from trex_paxos.runtime.identity.credentials import Credentials

KINDS = ("http", "etcd")
_numbers = itertools.count(1)


async def following(watch):
    """The next delivery."""
    async with asyncio.timeout(PATIENT_S):
        return await anext(watch)


class Ports:
    """The ports and credentials of one test on ``cluster``. ``prefix`` is the test's own."""

    def __init__(self, cluster, admin, stack: AsyncExitStack):
        self.cluster, self.admin, self.stack = cluster, admin, stack
        self.config, self.base = read_cluster(cluster.config_path)
        self.prefix = f"app-{next(_numbers)}/"

    def issue(self, role="reader", *, name="", hosts=(), **rights):
        folder = self.cluster.credentials(f"holder-{next(_numbers)}")
        grant = Grant(name or folder.name, role, **rights)
        authority = read_authority(self.base, self.config)
        authority.issue(grant, folder, for_etcd=bool(hosts), hosts=hosts)
        return folder

    async def client(self, folder=None):
        return await self.cluster.client(credentials=folder or self.issue(), deadline_s=PATIENT_S)

    async def serve(
        self, kind, shown="listener", *, file=None, follower=DEFAULT_OPTIONS, **options
    ):
        """The address of a new port that has caught up. It shows the certificate in ``file``, or
        in the folder ``shown``; None: no TLS."""
        opened = endpoint_of(self.cluster, driver=False, follower=follower, **options)
        self.here = here = await self.stack.enter_async_context(opened)
        await here.listener.barrier(PATIENT_S)
        sock = self.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        folder = self.cluster.credentials(shown) if isinstance(shown, str) else shown
        tls = folder and Tls(Credentials(folder, self.config.cluster_id_bytes), file)
        address = f"{'https' if tls else 'http'}://127.0.0.1:{sock.getsockname()[1]}"
        if kind == "etcd":
            admit = admitting(here.listener, "127.0.0.1", is_local=not tls)
            port = serving(here.handlers, sock, tls, admit)
        else:
            site = Site(host="127.0.0.1", callers=Callers(is_insecure=not tls))
            setup = HttpSetup(self.config, self.base, "web", self.base / "none", site)
            port = guarded(here.listener, setup, sock, None, tls)
        await self.stack.enter_async_context(port)
        return address

    async def server(self, handle):
        """The port of a server on which ``handle`` gets each connection."""
        server = await self.stack.enter_async_context(StreamServer(handle))
        return server.port

    async def relay(self, target):
        relay = Relay(target)
        relay.address = f"{target.partition(':')[0]}://127.0.0.1:{await self.server(relay.handle)}"
        return relay


class Relay:
    """Passes connections on to ``target``; None: refuses them. ``bytes_max`` yields for each how
    many bytes of the server pass before it breaks."""

    def __init__(self, target):
        self.target = target
        self.address = ""
        self.bytes_max = itertools.repeat(1 << 60)
        self.connections = 0
        self.muted = set()
        self.open = set()
        self.idle = asyncio.Event()

    def cut(self, target=None):
        self.target = target
        for writer in self.open:
            writer.transport.abort()

    async def handle(self, reader, writer):
        if self.target is None:
            return
        self.connections += 1
        self.open.add(writer)
        self.idle.clear()
        left = next(self.bytes_max)
        answers, asking = await asyncio.open_connection("127.0.0.1", self.target.rpartition(":")[2])

        async def ask():
            with suppress(OSError):
                while data := await reader.read(1 << 16):
                    asking.write(data)
            asking.transport.abort()

        task = asyncio.create_task(ask())
        try:
            while left > 0 and (data := await answers.read(1 << 16)):
                if writer not in self.muted:
                    writer.write(data[:left])
                left -= len(data)
        finally:
            task.cancel()
            asking.transport.abort()
            self.open.discard(writer)
            if not self.open:
                self.idle.set()
