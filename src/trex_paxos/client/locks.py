"""Locks, read and write locks, semaphores and elections.

A client requests a lock, or enters an election, by making a *claim*. Each claim is attached to a
separate lease. The voters grant the claims on a name in order of arrival, and the slot of the grant
is the fencing token. A claim is removed with its lease, so nothing is left behind by a client that
died, gave up, or never learned whether its claim arrived. A waiting client sends only lease
renewals.

The block that holds the lock is cancelled as soon as the client can no longer be sure that it holds
it. The lease is then no longer renewed, but is revoked only after the block has ended. A paused
process notices a loss late, and the lease can expire before the block ends, so the protected
resource should check the fencing token: see :class:`TokenGuard`.
"""

from __future__ import annotations

import os
import socket
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager
from typing import Final

import anyio

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.driver.driver import grant_held_by
from trex_paxos.client.leases import HeldLease, LeaseKeeper
from trex_paxos.client.lost_event import LostEvent
from trex_paxos.core.metadata.commands import LEASE_TTL_MS_MAX, Claimed, ClaimEnd, ClaimPut, Reason
from trex_paxos.core.request_errors import (
    Fenced,
    NotGranted,
    OutcomeUnknown,
    Rejected,
    TrexError,
    Unauthorized,
    Unavailable,
    permanent,
)
from trex_paxos.runtime.aio.own_task import in_own_task, stop_block

TTL_MS: Final = 10_000
"""Default time from the death of a holder until the lock is free again, in milliseconds."""
RELEASE_S: Final = 1.0
"""Deadline, in seconds, of the release after a cancelled block. After the deadline, the lease is
left to expire."""


class HeldClaim:
    """A lock that this client holds, or an election that it has won.

    You get one by entering the block of :meth:`Client.lock`, :meth:`Client.election` or a similar
    method.

    - ``token``: the fencing token, which is larger than that of every earlier holder. It is the
      slot in which the lock was granted.
    - ``lost``: an event that is set as soon as the client can no longer be sure that it holds the
      lock, or if the program closes the client during the block. Poll it with ``lost.is_set()``, or
      use ``await lost.wait()`` on the client's event loop. In any other thread,
      ``lost.wait(timeout=None)`` blocks until the lock is lost, its block ends or the timeout
      passes, and returns true only if the lock was lost.
    - ``lease``: the id of the lease behind the lock. Do not attach keys or members to it, because
      they would be deleted with it.

    To free the lock, leave its block.

    To write to TRex only while you hold the lock, make the lease a condition of a transaction, and
    check the result's ``held``. For example:

        from trex_paxos.voters import do, when

        async with client.lock("planner") as lock:
            result = await client.txn(compare=[when.lease(lock.lease)], then=[do.put("plan", "B")])
            if not result.held:
                print("the lock was lost, so nothing was written")
    """

    def __init__(self, name: str, token: int, lease: HeldLease) -> None:
        self.name: Final = name
        self.token: Final = token
        self.lease: Final = lease.id
        self._lease = lease
        self._released = False

    @property
    def lost(self) -> LostEvent:
        """The event that is set when the lock or election is lost."""
        return self._lease.lost

    @property
    def held(self) -> bool:
        """True if this client is certain that it holds the lock or leads the election right now."""
        return self._lease.held and not self._released

    def ensure(self) -> int:
        """Return the fencing token, or raise :class:`Fenced` if :attr:`held` is false.

        Call this before each step that needs the lock. It sends no request.
        """
        if not self.held:
            raise _fenced(self.name)
        return self.token


def overdue_s(held: HeldClaim) -> float:
    """Seconds since the client stopped being sure of the lease behind ``held``, or else 0."""
    return max(0.0, clock_s() - held._lease.sure_until_s)  # noqa: SLF001 - same module


def take_own[T](blocks: list[tuple[object, T]], owner: object) -> T:
    """Remove and return the newest of the open ``blocks`` that the task or thread ``owner`` has
    entered, or the newest of all if it has entered none. Exiting the block of another owner would
    release a lock that is still in use."""
    newest_first = blocks[::-1]
    entry = next((each for each in newest_first if each[0] is owner), newest_first[0])
    blocks.remove(entry)
    return entry[1]


def _fenced(name: str) -> Fenced:
    return Fenced(
        f"{name!r} may belong to another client now: it was released, or its lease ended, or was "
        "not renewed in time. Stop the work that it protects, then acquire it again"
    )


class TokenGuard:
    """Protects a resource from a client that has lost its lock without noticing.

    Keep the guard with the resource, and check each writer's fencing token. The guard remembers the
    highest token that it has seen, and rejects lower ones. For example:

        guard = TokenGuard()  # create one for the resource, and check all its writers with it

        async with client.lock("ledger") as lock:
            guard.check(lock.token)  # raises Fenced if a later holder has already written
            print("writing to the ledger")

    The check and the write must be atomic: let no other write come between them. If the resource
    outlives this process, store the attribute ``highest`` with it, and pass that value to the next
    guard.
    """

    def __init__(self, highest: int | str | bytes = 0) -> None:
        self.highest = int(highest)
        self._lock = threading.Lock()

    def check(self, token: int | str | bytes) -> None:
        """Accept and remember ``token``, or raise :class:`Fenced` if a higher one has been seen.

        Text, as from a header or a variable, is compared as a number. Raises ``ValueError`` if it
        is not an integer.
        """
        token = int(token)
        with self._lock:
            if token < self.highest:
                raise Fenced(
                    f"token {token} is out of date: the newer token {self.highest} has been used. "
                    "Stop writing, and acquire the lock again"
                )
            self.highest = token


def holder_text(client: BaseClient, pid: int) -> str:
    """The text stored with a request for a lock, by which an operator finds the holder:
    "admin@web-1 pid 4711". The client itself supplies this text, and nothing depends on the text.
    """
    text = f"{grant_held_by(client.driver).name}@{socket.gethostname()} pid {pid}"
    return "".join(filter(str.isprintable, text))  # the name of a host may be any bytes


@in_own_task
async def hold(
    client: BaseClient,
    keeper: LeaseKeeper,
    kind: str,
    name: str,
    *,
    shared: bool = False,
    permits: int = 1,
    value: str = "",
    ttl_ms: int = TTL_MS,
    deadline_s: float | None = None,
    stop_s: float = 0.0,
) -> AsyncIterator[HeldClaim]:
    """Wait for the lock or election ``name``, and hold it for the block. If it is lost, the block
    is cancelled and ends with :class:`Fenced`. Raises :class:`NotGranted` at the deadline (None: no
    limit; 0: do not wait for other holders). ``kind`` is "lock" or "election". ``shared`` asks for
    a read lock, ``permits`` is the number of holders of a semaphore, and ``value`` is shown to
    other clients.

    ``stop_s`` is how long the block needs to stop its work. The lease is that much longer than
    ``ttl_ms``, up to the longest lease, but the lock counts as lost after ``ttl_ms`` all the same.
    """
    keeper.check_ttl(ttl_ms)
    lease_ms = ttl_ms
    if stop_s and ttl_ms < LEASE_TTL_MS_MAX:
        lease_ms = round(min(ttl_ms + stop_s * 1000, LEASE_TTL_MS_MAX))
    if kind == "lock" and not value:
        value = holder_text(client, os.getpid())
    since = anyio.current_time()
    ends = since + deadline_s if deadline_s else float("inf")

    def call_s() -> float:
        """The deadline of one command. The deadline is at most the client's default, so that an
        unreachable cluster is noticed."""
        return min(client.driver.deadline_s, ends - anyio.current_time())

    while True:
        if anyio.current_time() >= ends:
            raise _not_granted(name, since)
        sent_s = clock_s()
        with _too_late_at(ends, name, since):  # if the lease was granted, it expires unrenewed
            lease = (await client.grant(lease_ms, deadline_s=call_s())).slot
        claim, held = 0, None
        patience_s, shield, is_done = RELEASE_S, True, False
        try:
            async with keeper.keep(lease, ttl_ms, sent_s) as kept:
                put = ClaimPut(kind, name, lease, shared, permits, value)
                try:
                    # If the claim arrived, it ends with the lease.
                    with _too_late_at(ends, name, since):
                        claimed = await client.execute(put, deadline_s=call_s())
                except Rejected as error:
                    if error.reason == Reason.LEASE_NOT_FOUND:
                        continue
                    raise
                assert isinstance(claimed, Claimed), f"a claim was expected, not {claimed}"
                claim, token = claimed.slot, claimed.token
                if not token:
                    left_s = ends - anyio.current_time() if deadline_s != 0 else 0.0
                    token = await _granted(client, claim, kept, left_s)
                    if token == claim:
                        raise _not_granted(name, since)
                if token and kept.held:
                    async with anyio.create_task_group() as group:
                        group.start_soon(_watch, client, keeper, name, claim, token, kept)
                        held = HeldClaim(name, token, kept)
                        try:
                            yield held
                        finally:
                            held._released = True  # noqa: SLF001 - before another client gets it
                        is_lost = not kept.held
                        group.cancel_scope.cancel()
                    if is_lost:  # and the watch was cancelled before raising Fenced
                        raise _why_lost(keeper, name)
                    patience_s, shield, is_done = client.driver.deadline_s, False, True
        except Exception:
            await _stop_work(keeper, held)
            raise
        finally:
            with anyio.CancelScope(shield=shield):
                was_gone = await _release(client, name, lease, claim, patience_s)
        if is_done:
            # Another client revoked the lease, and the block ended before the notice came.
            if was_gone:
                raise _fenced(name)
            return
        # The lease ended before the claim arrived, or while the claim waited: queue again.


async def _stop_work(keeper: LeaseKeeper, held: HeldClaim | None) -> None:
    """End the block of ``held``, if it has begun. Otherwise the release would let the next holder
    begin while the block is still stopping."""
    # A closed client can release nothing, and its program may never exit the block.
    if held is not None and not keeper.is_closed:
        with anyio.CancelScope(shield=True):
            await stop_block()


@contextmanager
def _too_late_at(ends: float, name: str, since: float) -> Iterator[None]:
    """A context manager that turns OutcomeUnknown into NotGranted for the lock ``name``, once the
    time ``ends`` has come. ``since`` is when the wait began, for the message."""
    try:
        yield
    except OutcomeUnknown as error:
        if anyio.current_time() >= ends:
            raise _not_granted(name, since) from error
        raise


def _not_granted(name: str, since: float) -> NotGranted:
    return NotGranted(
        f"{name!r} was not free within {anyio.current_time() - since:.1f} s. "
        "`trex locks` shows who holds it and who waits"
    )


async def _granted(client: BaseClient, claim: int, lease: HeldLease, deadline_s: float) -> int:
    """Wait until the request for a lock with the id ``claim`` is granted, and return the fencing
    token. Returns ``claim`` at the deadline, and 0 if the request ended with the lease."""
    if deadline_s <= 0:
        return claim
    token = 0
    async with anyio.create_task_group() as group:

        async def give_up() -> None:
            await lease.lost.wait()
            group.cancel_scope.cancel()

        group.start_soon(give_up)
        token = await client.driver.changed("claim", str(claim), claim, deadline_s)
        group.cancel_scope.cancel()
    return token


async def _watch(
    client: BaseClient, keeper: LeaseKeeper, name: str, claim: int, token: int, lease: HeldLease
) -> None:
    """Raise :class:`Fenced` as soon as the lease is lost, or another client has ended ``claim``,
    this client's hold on the lock. ``token`` is the fencing token of that hold."""
    async with anyio.create_task_group() as group:

        async def see_end() -> None:
            try:
                await client.driver.changed("claim", str(claim), token, float("inf"))
            except TrexError:  # the renewals end too, and a thread learns of that only by `lost`
                keeper.lose(lease)
                raise
            keeper.lose(lease)

        group.start_soon(see_end)
        await lease.lost.wait()
        group.cancel_scope.cancel()
    raise _why_lost(keeper, name)


def _why_lost(keeper: LeaseKeeper, name: str) -> TrexError:
    if keeper.is_closed:
        return permanent(Unavailable(f"the client was closed while it was holding {name!r}"))
    return _fenced(name)


async def _release(
    client: BaseClient, name: str, lease: int, claim: int, deadline_s: float
) -> bool:
    """End the lease, and so the claim (the request for the lock), whether or not the claim has
    reached the voters. Without an answer, or without permission, the lease is left to expire.
    Returns True if the lease or the claim had ended already."""
    try:
        try:
            await client.revoke(lease, deadline_s=deadline_s)
        except Unauthorized:  # a writer with prefixes may not revoke every lease
            if claim:
                await client.execute(ClaimEnd(claim, name), deadline_s=deadline_s)
    except Rejected as error:
        return error.reason in (Reason.LEASE_NOT_FOUND, Reason.NOT_FOUND)
    except TrexError:
        pass
    return False
