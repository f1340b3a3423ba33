"""One run of a node: it carries out the actions of ``NodeMachine``, as ``node.work`` does."""

from __future__ import annotations

from collections import Counter
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from tests.add_ons.node.simulation.gateway import Gateway
from tests.add_ons.node.simulation.judge import Shown
from tests.add_ons.node.simulation.program import Program
from tests.add_ons.node.simulation.tasks import sleep
from tests.add_ons.node.simulation.voters import CLUSTER, TTL_MS
from trex_paxos.core.metadata import commands as c
from trex_paxos.node.core import actions
from trex_paxos.node.core.machine import NodeMachine
from trex_paxos.node.core.part import Part
from trex_paxos.node.core.process import NodeProcess

if TYPE_CHECKING:
    from tests.add_ons.node.simulation.world import World

SURE_MS = TTL_MS * 5 // 6
STREAM_MS = 1000
ACTIONS_MAX = 100
"""No part takes more actions in a second."""


@dataclass
class Lease:
    """A lease, which is held until ``sure_ms`` by its holder's clock. A renewal may revive it."""

    id: int
    sure_ms: int


class Process(Gateway):
    """The node ``name`` on the disk that it has now."""

    me: NodeProcess

    def __init__(self, world: World, name: str) -> None:
        confirms = world.confirming == "nodes"
        super().__init__(world, name, world.view.slot, confirms=confirms)
        disk, salt = world.disks[name], world.chance.randbytes(8).hex()
        hold = c.NodeHold(name, 0, not disk.is_restored, True, zone=world.chance.choice("xyz"))
        self.me = NodeProcess(name, CLUSTER, salt, confirms)
        self.machine = NodeMachine(self.me, hold, TTL_MS, deletes=True)
        self.program = Program(self)
        self.lease: Lease | None = None
        self.has_started = False
        """Whether ``open_node`` has returned."""
        self._shown = Shown(disk, disk.wipes)
        self._own_choices: list[c.Txn] = []
        """The steps down that no report has caused."""
        self.listener.wakes_parts = self.machine.is_woken
        for part in self.machine.parts:
            world.tasks.start(self._run(part), self)
        world.tasks.start(self._watch_stream(), self)

    @property
    def sure_lease(self) -> int:
        lease = self.lease
        return lease.id if lease is not None and self.now_ms < lease.sure_ms else 0

    def kill(self) -> None:
        self.world.tasks.cancel_all(self)
        self.world.tasks.resume(self)
        del self.world.running[self.name]

    def stop(self) -> None:
        """End as ``NodeLease.leave`` does, but leave the lease to expire."""
        self.kill()
        for lease in self.machine.holding.own_leases:
            own = c.MemberCompare(self.name, lease=lease)
            self.world.send(c.Txn((own,), (c.NodeUpdate(self.name, "down"),)))

    def lose_lease(self) -> None:
        """End its lease, first by its own clock, as if all had stood still for that long."""
        lease, self.lease = self.lease, None
        self.world.voters.expire(lease.id)

    def step_down(self) -> None:
        self.me.give_up("its program has stepped down")
        self.listener.wake()

    def lose_data(self) -> None:
        disk = self.program.disk
        disk.wipe()
        self._shown = Shown(disk, disk.wipes)
        self.me.lose_data()
        self.listener.wake()

    # --- the parts --------------------------------------------------------------------------

    async def _run(self, part: Part) -> None:
        listener, me, seconds = self.listener, self.me, Counter()
        with listener.watching() as woken:
            listener.of_parts.add(woken)
            while True:
                action = part.next(me, listener.view, self.now_ms)
                if part is self.machine.holding:
                    self._follow_holding()
                if isinstance(action, actions.Wait):
                    await listener.sleep(woken, action.ms, action.slot)
                    continue
                seconds[second := self.now_ms // 1000] += 1
                assert seconds[second] <= ACTIONS_MAX, f"{self.name} repeats {action} at once"
                try:
                    outcome = await self._carry_out(part, action)
                except OSError as error:
                    outcome = actions.Failed(str(error))
                part.done(me, action, outcome, self.now_ms)
                listener.wake()

    def _follow_holding(self) -> None:
        holding, me = self.machine.holding, self.me
        row = me.row_in(self.listener.view)
        if not holding.lease:
            self.lease = None
        if (row is not None and me.is_working) or (holding.has_started and not holding.is_held):
            self.has_started = True

    async def _carry_out(self, part: Part, action: actions.Action) -> actions.Outcome:
        world, voters, name = self.world, self.world.voters, self.name
        point = type(part).__name__.lower()
        match action:
            case actions.Send(txn=txn):
                return await self._send(part, point, txn)
            case actions.AskApplied():
                return await voters.ask(name, point, partial(voters.behind, action))
            case actions.Grant():
                return await self._grant()
            case actions.AskVoters():
                await self.listener.barrier()
            case actions.ReadRing():
                return await voters.ask(name, point, lambda: voters.view)
            case actions.Copy():
                return await self._copy(action)
            case actions.AskPeer(question=question):
                world.tasks.note("asked a peer", name, question.source)
                return await self.program.copy(question)
            case actions.Delete(ranges=ranges):
                await self.program.delete(ranges)
            case actions.LoadLabel():
                await world.tasks.lag("label", name)
                if part is self.machine.holding:
                    self._shown = Shown(self.program.disk, self.program.disk.wipes)
                return self.program.disk.label
            case actions.SaveLabel(text=text):
                await self._save_label(text)
            case actions.Refuse(why=why):
                await self._refuse(why)
        return None

    async def _send(self, part: Part, point: str, txn: c.Txn) -> actions.Sent:
        world, me, machine = self.world, self.me, self.machine
        if part is machine.holding:
            world.judge.shown[me.lease] = self._shown
            world.refused.pop(self.name, None)
        if part is machine.fitness and me.fault:
            self._own_choices.append(txn)
        is_by_report = part in (machine.fitness, machine.reporting) and txn not in self._own_choices

        def commit() -> c.Outcome:
            before = world.view
            result = world.voters.commit(txn)
            if is_by_report:
                world.judge.taken_out(before)
            return result

        result = await world.voters.ask(self.name, point, commit)
        if isinstance(result, c.RejectedResult):
            raise ConnectionError(result.detail)
        return actions.Sent(result.slot, result.held)

    async def _save_label(self, text: str) -> None:
        disk, lease = self.program.disk, self.me.lease
        await self.world.tasks.lag("label", self.name)
        self.program.check_space()
        self.world.judge.labelled(self.name, lease, disk)
        disk.label, disk.is_restored = text, False

    async def _refuse(self, why: str) -> None:
        self.world.tasks.note("refused", self.name, why)
        self.world.refused[self.name] = self.program.disk
        if not self.has_started:
            self.stop()
        await sleep(1)
        raise ConnectionError(why)

    async def _copy(self, action: actions.Copy) -> actions.Copied:
        """A copy that is given up runs on."""
        listener, me, outcome = self.listener, self.me, actions.Copied({}, {})

        async def copy(each: actions.SourceCopy) -> None:
            try:
                outcome.answers[each.source] = await self.program.copy(each)
            except OSError as error:
                outcome.errors[each.source] = str(error)
            me.copies -= 1
            listener.wake()

        def is_over(each: actions.SourceCopy) -> bool:
            has_ended = each.source in outcome.answers or each.source in outcome.errors
            return has_ended or not self.machine.transfers.wants(me, listener.view, each)

        await sleep(1)
        with listener.watching() as woken:
            for each in action.copies:
                if not is_over(each):
                    me.copies += 1
                    self.world.tasks.start(copy(each), self)
                while not is_over(each):
                    await listener.sleep(woken, None)
        return outcome

    # --- the lease and the stream -----------------------------------------------------------

    async def _grant(self) -> int:
        self.lease, asked_ms = None, self.now_ms
        granted = await self.world.voters.ask(self.name, "holding", self.world.voters.grant)
        self.lease = Lease(granted, asked_ms + SURE_MS)
        self.world.tasks.start(self._renew(self.lease), self)
        self._report_applied()
        return granted

    async def _renew(self, lease: Lease) -> None:
        voters, pause_ms = self.world.voters, TTL_MS // 3
        while True:
            await sleep(pause_ms)
            if self.lease is not lease:
                return
            asked_ms, pause_ms = self.now_ms, TTL_MS // 12
            with suppress(OSError):
                if not await voters.ask(self.name, "renewal", partial(voters.renew, lease.id)):
                    lease.sure_ms = 0
                    return
                if self.lease is lease and not self.sure_lease:
                    self.world.tasks.note("lease revived", self.name)
                    self.listener.wake()
                lease.sure_ms, pause_ms = asked_ms + SURE_MS, TTL_MS // 3

    def _report_applied(self) -> None:
        if self.lease is not None:
            self.world.voters.applied[self.lease.id] = self.listener.view.slot

    async def _watch_stream(self) -> None:
        needs = self.world.voters, ("stream", self.name)
        while True:
            await sleep(STREAM_MS)
            is_following = self.world.tasks.paused.isdisjoint(needs)
            self.me.note_stream(STREAM_MS, is_following=is_following, sure_lease=self.sure_lease)
            if self.me.freshness.behind_ms:
                self.listener.wake()
