"""The client's methods for *plans*, which change a ring in steps so that data can be copied before
its owners change.

Each step is one transaction, and is safe to repeat. It reads the ring and the plans, computes what
to write (``hand_run``), and writes only if nothing that it depends on has changed in the meantime.
Otherwise, it reads again. So any client may run a step, and several may do so at the same time.

If the ring's members are storage nodes of the data store add-on, the calls are passed to
``node_plans`` instead.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from types import NoneType
from typing import TYPE_CHECKING, Final

import anyio
import msgspec

from trex_paxos.add_ons import AddOnModule
from trex_paxos.client import do, when
from trex_paxos.client.base import BaseClient
from trex_paxos.client.plans import may_stop
from trex_paxos.client.plans.hand_run import (
    Edit,
    InTheWayError,
    NotYetError,
    accepting_loss,
    cancelled,
    finished,
    no_source_text,
    prepared,
    started,
)
from trex_paxos.client.plans.view import RingView, look, look_at_ring, read_plans, refused
from trex_paxos.client.rings import Rings
from trex_paxos.client.threaded import Threaded, blocking
from trex_paxos.client.wait_applied import wait_applied
from trex_paxos.core.levels import STAMPS_LEVEL
from trex_paxos.core.metadata.commands import TOKENS_MAX, MemberUpdate, Txn
from trex_paxos.core.metadata.nodes.asked_settings import settings_id
from trex_paxos.core.metadata.nodes.steps import LEAVES_MAX, cancellation
from trex_paxos.core.metadata.nodes.view import named
from trex_paxos.core.metadata.plans import Plan, fetched_key
from trex_paxos.core.metadata.rings.specs import SETTINGS, key_of, ring_name_of
from trex_paxos.core.request_errors import Behind, NoQuorum, OutcomeUnknown, Rejected

if TYPE_CHECKING:
    from trex_paxos.node.client import holds, node_plans
else:
    holds = AddOnModule("node.client.holds")
    node_plans = AddOnModule("node.client.node_plans")

LOOK_S: Final = 2.0
"""While a plan waits for members, the client checks for other changes at this interval."""
WRITE_S_MIN: Final = 0.5
"""Minimum time for the read and the write of an attempt that began before the deadline."""


class Plans:
    """The plans of the ring: step-by-step changes, so that data can move before the data's owners
    change. Get an instance from :attr:`Client.plans`. A plan changes the ring that the id of the
    plan's member belongs to.

    Each step returns the plan, whose ``slot`` is the slot of the step. A step that is already done
    is not repeated. A step that is not possible yet raises Rejected, with what has to come first.

    The nodes of a data store (:func:`trex_paxos.open_node`) join, copy and take all steps by
    themselves. In their ring a client only asks for :meth:`leave`, :meth:`move`, :meth:`replace` or
    :meth:`set`. Such a plan waits for its turn without a deadline, and :meth:`run` waits until the
    plan ends.
    """

    def __init__(self, client: BaseClient) -> None:
        self._client = client

    async def list(
        self, *, ring: str | None = None, deadline_s: float | None = None
    ) -> tuple[Plan, ...]:
        """The plans of all rings, or of one ring ("": the default ring), sorted by member."""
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
        """Prepare a plan that gives ``member`` ranges. If there is no such member, the member is
        added in the state joining, with the given fields. ``wait_s`` is how long to wait for
        conflicting plans to end, before Rejected is raised."""
        given = do.update(
            member, address=address, zone=zone, weight=weight, attributes=attributes, tokens=tokens
        )
        asked = Plan("join", "prepared", (), lease=lease, member=member)
        return await self._prepare(asked, given, wait_s, deadline_s)

    async def leave(
        self,
        member: str,
        *others: str,
        wait_s: float = 0.0,
        accept_loss: bool = False,
        deadline_s: float | None = None,
    ) -> Plan:
        """Prepare a plan that removes ``member``. The member keeps its ranges until the plan is
        finished. With ``accept_loss`` the plan does not wait for ranges that no owner can supply.

        In a ring of nodes, ``others`` leave by the same plan, so their data moves only once. That
        needs feature level 8."""
        asked = Plan("leave", "prepared", (), member=member, accepts_loss=accept_loss)
        if others and len(names := sorted({member, *others})) > 1:
            if len(names) > LEAVES_MAX:
                raise Rejected("quota", f"At most {LEAVES_MAX} nodes can leave in one plan")
            await self._need_level("A plan for several nodes", deadline_s)
            asked = msgspec.structs.replace(asked, member=names[0], others=tuple(names[1:]))
        return await self._prepare(asked, None, wait_s, deadline_s)

    async def set(
        self,
        *,
        ring: str = "",
        replicas: int | None = None,
        spread: str | None = None,
        tokens_per_weight: int | None = None,
        deadline_s: float | None = None,
    ) -> Plan | None:
        """Prepare a plan that changes the settings of a ring of nodes. Returns None if the ring has
        these settings already. Give the plan's ``member`` to :meth:`run` or :meth:`cancel`. With
        other ``tokens_per_weight``, nodes that have explicit tokens get derived ones.

        This call needs feature level 8, and the right to write the ring's settings."""
        parts = zip(SETTINGS, (replicas, spread, tokens_per_weight), strict=True)
        given = {part: value for part, value in parts if value is not None}
        if not given:
            raise Rejected(
                "invalid", "Specify a setting to change: replicas, spread or tokens per weight"
            )
        if any(type(each) not in (int, NoneType) for each in (replicas, tokens_per_weight)):
            raise TypeError("replicas and tokens_per_weight must be int")
        await self._need_level("A plan of settings", deadline_s)
        first = await look_at_ring(self._client, ring, deadline_s)
        member = settings_id(first.specs, ring)
        elsewhere = 0
        if (tokens_per_weight or 0) > first.ring.settings.tokens_per_weight:
            elsewhere = await self._tokens_outside(ring, deadline_s)

        def decide(view: RingView) -> Plan | Edit:
            settings = msgspec.structs.replace(view.ring.settings, **given)
            asked = Plan("settings", "prepared", (), member=member, settings=settings)
            if settings == view.ring.settings and member not in view.plans:
                return asked
            if not view.has_nodes:
                raise refused(
                    "This ring has no nodes of a store, so no plan can move its data. While it "
                    f"has no data, use `trex config put {key_of(ring, next(iter(given)))} VALUE`"
                )
            decided = node_plans.requested_settings(view.nodes, settings)
            own = settings.tokens_per_weight * sum(each.weight for each in view.nodes.nodes)
            if elsewhere and own + elsewhere > TOKENS_MAX:
                raise Rejected(
                    "quota",
                    f"The rings would have more than {TOKENS_MAX} tokens in total. Use fewer",
                )
            return _shown(view, asked, decided)

        plan = await self._step(member, decide, deadline_s)
        return plan if plan.slot else None

    async def replace(
        self, member: str, by: str, *, accept_loss: bool = False, deadline_s: float | None = None
    ) -> Plan:
        """Prepare a plan in which the new node ``by`` takes the place of the node ``member``. Start
        that node afterwards. If the new node has the disk of ``member``, the change is only a
        renaming, and nothing moves. ``accept_loss`` is as for :meth:`leave`."""
        asked = Plan("replace", "prepared", (), member=member, successor=by)

        def decide(view: RingView) -> Plan | Edit:
            if not view.has_nodes:
                raise refused(
                    f"{member} is not a node of a store. Use `trex ring join` and `leave`"
                )
            if by == member:
                raise refused(
                    f"Start {member} without its data instead: it copies its ranges again"
                )
            if not by or ring_name_of(view.specs, by) != view.name:
                raise Rejected(
                    "invalid", f"{by!r} is not a valid member id in the same ring as {member}"
                )
            if by in view.members and view.members[by].state == "down":
                raise refused(f"{by} is down. Choose a new node, or use `trex ring leave {member}`")
            return _prepared(view, msgspec.structs.replace(asked, accepts_loss=accept_loss))

        return await self._step(member, decide, deadline_s)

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
        """Prepare a plan that changes the weight, zone or tokens of ``member``. The values are
        given as for :meth:`Client.update`."""
        if weight is None and zone is None and tokens is None:
            raise Rejected("invalid", f"Specify a new weight, zone or tokens for {member}")
        asked = Plan("move", "prepared", (), weight, zone, tokens, member=member)
        return await self._prepare(asked, None, wait_s, deadline_s)

    async def start(self, plan: Plan | str, *, deadline_s: float | None = None) -> Plan:
        """Start the plan: the members that gain ranges now fetch them. First wait until all writers
        have applied the slot of ``plan``, so that no write is missed. Given the id of a member,
        this method uses that member's current plan."""
        member = plan if isinstance(plan, str) else plan.member
        return await self._step(
            member, lambda view: started(_by_hand(view, member), plan), deadline_s
        )

    async def fetched(
        self, plan: Plan | str, *members: str, deadline_s: float | None = None
    ) -> bool:
        """Report that ``members`` (by default, all that gain ranges) have fetched the ranges that
        ``plan`` moves to them. Given the id of a member, this method uses that member's current
        plan. Returns False if the plan has changed or ended meanwhile, which makes the report
        obsolete."""
        given_s = self._client.driver.deadline_s if deadline_s is None else deadline_s
        ends = anyio.current_time() + given_s
        if isinstance(plan, str):
            plan = (await look(self._client, plan, deadline_s)).plan(plan)
        if plan.of_nodes:
            raise node_plans.by_themselves(plan.member)
        if plan.step != "started":
            raise refused(
                f"The plan for {plan.member} is not started, so no member is fetching ranges yet"
            )
        if others := [each for each in members if each not in plan.gainers]:
            raise refused(f"{others[0]} gains no ranges in the plan for {plan.member}")
        keys = [fetched_key(plan, each) for each in members or plan.gainers]
        result = await self._client.txn(
            compare=[when.config(plan.key, slot=plan.slot)],
            then=[do.put(key, "", lease=plan.lease) for key in keys],
            deadline_s=ends - anyio.current_time(),
        )
        return result.held

    async def finish(self, member: str, *, deadline_s: float | None = None) -> Plan:
        """Finish the plan for ``member``, which changes the ring, and return the plan. Raises
        Rejected if an earlier step is missing. Members that lose ranges may delete them once all
        readers have applied the slot of this step."""
        level = (await self._client.driver.find_leader(deadline_s)).level

        def decide(view: RingView) -> Edit:
            return finished(msgspec.structs.replace(_by_hand(view, member), level=level), member)

        return await self._step(member, decide, deadline_s)

    async def cancel(self, member: str, *, deadline_s: float | None = None) -> Plan:
        """Cancel the plan for ``member``, and return the plan. The ring is unchanged. If the plan
        added the member, the member is removed."""
        return await self._step(member, lambda view: _cancelled(view, member), deadline_s)

    async def accept_loss(
        self, *members: str, ring: str = "", deadline_s: float | None = None
    ) -> tuple[str, ...]:
        """Let the plans and recoveries of ``members`` go on, although some ranges have no source to
        copy from. Data that only the missing members had is lost. Without ``members``, this applies
        to all members of ``ring`` that wait for a source now. Returns the members that were
        waiting."""
        accepted: dict[str, None] = {}
        view: RingView | None = None
        while True:
            if members:
                view = await look(self._client, members[0], deadline_s, view)
            else:
                view = await look_at_ring(self._client, ring, deadline_s, view)
            consent = _consent(view, members)
            # A transaction covers only one plan, hence the loop. A member that is stuck again after
            # its consent ends it, or one that no consent helps would keep this call going for ever.
            if consent is None or not accepted.keys().isdisjoint(consent[0]):
                return tuple(accepted)
            txn = consent[1]
            sent = await self._client.txn(compare=txn.compare, then=txn.then, deadline_s=deadline_s)
            if sent.held:
                accepted |= dict.fromkeys(consent[0])

    async def why_not_stop(self, *members: str, deadline_s: float | None = None) -> str:
        """Why the ``members`` of one ring must not be stopped now; "" if every key that they own
        can still be written without them. The call writes a key, to see that the other nodes are
        running."""
        if not members:
            raise Rejected("invalid", "Name the members that you want to stop")
        return await may_stop.why_not_stop(self._client, members, deadline_s)

    async def hold_out(
        self,
        node: str,
        *,
        why: str = "",
        waits: Callable[[str], None] | None = None,
        deadline_s: float | None = None,
    ) -> None:
        """Take ``node`` out of the writes and reads until :meth:`let_in`, also across restarts, and
        wait until the node is down. The node keeps its ranges. ``trex ring`` shows ``why``.
        ``waits`` is as for :meth:`run`.

        At the deadline (None: no deadline) this method raises :class:`Behind`, and the hold stays.
        Raises Rejected with the reason refused (writes need the node, or the node was let in
        meanwhile), not_found, or level below feature level 8."""
        if not isinstance(why, str):
            raise TypeError(f"why must be str, not {why!r:.100}")
        ends = anyio.current_time() + (float("inf") if deadline_s is None else deadline_s)
        await holds.hold_out(self._client, node, why, _without_repeats(waits), ends)

    async def let_in(self, node: str, *, deadline_s: float | None = None) -> bool:
        """Undo :meth:`hold_out`, or end the pause of a ``node`` that was reported as faulty. A
        running node begins to recover at once; this method does not wait for that. Returns False if
        the node was neither held out nor reported. Raises Rejected with the reason not_found, or
        level below feature level 8."""
        return await holds.let_in(self._client, node, deadline_s)

    async def run(
        self,
        member: str,
        *,
        where: Mapping[str, object] | None = None,
        waits: Callable[[str], None] | None = None,
        deadline_s: float | None = None,
    ) -> Plan:
        """Run the remaining steps of the plan for ``member``, and return the finished plan. Between
        steps, wait until the members of the plan's ring that match ``where`` have applied each step
        (see :meth:`Client.wait_applied`), and until all members that gain ranges have fetched them.
        ``waits`` is called with a message that names the members being waited for.

        After an interruption, any client can call this method again to continue. At the deadline
        (None: no deadline) the method raises :class:`Behind`, and the plan stays at the step that
        it has reached.
        """
        ends = anyio.current_time() + (float("inf") if deadline_s is None else deadline_s)

        report = _without_repeats(waits)

        async def applied(plan: Plan) -> Plan:
            left_s = ends - anyio.current_time()
            await wait_applied(
                self._client, plan.slot, where, deadline_s=left_s, waits=report, ring=plan.ring
            )
            return plan

        view = await look(self._client, member)
        if view.has_nodes:
            return await node_plans.run(self._client, view, member, report, ends)
        plan = view.plan(member)
        while True:
            try:
                plan = await self._step(member, functools.partial(_prepared, asked=plan))
                if plan.step == "prepared":
                    await applied(plan)
                    plan = await self.start(plan)
                view = await look(self._client, member, before=view)
                missing = view.waits_for(view.plan(member))
                down = () if plan.accepts_loss else view.without_source(plan)
                if not missing and not down:
                    return await applied(await self.finish(member))
            except NotYetError:
                continue
            except NoQuorum, OutcomeUnknown:  # a leader died; what was done is not done twice
                if anyio.current_time() >= ends:
                    raise
                continue
            except Rejected as error:
                view = await look(self._client, member)
                if error.reason != "not_found" or not view.is_done(plan):
                    raise
                if plan.lease and await self._client.lease_info(plan.lease) is None:
                    raise refused(
                        f"The lease of {member} has ended, which also ended the plan: {member} has "
                        "left immediately. Check that its ranges have enough copies"
                    ) from error
                # Other clients finished the plan.
                return await applied(msgspec.structs.replace(plan, slot=view.slot))
            left_s = ends - anyio.current_time()
            if down:
                report(why := no_source_text(member, down))
                if left_s <= 0:
                    raise Behind(why, down)
                await anyio.sleep(min(left_s, LOOK_S))
                continue
            report(f"Waiting for {named(missing)} to fetch ranges")
            if left_s <= 0:
                raise Behind(
                    f"In the plan for {member}, these members still have to fetch ranges: "
                    f"{named(missing)}",
                    missing,
                )
            key = fetched_key(plan, missing[0])
            with suppress(NoQuorum):
                await self._client.wait_changed(key, 0, deadline_s=min(left_s, LOOK_S))

    # --- internals --------------------------------------------------------------------------

    async def _need_level(self, what: str, deadline_s: float | None) -> None:
        level = (await self._client.driver.find_leader(deadline_s)).level
        if level < STAMPS_LEVEL:
            raise Rejected(
                "level",
                f"{what} needs feature level {STAMPS_LEVEL}, because older versions cannot read "
                f"it. The cluster is at {level}. Raise it with `trex upgrade raise`",
            )

    async def _tokens_outside(self, ring: str, deadline_s: float | None) -> int:
        """How many ring tokens the other rings have, as far as this client may read them."""
        count = 0
        for info in await Rings(self._client).list(deadline_s=deadline_s):
            if info.name != ring:
                for each in await self._client.members(ring=info.name, deadline_s=deadline_s):
                    count += len(each.tokens or ()) or each.weight * info.tokens_per_weight
        return count

    async def _prepare(
        self, asked: Plan, given: MemberUpdate | None, wait_s: float, deadline_s: float | None
    ) -> Plan:
        ends = anyio.current_time() + wait_s
        while True:
            try:
                return await self._step(
                    asked.member, lambda view: _prepared(view, asked, given), deadline_s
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
        """Take one step of the plan for ``member``, and return the plan. ``decide`` computes the
        step's transaction from the ring and its plans, or returns the plan if the step is already
        done. After a conflict, the ring is read again. Raises Rejected if conflicts last until the
        deadline, or if ``decide`` repeats a rejection."""
        given_s = self._client.driver.deadline_s if deadline_s is None else deadline_s
        ends = anyio.current_time() + given_s
        last_error: Rejected | None = None
        view: RingView | None = None
        while True:
            left_s = ends - anyio.current_time()
            if view is not None and left_s <= 0:
                raise last_error or refused(
                    f"Members or plans kept changing for {given_s:g} s. Nothing was written. Try "
                    "again with a longer deadline"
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


def _by_hand(view: RingView, member: str) -> RingView:
    """Return ``view`` if clients take the steps of the ring's plans. Raises Rejected for a ring of
    a data store's nodes, which take the steps themselves."""
    if view.has_nodes:
        raise node_plans.by_themselves(member)
    return view


def _prepared(view: RingView, asked: Plan, given: MemberUpdate | None = None) -> Plan | Edit:
    """The transaction that records the new plan ``asked``, or the plan itself if it is recorded
    already. Works both for a ring of a data store's nodes and for a ring whose plans clients run.
    ``given`` has the fields of a joining member. Raises Rejected if the plan is not possible.
    """
    if asked.others and not view.has_nodes and asked.member in view.members:
        raise refused("Only the nodes of a store can leave together. Pass one member at a time")
    if not view.has_nodes or asked.change == "join":
        return prepared(_by_hand(view, asked.member), asked, given)
    return _shown(view, asked, node_plans.requested(view.nodes, asked))


def _shown(view: RingView, asked: Plan, decided: Plan | Txn) -> Plan | Edit:
    """Add the ranges that would move to a plan for a data store's nodes. ``decided`` is the
    existing plan, or the transaction that queues ``asked``. Returns the plan, in the second case
    with the transaction's comparisons and writes."""
    if isinstance(decided, Plan):
        return view.with_moves(decided)
    plan = msgspec.structs.replace(asked, of_nodes=True, ring=view.name)
    nodes = msgspec.structs.replace(view.nodes, plans=(plan,))
    shown = msgspec.structs.replace(view, nodes=nodes).with_moves(plan)
    return shown, list(decided.compare), list(decided.then)


def _cancelled(view: RingView, member: str) -> Edit:
    row = view.members.get(member)
    if row is not None and row.node and row.state == "joining":
        raise refused(
            f"If you cancelled this plan, {member} would immediately request another one. Stop "
            "its program instead"
        )
    plan = view.plan(member)
    if not plan.of_nodes:
        return cancelled(view, member)
    txn = cancellation(plan)
    return plan, list(txn.compare), list(txn.then)


def _consent(view: RingView, members: Collection[str]) -> tuple[tuple[str, ...], Txn] | None:
    """The members whose change is stuck because some ranges cannot be copied from anywhere, and the
    transaction that lets them go on without that data. Only ``members`` are considered (empty:
    all). None if none is stuck."""
    if view.has_nodes:
        return node_plans.consent(view.nodes, members)
    for plan in view.plans.values():
        is_meant = not members or plan.member in members
        if is_meant and not plan.accepts_loss and view.without_source(plan):
            return (plan.member,), accepting_loss(plan)
    return None


# --- programs with threads ---------------------------------------------------------------------


class BlockingPlans:
    """As :class:`Plans`, for threaded programs. Get an instance from
    :attr:`BlockingClient.plans`."""

    def __init__(self, client: Threaded[BaseClient]) -> None:
        self.client: Final = client

    def _target(self) -> tuple[Threaded[BaseClient], Plans]:
        return self.client, Plans(self.client.client)

    list = blocking(Plans.list)
    waits_for = blocking(Plans.waits_for)
    join = blocking(Plans.join)
    leave = blocking(Plans.leave)
    move = blocking(Plans.move)
    set = blocking(Plans.set)
    replace = blocking(Plans.replace)
    start = blocking(Plans.start)
    fetched = blocking(Plans.fetched)
    finish = blocking(Plans.finish)
    cancel = blocking(Plans.cancel)
    accept_loss = blocking(Plans.accept_loss)
    why_not_stop = blocking(Plans.why_not_stop)
    hold_out = blocking(Plans.hold_out)
    let_in = blocking(Plans.let_in)
    run = blocking(Plans.run)


def _without_repeats(waits: Callable[[str], None] | None) -> Callable[[str], None]:
    """A function that passes a message to ``waits``, unless the message repeats the previous
    one."""
    reported = ""

    def report(what: str) -> None:
        nonlocal reported
        if what != reported and waits is not None:
            waits(what)
        reported = what

    return report
