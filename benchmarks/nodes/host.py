"""A process with one or many nodes that have no data. It prints what its listener sees.

Its listeners share one replica, so a line stands for all of them. At SIGUSR1 the first node changes
its attribute ``mark``. This imports no more than a user's program would, since its start is timed.
"""

from __future__ import annotations

import itertools
import json
import random
import signal
import sys
from contextlib import suppress

import anyio

from trex_paxos import open_node
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.node import Node, TokenRanges
from trex_paxos.voters import TrexError

START_S = 300.0


async def copy_nothing(_source: Member, _ranges: TokenRanges) -> None:
    """The ``copy`` of a store without keys."""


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


async def report_load(node: Node, every_s: float) -> None:
    """Update an attribute at that interval, from a random moment on."""
    due_s = anyio.current_time() + random.uniform(0, every_s)
    while True:
        await anyio.sleep_until(due_s)
        with suppress(TrexError):
            await node.client.update(node.name, attributes={"load": f"{random.random():.3f}"})
        due_s += every_s


async def host(names: list[str], zone: str, ttl_ms: int, every_s: float, has_data: bool) -> None:
    """Run the nodes ``names`` until the process is killed."""
    waiting = set(names)

    async def run(name: str) -> None:
        async with (
            open_node(
                name,
                copy=copy_nothing,
                has_data=has_data,
                zone=zone,
                ttl_ms=ttl_ms,
                deadline_s=START_S,
            ) as node,
            anyio.create_task_group() as tasks,
        ):
            if name == names[0]:
                tasks.start_soon(print_changes, node)
                tasks.start_soon(mark_at_signals, node)
            if every_s:
                tasks.start_soon(report_load, node, every_s)
            await node.wait_current()
            waiting.remove(name)
            if not waiting:
                print("serves")
            await anyio.sleep_forever()

    async with anyio.create_task_group() as nodes:
        for name in names:
            nodes.start_soon(run, name)


def main() -> None:
    """Run :func:`host` with the JSON list in the first argument."""
    print("imported")
    anyio.run(host, *json.loads(sys.argv[1]))
