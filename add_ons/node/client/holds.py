"""An operator holds a node of a data store out of the writes, and lets the node in again (ST14:
a node that is reported as faulty is taken out of the writes).

A hold is a fault report that only an operator deletes. The node reads the report, steps down, and
takes no lease while the report exists.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final

import anyio
import msgspec

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.driver.driver import known_grant
from trex_paxos.client.plans.view import look, refused
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import ConfigDelete, ConfigPut, MemberCompare, Reason, Txn
from trex_paxos.core.metadata.nodes import faults, health
from trex_paxos.core.metadata.nodes.status import status_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.request_errors import Behind, NoQuorum, Rejected
from trex_paxos.node.client.node_plans import LOOK_S, node_in

NO_REASON: Final = "no reason was given"
TRIES_MAX: Final = 20
"""How many times a transaction is computed again because the node or its fault report has changed
meanwhile."""


async def hold_out(
    client: BaseClient, name: str, why: str, report: Callable[[str], None], ends: float
) -> None:
    """Take the node ``name`` out of the writes and reads, and wait until the node is down; see
    :meth:`Plans.hold_out`. ``report`` gets the reason for the wait. Raises Behind at the time
    ``ends``."""
    by = (await known_grant(client.driver)).name
    await _take_step(client, name, lambda view: holding_out(view, name, by, why, now_ms()))
    view = await look(client, name)
    while waits_for := why_not_out(view.nodes, name):
        left_s = ends - anyio.current_time()
        if left_s <= 0:
            raise Behind(f"{name} is not down yet, and the hold stays. {waits_for}", (name,))
        report(waits_for)
        await anyio.sleep(min(LOOK_S, left_s))
        with suppress(NoQuorum):
            view = await look(client, name, before=view)


async def let_in(client: BaseClient, name: str, deadline_s: float | None) -> bool:
    """See :meth:`Plans.let_in`."""
    return await _take_step(client, name, lambda view: letting_in(view, name), deadline_s)


async def _take_step(
    client: BaseClient,
    name: str,
    decide: Callable[[NodeRing], Txn | None],
    deadline_s: float | None = None,
) -> bool:
    """Commit the transaction that ``decide`` computes for the node ``name``, and try again if the
    node has changed meanwhile. Returns True after the commit, and False if ``decide`` finds nothing
    to do. Raises Rejected after TRIES_MAX conflicts, or if the feature level is too low."""
    level = (await client.driver.find_leader(deadline_s)).level
    if level < STAMPS_LEVEL:
        raise Rejected(
            Reason.LEVEL,
            f"Holds need feature level {STAMPS_LEVEL}, because older versions would ignore them. "
            "Upgrade all voters and listeners (`trex upgrade` lists them), then run "
            "`trex upgrade raise`",
        )
    view = None
    for _ in range(TRIES_MAX):
        view = await look(client, name, deadline_s, view)
        step = decide(view.nodes)
        if step is None:
            return False
        if (await client.txn(compare=step.compare, then=step.then, deadline_s=deadline_s)).held:
            return True
    raise refused(f"{name} or its report has changed again and again. Nothing was written. Retry")


def holding_out(view: NodeRing, name: str, by: str, why: str, time_ms: int) -> Txn | None:
    """The transaction with which the operator ``by`` keeps the node ``name`` out of a data store's
    writes and reads; None if the node is held out already, and there is no new reason. Raises
    Rejected if there is no such node, or if writes need the node."""
    known, why = faults.fault_of(view, name), faults.shortened(why)
    if known is not None and known.is_held and why in ("", known.why):
        return None
    hold = faults.Fault(by, why or NO_REASON, time_ms=time_ms, is_held=True)
    if known is not None and name not in view.members:  # the node was taken out while joining
        put = ConfigPut(faults.fault_key(name), msgspec.json.encode(hold).decode())
        return Txn((MemberCompare(name, exists=False), faults.unchanged(view, name)), (put,))
    member = node_in(view, name)
    # This is stricter than `faults.can_be_spared`: nodes that are about to step down do not count.
    if status_of(member) == "current" and (lack := health.why_not_stop(view, (name,))):
        raise refused(f"{name} is needed, so it was not held out. {lack}")
    hold = msgspec.structs.replace(hold, lease=member.lease)
    if member.lease and not faults.may_rely_on_lease(view, member):
        # The new report ends the node's probation. If the node hangs, writes would then wait for
        # its lease.
        return faults.taking_out(view, member, hold)
    return faults.reporting(view, member, hold)


def why_not_out(view: NodeRing, name: str) -> str:
    """Why the node ``name``, which an operator is taking out of the writes, is not down yet; "" if
    the node is down. Raises Rejected if the operator's hold is gone."""
    hold, member = faults.fault_of(view, name), view.members.get(name)
    if hold is None or not hold.is_held:
        raise refused(f"{name} is not held out any more: somebody has let it in, or removed it")
    if member is None or not member.lease:
        return ""
    if not faults.can_be_spared(view, member):
        return f"Waiting until writes no longer need {name}: another node has gone down meanwhile"
    return f"Waiting for {name} to step down, or for its lease to end"


def letting_in(view: NodeRing, name: str) -> Txn | None:
    """The transaction that lets the node ``name`` into the writes again, by deleting the fault
    report or operator's hold on that node; None if there is no report. Raises Rejected if there is
    neither a report nor such a node.

    Deleting the report also ends the node's probation, in which the node may not rely on its lease
    for reads. This is safe because ``faults.taking_out`` holds only while the report is unchanged:
    whoever still sees the probation can no longer take the node down, and an earlier take-out is in
    each view that lacks the report.
    """
    if faults.fault_of(view, name) is None:
        node_in(view, name)  # a mistyped name must not look like a success
        return None
    return Txn((faults.unchanged(view, name),), (ConfigDelete(faults.fault_key(name)),))
