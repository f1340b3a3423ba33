"""The nemesis that changes the voters: 3, 5, 7, and 3 again, and kills the leader in each change.

The final voters have taken over from voters that were removed. Clients, listeners and the log
reader start with a cluster file that names the first three.
"""

from __future__ import annotations

from contextlib import suppress

import anyio
import anyio.lowlevel

from tests.linear.machines import Machines
from tests.linear.nemesis import WAIT_S, Field, Harm
from trex_paxos.client.change_voters import change_voters
from trex_paxos.core.request_errors import TrexError
from trex_paxos.core.wire.messages import Era, Eras


async def grow(f: Field) -> None:
    """Two more voters."""
    await _change(f, 2, ())


async def shrink(f: Field) -> None:
    """Remove all voters except the newest two and one of the original ones."""
    await _change(f, 0, (1, 2, *range(4, max(f.voters) - 1)))


async def _change(f: Field, add: int, remove: tuple[int, ...]) -> None:
    machines = f.machines
    was = f.voters
    new = [machines.add_voter() for _ in range(add)]  # from this thread: see LocalCluster
    machines.voter_ids = was  # the others do not vote yet
    places = [machines.client_address(voter) for voter in new]
    leader = await f.leader()
    eras: list[Eras] = []

    async def change() -> None:
        with anyio.fail_after(2 * WAIT_S):
            while not eras:  # what is done is not done twice
                with suppress(TrexError):
                    eras.append(await change_voters(f.driver, places, remove, deadline_s=WAIT_S))

    async with anyio.create_task_group() as group:
        group.start_soon(change)
        with anyio.fail_after(WAIT_S):
            while not eras:
                with suppress(TrexError):
                    status = await f.driver.status(leader, 1)
                    if status.eras is not None and status.eras.coming is not None:
                        break
                await anyio.lowlevel.checkpoint()
        machines.voter(leader).kill()
    f.faults[f"kill -9 of the leader, {len(was)} to {len(eras[0].now.voters)} voters"] += 1
    finish_change(machines, eras[0].now, killed=leader)
    f.load.config = f.load.config.with_seats(eras[0].now.seats)
    f.load.reader.config, f.load.reader.eras = f.load.config, eras[0]
    await f.serves()


def finish_change(machines: Machines, era: Era, killed: int) -> None:
    """Kill the voters that ``era`` has removed, and start ``killed`` again if it still votes.

    A leader shows a change in its status before its own journal has it as fixed. So ``killed`` may
    not know the added voters, and all that it knows may be removed before it has started. Then it
    finds the cluster only through a new cluster file (docs/operations.md).
    """
    before, now = set(machines.voter_ids), set(era.voters)
    for voter in before - now:
        machines.voter(voter).kill()
    machines.voter_ids = era.voters
    if killed in now:
        if now - before:
            machines.give_cluster_file(killed, era)
        machines.start_voter(killed)


CHANGES: tuple[Harm, ...] = (grow, grow, shrink)
