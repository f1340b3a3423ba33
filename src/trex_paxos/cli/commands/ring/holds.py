"""The commands of ``trex ring`` that hold a node out of the writes, and let the node back in."""

from __future__ import annotations

import shlex
from typing import Annotated

import typer

from trex_paxos.cli.commands.members import RingName, check_ring
from trex_paxos.cli.common import NO_QUORUM, Call, Rows, RunDeadline, end, on_cluster, say
lazy from trex_paxos.client import Client
lazy from trex_paxos.core.request_errors import Behind

app = typer.Typer()

NodeId = Annotated[str, typer.Argument(metavar="NODE")]


@app.command("hold-out")
@on_cluster(deadline=None)
def ring_hold_out(
    call: Call,
    node: NodeId,
    why: Annotated[
        str,
        typer.Option("--why", envvar="TREX_RING_WHY", help="The reason, which `trex ring` shows."),
    ] = "",
    deadline: RunDeadline = None,
    name: RingName = None,
) -> None:
    """Take NODE out of the writes and reads until `trex ring let-in`, also if it is restarted.

    NODE keeps its ranges. The hold is refused if some keys could not be written without NODE. The
    command waits until the node is down. If you stop the command, the hold stays.
    """
    undo = f"`trex ring let-in {shlex.quote(node)}` ends the hold"

    async def work(client: Client) -> Rows:
        await check_ring(client, node, name)
        try:
            await client.plans.hold_out(node, why=why, waits=say, deadline_s=deadline)
        except Behind as error:
            end(NO_QUORUM, f"{error}. {undo}")
        return [{"member": node, "held": True}]

    call.run(work, lambda _: f"The node may be held out: see `trex ring`. {undo}")


@app.command("let-in")
@on_cluster()
async def ring_let_in(client: Client, node: NodeId, name: RingName = None) -> Rows:
    """End the hold on NODE, or its pause after it was reported as failing. A running node returns
    to the ring at once.

    `trex ring` shows when NODE is current again.
    """
    await check_ring(client, node, name)
    changed = await client.plans.let_in(node)
    if not changed:
        say(f"Nothing was changed: {node} is neither held out nor reported")
    return [{"member": node, "held": False, "changed": changed}]
