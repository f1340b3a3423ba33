"""Checks whether members of a ring can safely be stopped now, for ``trex ring may-stop``.

In the data store add-on, each key is stored on several nodes, called the key's *owners*. A node may
stop only if the other owners can serve its keys. The cluster's state cannot prove that they can,
because a node that has just died or lost its disk counts as in sync until its lease expires.

This module therefore tests the other owners. For each of them, it writes a configuration key that
asks the owner to show that it works (``notes.asked_key``), and allows RUNNING_S seconds for a
response. Other nodes are not involved. An owner is not relied on while it is reported as faulty, or
while an operator is keeping it down with ``trex ring hold-out``.

Most nodes store a *label* with their data, which is a string that identifies the disk. What counts
as a response depends on the kind of node:

- A Python node with a label checks that ``load_label`` still returns the right label, and then
  writes its response to another configuration key (``notes.shown_key``).
- An HTTP node keeps polling its listener for work to do, and its next such request counts as the
  response. If the node has a label, the request must contain that label. A node that is copying or
  deleting data sends the request late.
- A Python node without a label (an older one, without stamps) only has to apply a new slot. This
  shows that the node is running, but not that its disk works.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import Final

import anyio

from trex_paxos.client import do
from trex_paxos.client.base import BaseClient
from trex_paxos.client.plans.view import look
from trex_paxos.client.wait_applied import PAUSE_S, ask_applied
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes import health, notes
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.core.wire.messages import APPLIED_NAMES_MAX

RUNNING_S: Final = 5.0
"""How long a node may take to show that it is running."""
QUESTIONS_MAX: Final = 512
"""Maximum number of nodes that one transaction asks."""
READERS: Final = 32
"""How many answers are waited for at a time."""


async def why_not_stop(client: BaseClient, names: Collection[str], deadline_s: float | None) -> str:
    """See :meth:`Plans.why_not_stop`."""
    first = min(names)
    view = await look(client, first, deadline_s)
    if unknown := sorted(set(names) - view.members.keys()):
        why = f"The ring of {first} has no member {named(unknown)}. `trex members` lists them"
        raise Rejected("not_found", why)
    why = health.why_not_stop(view.nodes, names)
    if why or not view.has_nodes:
        return why
    others = view.nodes.relied_on(names)
    silent = await _silent(client, view.nodes, sorted(others), deadline_s)
    if why := health.why_not_stop(view.nodes, names, silent):
        return f"{why}. {_why_silent(view.nodes, sorted(silent))}"
    nodes = (await look(client, first, deadline_s, view)).nodes
    unasked = nodes.relied_on(names) - others
    return health.why_not_stop(nodes, names, silent | unasked)


def _why_silent(view: NodeRing, names: Sequence[str]) -> str:
    why = f"No sign of work within {RUNNING_S:g} s from {named(names)}"
    rows = (view.members[name] for name in names)
    if any(row.node is not None and not row.node.listens for row in rows):
        why += ". A node that uses HTTP gives that sign by requesting work"
    return why


async def _silent(
    client: BaseClient, view: NodeRing, names: Sequence[str], deadline_s: float | None
) -> set[str]:
    """The members among ``names`` that do not show within RUNNING_S that they work. To find out,
    this function writes keys, which each member must answer or apply."""
    if not names:
        return set()
    slot = await _ask(client, names, deadline_s)
    ends_s = anyio.current_time() + RUNNING_S
    rows = [view.members[name] for name in names]
    answering = [row.id for row in rows if notes.answers_questions(view, row)]
    listening = [row for row in rows if not notes.answers_questions(view, row)]
    silent = await _without_answer(client, answering, slot, ends_s, deadline_s)
    for at in range(0, len(listening), APPLIED_NAMES_MAX):
        silent |= await _behind(client, listening[at : at + APPLIED_NAMES_MAX], slot, ends_s)
    return silent


async def _ask(client: BaseClient, names: Sequence[str], deadline_s: float | None) -> int:
    """Ask the nodes ``names`` to show that they run, by writing one key (a question) for each.
    Returns the slot of the first write. The keys end with their lease, and are never deleted
    before: another caller may have written the same keys since."""
    lease = (await client.grant(round(2000 * RUNNING_S), deadline_s=deadline_s)).slot
    slots = []
    for at in range(0, len(names), QUESTIONS_MAX):
        keys = map(notes.asked_key, names[at : at + QUESTIONS_MAX])
        questions = [do.put(key, "", lease=lease) for key in keys]
        slots.append((await client.txn(then=questions, deadline_s=deadline_s)).slot)
    return slots[0]


async def _without_answer(
    client: BaseClient, names: Sequence[str], slot: int, ends_s: float, deadline_s: float | None
) -> set[str]:
    """The nodes among ``names`` that have not shown by the time ``ends_s`` that they run. A node
    shows that by writing an answer to a question (a key) written at ``slot`` or later."""
    unread, silent = list(names), set(names)
    errors: list[TrexError] = []

    async def has_answered(name: str) -> bool:
        key = notes.shown_key(name)
        while True:
            entry = await client.get(key, deadline_s=deadline_s)
            if notes.slot_shown(entry) >= slot:
                return True
            if anyio.current_time() >= ends_s:
                return False
            with anyio.CancelScope(deadline=ends_s):
                await client.wait_changed(key, entry.slot if entry else 0, deadline_s=RUNNING_S)

    async def read() -> None:
        try:
            while unread and not errors:
                if await has_answered(name := unread.pop()):
                    silent.remove(name)
        except TrexError as error:  # raised below, not in a group
            errors.append(error)

    async with anyio.create_task_group() as group:
        for _ in range(READERS):
            group.start_soon(read)
    if errors:
        raise errors[0]
    return silent


async def _behind(
    client: BaseClient, members: Sequence[Member], slot: int, ends_s: float
) -> set[str]:
    """The ``members`` whose listeners have not applied ``slot`` by the time ``ends_s``."""
    while True:
        behind = set(await ask_applied(client, slot, members))
        members = [each for each in members if each.id in behind]
        if not behind or anyio.current_time() >= ends_s:
            return behind
        await anyio.sleep(PAUSE_S)
