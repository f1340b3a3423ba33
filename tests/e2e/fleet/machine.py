"""The program of a machine in a fleet: a listener, and a member on a lease, until SIGTERM.

It prints its log, and a line for each state of its client, way of its stream and key that it reads.
"""

from __future__ import annotations

import logging
import signal
import sys

import anyio

from trex_paxos import connect, open_listener
from trex_paxos.runtime.output.logs import event_of, fields_of

TTL_MS = 5000


class WithFields(logging.Formatter):
    def format(self, record):
        return f"{record.levelname} {event_of(record)} {fields_of(record)}"


async def print_states(client):
    async for state in client.states():
        print("state", state)


async def print_ways(listener):
    way = None
    while True:
        if way != listener.status.stream:
            way = listener.status.stream
            print("way", way)
        await anyio.sleep(0.05)


async def print_keys(listener):
    async for delivery in listener.changes(since=0):
        for change in delivery.changes:
            if change.kind == "config":
                print("read", change.key)


async def main(name):
    async with (
        connect(deadline_s=60) as client,
        open_listener(name=name) as listener,
        client.registered(f"web/{name}/app", ttl_ms=TTL_MS, on_lost=lambda _: print("lost")),
        anyio.create_task_group() as tasks,
    ):
        await listener.wait_ready(60)
        tasks.start_soon(print_states, client)
        tasks.start_soon(print_ways, listener)
        tasks.start_soon(print_keys, listener)
        with anyio.open_signal_receiver(signal.SIGTERM) as signals:
            await anext(signals)
        tasks.cancel_scope.cancel()


if __name__ == "__main__":
    handler = logging.StreamHandler(sys.stdout)
    handler.setFormatter(WithFields())
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    anyio.run(main, sys.argv[1])
