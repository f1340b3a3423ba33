"""Makes a process wait longer when it starts together with many others, as after a power cut.

A *crowd* is a connection surge: many clients are queuing for a TLS handshake at a voter. Calls then
time out even though the cluster is healthy. The leader also postpones the expiry of leases, because
the clients that hold them may be in that queue.
"""

from __future__ import annotations

import math
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import anyio

from trex_paxos.client.driver.driver import Driver, contact_of, leader_status, lease_left_ms
from trex_paxos.client.leases import EXPIRY_S
from trex_paxos.core.cluster import VoterEntry
from trex_paxos.core.request_errors import (
    NoQuorum,
    OutcomeUnknown,
    Rejected,
    TrexError,
    Unauthorized,
    Unavailable,
)
from trex_paxos.runtime.net.reachability import is_cut_off

CROWD_S_MAX: Final = 120.0
"""The longest wait for a crowd."""
ASK_AGAIN_S: Final = 4.0
"""The time between two questions to a crowded leader. Thousands may be asking."""
FRESH_S: Final = 15.0
"""How long a sign of a crowd counts. A driver hears its leader's status every 10 s."""
ASK_S: Final = 2.0
"""How long a voter gets to report a crowd, before a start gives up."""
QUEUED_S: Final = 15.0
"""The same while no voter has answered yet, but they accept connections."""

T = TypeVar("T")


class OverdueLease:
    """One wait for another process's lease, which has lasted beyond its time to live.

    That usually proves that its holder lives. But a crowded leader ends no lease (FL7)."""

    def __init__(self, driver: Driver) -> None:
        self._driver = driver
        self._ends_s = math.inf
        self._was_kept = False
        self._ended_lease = 0

    async def further_wait_s(self, lease: int) -> float:
        """Ask the leader. Returns how much longer to wait; 0 if the holder of ``lease`` lives."""
        now_s = anyio.current_time()
        # The limit counts from the first question. Later ones do not move it.
        self._ends_s = min(self._ends_s, now_s + CROWD_S_MAX)
        is_kept = now_s < self._ends_s and await self._may_be_kept(lease)
        was_kept, self._was_kept = self._was_kept, is_kept
        if is_kept:
            return ASK_AGAIN_S
        # After a crowd, the leader needs a moment to end the leases that it has kept. Without one
        # more wait, a dead holder would be taken for a living one.
        return EXPIRY_S if was_kept else 0.0

    async def _may_be_kept(self, lease: int) -> bool:
        status = await leader_status(self._driver)
        # A leader that reports no clients is not asked further.
        if status.is_crowded or not status.clients:
            return status.is_crowded
        # A new leader also keeps leases for a crowd that is too small for its status. Such a
        # lease still exists, but has no time left.
        try:
            left_ms = await lease_left_ms(self._driver, lease, self._driver.deadline_s)
        except Rejected, Unauthorized:
            # The cluster's feature level or this client's rights do not allow the question, so
            # nothing shows that the lease is kept.
            return False
        if left_ms is None and lease != self._ended_lease:
            # It has ended while the question waited, so the caller must look again. Only once:
            # what outlasts its lease is not freed by waiting.
            self._ended_lease = lease
            return True
        return left_ms == 0


class CrowdedStart:
    """Decides whether a command-line tool repeats its first calls, if the user has set no deadline.

    It does so only while a voter shows a crowd, so a cluster that is down is still reported soon.
    Once a timeout has had no such sign, or CROWD_S_MAX has passed, nothing is repeated again.
    """

    def __init__(self, driver: Driver, announce: Callable[[], None]) -> None:
        """``announce`` is called before the first repetition."""
        self._driver = driver
        self._contact = contact_of(driver)
        self._announce = announce
        self._ends_s = anyio.current_time() + CROWD_S_MAX

    async def persist(self, call: Callable[[], Awaitable[T]]) -> T:
        """The result of ``call``, which must be safe to repeat."""
        while True:
            try:
                return await call()
            except TrexError as error:
                if not await self.goes_on(error):
                    raise

    async def goes_on(self, error: TrexError) -> bool:
        """True if a crowd explains ``error``, and there is time left."""
        is_late = isinstance(error, NoQuorum | Unavailable | OutcomeUnknown)
        if not is_late or anyio.current_time() >= self._ends_s:
            return False
        # A driver whose state is read goes on connecting between calls. Any other would close the
        # connection for which it has queued, if that opened while no call waits.
        _ = self._driver.state
        # Ask the voters only without a recent sign of a crowd: each question adds a handshake.
        if not self._has_sign():
            async with anyio.create_task_group() as asking:
                for place in self._driver.cluster.voters:
                    asking.start_soon(self._ask, place, asking.cancel_scope)
        if not self._has_sign():
            # Give up for good, or each outer retry loop that sees this error would ask again.
            self._ends_s = -math.inf
            return False
        self._announce()
        self._announce = lambda: None
        return True

    def _has_sign(self) -> bool:
        return anyio.current_time() < self._contact.fleet.crowded_at + FRESH_S

    async def _ask(self, place: VoterEntry, asking: anyio.CancelScope) -> None:
        # The port of a crowded voter still accepts TCP connections. One that does not is not worth
        # the long wait below.
        if await is_cut_off(place.host, place.client_port):
            return
        # If no voter has ever answered, all may have a queue, in which this question must wait too.
        wait_s = QUEUED_S if self._contact.answered_at < 0 else ASK_S
        try:
            status = await self._driver.status_at(place.host, place.client_port, wait_s)
        except TrexError:
            return
        self._contact.fleet.hear(status)
        if self._has_sign():
            asking.cancel()
