"""Keep a memcached server in the ring while it runs: ``python node.py NAME HOST:PORT``.

SIGTERM drains it: other servers get its keys at once. Stop the server when this program exits.
"""

import signal
import sys
from collections.abc import Awaitable, Callable
from contextlib import suppress

import anyio

from trex_paxos import connect

LEASE_MS = 3000
"""If this machine dies, other servers get its keys after this time. An election takes less."""
DRAIN_S = 0.5
"""Time for requests in flight to be answered before the server leaves."""


async def main(name: str, address: str) -> None:
    """Be in the ring until a signal comes, or the server ends."""
    host, port = address.split(":")

    async def flush(_: object = None) -> None:
        """Empty the server before each join: it may hold old values of keys that moved."""
        async with await anyio.connect_tcp(host, int(port)) as connection:
            await connection.send(b"flush_all\r\n")
            await connection.receive()

    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        await flush()
        async with (
            await anyio.connect_tcp(host, int(port)) as server,
            connect() as client,
            client.registered(name, ttl_ms=LEASE_MS, address=address, on_lost=flush) as member,
        ):
            print(name, "has joined", flush=True)
            async with anyio.create_task_group() as tasks:

                async def until(end: Callable[[], Awaitable[object]]) -> None:
                    with suppress(anyio.EndOfStream, anyio.BrokenResourceError):
                        await end()
                    tasks.cancel_scope.cancel()

                for end in (signals.__anext__, server.receive):
                    tasks.start_soon(until, end)
            if member.joined:
                await client.update(name, state="draining")
                await anyio.sleep(DRAIN_S)


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], sys.argv[2])
