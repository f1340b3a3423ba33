"""A cluster of ``trex_paxos.testing`` with an etcd endpoint, all in the test's event loop.

async with open_here() as here:
    await here.put(b"a", b"1")
    found = await here.call("Range", key=b"a")
    address = await here.serve()  # "127.0.0.1:PORT", for real clients
"""

from __future__ import annotations

import asyncio
import itertools
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

from trex_paxos import open_listener
from trex_paxos.client.driver.driver import Driver
from trex_paxos.core.access import Grant
from trex_paxos.etcd.endpoint import EndpointOptions, EtcdEndpoint, open_endpoint
from trex_paxos.etcd.rpc import Proto, RpcCaller
from trex_paxos.etcd.wire.messages import METHODS, RpcMethod
from trex_paxos.etcd.wire.port import serving
from trex_paxos.listeners.options import DEFAULT_OPTIONS, ListenerOptions
from trex_paxos.testing.cluster import InProcessCluster, open_cluster

URL = "http://127.0.0.1:2379"
"""What direct callers pretend to have addressed. Nothing connects to it."""
PATIENT_S = 60.0
"""The endpoint's deadline in tests, which must pass on a busy machine."""
_numbers = itertools.count(1)


def method_named(name: str) -> RpcMethod:
    """The method whose path ends with ``name``, such as "Range"."""
    return next(method for path, method in METHODS.items() if path.endswith(f"/{name}"))


class DirectStream:
    """A stream without a transport. The handler has ``receive`` and ``send``; the test has ``ask``
    and ``answer``, and may ``block``."""

    def __init__(self, method: RpcMethod) -> None:
        self.task: asyncio.Task[None]
        self.responses: asyncio.Queue[bytes | None] = asyncio.Queue()
        self._method = method
        self._requests: asyncio.Queue[Proto | None] = asyncio.Queue()
        self._open = asyncio.Event()
        self._open.set()

    async def receive(self) -> Proto | None:
        return await self._requests.get()

    def send(self, response: bytes) -> None:
        self.responses.put_nowait(response)

    @property
    def blocked(self) -> bool:
        return not self._open.is_set()

    async def unblocked(self) -> None:
        await self._open.wait()

    def block(self, blocked: bool = True) -> None:
        (self._open.clear if blocked else self._open.set)()

    def ask(self, **fields: Any) -> None:
        self._requests.put_nowait(self._method.request(**fields))

    def close_half(self) -> None:
        self._requests.put_nowait(None)

    async def answer(self) -> Proto | None:
        """The next response. At the end of the stream: None, or the handler's error."""
        async with asyncio.timeout(PATIENT_S):
            data = await self.responses.get()
        return self.task.result() if data is None else self._method.response.FromString(data)


class Here:
    """One endpoint of ``cluster``."""

    def __init__(
        self, cluster: InProcessCluster, endpoint: EtcdEndpoint, stack: AsyncExitStack
    ) -> None:
        self.cluster = cluster
        self.endpoint = endpoint
        self.keyspace = endpoint.keyspace
        self.handlers = endpoint.handlers
        self.history = endpoint.keyspace.history
        self.listener = endpoint.keyspace.listener
        self._stack = stack

    async def call(self, method: str, /, grant: Grant | None = None, **fields: Any) -> Proto:
        """The response of a unary handler to a request with these fields. Raises ``RpcError``."""
        found = method_named(method)
        handler: Any = self.handlers[found.path]
        data = await handler(found.request(**fields), RpcCaller(grant, URL))
        return found.response.FromString(data)

    async def put(self, key: bytes, value: bytes = b"", **fields: Any) -> int:
        """Put a key, and return its revision."""
        revision: int = (await self.call("Put", key=key, value=value, **fields)).header.revision
        return revision

    @asynccontextmanager
    async def stream(self, method: str, grant: Grant | None = None) -> AsyncIterator[DirectStream]:
        """A call of a streaming handler, which is cancelled at the end of the block."""
        found = method_named(method)
        stream = DirectStream(found)
        handler: Any = self.handlers[found.path]
        stream.task = asyncio.create_task(handler(stream, RpcCaller(grant, URL)))
        stream.task.add_done_callback(lambda _: stream.responses.put_nowait(None))
        try:
            yield stream
        finally:
            stream.task.cancel()
            await asyncio.gather(stream.task, return_exceptions=True)

    async def serve(self) -> str:
        """Serve gRPC and JSON on a free loopback port, and return "127.0.0.1:PORT"."""
        sock = self._stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        address = f"127.0.0.1:{sock.getsockname()[1]}"
        has_leader, short_cuts = self.keyspace.may_have_leader, self.endpoint.short_cuts
        port = serving(self.handlers, sock, has_leader=has_leader, short_cuts=short_cuts)
        await self._stack.enter_async_context(port)
        return address


@asynccontextmanager
async def endpoint_of(
    cluster: InProcessCluster,
    *,
    driver: Driver | bool = True,
    follower: ListenerOptions = DEFAULT_OPTIONS,
    **options: Any,
) -> AsyncIterator[Here]:
    """A further endpoint with a follower of its own, which has not caught up yet. ``driver``:
    False for none. ``options`` are those of ``EndpointOptions``."""
    options.setdefault("request_s", PATIENT_S)
    number = next(_numbers)
    writer = await cluster.driver() if driver is True else driver or None
    async with (
        open_listener(
            cluster.config_path,
            cluster.credentials("listener"),
            name=f"etcd-{number}",
            seed=number,
            options=follower,
        ) as listener,
        open_endpoint(listener, writer, EndpointOptions(**options)) as endpoint,
        AsyncExitStack() as stack,
    ):
        yield Here(cluster, endpoint, stack)


@asynccontextmanager
async def open_here(voters: int = 1, **options: Any) -> AsyncIterator[Here]:
    """A new cluster with an endpoint that has caught up. ``options``: as :func:`endpoint_of`."""
    async with open_cluster(voters) as cluster, endpoint_of(cluster, **options) as here:
        await here.listener.barrier(PATIENT_S)
        yield here
