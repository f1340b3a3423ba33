"""An application that is never restarted, and prints what happens to it. It runs with any release.

It writes without a pause, follows the keys below ``k/``, and holds a lock. Once the key ``k/lost``
exists, it also takes a mutex as etcd's clients do: with a new key on an old lease.
"""

import sys
from contextlib import suppress

import anyio

from trex_paxos import connect, open_listener
from trex_paxos.voters import TrexError

PAUSE_S = 0.25
PATIENT_S = 600
TTL_MS = 30_000


def say(*words):
    print(*words, flush=True)


async def write(client, name):
    while True:
        with suppress(TrexError):
            say("written", (await client.put(f"by/{name}", "x", deadline_s=3)).slot)
        await anyio.sleep(PAUSE_S)


async def read(listener):
    shown = None
    while True:
        state = listener.state
        keys = sorted(key.removeprefix("k/") for key in state.config if key.startswith("k/"))
        if keys != shown:
            say("reads", *(shown := keys), "at", state.slot)
        await anyio.sleep(PAUSE_S)


async def follow(listener):
    async for event in listener.changes(kind="config", prefix="k/"):
        say("event", type(event).__name__)


async def hold_lock(client, name):
    while True:
        with suppress(TrexError):
            async with client.lock(name, ttl_ms=TTL_MS, deadline_s=PATIENT_S) as held:
                say("token", held.token)
                await anyio.sleep_forever()
        await anyio.sleep(PAUSE_S)


async def hold_mutex(client, listener):
    async with client.lease(ttl_ms=TTL_MS) as lease:
        say("has a lease")
        while "k/lost" not in listener.state.config:
            await anyio.sleep(PAUSE_S)
        await client.put("mutex", "taken", lease=lease.id)
        say("has the mutex")
        while lease.held:
            await anyio.sleep(PAUSE_S)
        say("has lost the mutex")


async def main(name, *, has_leases):
    async with (
        connect(deadline_s=PATIENT_S) as client,
        open_listener(name=name) as listener,
        anyio.create_task_group() as tasks,
    ):
        say("started")
        tasks.start_soon(write, client, name)
        await listener.wait_ready(PATIENT_S)
        tasks.start_soon(follow, listener)
        tasks.start_soon(read, listener)
        if has_leases:
            tasks.start_soon(hold_lock, client, name)
            tasks.start_soon(hold_mutex, client, listener)


if __name__ == "__main__":
    anyio.run(lambda: main(sys.argv[1], has_leases="leases" in sys.argv))
