"""An example server for ``trex demo``, which shows the part of an application that uses TRex.

It embeds a listener without a DuckDB file, and joins the ring with a lease that it keeps renewing.
It prints one JSON object per line for its parent: ``joined`` (id, slot, lease) each time it joins,
and ``routed`` (slot, server) with the server for KEY each time the ring changes. On SIGTERM, it
leaves the ring immediately and exits.
"""

from __future__ import annotations

import argparse
import json
import signal

import anyio

from trex_paxos.client import Client, connect
from trex_paxos.client.registration import Registration
from trex_paxos.core.credentials import FOLDER
from trex_paxos.listeners.listener import Listener, open_listener
from trex_paxos.runtime.identity.cluster_file import read_cluster

ZONE = "demo"
"""The zone of all members of the demo."""
WRITER = "members"
"""Name of the credentials with which members change the ring."""
LISTENER = "listener"
"""Name of the credentials with which members follow the stream."""
KEY = "user-42"
"""The key whose server the members report."""
DEADLINE_S = 120.0
"""How long a command of a member may take, in seconds: longer than any change of leader."""


def report(event: str, **fields: object) -> None:
    """Print an event as one line of JSON, for the parent process."""
    print(json.dumps({"event": event, **fields}), flush=True)


async def be_member(client: Client, name: str, lease_ms: int, stop: anyio.Event) -> None:
    """Stay a member of the ring until ``stop``."""

    def joined(member: Registration) -> None:
        report("joined", id=name, slot=member.slot, lease=member.lease)

    async with client.registered(name, ttl_ms=lease_ms, zone=ZONE, on_joined=joined):
        await stop.wait()


async def watch_ring(listener: Listener, ring: str) -> None:
    """Report the server for KEY, now and whenever ``ring`` changes."""
    await listener.wait_ready(DEADLINE_S)
    changes = listener.ring_changes(ring)
    while True:
        server = listener.pick(KEY, ring)
        report("routed", slot=listener.applied, server=server.id if server else None)
        await anext(changes)


async def end_on_signal(stop: anyio.Event) -> None:
    """Set ``stop`` at SIGTERM or Ctrl-C."""
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async for _ in signals:
            stop.set()


async def run(name: str, ring: str, lease_ms: int) -> None:
    """Run the member until SIGTERM."""
    cluster, base = read_cluster(None)
    stop = anyio.Event()
    async with (
        open_listener(cluster, base / FOLDER / LISTENER, name=name) as listener,
        connect(cluster, base / FOLDER / WRITER, deadline_s=DEADLINE_S) as client,
        anyio.create_task_group() as group,
    ):
        group.start_soon(watch_ring, listener, ring)
        group.start_soon(end_on_signal, stop)
        await be_member(client, name, lease_ms, stop)
        group.cancel_scope.cancel()


def main() -> None:
    """Read the command line and run."""
    parser = argparse.ArgumentParser(prog="trex_paxos.cli.demo.member", description=__doc__)
    parser.add_argument("--name", required=True)
    parser.add_argument("--ring", default="")
    parser.add_argument("--lease-ms", required=True, type=int)
    given = parser.parse_args()
    anyio.run(run, given.name, given.ring, given.lease_ms)


if __name__ == "__main__":
    main()
