"""Plans of the ring, on the client's side. Each step is one transaction, and is safe to repeat.

A step reads the ring and the plans, computes what to write (``plan_steps``), and writes it only if
nothing that it depends on has changed meanwhile. Otherwise it reads again. So any client may run a
step, and several may do so at once.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import anyio
import msgspec

from trex_paxos.core.metadata.commands import MemberUpdate
from trex_paxos.core.metadata.plans import Plan, fetched_key
from trex_paxos.voters import do, when
from trex_paxos.voters.client.blocking import BlockingClient, blocking
from trex_paxos.voters.client.plan_steps import (
    Edit,
    InTheWayError,
    NotYetError,
    RingView,
    cancelled,
    finished,
    look,
    prepared,
    read_plans,
    refused,
    started,
)
from trex_paxos.voters.client.wait_applied import named, wait_applied
from trex_paxos.voters.driver.errors import Behind, NoQuorum, OutcomeUnknown, Rejected

if TYPE_CHECKING:
    from trex_paxos.voters.client.api import Client

LOOK_S: Final = 2.0
"""While a plan waits for members, it checks for other changes at this interval."""
WRITE_S_MIN: Final = 0.5
"""Minimum time for the read and the write of an attempt that began before the deadline."""


class Plans:
    """The plans of the ring: step-by-step changes, so that data can move before its owners change.
    Get it from :attr:`Client.plans`. A plan changes the ring that its member's id belongs to.

    Each step returns the plan, whose ``slot`` is that of the step. A step that is already done is
    not repeated. A step that is not possible yet raises Rejected, with what has to come first.
    """

    def __init__(self, client: Client) -> None:
        self._client = client

    async def list(
        self, *, ring: str | None = None, deadline_s: float | None = None
    ) -> tuple[Plan, ...]:
        """The plans of all rings, or of one ("": the default ring), sorted by member."""
        return tuple(plan for plan, _ in await read_plans(self._client, ring, deadline_s))

    async def waits_for(self, member: str, *, deadline_s: float | None = None) -> tuple[str, ...]:
        """The members that still have to fetch ranges for the plan of ``member``."""
        view = await look(self._client, member, deadline_s)
        return view.waits_for(view.plan(member))

    # --- the steps --------------------------------------------------------------------------

    async def join(
        self,
        member: str,
        *,
        address: str | None = None,
        zone: str | None = None,
        weight: int | None = None,
        attributes: Mapping[str, str] | None = None,
        tokens: tuple[int, ...] | None = None,
        lease: int = 0,
        wait_s: float = 0.0,
        deadline_s: float | None = None,
    ) -> Plan:
        """Prepare a plan that gives ``member`` ranges. If there is no such member, it is added in
        the state joining, with the given fields. ``wait_s`` is how long to wait for conflicting
        plans to end."""
        given = do.update(
            member, address=address, zone=zone, weight=weight, attributes=attributes, tokens=tokens
        )
        asked = Plan("join", "prepared", (), lease=lease, member=member)
        return await self._prepare(asked, given, wait_s, deadline_s)

    async def leave(
        self, member: str, *, wait_s: float = 0.0, deadline_s: float | None = None
    ) -> Plan:
        """Prepare a plan that removes ``member``. It keeps its ranges until the plan is
        finished."""
        asked = Plan("leave", "prepared", (), member=member)
        return await self._prepare(asked, None, wait_s, deadline_s)

    async def move(
        self,
        member: str,
        *,
        weight: int | None = None,
        zone: str | None = None,
        tokens: tuple[int, ...] | None = None,
        wait_s: float = 0.0,
        deadline_s: float | None = None,
    ) -> Plan:
        """Prepare a plan that changes the weight, zone or tokens of ``member``. They are given as
        for :meth:`Client.update`."""
        if weight is None and zone is None and tokens is None:
            raise Rejected("invalid", f"Say what {member} is to get: weight, zone or tokens")
        asked = Plan("move", "prepared", (), weight, zone, tokens, member=member)
        return await self._prepare(asked, None, wait_s, deadline_s)

    async def start(self, plan: Plan | str, *, deadline_s: float | None = None) -> Plan:
        """Start the plan: the members that gain ranges now fetch them. First wait until all writers
        have applied the slot of ``plan``, so that no write is missed. Given the id of a member,
        this uses its current plan."""
        member = plan if isinstance(plan, str) else plan.member
        return await self._step(member, lambda view: started(view, plan), deadline_s)

    async def fetched(
        self, plan: Plan | str, *members: str, deadline_s: float | None = None
    ) -> bool:
        """Report that ``members`` (by default, all that gain ranges) have fetched the ranges that
        ``plan`` moves to them. Given the id of a member, this uses its current plan. Returns False
        if the plan has changed or ended meanwhile, which makes the report obsolete."""
        given_s = self._client.driver.deadline_s if deadline_s is None else deadline_s
        ends = anyio.current_time() + given_s
        if isinstance(plan, str):
            plan = (await look(self._client, plan, deadline_s)).plan(plan)
        if plan.step != "started":
            raise refused(f"The plan for {plan.member} is not started, so nobody fetches yet")
        if others := [each for each in members if each not in plan.gainers]:
            raise refused(f"{others[0]} gains no ranges by the plan for {plan.member}")
        keys = [fetched_key(plan, each) for each in members or plan.gainers]
        result = await self._client.txn(
            compare=[when.config(plan.key, slot=plan.slot)],
            then=[do.put(key, "", lease=plan.lease) for key in keys],
            deadline_s=ends - anyio.current_time(),
        )
        return result.held

    async def finish(self, member: str, *, deadline_s: float | None = None) -> Plan:
        """Change the ring. Members that lose ranges may delete them once all readers have applied
        the slot of this step."""
        return await self._step(member, lambda view: finished(view, member), deadline_s)

    async def cancel(self, member: str, *, deadline_s: float | None = None) -> Plan:
        """Cancel the plan for ``member``. The ring stays as it is. If the plan added the member, it
        is removed."""
        return await self._step(member, lambda view: cancelled(view, member), deadline_s)

    async def run(
        self,
        member: str,
        *,
        where: Mapping[str, object] | None = None,
        waits: Callable[[str], None] | None = None,
        deadline_s: float | None = None,
    ) -> Plan:
        """Run the remaining steps of the plan for ``member``. Between steps, wait until the members
        of its ring that match ``where`` have applied each step (see :meth:`Client.wait_applied`),
        and until all that gain ranges have fetched them. ``waits`` is called with a message that
        names the members being waited for.

        If it is interrupted, any client can call it again to continue. At the deadline (None: no
        deadline) it raises :class:`Behind`, and the plan stays as it is.
        """
        ends = anyio.current_time() + (float("inf") if deadline_s is None else deadline_s)

        reported = ""

        def report(what: str) -> None:
            nonlocal reported
            if what != reported and waits is not None:
                waits(what)
            reported = what

        async def applied(plan: Plan) -> Plan:
            left_s = ends - anyio.current_time()
            await wait_applied(
                self._client, plan.slot, where, deadline_s=left_s, waits=report, ring=plan.ring
            )
            return plan

        plan = (await look(self._client, member)).plan(member)
        while True:
            try:
                plan = await self._step(member, functools.partial(prepared, asked=plan))
                if plan.step == "prepared":
                    await applied(plan)
                    plan = await self.start(plan)
                missing = await self.waits_for(member)
                if not missing:
                    return await applied(await self.finish(member))
            except NotYetError:
                continue
            except (NoQuorum, OutcomeUnknown):  # a leader died; what was done is not done twice
                if anyio.current_time() >= ends:
                    raise
                continue
            except Rejected as error:
                view = await look(self._client, member)
                if error.reason != "not_found" or not view.is_done(plan):
                    raise
                if plan.lease and await self._client.lease_info(plan.lease) is None:
                    raise refused(
                        f"The lease of {member} has ended, and with it the plan: {member} has left "
                        "at once. Check that its ranges have enough copies"
                    ) from error
                return await applied(msgspec.structs.replace(plan, slot=view.slot))  # others did it
            report(f"Waiting for {named(missing)} to fetch ranges")
            left_s = ends - anyio.current_time()
            if left_s <= 0:
                raise Behind(
                    f"By the plan for {member}, these still have to fetch ranges: {named(missing)}",
                    missing,
                )
            key = fetched_key(plan, missing[0])
            with suppress(NoQuorum):
                await self._client.wait_changed(key, 0, deadline_s=min(left_s, LOOK_S))

    # --- internals --------------------------------------------------------------------------

    async def _prepare(
        self, asked: Plan, given: MemberUpdate | None, wait_s: float, deadline_s: float | None
    ) -> Plan:
        ends = anyio.current_time() + wait_s
        while True:
            try:
                return await self._step(
                    asked.member, lambda view: prepared(view, asked, given), deadline_s
                )
            except InTheWayError as error:
                left_s = ends - anyio.current_time()
                if left_s <= 0:
                    raise
                other = error.other
                await self._client.wait_changed(other.key, other.slot, deadline_s=left_s)

    async def _step(
        self,
        member: str,
        decide: Callable[[RingView], Plan | Edit],
        deadline_s: float | None = None,
    ) -> Plan:
        """Write the edit that ``decide`` computes from the ring and its plans, unless the step is
        already done."""
        given_s = self._client.driver.deadline_s if deadline_s is None else deadline_s
        ends = anyio.current_time() + given_s
        last_error: Rejected | None = None
        view: RingView | None = None
        while True:
            left_s = ends - anyio.current_time()
            if view is not None and left_s <= 0:
                raise last_error or refused(
                    f"Others changed members or plans again and again for {given_s:g} s. Nothing "
                    "was written. Give it more time"
                )
            if view is not None:  # a last read that is cut short would look like a lost quorum
                left_s = max(left_s, WRITE_S_MIN)
            view = await look(self._client, member, left_s, view)
            try:
                decided = decide(view)
            except Rejected as error:
                if str(error) == str(last_error):
                    raise
                last_error = error  # the reads were not atomic, so they may be inconsistent
                continue
            if isinstance(decided, Plan):
                return decided
            plan, compare, then = decided
            result = await self._client.txn(
                compare=compare,
                then=then,
                deadline_s=max(WRITE_S_MIN, ends - anyio.current_time()),
            )
            if result.held:
                return msgspec.structs.replace(plan, slot=result.slot)


# --- programs with threads ---------------------------------------------------------------------


class BlockingPlans:
    """As :class:`Plans`, for threaded programs. Get it from :attr:`BlockingClient.plans`."""

    def __init__(self, client: BlockingClient) -> None:
        self.client: Final = client

    def _target(self) -> tuple[BlockingClient, Plans]:
        return self.client, Plans(self.client.client)

    list = blocking(Plans.list)
    waits_for = blocking(Plans.waits_for)
    join = blocking(Plans.join)
    leave = blocking(Plans.leave)
    move = blocking(Plans.move)
    start = blocking(Plans.start)
    fetched = blocking(Plans.fetched)
    finish = blocking(Plans.finish)
    cancel = blocking(Plans.cancel)
    run = blocking(Plans.run)
