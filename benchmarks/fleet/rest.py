"""What many checked members write to the log while nothing happens."""

from __future__ import annotations

from contextlib import AsyncExitStack
from typing import Final

import anyio

from benchmarks.fleet.machines import wait_until
from trex_paxos import connect
from trex_paxos.listeners import BlockingListener

MEMBERS: Final = 300
REST_S: Final = 30


async def at_rest(listener: BlockingListener) -> dict[str, int]:
    """Hold the members in this process, each with its own lease, and count the new slots."""
    names = [f"resting-{number}" for number in range(MEMBERS)]
    checks = 0

    async def check() -> bool:
        nonlocal checks
        checks += 1
        return True

    def all_are_up() -> bool:
        members = listener.state.members
        return all(name in members and members[name].state == "up" for name in names)

    async with connect() as client, AsyncExitStack() as held:
        for name in names:
            member = client.registered(name, check=check, grace_s=120, linger_s=0)
            await held.enter_async_context(member)
        await anyio.to_thread.run_sync(wait_until, "all members are up", all_are_up)
        slot_before, checks_before = listener.applied, checks
        await anyio.sleep(REST_S)
        return {
            "members": MEMBERS,
            "seconds": REST_S,
            "checks": checks - checks_before,
            "slots": listener.applied - slot_before,
        }
