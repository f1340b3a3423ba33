"""Many etcd endpoints in one process, each with its own follower, client and port.

python -m benchmarks.peers.followers CLUSTER_FILE COUNT

It prints READY and their addresses, and runs until it is killed. They have no stores.
"""

from __future__ import annotations

import os
import resource
import socket
import sys
from contextlib import AsyncExitStack
from pathlib import Path

import anyio

from trex_paxos.core.credentials import FOLDER
from trex_paxos.etcd.endpoint import open_endpoint
from trex_paxos.etcd.wire.port import serving
from trex_paxos.listeners import ListenerOptions, open_listener
from trex_paxos.runtime.aio.loop_thread import loop_options
from trex_paxos.voters import open_driver

START_S = 120.0
OPTIONS = ListenerOptions(helps=False)
"""They report, as the listener of a real endpoint does."""


async def serve(cluster: Path, count: int) -> None:
    """Run the endpoints."""
    keys, addresses = cluster.parent / FOLDER, []
    async with AsyncExitStack() as opened:
        enter = opened.enter_async_context
        for number in range(count):
            name = f"endpoint-{os.getpid()}-{number}"
            listener = await enter(
                open_listener(cluster, keys / "listener", name=name, options=OPTIONS)
            )
            driver = await enter(open_driver(cluster, keys / "etcd"))
            endpoint = await enter(open_endpoint(listener, driver))
            sock = socket.create_server(("127.0.0.1", 0))
            addresses.append(f"127.0.0.1:{sock.getsockname()[1]}")
            # Versions without short cuts are measured too, for comparison.
            more = {"short_cuts": endpoint.short_cuts} if hasattr(endpoint, "short_cuts") else {}
            await enter(serving(endpoint.handlers, sock, **more))
            await listener.wait_ready(START_S)
        print("READY", *addresses, flush=True)
        await anyio.sleep_forever()


if __name__ == "__main__":
    _, most = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))
    anyio.run(serve, Path(sys.argv[1]), int(sys.argv[2]), backend_options=loop_options())
