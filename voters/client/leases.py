"""The leases that a client holds: their renewal, and until when it can rely on them.

One renewal covers all leases of a client. It is sent when a third of the shortest time to live has
passed. The client counts a lease's time from the moment it *sent* the request that was answered,
less the cluster's ``lease_drift_ms``, on a clock that keeps running while the machine sleeps. So
the lease expires here before it can expire at the voters, which start counting later. Only an
answer extends it.
"""

from __future__ import annotations

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

import anyio

from trex_paxos.voters.driver.connection_state import clock_s
from trex_paxos.voters.driver.driver import Driver
from trex_paxos.voters.driver.errors import Fenced, TrexError

RENEW_AT: Final = 1 / 3
"""The fraction of its time to live after which a lease is renewed."""
RETRY_AT: Final = 1 / 12
"""The fraction of its time to live after which a failed renewal is retried."""
SLEPT_S: Final = 1.0
"""Longest wait between checks for expiry, in seconds. The event loop's clock stops while the
machine sleeps, so a longer timer would notice an expiry late."""


class HeldLease:
    """A lease that this client keeps alive. ``id`` is the slot of its grant, and its fencing token.
    The event ``lost`` is set as soon as the client can no longer be sure that it holds the lease.
    """

    def __init__(self, lease: int, ttl_ms: int, sure_until_s: float) -> None:
        self.id: Final = lease
        self.ttl_ms: Final = ttl_ms
        self.lost: Final = anyio.Event()
        self.sure_until_s = sure_until_s
        self.renew_at_s = 0.0
        self._process = os.getpid()

    @property
    def held(self) -> bool:
        """Whether this client surely holds the lease now. A forked process does not: the lease
        still belongs to its parent."""
        if self.lost.is_set() or os.getpid() != self._process:
            return False
        return clock_s() < self.sure_until_s

    def ensure(self) -> int:
        """The fencing token, if :attr:`held`. Raises :class:`Fenced`."""
        if not self.held:
            raise Fenced(
                f"lease {self.id} may have expired, or belongs to the process that this one was "
                "forked from. Stop what it protects, then grant a new lease"
            )
        return self.id


class LeaseKeeper:
    """Renews the leases of one client, in a single task: :meth:`run`."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._margin_s = driver.cluster.timing.lease_drift_ms / 1000
        self._held: dict[int, HeldLease] = {}
        self._wake = anyio.Event()

    def check_ttl(self, ttl_ms: int) -> None:
        """Raises ``ValueError`` if the time to live is no longer than the margin for
        clock drift."""
        if ttl_ms / 1000 <= self._margin_s:
            raise ValueError(
                f"a lease of {ttl_ms} ms is too short: it must be longer than the cluster's "
                f"lease_drift_ms, which is {self._margin_s * 1000:.0f}"
            )

    @asynccontextmanager
    async def keep(self, lease: int, ttl_ms: int, sent_s: float) -> AsyncIterator[HeldLease]:
        """Keep ``lease`` alive for the block. ``sent_s`` is the :func:`clock_s` from just before
        its grant or last renewal was requested. If that took long, because there was no leader, the
        lease is renewed first."""
        self.check_ttl(ttl_ms)
        held = HeldLease(lease, ttl_ms, 0.0)
        self._extend(held, sent_s)
        now_s = clock_s()
        if now_s >= held.renew_at_s:
            with suppress(TrexError):
                if lease in await self._driver.renew((lease,), ttl_ms / 1000):
                    self._extend(held, now_s)
        self._held[lease] = held
        self._wake.set()
        try:
            yield held
        finally:
            self._held.pop(lease, None)

    def drop_overdue(self) -> float:
        """Mark each lease as lost that has expired by this client's clock. Returns the time."""
        now_s = clock_s()
        for lease in list(self._held.values()):
            if now_s >= lease.sure_until_s:
                self.lose(lease)
        return now_s

    async def run(self) -> None:
        """Renew the leases and watch for their expiry, until cancelled."""
        while True:
            now_s = self.drop_overdue()
            if not self._held:
                await self._wake.wait()
                self._wake = anyio.Event()
                continue
            leases = self._held.values()
            due_s = min(min(each.renew_at_s, each.sure_until_s) for each in leases)
            if due_s > now_s:
                with anyio.move_on_after(min(due_s - now_s, SLEPT_S)):
                    await self._wake.wait()
                    self._wake = anyio.Event()
                continue
            await self._renew(now_s)

    async def _renew(self, now_s: float) -> None:
        asked = list(self._held.values())
        patience_s = min(
            min(each.sure_until_s - now_s, each.ttl_ms / 1000 * RENEW_AT) for each in asked
        )
        try:
            ids = tuple(each.id for each in asked)
            alive = frozenset(await self._driver.renew(ids, max(0.0, patience_s)))
        except TrexError:
            for lease in asked:
                lease.renew_at_s = clock_s() + lease.ttl_ms / 1000 * RETRY_AT
            return
        for lease in asked:
            if lease.id not in alive:
                self.lose(lease)
                continue
            self._extend(lease, now_s)

    def _extend(self, lease: HeldLease, asked_s: float) -> None:
        """Record a successful grant or renewal of ``lease`` that was requested at ``asked_s``."""
        lease.sure_until_s = asked_s + lease.ttl_ms / 1000 - self._margin_s
        lease.renew_at_s = asked_s + lease.ttl_ms / 1000 * RENEW_AT

    def lose(self, lease: HeldLease) -> None:
        """Record that ``lease`` is gone, or may be."""
        lease.lost.set()
        if self._held.pop(lease.id, None) is not None:  # else its block has ended
            self._driver.lose()
