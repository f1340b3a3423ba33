"""A process of real clients, which show whether the lean holders behave as the product does.

Each has a member with a grace time, as an agent has, and a lock. ``holders`` lists the orders.
"""

from __future__ import annotations

import asyncio
import logging
import sys
import uuid
from collections import Counter
from contextlib import suppress

import msgspec

from benchmarks.crowd.holders import GRACE_S, TTL_S, Report
from trex_paxos import connect
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.leases import DRIFT, RENEW_AT
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.voters import Client, Registration, TrexError

LOOK_S = 0.1
TTL_MS = TTL_S * 1000


class Holder:
    """One client, and what has happened to its leases."""

    def __init__(self, name: str) -> None:
        self._name = name
        self.is_joined = False
        self.asked_s = 0.0
        """When the last successful grant or renewal was asked for."""
        self.gap_s = 0.0
        self.losses: set[str] = set()

    async def run(self, delay_s: float) -> None:
        """Hold the member and a lock until the process ends."""
        await asyncio.sleep(delay_s)
        async with (
            connect() as client,
            client.registered(self._name, ttl_ms=TTL_MS, grace_s=GRACE_S, wait=False) as member,
        ):
            await member.wait_joined()
            await asyncio.gather(self._watch(member), self._hold_locks(client))

    async def _watch(self, member: Registration) -> None:
        losses = 0
        while True:
            held = member._held  # noqa: SLF001 - no public name has the time of a renewal
            if self.is_joined:
                self.gap_s = max(self.gap_s, clock_s() - self.asked_s)
            self.is_joined = held is not None
            if held is not None:
                self.asked_s = held.sure_until_s - TTL_S * (1 - DRIFT)
            if not member.joined:
                self.losses.add("lapsed")
            if member.losses > losses:
                self.losses.add("ended")
                losses = member.losses
            await asyncio.sleep(LOOK_S)

    async def _hold_locks(self, client: Client) -> None:
        while True:
            with suppress(TrexError):
                async with client.lock(uuid.uuid4().hex, ttl_ms=TTL_MS):
                    try:
                        await asyncio.Event().wait()
                    finally:  # the loss of the lock cancels its block
                        self.losses.add("lapsed")
            await asyncio.sleep(LOOK_S)


def report(holders: list[Holder], events: Counter[str], expected_s: float) -> Report:
    """The answer to any order."""
    counts = Counter(loss for each in holders for loss in each.losses)
    counts["joined"] = sum(each.is_joined for each in holders)
    counts["renewed"] = sum(each.asked_s > expected_s for each in holders)
    return Report(counts, events, max(each.gap_s for each in holders))


async def main(count: int) -> None:
    """Take orders until the process is killed."""
    holders = [Holder(f"real-{number}") for number in range(count)]
    events, expected_s = Counter[str](), 0.0

    def count_connects(event: str, _arguments: object) -> None:
        if event == "socket.connect":
            events["connects"] += 1

    sys.addaudithook(count_connects)
    async with asyncio.TaskGroup() as tasks:
        while line := await call_in_thread(sys.stdin.readline):
            print(msgspec.json.encode(report(holders, events, expected_s)).decode(), flush=True)
            match line.split()[0]:
                case "ramp":  # so that their renewals are spread evenly
                    for number, holder in enumerate(holders):
                        tasks.create_task(holder.run(TTL_S * RENEW_AT * number / count))
                case "start":
                    for holder in holders:
                        tasks.create_task(holder.run(0))
                case "expect":
                    expected_s = clock_s()
                case "take":
                    events.clear()
                    for holder in holders:
                        holder.losses, holder.gap_s = set(), 0.0


if __name__ == "__main__":
    logging.basicConfig(filename="real.log", format="%(asctime)s %(message)s")
    asyncio.run(main(int(sys.argv[1])))
