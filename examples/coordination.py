"""One of three equal processes that share a setting, a lock and an election."""

import asyncio
import signal
import sys
from collections.abc import Awaitable, Callable

import anyio

from trex_paxos import open_voter
from trex_paxos.voters import Client, TrexError

ME = int(sys.argv[1])


async def follow_setting(client: Client) -> None:
    """Every process sees the newest greeting."""
    seen = 0
    while True:
        if await client.wait_changed("app/greeting", seen) != seen:
            entry = await client.get("app/greeting")
            seen = entry.slot if entry else 0
            print(ME, "greets with", entry.value if entry else "nothing", flush=True)


async def write_report(client: Client) -> None:
    """One process at a time writes the report."""
    async with client.lock("app/report", ttl_ms=3000) as lock:
        print(ME, "writes the report with token", lock.token, flush=True)
        await asyncio.sleep(1)


async def schedule(client: Client) -> None:
    """One process is the scheduler, for as long as it lives."""
    async with client.election("app/scheduler", f"process {ME}", ttl_ms=3000):
        print(ME, "is the scheduler", flush=True)
        await asyncio.Event().wait()  # its work; cancelled if it loses the election


async def repeat(job: Callable[[Client], Awaitable[None]], client: Client) -> None:
    """Run a job again and again, also after a lost lock or a time without a majority."""
    while True:
        try:
            await job(client)
        except TrexError as error:
            print(ME, "tries again:", error, flush=True)
            await asyncio.sleep(1)


async def main() -> None:
    """Be a voter, and a client of whichever voter leads."""
    async with (
        open_voter(voter_id=ME) as voter,
        voter.connect() as client,
        anyio.create_task_group() as tasks,
    ):
        # At SIGTERM the jobs release their locks, so the others need not wait for a lease.
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, tasks.cancel_scope.cancel)
        for job in follow_setting, write_report, schedule:
            tasks.start_soon(repeat, job, client)


asyncio.run(main())
