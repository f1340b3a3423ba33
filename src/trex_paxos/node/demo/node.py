"""A node process of the demo: the part of a data store that uses TRex, without the store's data.

It joins the ring of its name, or returns to it. On SIGTERM it goes down at once, and exits.
"""

from __future__ import annotations

import argparse
from pathlib import Path

import anyio

from trex_paxos.dashboard.demo.member import DEADLINE_S, end_on_signal
from trex_paxos.node import Member, TokenRanges, open_node


async def run(name: str, zone: str, credentials: Path, lease_ms: int, copy_s: float) -> None:
    """Be the node ``name`` of the demo's data store until SIGTERM. Instead of copying data from
    another node, sleep for ``copy_s`` seconds."""

    async def copy(_source: Member, _ranges: TokenRanges) -> None:
        await anyio.sleep(copy_s)  # a real store would fetch the ranges from the source here

    stop = anyio.Event()
    async with (
        open_node(
            name,
            copy=copy,
            has_data=False,
            zone=zone,
            ttl_ms=lease_ms,
            credentials=credentials,
            deadline_s=DEADLINE_S,
        ),
        anyio.create_task_group() as group,
    ):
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
    anyio.run(run, given.name, given.zone, given.credentials, given.lease_ms, given.copy_s)


if __name__ == "__main__":
    main()
