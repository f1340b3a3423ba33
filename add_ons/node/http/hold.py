"""Putting a node on the lease that its program has granted: one attempt of ``Holding``."""

from __future__ import annotations

import math
from typing import Final

from msgspec.structs import replace

from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import NAME_BYTES_MAX, Member, NodeHold, Reason, Txn
from trex_paxos.core.metadata.nodes import notes
from trex_paxos.core.metadata.nodes.status import state_of_node, status_of
from trex_paxos.core.metadata.nodes.view import NodeRing, holder_key
from trex_paxos.listeners.listener import replica_of
from trex_paxos.listeners.writes.orders import check_name
from trex_paxos.listeners.writes.parameters import HoldAnswer, NodeFields
from trex_paxos.node.core.actions import AskVoters, Grant, LoadLabel, Refuse, Send, Wait
from trex_paxos.node.core.holding import Holding
from trex_paxos.node.core.labels import Label
from trex_paxos.node.http.caller import NodeCaller, now_ms
from trex_paxos.runtime.http.errors import RETRY_AFTER_S, RefusedError

ATTEMPTS_MAX: Final = 3
"""Maximum number of attempts to attach a node to a lease. An attempt fails if the node's entry in
the state, or a report that the node is failing, changes meanwhile."""


async def hold(node: NodeCaller, new: NodeFields) -> HoldAnswer:
    """Attach the node to the lease of ``new``, unless the node is already on that lease. Returns a
    slot by which that was done, and the label: a text that the program must store with its data.
    Raises :class:`RefusedError` if ``new`` is invalid or the node cannot be attached, with
    ``Retry-After`` if a later attempt may succeed."""
    check_name("id", node.name, NAME_BYTES_MAX)
    await node.ask_voters()
    if (level := node.listener.state.level) < STAMPS_LEVEL:
        why = (
            f"Nodes need feature level {STAMPS_LEVEL}, and the cluster is at {level}. "
            "Upgrade all voters and listeners (`trex upgrade` lists them), then run "
            "`trex upgrade raise`"
        )
        raise RefusedError(409, Reason.LEVEL, why)
    for _ in range(ATTEMPTS_MAX):
        view = node.view()
        row = view.members.get(node.name)
        if row is not None and row.node is not None and row.lease == new.lease:
            return HoldAnswer(view.slot, _label_to_store(node, view, new))
        step = await node.aside(_decided, node, view, new)
        if (sent := await node.send(_with_zone_note(step.txn, row, new))).held:
            return HoldAnswer(sent.slot, _label_to_store(node, node.view(), new))
    raise _not_now(f"{node.name!r} keeps changing. Give each process an id of its own")


def _decided(node: NodeCaller, view: NodeRing, new: NodeFields) -> Send:
    """The action that sends the transaction which attaches the node to the lease of ``new``. Raises
    :class:`RefusedError` if ``view`` does not allow that, with ``Retry-After`` if the node only has
    to wait. The earlier steps (asking the voters, loading the disk's label, granting the lease)
    must be done already."""
    me = node.new_process()
    listens = False  # so nobody waits for this node, and the node relies on no lease
    fields = new.address, new.zone, new.weight, new.attributes
    holding = Holding(NodeHold(node.name, 0, not new.restored, listens, *fields))
    outcomes = {AskVoters: None, LoadLabel: new.label, Grant: new.lease}
    while isinstance(action := holding.next(me, view, now_ms()), AskVoters | LoadLabel | Grant):
        holding.done(me, action, outcomes[type(action)], now_ms())
    if isinstance(action, Refuse):
        status = 400 if action.reason == Reason.INVALID else 409
        raise RefusedError(status, action.reason, action.why)
    if isinstance(action, Wait):
        raise _not_now(action.why, action.ms or 0)
    assert isinstance(action, Send)
    return action


def _with_zone_note(step: Txn, row: Member | None, new: NodeFields) -> Txn:
    """The transaction ``step``, extended if needed by a note for operators about the zone in which
    the node was started. ``row`` is the node's entry in the state. Only the request that attaches a
    node to a lease names the zone, so later requests cannot write the note."""
    note = None if row is None else notes.zone_step(replace(row, lease=new.lease), new.zone)
    return step if note is None else Txn(step.compare, (*step.then, note))


def _label_to_store(node: NodeCaller, view: NodeRing, new: NodeFields) -> str:
    """The label (a text that names the cluster, ring, node and disk) that the node's program must
    store with its data. Raises :class:`RefusedError` if the lease
    was used for another disk or process."""
    name = node.name
    if node.is_held(view, new.lease) and view.carries_stamps(row := view.members[name]):
        if node.is_its_label(view, new.label):
            return new.label
        # Later, a new label would pass off an empty disk as the disk that has received the data.
        is_first_epoch = state_of_node(row).epoch == view.config[holder_key(name)].slot
        if is_first_epoch and (status_of(row) == "joining" or not state_of_node(row).has_data):
            cluster = replica_of(node.listener).cluster_id.hex()
            return Label(cluster, view.name, name, view.disk_of(name), view.slot).text
    raise _not_now(f"Lease {new.lease} was used for another disk or process. Grant a new one")


def _not_now(why: str, wait_ms: int = 0) -> RefusedError:
    """The error that asks the program to try again later. Programs try again only after the
    code ``exists``, so that code also stands for a pause.
    """
    wait_s = max(RETRY_AFTER_S, math.ceil(wait_ms / 1000))
    return RefusedError(409, Reason.EXISTS, why, {"retry-after": str(wait_s)})
