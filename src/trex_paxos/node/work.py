"""What a node does in the background while it holds a lease: it copies, deletes, and runs plans."""

from __future__ import annotations

import logging
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, NamedTuple, TypeAlias

import anyio
from anyio.lowlevel import RunVar

from trex_paxos.core.metadata.commands import Member, Txn
from trex_paxos.core.metadata.nodes import copying, steps
from trex_paxos.core.metadata.nodes.copying import CopyTask
from trex_paxos.core.metadata.nodes.layout import RingLayout
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.settings import remove_after_s_of
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import probe_key
from trex_paxos.node.position import MemberGoneError, NodePosition
from trex_paxos.runtime.aio.daemon_threads import call_aside
from trex_paxos.runtime.logs import log_event, spell_out
from trex_paxos.voters import do
from trex_paxos.voters.client.api import Client
from trex_paxos.voters.client.failure_note import FailureNote
from trex_paxos.voters.client.plan_steps import now_ms
from trex_paxos.voters.client.wait_applied import wait_applied

LOG: Final = logging.getLogger("trex.node")
LOG.addFilter(spell_out)

PAUSE_S_MIN: Final = 0.1
"""Seconds before the second attempt after a failure. Each further pause is twice as long."""
PAUSE_S_MAX: Final = 5.0
REMOVAL_S: Final = 1.0
"""While a ring removes dead nodes by itself, its runner looks at their times at this interval."""

_COMPUTING: Final = RunVar[anyio.Lock]("computing")
"""The nodes of one event loop compute one at a time. More threads would starve that loop."""

Copy: TypeAlias = Callable[[Member, TokenRanges], Awaitable[object]]
Delete: TypeAlias = Callable[[TokenRanges], Awaitable[object]]


class StoreCalls(NamedTuple):
    """The functions that the program has given."""

    copy: Copy
    delete: Delete | None


class NodeWork:
    """The work of the node at ``position`` on one ``lease``. ``caught_up`` waits until the node's
    view has a slot."""

    def __init__(
        self,
        client: Client,
        position: NodePosition,
        lease: int,
        calls: StoreCalls,
        caught_up: Callable[[int], Awaitable[None]],
    ) -> None:
        self._client = client
        self._position = position
        self._name = position.name
        self._lease = lease
        self._calls = calls
        self._caught_up = caught_up
        self._note = FailureNote(client, position.name, lease)
        self._ticket = (0, 0)
        """That of the task for which all live nodes have seen this node's epoch."""
        self._have = TokenRanges()
        """What it has copied for that task."""
        self._failed: set[str] = set()
        """The sources from which the last copy has failed."""
        self._layout: tuple[RingLayout, int] | None = None
        """The ring's layout, and the slot at which this node first saw it."""
        self._deleted: TokenRanges | None = None
        """What it has deleted, unless it may have got writes for that since."""
        self._tidied: RingLayout | None = None
        self._waits = ""
        self._computed: tuple[RingLayout, int, str] | None = None
        """The layout, the started plan's slot and the node's state for which it has its ranges."""

    async def run(self) -> None:
        """Work until cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._repeat, self._run_plans, None)
            await self._repeat(self._tend_ranges, self._note)

    async def _repeat(
        self, turn: Callable[[NodeRing], Awaitable[bool]], note: FailureNote | None
    ) -> None:
        """Take turns. After one that had nothing to do (False), wait for a change."""
        position, pause_s = self._position, PAUSE_S_MIN
        while True:
            view, changed = position.view, position.changed
            try:
                has_worked = position.row_in(view) is not None and await turn(view)
            except Exception as error:  # noqa: BLE001 - whatever the program's code raises
                self._log(logging.WARNING, "node.step.failed", why=repr(error), again_s=pause_s)
                if note is not None:
                    await note.write(error)
                await anyio.sleep(pause_s)
                pause_s = min(2 * pause_s, PAUSE_S_MAX)
                continue
            pause_s = PAUSE_S_MIN
            if not has_worked:
                if note is not None:
                    await note.clear()
                await changed.wait()

    def _log(self, level: int, event: str, **fields: object) -> None:
        log_event(LOG, level, event, {"node": self._name, **fields})

    async def _send(self, txn: Txn) -> bool:
        """Send ``txn``, and wait until the view shows its result. Returns whether it held."""
        done = await self._client.txn(compare=txn.compare, then=txn.then)
        await self._caught_up(done.slot)
        return done.held

    # --- plans ------------------------------------------------------------------------------

    async def _run_plans(self, view: NodeRing) -> bool:
        if view.runner != self._name:
            return False
        changed = self._position.changed
        # The moves of a large plan take seconds, in which the lease must still be renewed.
        step = await call_aside(partial(steps.next_step, view, now_ms()))
        if step is not None:
            if step.after_slot:
                await wait_applied(self._client, step.after_slot, ring=view.name)
            await self._send(step.txn)
            return True
        if remove_after_s_of(view.config, view.name) is None:
            return False
        with anyio.move_on_after(REMOVAL_S):
            await changed.wait()
        return True

    # --- copying ----------------------------------------------------------------------------

    async def _tend_ranges(self, view: NodeRing) -> bool:
        plan_slot = 0 if view.started is None else view.started.slot
        wanted = view.layout, plan_slot, view.members[self._name].state
        if wanted == self._computed:
            return await self._copy_or_delete(view)
        lock = _COMPUTING.get(None) or anyio.Lock()
        _COMPUTING.set(lock)
        async with lock:
            if view.layout is self._position.view.layout:  # else the result is of no use any more
                await call_aside(partial(self._compute_ranges, view))
                self._computed = wanted
        return True

    def _compute_ranges(self, view: NodeRing) -> None:
        """Let the layout compute and keep what :meth:`_copy_or_delete` needs. That takes up to a
        second, in which the event loop must renew the lease."""
        copying.task_of(view, self._name)
        if self._calls.delete is not None:
            view.layout.ranges_of(self._name)

    async def _copy_or_delete(self, view: NodeRing) -> bool:
        """Both are in one task, so that a copy never begins before a deletion has ended."""
        if view.started is not None:
            self._deleted = self._tidied = None  # a plan that is cancelled leaves writes behind
        task = copying.task_of(view, self._name)
        if task is None:
            return await self._delete(view)
        if task.needs_epoch:
            await self._send(copying.new_epoch(task.member))
        elif task.ticket != self._ticket:
            await wait_applied(self._client, task.ticket[0], ring=view.name)
            self._ticket, self._have = task.ticket, TokenRanges()
        else:
            return await self._copy(view, task)
        return True

    async def _copy(self, view: NodeRing, task: CopyTask) -> bool:
        copies, obstacle = copying.copies_of(view, task, self._have, self._failed)
        if copies:
            await self._copy_from([(view.members[name], each) for name, each in copies.items()])
            return True
        if obstacle is not None:
            if obstacle.why != self._waits:
                self._log(logging.WARNING, "node.source.awaited", why=obstacle.why)
            self._waits = obstacle.why
            return False
        await self._note.clear()
        if await self._send(copying.report_of(task)):
            self._log(logging.INFO, "node.ranges.copied", ranges=len(task.ranges))
        return True

    async def _copy_from(self, copies: list[tuple[Member, TokenRanges]]) -> None:
        """Have the program copy. Raises the first error, after it has tried all sources."""
        position, done = self._position, []
        failures: list[Exception] = []
        for source, ranges in copies:
            try:
                await position.while_live(source, partial(self._calls.copy, source, ranges))
            except MemberGoneError:
                continue
            except Exception as error:  # noqa: BLE001 - raised below
                self._failed.add(source.id)
                failures.append(error)
            else:
                self._failed.discard(source.id)
                done.append((source, ranges))
        if done:
            await self._confirm([source.id for source, _ in done])
            proven = [pair for source, each in done if position.is_live(source) for pair in each]
            self._have = TokenRanges([*self._have, *proven])
        if failures:
            raise failures[0]

    async def _confirm(self, sources: list[str]) -> None:
        """Wait until each of ``sources`` has shown that it outlived the copy, or is down in this
        node's view. Else a process that was just started with an empty disk could have answered
        at its address, while the old one still counts as current."""
        put = do.put(probe_key(self._name), "", lease=self._lease)
        slot = (await self._client.execute(put)).slot
        await wait_applied(self._client, slot, ring=self._position.view.name, only=sources)
        await self._send(Txn((), (do.delete_all(put.key),)))

    # --- deleting ---------------------------------------------------------------------------

    async def _delete(self, view: NodeRing) -> bool:
        delete = self._calls.delete
        if delete is None or self._tidied is view.layout:
            return False
        if self._layout is None or self._layout[0] is not view.layout:
            self._layout = view.layout, view.slot
        ranges = copying.deletable(view, self._name, self._layout[1])
        if ranges is None:
            return False
        if ranges and ranges != self._deleted:
            self._position.deletions += 1
            await delete(ranges)
        self._deleted, self._tidied = ranges, view.layout
        return True
