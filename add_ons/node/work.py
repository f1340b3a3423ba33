"""Carrying out a node's background work on an event loop: a task for each part of the node's state
machine."""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import anyio
from anyio.abc import TaskGroup
from anyio.lowlevel import RunVar

from trex_paxos.client.api import Client
from trex_paxos.client.driver.connection_state import now_ms
from trex_paxos.client.failure_note import error_text
from trex_paxos.client.plans.view import look_at_ring
from trex_paxos.core.metadata.nodes.ranges import TokenRanges
from trex_paxos.core.metadata.nodes.steps import SILENT_TURN_MS
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.metadata.plans import progress_key
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.listeners.listener import DeadlineError, internals_of, replica_of
from trex_paxos.node.client import node_plans
from trex_paxos.node.copies import CopyCall
from trex_paxos.node.core import actions
from trex_paxos.node.core.actions import Action, Outcome
from trex_paxos.node.core.machine import NodeMachine
from trex_paxos.node.core.part import Part
from trex_paxos.node.lease import NodeLease, log
from trex_paxos.node.peers import Peer, answer_of, peer_of, text_of
from trex_paxos.node.position import BARRIER_S, NodePosition
from trex_paxos.runtime.aio.daemon_threads import call_in_thread
from trex_paxos.runtime.aio.lazy_timers import sleep_about

STREAM_S: Final = 1.0
"""The interval at which a node checks that its listener follows the log."""
SILENCE_S: Final = 2.0
"""A listener counts as following the log if it has heard from a leader within this time, and lags
by less than this time."""
DIVERGED: Final = "its listener has diverged from the voters"

_COMPUTING: Final = RunVar[anyio.Lock]("computing")
"""The nodes of one event loop compute one at a time. More threads would starve that loop."""


class StoreCalls(NamedTuple):
    """The functions with which the user's program copies and deletes data, and loads and saves the
    disk's label.
    """

    copy: Callable[[Peer, TokenRanges], Awaitable[object]]
    delete: Callable[[TokenRanges], Awaitable[object]] | None
    load_label: Callable[[], Awaitable[object]]
    save_label: Callable[[str], Awaitable[object]]

    async def label(self) -> str:
        """Have the program read the label, the text stored with the data that identifies the disk;
        "" if there is none.
        """
        return text_of(await self.load_label(), "A label")


class NodeWork:
    """Runs ``machine`` for the node at ``position``, in ``tasks``."""

    def __init__(
        self,
        client: Client,
        position: NodePosition,
        machine: NodeMachine,
        lease: NodeLease,
        calls: StoreCalls,
        tasks: TaskGroup,
    ) -> None:
        self._client = client
        self._position = position
        self._machine = machine
        self._lease = lease
        self._calls = calls
        self._tasks = tasks
        self._prepared: object = None

    def start(self) -> None:
        """Start the node's background tasks, and return at once. The tasks work until they are
        cancelled. A cancellation waits for a running deletion.
        """
        self._position.wakes_parts = self._machine.is_woken
        for part in self._machine.parts:
            self._tasks.start_soon(self._run, part)
        self._tasks.start_soon(self._watch_stream)

    async def _run(self, part: Part) -> None:
        position, woken, waits_for = self._position, asyncio.Event(), ""
        position.of_parts.add(woken.set)
        with position.watching(woken.set):
            while True:
                action: Action = actions.Wait()
                try:
                    action = await self._next(part)
                    if isinstance(action, actions.Wait):
                        waits_for = self._log_wait(part, action, waits_for)
                        await position.sleep(woken, action.ms, action.slot)
                        continue
                    outcome = await self._carry_out(action)
                except Exception as error:  # noqa: BLE001 - whatever the program's code raises
                    if part is self._machine.holding:
                        self._lease.note_failure(action, error)
                    outcome = actions.Failed(error_text(error))
                with position.lock:
                    part.done(position.me, action, outcome, now_ms())
                self._log_outcome(part, action, outcome)
                # An idle node keeps reading its label. An unchanged label need not wake the
                # watchers.
                is_look = isinstance(action, actions.LoadLabel) and position.me.is_working
                if not is_look or outcome != position.me.label:
                    position.wake()

    async def _next(self, part: Part) -> Action:
        position, machine = self._position, self._machine
        me, view = position.me, position.view
        # With a wrong ring, the node could delete data that it owns. So it only steps down.
        if position.divergence and part is not machine.fitness:
            return actions.Wait(int(1000 * STREAM_S))
        if part is machine.runner or part is machine.reporting:
            decide = partial(part.next, me, view, now_ms())
            has_work = view.runner == me.name if part is machine.runner else bool(me.complaints)
            # The moves of a large plan take seconds, in which the lease must still be renewed.
            return await call_in_thread(decide) if has_work else actions.Wait()
        view = await self._prepared_view()
        with position.lock:
            action = part.next(me, view, now_ms())
        if part is machine.holding:
            await self._lease.follow(view, action)
        elif part is machine.transfers and not isinstance(action, actions.Delete):
            await self._lease.show_failure(machine.transfers.error)
        return action

    async def _prepared_view(self) -> NodeRing:
        """The newest view of the ring, once another thread has computed the token ranges that the
        node's state machine will need.
        """
        position, machine = self._position, self._machine
        while machine.preparation(position.view) != self._prepared:
            lock = _COMPUTING.get(None) or anyio.Lock()
            _COMPUTING.set(lock)
            async with lock:
                view = position.view
                if (wanted := machine.preparation(view)) != self._prepared:
                    if await call_in_thread(partial(machine.prepare, view)):
                        internals_of(position.listener).reports.soon()
                    self._prepared = wanted
        return position.view

    async def _carry_out(self, action: Action) -> Outcome:
        calls, position = self._calls, self._position
        match action:
            case actions.Send() | actions.AskApplied():
                return await node_plans.carry_out(self._client, action)
            case actions.Grant():
                return await self._lease.grant()
            case actions.AskVoters():
                await self._catch_up(BARRIER_S)
            case actions.ReadRing():
                return (await look_at_ring(self._client, position.view.name)).nodes
            case actions.Copy():
                return await self._copy(action)
            case actions.AskPeer(question=question):
                source = position.view.members[question.source]
                peer = peer_of(source, question.stamp)
                await calls.copy(peer, TokenRanges(question.ranges))
                return answer_of(peer, "copy")
            case actions.Delete(ranges=ranges) if calls.delete is not None:
                # Cancelling ``delete`` would not stop a thread that is doing the deletion.
                with anyio.CancelScope(shield=True):
                    await calls.delete(ranges)
            case actions.LoadLabel():
                return await calls.label()
            case actions.SaveLabel(text=text):
                await calls.save_label(text)
                if await calls.label() != text:
                    raise ValueError("load_label does not return what save_label was just given")
            case actions.Refuse(reason=reason, why=why):
                raise Rejected(reason, why)
            case _:
                raise AssertionError(f"the program has no function for {action}")
        return None

    async def _catch_up(self, deadline_s: float) -> None:
        """Wait until the view has all that was committed before. The listener's barrier would open
        connections to the voters, while the client has one to the leader already."""
        ends_s = anyio.current_time() + deadline_s
        slot = await self._client.driver.settled_slot(deadline_s)
        await self._position.listener.wait_applied(slot, max(0.0, ends_s - anyio.current_time()))

    async def _copy(self, action: actions.Copy) -> actions.Copied:
        """Call the program's ``copy`` for one source after the other. If the program has a
        ``delete``, an abandoned copy is not cancelled: only the copy's own end shows that none of
        its threads is left to disturb a deletion.

        Returns the stamp of the answer, or the error, of each source whose copy has ended.
        """
        position, outcome = self._position, actions.Copied({}, {})
        me = position.me

        async def copy(call: CopyCall, peer: Peer, ranges: TokenRanges) -> None:
            try:
                with call.scope:
                    await self._calls.copy(peer, ranges)
                    outcome.answers[peer.id] = answer_of(peer, "copy")
                    call.answers += 1
            except Exception as error:  # noqa: BLE001 - whatever the program's code raises
                outcome.errors[peer.id] = error_text(error)
            finally:
                me.copies -= 1
                position.wake()

        def is_over(each: actions.SourceCopy) -> bool:
            has_ended = each.source in outcome.answers or each.source in outcome.errors
            return has_ended or not self._machine.transfers.wants(me, position.view, each)

        calls: list[CopyCall] = []
        async with anyio.create_task_group() as showing:
            showing.start_soon(self._show_progress, calls)
            for each in action.copies:
                if not is_over(each):
                    calls.append(call := CopyCall())
                    source = position.view.members[each.source]
                    peer = call.peer(source, each.stamp)
                    me.copies += 1
                    self._tasks.start_soon(copy, call, peer, TokenRanges(each.ranges))
                    await position.until(partial(is_over, each))
                    call.give_up(may_cancel=self._calls.delete is None)
            showing.cancel_scope.cancel()
        return outcome

    async def _show_progress(self, calls: list[CopyCall]) -> None:
        """While the copies in ``calls`` get answers, regularly write a key that shows this
        progress. Otherwise their plan (a change of the ring) would seem stalled, and would have to
        let other plans go first.
        """
        shown, me = 0, self._position.me
        while True:
            await anyio.sleep(SILENT_TURN_MS / 3000)
            answers, view = sum(call.answers for call in calls), self._position.view
            if answers > shown and view.started is not None:
                with suppress(TrexError):
                    await self._client.put(progress_key(me.name), str(now_ms()), lease=me.lease)
                    shown = answers

    async def _watch_stream(self) -> None:
        position = self._position
        while True:
            asleep_s = time.monotonic()
            await sleep_about(STREAM_S)
            began_s = time.monotonic()
            is_following = not position.sure_lease or await self._is_following()
            # A pause of the whole process must not count.
            passed_s = min(began_s - asleep_s, STREAM_S) + min(time.monotonic() - began_s, STREAM_S)
            had_stream = position.me.freshness.behind_ms == 0
            with position.lock:
                if position.divergence and position.me.lease:
                    position.me.give_up(DIVERGED)
                position.me.note_stream(
                    int(1000 * passed_s), is_following=is_following, sure_lease=position.sure_lease
                )
            # Without the stream, and when the stream is back, the status may change by time alone.
            if position.me.freshness.behind_ms or not had_stream:
                position.wake()

    async def _is_following(self) -> bool:
        if self._position.divergence:  # the node then steps down by the voters' ring
            return False
        replica = replica_of(self._position.listener)
        behind_s = replica.lateness.ms(replica.now_ms()) / 1000
        if replica.is_building or max(time.monotonic() - replica.news.led_s, behind_s) < SILENCE_S:
            return True
        with suppress(DeadlineError, TrexError):
            await self._catch_up(STREAM_S)
            return True
        return False

    # --- the log ----------------------------------------------------------------------------

    def _log_wait(self, part: Part, wait: actions.Wait, logged: str) -> str:
        """Log why a part waits, unless that reason equals ``logged``. Returns the last reason
        logged."""
        if wait.why and wait.why != logged:
            is_holding = part is self._machine.holding
            event = "client.member.waiting" if is_holding else "node.source.awaited"
            log(logging.WARNING, event, self._position.name, why=wait.why)
        return wait.why or logged

    def _log_outcome(self, part: Part, action: Action, outcome: Outcome) -> None:
        name, why = self._position.name, ""
        if isinstance(outcome, actions.Failed):
            why = outcome.why
        elif isinstance(outcome, actions.Copied):
            why = self._machine.transfers.error
        if why and self._machine.holding.has_started:
            log(logging.WARNING, "node.step.failed", name, why=why, again_s=part.pause_ms / 1000)
        has_held = isinstance(outcome, actions.Sent) and outcome.held
        if has_held and isinstance(action, actions.Send) and action.event:
            if action.why:
                log(logging.WARNING, action.event, name, why=action.why)
            else:
                log(logging.INFO, action.event, name)
