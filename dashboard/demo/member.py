"""A member process of the demo: the part of a database node that uses TRex.

It embeds a listener without a DuckDB file, and joins the ring with a lease that it keeps renewing.
It reports to its parent, one JSON object a line: ``joined`` (id, slot, lease) each time it joins,
and ``members`` (slot, members) each time they change. On SIGTERM it leaves at once, and exits.
"""

from __future__ import annotations

import argparse
import json
import signal

import anyio

from trex_paxos.core.credentials import FOLDER
from trex_paxos.listeners.changes import Lagged, Progress, Reset, SlotChanges
from trex_paxos.listeners.listener import Listener, open_listener
from trex_paxos.runtime.cluster_file import read_cluster
from trex_paxos.voters.client import Client, connect
from trex_paxos.voters.client.registration import Registration

ZONE = "demo"
"""The zone of all members of the demo."""
WRITER = "members"
"""Name of the credentials with which members change the ring."""
LISTENER = "listener"
"""Name of the credentials with which members follow the stream."""
PREFIX = "member-"
"""Prefix of the members' ids."""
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


async def watch_members(listener: Listener) -> None:
    """Report the demo's members whenever one joins or leaves."""
    known: set[str] = set()
    async for delivery in listener.changes(since=0, kind="member", prefix=PREFIX):
        match delivery:
            case SlotChanges() | Reset():
                before = set(known)
                for change in delivery.changes:
                    (known.discard if change.new is None else known.add)(change.key)
                if known != before:
                    report("members", slot=listener.applied, members=sorted(known))
            case Lagged() | Progress():
                pass


async def end_on_signal(stop: anyio.Event) -> None:
    """Set ``stop`` at SIGTERM or Ctrl-C."""
    with anyio.open_signal_receiver(signal.SIGTERM, signal.SIGINT) as signals:
        async for _ in signals:
            stop.set()


async def run(name: str, lease_ms: int) -> None:
    """Run the member until SIGTERM."""
    cluster, base = read_cluster(None)
    stop = anyio.Event()
    async with (
        open_listener(cluster, base / FOLDER / LISTENER, name=name) as listener,
        connect(cluster, base / FOLDER / WRITER, deadline_s=DEADLINE_S) as client,
        anyio.create_task_group() as group,
    ):
        group.start_soon(watch_members, listener)
        group.start_soon(end_on_signal, stop)
        await be_member(client, name, lease_ms, stop)
        group.cancel_scope.cancel()


def main() -> None:
    """Read the command line and run."""
    parser = argparse.ArgumentParser(prog="trex_paxos.dashboard.demo.member", description=__doc__)
    parser.add_argument("--name", required=True)
    parser.add_argument("--lease-ms", required=True, type=int)
    given = parser.parse_args()
    anyio.run(run, given.name, given.lease_ms)


if __name__ == "__main__":
    main()
