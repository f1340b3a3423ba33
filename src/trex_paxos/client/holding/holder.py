"""Keeps a member registered when it has a health check or a grace period.

The object that does this, the *holder*, runs a loop: it reads the member, writes whatever differs
from the desired state, and waits for a change. Checks and callbacks run in separate tasks, and the
client renews the lease in the background.

The holder treats the lease as lost only when the voters say so, and not merely because they are
unresponsive. While they are not responding, nobody can tell that the member is out of service.
"""

from __future__ import annotations

import math
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import Final

import anyio
from msgspec.structs import replace

from trex_paxos.client import when
from trex_paxos.client.base import BaseClient
from trex_paxos.client.crowd_waits import OverdueLease
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.holding import decisions
from trex_paxos.client.holding.checks import Checker
from trex_paxos.client.holding.decisions import Id, Sighting, Wait, holder_of
from trex_paxos.client.holding.flakiness import Flakiness
from trex_paxos.client.holding.health import STOPPED, Health, Outcome, Result
from trex_paxos.client.holding.old_voters import check_voters
from trex_paxos.client.holding.options import Options
from trex_paxos.client.holding.pauses import OUTAGE_S_MAX, PAUSE_S_MIN, pause
from trex_paxos.client.leases import EXPIRY_S, HeldLease, LeaseKeeper
from trex_paxos.client.locks import RELEASE_S
from trex_paxos.client.registration import Registration, call_back
from trex_paxos.core.metadata.commands import Member, Reason
from trex_paxos.core.metadata.members.conditions import why_down
from trex_paxos.core.metadata.members.marks import Marks
from trex_paxos.core.metadata.nodes.status import why_taken
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.request_errors import Fenced, Rejected, TrexError, Unauthorized
from trex_paxos.runtime.aio.own_task import in_own_task

# ruff: noqa: SLF001 - a registration's private parts are for its holder

RESTART_S: Final = 60.0
"""How much longer a first join waits for an id while the voters are away, as for their restart."""


class Holder:
    """Holds the member of one :class:`Registration`."""

    def __init__(self, client: BaseClient, keeper: LeaseKeeper, options: Options) -> None:
        keeper.check_renewable(options.ttl_ms)
        self.registration: Final = Registration(
            options.join.id, _on_event=options.on_event, _unlist=self.unlist
        )
        self._report = self.registration._report
        self.has_joined: Final = anyio.Event()
        self._client = client
        self._keeper = keeper
        self._options = options
        self._id = options.join.id
        self._grace_ms = math.ceil((options.grace_s or 0) * 1000)
        self._began_s = anyio.current_time()
        self._health = STOPPED if options.checker else Health()
        self._flakiness = Flakiness()
        self._wake = anyio.Event()
        self._lease = 0
        self._holds = False
        """True if the member is known to be held with ``_lease``."""
        self._fields = options.join
        self._marks = Marks(grace_ms=self._grace_ms)
        self._joined_slot = 0
        """These three describe the member as this process has last held it."""
        self._awaited: Wait | None = None
        self._overdue = OverdueLease(client.driver)
        self._losses_told = 0
        """The number of losses after which ``on_lost`` has returned."""
        self._on_joined_scope = anyio.CancelScope()
        self._is_stopping = False
        self._is_unlisted: Final = anyio.Event()
        self._serves_until_s: float | None = None

    @asynccontextmanager
    async def holding(self) -> AsyncIterator[Registration]:
        """Hold the member during the block. Then unlist it, and free its id."""
        try:
            async with anyio.create_task_group() as group:
                group.start_soon(self.run)
                if self._options.wait:
                    await self.has_joined.wait()
                yield self.registration
                await self.unlist()
                group.cancel_scope.cancel()
        finally:
            with anyio.CancelScope(shield=True):
                await self.release()
                if self._options.checker:
                    await self._options.checker.close()

    async def run(self) -> None:
        """Hold the member until it is removed. Raises if an awaited first join fails."""
        async with anyio.create_task_group() as self._tasks:
            if self._options.checker:
                self._tasks.start_soon(self._keep_checking, self._options.checker)
            while not self.registration.is_removed:
                await self._persist(self._hold_on_new_lease)

    # --- checks and callbacks ---------------------------------------------------------------

    async def _keep_checking(self, checker: Checker) -> None:
        while not (self._is_stopping or self.registration.is_removed):
            next_s = anyio.current_time() + self._options.check_interval_s
            has_warned = bool(checker.unclear_type)
            self._note_result(await checker.result())
            if checker.unclear_type and not has_warned:
                self._report(
                    "client.member.check_unclear",
                    f"the check has returned a value of type {checker.unclear_type}. Any truthy "
                    "value counts as a pass, even one that describes a failure. Return True or "
                    "False",
                )
            await anyio.sleep_until(next_s)

    def _note_result(self, result: Result) -> None:
        before = self._health
        self._health = health = before.after(result, self._options.rules, anyio.current_time())
        if (health.down, health.error) != (before.down, before.error):
            self._wake.set()
        if health.report != before.report:
            if health.report:
                self._report("client.member.check_failed", health.report)
            else:
                self._report("client.member.check_passed", "the check passes")
        if result.outcome is Outcome.PASSED:
            self._note_flakiness(self._flakiness.after_pass(before))

    def _note_flakiness(self, flakiness: Flakiness) -> None:
        was_flaky, self._flakiness = self._flakiness.is_flaky, flakiness
        if flakiness.is_flaky and not was_flaky:
            self._report("client.member.check_flaky", flakiness.report)
        elif was_flaky and not flakiness.is_flaky:
            self._report("client.member.check_steady", "the check no longer fails often")

    @property
    def _awaits_on_lost(self) -> bool:
        return self._options.on_lost is not None and self._losses_told < self.registration.losses

    def _count_loss(self, why: str) -> None:
        registration = self.registration
        if self._options.on_lost and not self._awaits_on_lost:
            self._tasks.start_soon(self._tell_losses)
        registration.losses += 1
        registration._set(registration._held, registration.error)
        self._report("client.member.lost", why)

    async def _tell_losses(self) -> None:
        """Call ``on_lost`` until it returns: a cache that was not cleared must not come up."""
        while self._awaits_on_lost:
            losses = self.registration.losses
            failure = await call_back(self._options.on_lost, self.registration)
            if failure is None or self.registration.is_removed:
                self._losses_told = losses
            else:
                await pause(OUTAGE_S_MAX)
        self._wake.set()

    async def _tell_join(self, scope: anyio.CancelScope) -> None:
        with scope:
            self.registration.failure = await call_back(self._options.on_joined, self.registration)

    def _let_go(self, why: str, *, is_removed: bool = False) -> None:
        """Note that this process does not hold the member."""
        if self._holds:
            self._holds = False
            self._on_joined_scope.cancel()
            if self._keeper.is_closed:
                why = f"the client was closed while it was keeping member {self._id!r}"
            self.registration.is_removed = is_removed
            self.registration._set(None, Fenced(why), why if is_removed else "")
            self._count_loss(why)

    # --- holding ----------------------------------------------------------------------------

    @property
    def _is_awaited(self) -> bool:
        return self._options.wait and not self.has_joined.is_set()

    def _left_s(self) -> float | None:
        """The rest of the first join's deadline, if there is one."""
        if self._options.deadline_s is None or not self._is_awaited:
            return None
        return self._began_s + self._options.deadline_s - anyio.current_time()

    def _outlasts_outage(self) -> bool:
        """True if an awaited first join goes on although the voters do not answer."""
        if self._awaited is None or self._options.deadline_s is not None:
            return False
        return anyio.current_time() < self._awaited.ends_s + RESTART_S

    def _note_obstacle(self, error: TrexError) -> None:
        if type(error) is not type(self.registration.error):
            self.registration._set(self.registration._held, error)
            self._report("client.member.waiting", error)

    async def _persist(self, attempt: Callable[[], Awaitable[None]]) -> None:
        """Repeat ``attempt`` until it raises no error of the cluster."""
        pauses = Doubling(PAUSE_S_MIN, OUTAGE_S_MAX)
        while True:
            try:
                return await attempt()
            except TrexError as error:
                is_refused = isinstance(error, Rejected | Unauthorized)
                is_last = self._is_awaited and (is_refused or not self._outlasts_outage())
                if is_last and not await self._options.outlasts_crowd(error):
                    raise
                if is_refused or not self._holds:
                    self._note_obstacle(error)
                await pause(OUTAGE_S_MAX if is_refused else pauses.current)
                pauses.double()

    async def _next_lease(self) -> tuple[int, float]:
        """A lease, and the moment from which its time counts."""
        sent_s = clock_s()
        granted = await self._client.grant(self._options.ttl_ms, deadline_s=self._left_s())
        return granted.slot, sent_s

    async def _hold_on_new_lease(self) -> None:
        ttl_ms = self._options.ttl_ms
        self._lease, sent_s = await self._next_lease()
        async with self._keeper.keep(self._lease, ttl_ms, sent_s, on_revival=lambda: None) as held:
            while not (held.lost.is_set() or self.registration.is_removed):
                await self._persist(partial(self._step, held))
        self._let_go(f"the lease of member {self._id!r} has ended")

    async def _step(self, held: HeldLease) -> None:
        """Read the member, and make one write, or wait for a reason to read again."""
        # Otherwise a read that keeps failing, as on a closed client, would hide the loss.
        if held.lost.is_set():
            return
        self._wake = anyio.Event()
        found = await self._client.member(self._id, deadline_s=self._left_s())
        named = holder_of(found) if found else 0
        # Asked after the read: what was done to the member was done while the lease lived.
        if held.lost.is_set() or (named != held.id and not await self._ttl_s(held.id)):
            self._keeper.lose(held)
            return
        if found and named == held.id and not self._holds:
            self._note_join(held, found.updated_slot, found.joined_slot)  # the answer was lost
        if self._holds and (found is None or found.joined_slot != self._joined_slot):
            why = f"member {self._id!r} was removed, so it does not join again"
            self._let_go(why, is_removed=True)
            return
        if found and named != held.id and await self._wait_if_taken(held, found):
            return
        if self._holds:
            may_write = True
        elif self._is_stopping:  # only to turn its silent member into a stopped one
            may_write = found is not None and found.joined_slot == self._joined_slot
        else:
            may_write = not self._awaits_on_lost
        if not (may_write and await self._write(held, found)):
            if self._is_stopping:
                self._is_unlisted.set()
            await self._wait(held, found)

    async def _ttl_s(self, lease: int) -> float:
        """The time to live of ``lease``; 0 if the lease has ended."""
        found = await self._client.lease_info(lease, deadline_s=self._left_s()) if lease else None
        return found.ttl_ms / 1000 if found else 0

    async def _wait_for(self, found: Member) -> Wait | None:
        """The wait for the id after a read of ``found``; None if there is nothing to wait for."""
        asked_s = anyio.current_time()
        other = holder_of(found)
        ttl_s = await self._ttl_s(other)
        if not ttl_s and self._awaited:
            # A tool may have written an outdated copy of the marks over those of a living holder.
            named_before = self._awaited.seen.lease
            if ttl_s := await self._ttl_s(named_before):
                other = named_before
        if not ttl_s and (self._holds or decisions.can_be_taken_over(found)):
            return None
        is_own_unmarked = not other and found.joined_slot == self._joined_slot
        seen = Sighting(other, is_own_unmarked, self._client.driver.connections)
        patience_s = self._options.ttl_ms / 1000 if is_own_unmarked else ttl_s + EXPIRY_S
        ends_s = anyio.current_time() + patience_s
        return decisions.wait_after(self._awaited, seen, asked_s=asked_s, ends_s=ends_s)

    async def _wait_if_taken(self, held: HeldLease, found: Member) -> bool:
        """Return False if this process may write ``found``. Otherwise wait a while, and return
        True. Raises Rejected if the first join must not wait any longer."""
        wait = await self._wait_for(found)
        if wait is None or wait.state is Id.FREE:
            return False
        self._awaited, other = wait, wait.seen.lease
        self._let_go(f"another client has taken member {self._id!r}")
        taken = Rejected(Reason.EXISTS, why_taken(replace(found, lease=other)), found.updated_slot)
        self._note_obstacle(taken)
        given_s = self._left_s()
        if given_s is not None:
            left_s = given_s
        elif wait.state is not Id.IN_USE:
            left_s = wait.ends_s - anyio.current_time()
        elif self._is_awaited:
            if not other or not (left_s := await self._overdue.further_wait_s(other)):
                raise taken
            self._awaited = Wait(Id.EXPIRING, wait.seen, anyio.current_time() + left_s)
        else:
            left_s = math.inf
        with anyio.move_on_after(left_s) as patience:
            # An old leader ends a lease without a write of the member.
            await self._wait(held, found, other_lease=other)
        if patience.cancelled_caught and given_s is not None:
            raise taken
        return True

    async def _wait(self, held: HeldLease, found: Member | None, other_lease: int = 0) -> None:
        """Wait until ``found``, a lease or the health of this process has changed."""
        changed = partial(self._client.driver.changed, deadline_s=math.inf)

        async def end_after(wait: Callable[[], Awaitable[object]]) -> None:
            try:
                await wait()
            except TrexError:
                await pause(OUTAGE_S_MAX)  # the next read reports a lasting error
            waits.cancel_scope.cancel()

        async with anyio.create_task_group() as waits:
            version = found.updated_slot if found else 0
            waits.start_soon(end_after, partial(changed, "member", self._id, version))
            waits.start_soon(end_after, self._wake.wait)
            waits.start_soon(end_after, held.lost.wait)
            if other_lease:
                lease_ends = partial(changed, "lease", str(other_lease), other_lease)
                waits.start_soon(end_after, lease_ends)

    def _marks_to_keep(self, found: Member | None) -> Marks:
        if found is None:
            # A kept member is not removed while it is drained. Any other ends with its lease.
            return Marks(grace_ms=0, set_state="" if self._grace_ms else self._marks.set_state)
        remembered = self._marks if self._holds else None
        serves = self._health.down is None and not self._is_stopping
        return decisions.marks_to_keep(found, remembered, self._lease, serves=serves)

    def _keep_fields_of(self, found: Member) -> None:
        """An operator's changes outlast a lost lease. The checked address never changes."""
        if self._holds or found.address == self._fields.address:
            self._fields = replace(decisions.fields_of(found), address=self._fields.address)

    async def _write(self, held: HeldLease, found: Member | None) -> bool:
        """Make ``found`` what it should be. Returns False at once if it is that already."""
        if found is None and self._grace_ms and not self.has_joined.is_set():
            await check_voters(self._client.driver, self._id, self._left_s())
        marks = replace(self._marks_to_keep(found), strict=self._options.rules.is_strict)
        if self._holds:
            self._note_marks(marks)
        if found and found.joined_slot == self._joined_slot:
            self._keep_fields_of(found)
        health = STOPPED if self._is_stopping else self._health
        if health.down is None and self._awaits_on_lost:
            health = Health(marks.down or "stopped", marks.error)
        marks = replace(marks, grace_ms=self._grace_ms, lease=held.id if self._grace_ms else 0)
        marks = decisions.with_health(marks, health, _time_ms())
        write = decisions.write_for(found, self._fields, marks, held.id)
        if write is None:
            self.registration.error = None
            return False
        compare = decisions.comparisons(self._id, found, held.id)
        try:
            done = await self._client.txn(compare=compare, then=[write], deadline_s=self._left_s())
        except Rejected as error:
            if self._holds and found and found.state == "up" and marks.down:
                # The marks do not fit. When the lease has ended, the leader takes the member down.
                self._keeper.lose(held)
            raise Rejected(error.reason, error.detail.removeprefix("then[0]: ")) from None
        if done.held:
            if found and not self.has_joined.is_set():
                self._warn_of_take_over(found, marks)
            if not self._holds:
                self._note_join(held, done.slot, found.joined_slot if found else done.slot)
            self._note_marks(marks)
        elif not await self._ttl_s(held.id):
            self._keeper.lose(held)
        return True

    def _warn_of_take_over(self, found: Member, marks: Marks) -> None:
        if surprises := list(decisions.surprises(found, self._fields, marks)):
            self._report("client.member.taken_over", ". Also, ".join(surprises))

    def _note_join(self, held: HeldLease, slot: int, joined_slot: int) -> None:
        self._holds, self._joined_slot, self._awaited = True, joined_slot, None
        self._marks = replace(self._marks, down="stopped")  # to begin down is no further loss
        self.registration._note_join(held, slot)
        self._on_joined_scope = anyio.CancelScope()
        self._tasks.start_soon(self._tell_join, self._on_joined_scope)
        self.has_joined.set()

    def _note_marks(self, marks: Marks) -> None:
        was_up, self._marks = self._marks.state == "up", marks
        if was_up and marks.state != "up" and not self._is_stopping:
            self._count_loss(f"member {self._id!r} is {marks.set_state or why_down(marks)}")

    # --- stopping ---------------------------------------------------------------------------

    async def unlist(self) -> None:
        """See :meth:`Registration.unlist`."""
        if self.registration.is_removed:
            return
        if self._serves_until_s is None:
            self._is_stopping = True
            self._wake.set()
            with anyio.move_on_after(RELEASE_S):
                await self._is_unlisted.wait()
            self._serves_until_s = anyio.current_time() + self._options.linger_s
        await anyio.sleep_until(self._serves_until_s)

    async def release(self) -> None:
        """Free the id, after :meth:`run` has ended. Without an answer, the lease expires."""
        client, self._is_stopping = self._client, True
        ends_s = anyio.current_time() + self._patience_s()
        self.registration._set(None, None, f"the block that kept member {self._id!r} has ended")
        if not self._lease:
            return
        try:
            while not await self._try_release(ends_s):
                await pause(PAUSE_S_MIN)
            with suppress(Rejected, Unauthorized):  # the lease has ended, or holds others' keys
                await client.revoke(self._lease, deadline_s=ends_s - anyio.current_time())
        except TrexError as error:
            self.registration.error = error
            self._report("client.member.not_left", error)

    def _patience_s(self) -> float:
        """For how long a release waits: slow voters get time, but not beyond the lease's end."""
        held, deadline_s = self.registration._held, self._client.driver.deadline_s
        if self._is_unlisted.is_set():
            return deadline_s
        if held is None or self._serves_until_s is None:  # or the block was cancelled
            return RELEASE_S
        return max(RELEASE_S, min(deadline_s, held.sure_until_s - clock_s()))

    async def _try_release(self, ends_s: float) -> bool:
        """Returns False if another write of the member came between."""
        found = await self._client.member(self._id, deadline_s=ends_s - anyio.current_time())
        if found is None or holder_of(found) != self._lease:
            return True
        done = await self._client.txn(
            compare=[when.member(self._id, slot=found.updated_slot)],
            then=[decisions.release_of(found, self._marks_to_keep(found), _time_ms())],
            deadline_s=ends_s - anyio.current_time(),
        )
        return done.held


def _time_ms() -> int:
    return round(time.time() * 1000)


@in_own_task
async def registered(
    client: BaseClient, keeper: LeaseKeeper, options: Options
) -> AsyncIterator[Registration]:
    """See :meth:`Client.registered`."""
    async with Holder(client, keeper, options).holding() as registration:
        yield registration
