"""Keep a memcached server in the ring while it answers: ``python node.py NAME HOST:PORT``.

At SIGTERM, other servers get its keys at once. Stop the server when this program exits.
"""

import signal
import sys
from contextlib import suppress

import anyio

from trex_paxos import connect

LEASE_MS = 3000
"""If this machine dies, other servers get its keys after this time. An election takes less."""


async def main(name: str, address: str) -> None:
    """Hold the server's member until a signal comes."""
    host, port = address.split(":")

    async def ask(request: bytes, expected: bytes) -> None:
        with anyio.fail_after(1):
            async with await anyio.connect_tcp(host, int(port)) as server:
                await server.send(request + b"\r\n")
                answer = await server.receive()
        if not answer.startswith(expected):
            raise ConnectionError(f"{address} has answered {request!r} with {answer!r}")

    async def check() -> None:
        """An open port would prove too little: the kernel accepts for a server that hangs."""
        await ask(b"version", b"VERSION")

    async def flush(_: object = None) -> None:
        """Others have served the keys, so the member stays down until the server is empty."""
        while True:
            with suppress(OSError, anyio.EndOfStream, anyio.BrokenResourceError):
                return await ask(b"flush_all", b"OK")
            await anyio.sleep(1)

    await ask(b"flush_all", b"OK")
    with anyio.open_signal_receiver(signal.SIGINT, signal.SIGTERM) as signals:
        async with (
            connect() as client,
            client.registered(
                name,
                address=address,
                ttl_ms=LEASE_MS,
                check=check,
                grace_s=120,
                on_lost=flush,
                wait=False,
            ),
        ):
            await anext(signals)


if __name__ == "__main__":
    anyio.run(main, sys.argv[1], sys.argv[2])
