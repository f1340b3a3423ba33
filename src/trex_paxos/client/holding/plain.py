"""Keeps a member registered when it has neither a health check nor a grace period.

The member joins again whenever its lease is lost. A registration only ever changes a member that is
attached to one of its own leases. So two programs that use the same id never take the member from
each other: the second one waits. The lease is granted by a separate command, so that the client
knows the lease even if it never learns the outcome of the join.
"""

from __future__ import annotations

import math
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import Final

import anyio
from msgspec.structs import replace

from trex_paxos.client import do, when
from trex_paxos.client.base import BaseClient
from trex_paxos.client.crowd_waits import OverdueLease
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.failure_note import FailureNote, error_text
from trex_paxos.client.holding.options import Options
from trex_paxos.client.holding.pauses import OUTAGE_S_MAX, PAUSE_S_MAX, PAUSE_S_MIN, pause
from trex_paxos.client.leases import EXPIRY_S, HeldLease, LeaseKeeper
from trex_paxos.client.locks import RELEASE_S
from trex_paxos.client.registration import MemberEvent, Registration, call_back
from trex_paxos.core.metadata.commands import Member, MemberJoin, Reason
from trex_paxos.core.metadata.nodes.status import why_taken
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.request_errors import Fenced, OutcomeUnknown, Rejected, TrexError, Unauthorized
from trex_paxos.runtime.aio.own_task import in_own_task

# ruff: noqa: SLF001 - a registration's private parts are for its registrar

REFUSED_S: Final = 2.0
"""Seconds before the next attempt if the cluster has refused the certificate or the member."""
AGAIN_S_MAX: Final = 10.0
"""The longest pause, in seconds, before a failed ``on_joined`` is called again."""


class Registrar:
    """Joins, watches and removes the member of one :class:`Registration`."""

    def __init__(self, client: BaseClient, keeper: LeaseKeeper, options: Options) -> None:
        keeper.check_renewable(options.ttl_ms)
        join, deadline_s = options.join, options.deadline_s
        self.registration: Final = Registration(join.id, _on_event=options.on_event)
        self.has_joined: Final = anyio.Event()
        self._client = client
        self._keeper = keeper
        self._id = join.id
        self._join = join
        """The next join, with the fields that the member had last."""
        self._begins_joining = join.state == "joining"
        self._is_joining = self._begins_joining
        """True if the member was joining when last seen."""
        self._ttl_ms = options.ttl_ms
        self._outlasts_crowd = options.outlasts_crowd
        self._ends_s = None if deadline_s is None else anyio.current_time() + deadline_s
        """The deadline of the first join, if one was given."""
        self._on_joined, self._on_lost = options.on_joined, options.on_lost
        self._leases: list[int] = []
        """The leases of this registration that the member may be on."""

    def _left_s(self) -> float | None:
        return None if self._ends_s is None else self._ends_s - anyio.current_time()

    def _report(self, event: MemberEvent, error: TrexError) -> None:
        self.registration._set(None, error)
        self.registration._report(event, error)

    def end(self, why: str) -> None:
        """Tell the program that the member will not join again. The program's waits then raise
        Fenced with the text ``why``."""
        self.registration._set(None, self.registration.error, why)

    async def run(self) -> None:
        """Keep the member in the cluster until the member is removed. Raises if the first join
        fails."""
        pauses = Doubling(PAUSE_S_MIN, OUTAGE_S_MAX)
        while True:
            try:
                loss, is_final = await self._be_member()
            except TrexError as error:
                is_race = isinstance(error, _Overtaken)
                if not self.has_joined.is_set() and (not is_race or pauses.current >= PAUSE_S_MAX):
                    if not await self._outlasts_crowd(error):
                        raise
                    continue  # the call has already waited for its whole deadline
                if not is_race and type(error) is not type(self.registration.error):
                    self._report("client.member.waiting", error)
                is_refused = not is_race and isinstance(error, Rejected | Unauthorized)
                await pause(REFUSED_S if is_refused else pauses.current)
                pauses.double()
                continue
            pauses.reset()
            if self._keeper.is_closed:
                loss = f"the client was closed while it was keeping member {self._id!r}"
            self.registration.losses += 1
            self._report("client.member.lost", Fenced(loss))
            if is_final:
                self.registration.is_removed = True
                self.end(loss)
            await call_back(self._on_lost, self.registration)
            if is_final:
                return

    async def _be_member(self) -> tuple[str, bool]:
        """Join on a new lease, and wait for the loss. Returns the reason for the loss, and True if
        the loss is final."""
        client = self._client
        own = await self._own_or_none()
        sent_s = clock_s()
        lease = (await client.grant(self._ttl_ms, deadline_s=self._left_s())).slot
        self._leases.append(lease)
        async with self._keeper.keep(lease, self._ttl_ms, sent_s) as held:
            slot = await self._put_on(lease, own)
            self._leases, self._ends_s = [lease], None
            self.registration._note_join(held, slot)
            loss = f"the lease of member {self._id!r} has ended, or was not renewed in time", False
            async with anyio.create_task_group() as group:

                async def watch() -> None:
                    nonlocal loss
                    loss = await self._watch(held, slot) or loss
                    group.cancel_scope.cancel()

                group.start_soon(self._after_join, held)
                group.start_soon(watch)
                self.has_joined.set()
                await held.lost.wait()
                group.cancel_scope.cancel()
        return loss

    async def _after_join(self, held: HeldLease) -> None:
        """Call ``on_joined``. After a failure, call again while the member is joining, since the
        callback is that member's way to get ranges."""
        note = FailureNote(self._client, self._id, held.id)
        pauses = Doubling(PAUSE_S_MAX, AGAIN_S_MAX)
        failure = self.registration.failure = await call_back(self._on_joined, self.registration)
        while failure is not None and self._is_joining:
            await note.write(error_text(failure))
            await pause(pauses.take())
            failure = self.registration.failure = await call_back(
                self._on_joined, self.registration
            )
        await note.clear()

    async def _own_or_none(self) -> Member | None:
        """Wait until the id is free, and return None, or until the member is on a lease of this
        registration, and return the member. Raises Rejected if the first join must not wait any
        longer."""
        client = self._client
        awaited, until_s = None, math.inf
        overdue = OverdueLease(client.driver)
        while True:
            found = await client.member(self._id, deadline_s=self._left_s())
            if found is None or found.lease in self._leases:
                return found
            taken, now_s = _taken(found), anyio.current_time()
            if self.has_joined.is_set():
                pass
            elif not found.lease:
                raise taken
            elif self._ends_s is not None:
                until_s = self._ends_s
            # A new leader gives each lease the full time to live.
            elif awaited != client.driver.connections:
                lease = await client.lease_info(found.lease)
                until_s = now_s + (lease.ttl_ms / 1000 if lease else 0) + EXPIRY_S
            if awaited is None:
                self._report("client.member.waiting", taken)
            awaited, version = client.driver.connections, found.updated_slot
            if (left_s := until_s - anyio.current_time()) > 0:
                version = await client.driver.changed("member", self._id, version, left_s)
            is_same_leader = awaited == client.driver.connections
            if version == found.updated_slot and (self._ends_s or is_same_leader):
                if self._ends_s or not (further_s := await overdue.further_wait_s(found.lease)):
                    raise taken
                until_s = anyio.current_time() + further_s

    async def _put_on(self, lease: int, own: Member | None) -> int:
        """Join on ``lease``, or move the ``own`` member to that lease. Returns the slot of the
        write. Raises ``_Overtaken`` if the member has changed or the lease has ended meanwhile, so
        that the caller tries again."""
        if own is None:
            compare = when.member(self._id, exists=False)
            self._is_joining = self._join.state == "joining"
        else:
            compare = when.member(self._id, lease=own.lease)
            self._remember(own)
        try:
            put = do.update(self._id, lease=lease) if own else replace(self._join, lease=lease)
            done = await self._client.txn(compare=[compare], then=[put], deadline_s=self._left_s())
        except TrexError as error:
            if not isinstance(error, OutcomeUnknown):
                self._leases.remove(lease)  # nothing is on the lease, which will expire
            if not isinstance(error, Rejected):
                raise
            if error.reason == Reason.LEASE_NOT_FOUND:
                raise _Overtaken(
                    error.reason, "the lease ended before the member could join"
                ) from error
            raise Rejected(error.reason, error.detail.removeprefix("then[0]: ")) from None
        if not done.held:
            self._leases.remove(lease)
            raise _Overtaken(Reason.EXISTS, f"other clients keep changing member {self._id!r}")
        return done.slot

    def _remember(self, seen: Member) -> None:
        """Keep the fields of ``seen``, the member as last read, for the next join, so that a member
        that was drained comes back drained. A member that began as joining has to fetch its data
        again."""
        self._is_joining = seen.state == "joining"
        state = "joining" if self._begins_joining and seen.state == "up" else seen.state
        self._join = MemberJoin(
            seen.id, seen.address, seen.zone, seen.weight, state, seen.attributes, seen.tokens
        )

    async def _watch(self, held: HeldLease, version: int) -> tuple[str, bool] | None:
        """Wait until the member, last written in the slot ``version``, is no longer on the lease
        ``held``. Returns the reason, and True if the member was removed and so must not join again.
        Returns None if the lease is lost."""
        client, pauses = self._client, Doubling(PAUSE_S_MAX, OUTAGE_S_MAX)
        while not held.lost.is_set():
            try:
                await client.driver.changed("member", self._id, version, math.inf)
                found = await client.member(self._id)
                if found is not None and found.lease == held.id:
                    self._remember(found)
                    version = found.updated_slot
                    pauses.reset()
                elif await client.lease_info(held.id) is None:
                    self._keeper.lose(held)
                elif found is not None:
                    return f"another client has taken member {self._id!r} off its lease", False
                else:
                    return f"member {self._id!r} was removed, so it does not join again", True
            except TrexError:
                await pause(pauses.take())
        return None

    async def leave(self, deadline_s: float) -> None:
        """Remove the member if it is on a lease of this registration. A join whose outcome is
        unknown is applied before this removal, or never. Without an answer, the lease is left to
        expire."""
        client, ends_s = self._client, anyio.current_time() + deadline_s
        self.registration.error = None
        try:
            for lease in self._leases:
                try:
                    with suppress(Rejected):  # the lease has ended already
                        await client.revoke(lease, deadline_s=ends_s - anyio.current_time())
                except Unauthorized:  # a writer with prefixes may not revoke every lease
                    await client.txn(
                        compare=[when.member(self._id, lease=lease)],
                        then=[do.leave(self._id)],
                        deadline_s=ends_s - anyio.current_time(),
                    )
        except TrexError as error:
            self._report("client.member.not_left", error)
        self._leases = []


class _Overtaken(Rejected):
    """The member or the lease changed between two steps of a join. The join is tried again."""


def _taken(found: Member) -> Rejected:
    return Rejected(Reason.EXISTS, why_taken(found), found.updated_slot)


@in_own_task
async def registered(
    client: BaseClient, keeper: LeaseKeeper, options: Options
) -> AsyncIterator[Registration]:
    """See :meth:`Client.registered`."""
    registrar = Registrar(client, keeper, options)
    ended = f"the block that kept member {registrar.registration.member!r} has ended"
    has_left = False
    try:
        async with anyio.create_task_group() as group:
            group.start_soon(registrar.run)
            await registrar.has_joined.wait()
            yield registrar.registration
            group.cancel_scope.cancel()
        registrar.end(ended)
        await registrar.leave(client.driver.deadline_s)
        has_left = True
    finally:
        if not has_left:
            registrar.end(ended)
            with anyio.CancelScope(shield=True):
                await registrar.leave(RELEASE_S)
