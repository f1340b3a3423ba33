"""Renews a client's leases, and tracks how long the client can rely on each of them.

A single request renews all of a client's leases. It is sent when a third of the shortest time to
live has passed. Only a response extends a lease.

The client counts a lease's time from the moment it *sent* the request that was answered, and
subtracts a margin for clock drift. It uses a clock that keeps running while the machine is
suspended. The voters start counting later, so the lease expires on the client before it can expire
on the voters.
"""

from __future__ import annotations

import asyncio
import logging
import math
import os
import random
import sys
import threading
from collections.abc import AsyncIterator, Callable, Collection, Iterator
from contextlib import asynccontextmanager, contextmanager, nullcontext, suppress
from typing import Final

import anyio

from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.driver.driver import Driver
from trex_paxos.client.driver.fleet import Fleet
from trex_paxos.client.kept_leases import keeping
from trex_paxos.client.lost_event import SLEPT_S, LostEvent
from trex_paxos.core.request_errors import Fenced, TrexError
from trex_paxos.runtime.aio.loop_thread import is_cut_by_close
from trex_paxos.runtime.aio.own_task import error_of_block
from trex_paxos.runtime.interpreter.interpreter_lock import short_turns
from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.client.leases")

RENEW_AT: Final = 1 / 3
"""A lease is renewed after this fraction of the time to live."""
RETRY_AT: Final = 1 / 12
"""A failed renewal is retried after at most this fraction of the time to live."""
DRIFT: Final = 1 / 6
"""The margin is this fraction of the time to live, and at least the cluster's ``lease_drift_ms``.
chrony may slew a clock by a twelfth, and may slow the holder's clock while speeding up the
leader's."""
EXPIRY_S: Final = 2.0
"""Seconds that the leader may need, beyond the lease's time to live, to end a lease."""
DELAYED_S: Final = 0.02
"""A renewal that begins later than this has had to wait for other threads."""

_random = random.SystemRandom()


def check_renewable(ttl_ms: int, drift_ms: float) -> None:
    """Raises ``ValueError`` if a lease of ``ttl_ms`` would be lost before each renewal, in a
    cluster whose ``lease_drift_ms`` is ``drift_ms``."""
    least_ms = round(drift_ms / (1 - RENEW_AT))
    if ttl_ms <= least_ms:
        raise ValueError(
            f"a lease of {ttl_ms} ms is too short to be renewed in time. With the cluster's "
            f"lease_drift_ms, it must be longer than {least_ms} ms"
        )


class HeldLease:
    """A lease that this client is renewing. You get one from :meth:`Client.lease` or
    :meth:`Client.keep_alive`.

    - ``id``: the lease's id, to pass as ``lease=`` to methods such as ``put``. It is the slot in
      which the lease was granted, and also serves as a fencing token.
    - ``lost``: an event that is set as soon as the client can no longer be sure that it holds the
      lease, or if the program closes the client during the block. Leaving the block does not set
      it. Wait for it as for the ``lost`` of a :class:`HeldClaim`.
    """

    # Invariants:
    # - `_lost` is final. A lease can also be not `held` for a while, without being lost: during a
    #   revocation that then fails, or while one with `on_revival` has lapsed.
    # - `held` reads the clock itself, so it is right even if the keeper's task never runs.

    def __init__(self, lease: int, ttl_ms: int, sure_until_s: float) -> None:
        self.id: Final = lease
        self.ttl_ms: Final = ttl_ms
        self.sure_until_s = sure_until_s
        self.renew_at_s = 0.0
        self.is_kept = True
        """False once the block that keeps the lease has ended."""
        self.revocations = 0
        """The number of this client's unanswered commands that may end the lease."""
        self.logs_loss = False
        """True if the keeper logs the loss of the lease. False where a lock or a registration
        reports the loss itself."""
        self.may_switch_faster = True
        """True if a renewal that other threads have delayed may lower the interpreter's switch
        interval while it runs. False forbids that for all leases of the client."""
        self.on_revival: Callable[[], None] | None = None
        """If this callback is set, the clock alone never loses the lease. While the voters are
        silent, the lease is not :attr:`held`, and the callback runs when a renewal shows that the
        lease still exists. This suits only a holder that checks :attr:`held` before each action
        that relies on the lease."""
        self._lost: Final = LostEvent(lambda: self.lost_at_s)
        self._process = os.getpid()
        self._thread = threading.get_ident()

    @property
    def lost(self) -> LostEvent:
        """The event that is set when the lease is lost. Reading this property checks the clock,
        because no timer runs while a call blocks the event loop."""
        # Setting the event wakes tasks, which is safe only in the thread of their event loop.
        on_loop = (os.getpid(), threading.get_ident()) == (self._process, self._thread)
        if on_loop and self.is_kept and clock_s() >= self.lost_at_s:
            self._lost.set()
        return self._lost

    @property
    def lost_at_s(self) -> float:
        """The time, by ``clock_s``, at which the lease is lost unless it is renewed."""
        return self.sure_until_s if self.on_revival is None else math.inf

    @property
    def held(self) -> bool:
        """True if this client is certain that it holds the lease right now.

        It is false in a forked process, because the lease still belongs to the parent.
        """
        if self.lost.is_set() or os.getpid() != self._process:
            return False
        return self.is_kept and not self.revocations and clock_s() < self.sure_until_s

    def ensure(self) -> int:
        """Return the fencing token (the lease's id), or raise :class:`Fenced` if :attr:`held` is
        false."""
        if not self.held:
            raise Fenced(
                f"lease {self.id} may have expired or was given up, or belongs to the process "
                "that this one was forked from. Stop the work that it protects, then grant a new "
                "lease"
            )
        return self.id


def _retry_s(lease: HeldLease) -> float:
    """The longest pause after a failed renewal. The pause grows with the time since ``lease`` has
    lapsed, but stays short enough for the whole time to live that a new leader gives the lease."""
    ttl_s = lease.ttl_ms / 1000
    return min(max(ttl_s * RETRY_AT, clock_s() - lease.sure_until_s), ttl_s * RENEW_AT)


def _may_hurry(leases: Collection[HeldLease], now_s: float) -> bool:
    """True if a late renewal may slow the program's threads. That ends when the leases have
    lapsed, or else an outage would slow the program for as long as it lasts."""
    is_allowed = all(each.may_switch_faster for each in leases)
    return is_allowed and any(now_s < each.sure_until_s for each in leases)


class LeaseKeeper:
    """Renews the leases of one client, in a single task: :meth:`run`.

    A lease is in ``_held`` from the start of its block until the block ends or :meth:`lose` is
    called. It never returns, so each loss is reported once. The task has one renewal in flight at a
    time, and blocks may begin and end meanwhile.
    """

    def __init__(self, driver: Driver, fleet: Fleet | None = None) -> None:
        """``fleet`` is the driver's, whose patience and spares depend on the leases."""
        self._driver = driver
        self._fleet = fleet or Fleet()
        self._margin_s = driver.cluster.timing.lease_drift_ms / 1000
        self._held: set[HeldLease] = set()
        self._wake = anyio.Event()
        self._renewal: anyio.CancelScope | None = None
        """The wait for the newest renewal."""
        self.is_closed = False
        """True once :meth:`run` has been cancelled, so that no lease is renewed any more."""

    def check_ttl(self, ttl_ms: int) -> None:
        """Raises ``ValueError`` if the time to live is no longer than the margin for
        clock drift."""
        if ttl_ms / 1000 <= self._margin_s:
            raise ValueError(
                f"a lease of {ttl_ms} ms is too short: it must be longer than the cluster's "
                f"lease_drift_ms, which is {self._margin_s * 1000:.0f}"
            )

    def check_renewable(self, ttl_ms: int) -> None:
        """Raises ``ValueError`` if a lease of ``ttl_ms`` would be lost before each renewal."""
        check_renewable(ttl_ms, self._margin_s * 1000)

    @asynccontextmanager
    async def keep(
        self,
        lease: int,
        ttl_ms: int,
        sent_s: float,
        *,
        logs_loss: bool = False,
        on_revival: Callable[[], None] | None = None,
    ) -> AsyncIterator[HeldLease]:
        """Keep ``lease`` alive for the block. ``sent_s`` is the :func:`clock_s` from just before
        the grant or last renewal was requested. If that request took long, because there was no
        leader, the lease is renewed first. With ``logs_loss``, a loss is logged. With
        ``on_revival``, the clock alone never loses the lease, and that callback runs when a lease
        that had lapsed by this client's clock is renewed."""
        self.check_ttl(ttl_ms)
        held = HeldLease(lease, ttl_ms, 0.0)
        self._extend(held, sent_s)
        # After `_extend`, which would take a new lease for a revived one.
        held.logs_loss, held.on_revival = logs_loss, on_revival
        now_s = clock_s()
        if now_s >= held.renew_at_s:
            # After a failure the lease keeps the time of its grant, and `run` retries or drops it.
            with suppress(TrexError):
                if lease in await self._driver.renew((lease,), ttl_ms / 1000):
                    self._extend(held, now_s)
        self._held.add(held)
        if self.is_closed:
            self._close()
        # A renewal of longer leases may be waiting, and would keep `run` from this one's expiry.
        if self._renewal is not None:
            lost_at = anyio.current_time() + held.lost_at_s - clock_s()
            self._renewal.deadline = min(self._renewal.deadline, lost_at)
        self._wake.set()
        try:
            with keeping(self._driver.cluster.cluster_id_bytes, lease):
                yield held
        finally:
            # The lease may have run out before `run` could notice. That loss is reported too.
            if held.lost.is_set():
                self.lose(held)
            # A blocking client was closed, and a thread is still inside the block.
            if is_cut_by_close(error_of_block() or sys.exception()):
                held.lost.set()
            held.is_kept = False
            held.lost.end_block()
            self._held.discard(held)

    @contextmanager
    def revoking(self, leases: Collection[int]) -> Iterator[set[int]]:
        """A block for a command that may end ``leases``. These leases do not count as held
        meanwhile. They are lost afterwards, except those that the block removes from the yielded
        set."""
        ended = set(leases)
        affected = [each for each in self._held if each.id in ended]
        # Before the command is sent: the voters may end the lease, and give its lock to another
        # client, before the answer arrives. A count, since such commands can overlap.
        for lease in affected:
            lease.revocations += 1
        try:
            yield ended
        finally:
            for lease in affected:
                if lease.id in ended:
                    self.lose(lease)
                lease.revocations -= 1

    def drop_overdue(self) -> float:
        """Mark each lease as lost that has expired by this client's clock. Returns the current
        time."""
        now_s = clock_s()
        for lease in list(self._held):
            if now_s >= lease.lost_at_s:
                self.lose(lease)
        return now_s

    async def run(self) -> None:
        """Renew the leases and watch for their expiry, until cancelled. All leases that are still
        held are then lost."""
        process = os.getpid()
        try:
            await self._keep_renewing()
        except asyncio.CancelledError:
            if os.getpid() == process:  # in a forked child, the parent still holds the leases
                self._close()
            raise

    def _close(self) -> None:
        self.is_closed = True
        while self._held:
            self._held.pop().lost.set()

    async def _keep_renewing(self) -> None:
        while True:
            now_s = self.drop_overdue()
            shortest_ms = min((each.ttl_ms for each in self._held), default=math.inf)
            self._fleet.note_leases(shortest_ms / 1000)
            if not self._held:
                await self._wake.wait()
                self._wake = anyio.Event()
                continue
            due_s = min(min(each.renew_at_s, each.lost_at_s) for each in self._held)
            if due_s > now_s:
                with anyio.move_on_after(min(due_s - now_s, SLEPT_S)):
                    await self._wake.wait()
                    self._wake = anyio.Event()
                continue
            with anyio.CancelScope() as self._renewal:
                await self._renew(now_s)

    async def _renew(self, now_s: float) -> None:
        # A copy: the answer says nothing about a lease that is added during the wait.
        asked = list(self._held)
        late_s = max(0.0, now_s - min(each.renew_at_s for each in asked))
        # In a fleet (hundreds of clients), wait longer for the answer. If all asked again, they
        # would double the work of a leader that is already late (FL3).
        share = 2 * RENEW_AT if self._fleet.is_large else RENEW_AT
        # This task also reports the expiries, so it must be back before the first of these.
        patience_s = min(min(each.lost_at_s - now_s, each.ttl_ms / 1000 * share) for each in asked)
        # Busy threads make the event loop wait for the interpreter lock at each step of the
        # renewal. `short_turns` shortens those waits, but slows the threads.
        is_hurried = late_s > DELAYED_S and _may_hurry(asked, now_s)
        try:
            ids = tuple(sorted(each.id for each in asked))
            with short_turns() if is_hurried else nullcontext():
                alive = frozenset(await self._driver.renew(ids, max(0.0, patience_s)))
        except TrexError:
            # A failure does not show that a lease has ended. The pause is random, since all clients
            # lose a leader together.
            for lease in asked:
                lease.renew_at_s = clock_s() + _retry_s(lease) * _random.uniform(0.5, 1.0)
            return
        self._fleet.note_renewal()
        self.drop_overdue()  # a lease that is lost never counts as held again
        # A lease in `alive` may have been lost while the answer was on its way, by the clock or by
        # a revocation. It is not extended, or its `sure_until_s` would move into the future, and
        # `on_revival` would announce a lease that is gone.
        for lease in asked:
            if lease.id not in alive:
                self.lose(lease)
            elif not lease.lost.is_set():
                # From the sending, not from the answer, which may have been delayed for any time.
                self._extend(lease, now_s)
                # Busy threads that have delayed this renewal will probably delay the next one too.
                lease.renew_at_s -= min(late_s, lease.ttl_ms / 1000 * RENEW_AT / 2)

    def _extend(self, lease: HeldLease, asked_s: float) -> None:
        """Record a successful grant or renewal of ``lease`` that was requested at ``asked_s``."""
        ttl_s, had_lapsed = lease.ttl_ms / 1000, clock_s() >= lease.sure_until_s
        lease.sure_until_s = asked_s + ttl_s - max(self._margin_s, ttl_s * DRIFT)
        lease.renew_at_s = asked_s + ttl_s * RENEW_AT
        if had_lapsed and lease.on_revival is not None:
            lease.on_revival()

    def lose(self, lease: HeldLease) -> None:
        """Record that ``lease`` is gone, or may be."""
        lease.lost.set()
        if lease in self._held:  # else the loss was reported already, or the block has ended
            self._held.remove(lease)
            if lease.logs_loss:
                why = (
                    "it has ended, or was not renewed in time. Its members and keys are removed "
                    "when it ends"
                )
                log_event(
                    LOG, logging.WARNING, "client.lease.lost", {"lease": lease.id, "why": why}
                )
            self._driver.lose()
