"""A process with one or many nodes that have no data. It prints what its listener sees.

Its listeners share one replica, so a line stands for all of them. At SIGUSR1 the first node changes
its attribute ``mark``. After SIGUSR2 it says when each node has renewed its lease. This imports no
more than a user's program would, since its start is timed.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import random
import resource
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path

import anyio

from tests.stream_server import StreamServer
from trex_paxos import open_node
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.node import Node, NotCurrent, Peer, TokenRanges
from trex_paxos.node.core.stamps import StampedAnswer, answer_text
from trex_paxos.runtime.portable import raise_limit
from trex_paxos.voters import TrexError

START_S = 300.0
POLL_S = 0.1


async def copy_nothing(source: Peer, _ranges: TokenRanges) -> None:
    """The ``copy`` of a store without keys. It only carries the stamps, as a line each way.
    A node without an address is a stand-in or only a row, so its answer is made up here."""
    if source.address is None:
        source.answered(answer_text(StampedAnswer(0), source.stamp))
        return
    reader, writer = await asyncio.open_connection(*source.address.split(":"))
    with closing(writer):
        writer.write(f"{source.stamp}\n".encode())
        source.answered(await reader.readline())


async def answer_copy(
    node: Node, reader: asyncio.StreamReader, writer: asyncio.StreamWriter
) -> None:
    """The other end of :func:`copy_nothing`."""
    with closing(writer), suppress(NotCurrent, OSError):
        async with node.answering(await reader.readline()) as request:
            pass
        writer.write(f"{request.answer_stamp}\n".encode())


class Disk:
    """The disk of the node ``name``: a file in ``folder`` that has only its label."""

    def __init__(self, folder: Path, name: str) -> None:
        self._file = folder / f"{name}.label"
        self._file.touch()

    async def load_label(self) -> str:
        """As ``open_node`` needs it."""
        return self._file.read_text()

    async def save_label(self, text: str) -> None:
        """As ``open_node`` needs it. No machine loses power here, so it does not sync."""
        self._file.write_text(text)


async def print_changes(node: Node) -> None:
    """Print each change of a member's status or mark."""
    async for delivery in node.listener.changes(kind="member"):
        for change in getattr(delivery, "changes", ()):
            old, new = change.old, change.new
            if new is None:
                continue
            if old is None or status_of(old) != status_of(new):
                print(f"{new.id} is {status_of(new)}")
            elif old.attributes.get("mark") != new.attributes.get("mark"):
                print(f"{new.id} has changed")


async def mark_at_signals(node: Node) -> None:
    """Change an attribute at each SIGUSR1."""
    marks = itertools.count()
    with anyio.open_signal_receiver(signal.SIGUSR1) as signals:
        async for _ in signals:
            await node.client.update(node.name, attributes={"mark": str(next(marks))})


def sure_until_s(node: Node) -> float:
    """Until when ``node`` relies on its lease. A program has no need to know."""
    lease = node._position.lease  # noqa: SLF001
    return 0.0 if lease is None else lease.sure_until_s


async def print_renewals(nodes: Sequence[Node]) -> None:
    """After each SIGUSR2, say when all ``nodes`` have had an answer that extends their leases."""
    with anyio.open_signal_receiver(signal.SIGUSR2) as signals:
        async for _ in signals:
            for node, before_s in [(each, sure_until_s(each)) for each in nodes]:
                while sure_until_s(node) <= before_s:
                    await anyio.sleep(POLL_S)
            print("renewed")


async def report_load(node: Node, every_s: float) -> None:
    """Update an attribute at that interval, from a random moment on."""
    due_s = anyio.current_time() + random.uniform(0, every_s)
    while True:
        await anyio.sleep_until(due_s)
        with suppress(TrexError):
            await node.client.update(node.name, attributes={"load": f"{random.random():.3f}"})
        due_s += every_s


async def host(
    names: list[str], zone: str, ttl_ms: int, every_s: float, folder: str, are_stand_ins: bool
) -> None:
    """Run the nodes ``names`` until the process is killed. Stand-ins have no address."""
    current: list[Node] = []
    if are_stand_ins:
        from benchmarks.nodes import stand_ins  # here: the start of the others is timed

        stand_ins.lighten()

    async def run(name: str) -> None:
        if are_stand_ins:
            stand_ins.OWN_LOCK.set(anyio.Lock())
        disk, port = Disk(Path(folder), name), socket.create_server(("127.0.0.1", 0))
        async with (
            open_node(
                name,
                copy=copy_nothing,
                load_label=disk.load_label,
                save_label=disk.save_label,
                address=None if are_stand_ins else f"127.0.0.1:{port.getsockname()[1]}",
                zone=zone,
                ttl_ms=ttl_ms,
                deadline_s=START_S,
            ) as node,
            StreamServer(partial(answer_copy, node), sock=port),
            anyio.create_task_group() as tasks,
        ):
            if name == names[0]:
                tasks.start_soon(print_changes, node)
                tasks.start_soon(mark_at_signals, node)
            if every_s:
                tasks.start_soon(report_load, node, every_s)
            await node.wait_current()
            current.append(node)
            if len(current) == len(names):
                print("serves")
            await anyio.sleep_forever()

    async with anyio.create_task_group() as nodes:
        nodes.start_soon(print_renewals, current)
        for name in names:
            nodes.start_soon(run, name)


def main() -> None:
    """Run :func:`host` with the JSON list in the first argument."""
    print("imported")
    raise_limit(resource.RLIMIT_NOFILE)
    anyio.run(host, *json.loads(sys.argv[1]))
