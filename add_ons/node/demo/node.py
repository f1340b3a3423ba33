"""A node process of the demo: the part of a data store that uses TRex, without the store's data.

It joins the ring of its name, or returns to it. On SIGTERM it goes down at once, and exits.
"""

from __future__ import annotations

import argparse
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Final

import anyio
from anyio.abc import ByteStream, SocketAttribute
from anyio.streams.buffered import BufferedByteReceiveStream

from trex_paxos.cli.demo.member import DEADLINE_S, end_on_signal
from trex_paxos.node import Node, NotCurrent, Peer, TokenRanges, open_node
from trex_paxos.node.core.stamps import TEXT_CHARS_MAX
from trex_paxos.runtime.system.open_files import raise_file_limit

HOST: Final = "127.0.0.1"
BROKEN: Final = anyio.BrokenResourceError, anyio.IncompleteRead, anyio.DelimiterNotFound
"""The errors of a connection whose other end has gone, or is not a node."""


async def _line(stream: ByteStream) -> bytes:
    return await BufferedByteReceiveStream(stream).receive_until(b"\n", TEXT_CHARS_MAX + 1)


async def _answer(node: Node, stream: ByteStream) -> None:
    """Answer another node's request for a copy, or refuse it by closing the connection."""
    with suppress(NotCurrent, *BROKEN):
        async with stream:
            async with node.answering(await _line(stream)) as request:
                pass  # a real store would read the ranges here
            await stream.send(f"{request.answer_stamp}\n".encode())


async def run(name: str, zone: str, credentials: Path, lease_ms: int, copy_s: float) -> None:
    """Be the node ``name`` of the demo's data store until SIGTERM. Instead of copying data from
    another node, exchange stamps with it, and sleep for ``copy_s`` seconds."""
    label = ""  # the data would be in memory too, so each start has an empty disk

    async def load_label() -> str:
        return label

    async def save_label(text: str) -> None:
        nonlocal label
        label = text

    async def copy(source: Peer, _ranges: TokenRanges) -> None:
        port = int(str(source.address).rpartition(":")[2])
        async with await anyio.connect_tcp(HOST, port) as stream:
            await stream.send(f"{source.stamp}\n".encode())
            source.answered(await _line(stream))
        await anyio.sleep(copy_s)  # a real store would receive the ranges here

    stop = anyio.Event()
    async with (
        await anyio.create_tcp_listener(local_host=HOST) as server,
        open_node(
            name,
            copy=copy,
            load_label=load_label,
            save_label=save_label,
            address=f"{HOST}:{server.extra(SocketAttribute.local_port)}",  # noqa: S610 - not SQL
            zone=zone,
            ttl_ms=lease_ms,
            credentials=credentials,
            deadline_s=DEADLINE_S,
        ) as node,
        anyio.create_task_group() as group,
    ):
        group.start_soon(server.serve, partial(_answer, node))
        group.start_soon(end_on_signal, stop)
        await stop.wait()
        group.cancel_scope.cancel()


def main() -> None:
    """Read the command line and run."""
    parser = argparse.ArgumentParser(prog="trex_paxos.node.demo.node", description=__doc__)
    parser.add_argument("--name", required=True)
    parser.add_argument("--zone", required=True)
    parser.add_argument("--credentials", required=True, type=Path)
    parser.add_argument("--lease-ms", required=True, type=int)
    parser.add_argument("--copy-s", required=True, type=float)
    given = parser.parse_args()
    raise_file_limit()
    anyio.run(run, given.name, given.zone, given.credentials, given.lease_ms, given.copy_s)


if __name__ == "__main__":
    main()
