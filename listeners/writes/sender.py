"""Sends the writes of HTTP clients to the voters.

A write must be allowed both for the caller and for the listener's write credentials (``rights``).
"""

from __future__ import annotations

import itertools
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from typing import Final

import anyio
import msgspec

from trex_paxos.client.driver.driver import Driver, grant_held_by, lease_left_ms, submit_for
from trex_paxos.client.holding.old_voters import check_voters
from trex_paxos.core.access import Grant
from trex_paxos.core.access.outside import EXPIRY_REFUSALS
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.awaited import awaited
from trex_paxos.core.metadata.commands import (
    Command,
    Lease,
    LeaseRevoke,
    Member,
    encode_command,
)
from trex_paxos.core.metadata.kv.commands import KvRevoke
from trex_paxos.core.metadata.members.marks import marks_of
from trex_paxos.core.monitoring.vitals import NO_METADATA
from trex_paxos.core.request_errors import (
    OutcomeUnknown,
    Rejected,
    TooLarge,
    TrexError,
    Unauthorized,
    Unavailable,
    had_no_effect,
)
from trex_paxos.core.wire.messages import Outcome
from trex_paxos.listeners.http.parameters import Level
from trex_paxos.listeners.http.responses import LeaseAnswer
from trex_paxos.listeners.http.watch import Watch
from trex_paxos.listeners.listener import DeadlineError, Listener, ListenerStoppedError, replica_of
from trex_paxos.listeners.writes.once import READ_IT, REPEAT_IT, UnknownOutcomeError
from trex_paxos.listeners.writes.orders import Order, Receipt
from trex_paxos.listeners.writes.parameters import REQUEST_S
from trex_paxos.listeners.writes.receipts import KEPT_S
from trex_paxos.listeners.writes.rights import command_for, shared_prefixes
from trex_paxos.runtime.http.errors import RefusedError

APPLIED_S: Final = 1.0
"""How long the answer to a write waits for the listener to apply the write, in seconds."""
_NO_CREDENTIALS: Final = (
    "This listener has no credentials to write with. Run `trex cert issue --role writer etcd`, and "
    "start the listener with that folder as --write-credentials"
)
_OF_LISTENER: Final = "listener's credentials (--write-credentials)"


class WrittenWatch(Watch):
    """A watch whose reads include every write that this service has answered."""

    written = 0
    """The newest slot of such a write."""

    async def include(self, slot: int) -> None:
        """Have all later reads include ``slot``. Call this before the write is answered. The call
        waits a moment for that slot, so that reads need no voter afterwards."""
        with suppress(DeadlineError, ListenerStoppedError):
            await self.listener.wait_applied(slot, APPLIED_S)
        self.written = max(self.written, slot)

    async def reach(self, level: Level, until_s: float) -> None:
        """As :meth:`Watch.reach`, but also wait for the newest slot given to :meth:`include`."""
        at_least = max(level.at_least, self.written)
        await super().reach(msgspec.structs.replace(level, at_least=at_least), until_s)


class WriteSender:
    """The writes of the service of ``listener``. The methods take the grant of the ``caller`` (None
    for a caller without a certificate), and raise :class:`RefusedError`. ``agent`` is the name of
    the agent that serves them; "" in a listener. ``is_unlisted`` is true while that agent's whole
    machine is unlisted."""

    def __init__(
        self, listener: Listener, agent: str = "", is_unlisted: Callable[[], bool] = lambda: False
    ) -> None:
        self.agent: Final = agent
        self.is_unlisted: Final = is_unlisted
        self.driver: Driver | None = None
        self.request_s: float = REQUEST_S
        self.watch: Final = WrittenWatch(listener)
        self._turns = itertools.count()

    async def send(
        self, order: Order, caller: Grant | None, wait_s: float, *, has_key: bool
    ) -> Receipt:
        """Have the command of ``order`` applied with the rights of ``caller``, and return the HTTP
        response, also for a command that the state machine rejects. ``has_key`` says that the
        request has an Idempotency-Key, so an unknown outcome can still be found out later. Of the
        errors, only :class:`UnknownOutcomeError` means that the command may have been applied."""
        until_s = anyio.current_time() + wait_s
        command, own = order.command, grant_held_by(await self._ready(wait_s))
        limits = (grant.prefixes for grant in (caller, own) if grant and grant.prefixes)
        if isinstance(command, LeaseRevoke) and (prefixes := shared_prefixes(*limits)):
            # The state machine checks in the same slot that the lease holds nothing else.
            command = KvRevoke((await self._lease(command.lease, until_s)).etcd_id, prefixes)
        data = command_for(caller, encoded(command))
        driver = self._driver()

        async def settled(call: Awaitable[Outcome], *, goes_on: bool) -> Receipt:
            try:
                outcome = await call
            except OutcomeUnknown as error:
                if not goes_on:
                    raise UnknownOutcomeError(error.summary, READ_IT) from None
                unknown = error
                raise UnknownOutcomeError(
                    error.summary,
                    REPEAT_IT,
                    lambda: settled(driver.resolve(unknown, KEPT_S), goes_on=False),
                ) from None
            except TrexError as error:
                if isinstance(error, Unauthorized) and isinstance(command, KvRevoke):
                    # The prefixes that the leader has refused may be the caller's.
                    raise RefusedError(403, "forbidden", str(error)) from None
                raise self._refusal(error) from None
            receipt = order.receipt(outcome.body, outcome.slot)
            if following := order.next_after(receipt):
                return await self.send(following, caller, wait_s, has_key=goes_on)
            return receipt

        call = submit_for(driver, caller, data, until_s - anyio.current_time())
        return await settled(call, goes_on=has_key)

    async def marked_member(self, member_id: str, wait_s: float) -> Member | None:
        """The member in the listener's state, if it has a check or a grace time."""
        await self._ready(wait_s)
        self.watch.check_not_diverged()
        found = self.watch.listener.state.members.get(member_id)
        return found if found and marks_of(found) else None

    async def reached(self, slot: int, wait_s: float) -> int:
        """``slot`` if the cluster has reached it, or else the cluster's newest slot. The voters are
        asked only if the listener cannot tell. Raises :class:`RefusedError` (503) if they do not
        answer within ``wait_s``."""
        driver = await self._ready(wait_s)
        with suppress(RefusedError):
            self.watch.check_not_diverged()  # its slots may be from another history
            if slot <= max(self.watch.listener.applied, self.watch.written):
                return slot
        try:
            return min(slot, await driver.settled_slot(wait_s))
        except TrexError as error:
            raise self._refusal(error) from None

    def check(self, command: Command, caller: Grant | None) -> None:
        """Raise :class:`RefusedError` (403) for a ``caller`` that may not send ``command``, and for
        every caller while the service has no credentials to write with."""
        command_for(caller, encoded(command))
        self._driver()

    async def behind(self, slot: int, members: Iterable[Member], wait_s: float) -> tuple[str, ...]:
        """The names of those ``members`` that a change of the ring must wait for, and that are not
        known to have applied ``slot`` within ``wait_s``. Each call asks another voter, since a
        single voter may miss reports. If that voter is unavailable, all awaited members count as
        behind."""
        asked, driver = awaited(members), self._driver()
        if not asked.names:
            return ()
        voters = driver.cluster.voter_ids
        voter = voters[next(self._turns) % len(voters)]
        deadline_s = wait_s + REQUEST_S
        try:
            return await driver.behind(voter, slot, asked.names, wait_s, deadline_s, asked.holders)
        except Unavailable:
            return asked.names
        except TrexError as error:
            raise self._refusal(error) from None

    async def renew(self, lease_id: int, wait_s: float) -> Lease:
        """Have the leader renew a lease, and return the lease. Raises :class:`RefusedError`: 404 if
        the lease has ended, and other statuses if the renewal could not be made."""
        until_s = anyio.current_time() + wait_s
        await self._ready(wait_s)
        lease = await self._lease(lease_id, until_s)
        try:
            alive = await self._driver().renew((lease_id,), until_s - anyio.current_time())
        except TrexError as error:
            raise self._refusal(error) from None
        if not alive:
            raise no_lease(lease_id)
        return lease

    async def look_up(self, lease_id: int, wait_s: float) -> LeaseAnswer:
        """As :meth:`renew`, but only ask the leader how long the lease has left."""
        until_s = anyio.current_time() + wait_s
        await self._ready(wait_s)
        lease = await self._lease(lease_id, until_s)
        try:
            left_ms = await lease_left_ms(self._driver(), lease_id, until_s - anyio.current_time())
        except TrexError as error:
            raise self._refusal(error) from None
        if left_ms is None:
            raise no_lease(lease_id)
        return LeaseAnswer(lease_id, lease.ttl_ms, left_ms)

    async def check_grace_period(self, member_id: str, wait_s: float) -> None:
        """Raise :class:`RefusedError` (409) if a voter is too old for a member's grace period."""
        try:
            await check_voters(self._driver(), member_id, wait_s)
        except TrexError as error:
            raise self._refusal(error) from None

    def _refusal(self, error: TrexError) -> RefusedError:
        """The response to a request of the driver that has failed."""
        if isinstance(error, Unauthorized):
            own = "agent's credentials" if self.agent else _OF_LISTENER
            why = f"The {own} do not allow this: {error}"
            return RefusedError(403, "forbidden", why, retry=why.endswith(EXPIRY_REFUSALS))
        if isinstance(error, TooLarge):
            return RefusedError(413, "too_large", str(error))
        if had_no_effect(error):
            return RefusedError(503, "unavailable", f"Nothing was done: {error}")
        if type(error) is Rejected:
            return RefusedError(409, error.reason, str(error))
        return UnknownOutcomeError(str(error), READ_IT)

    def _driver(self) -> Driver:
        if self.driver is None and self.agent:  # its listener has just used the same files
            raise RefusedError(503, "unavailable", "The agent cannot read its credentials now")
        if self.driver is None:
            raise RefusedError(403, "no_credentials", _NO_CREDENTIALS)
        return self.driver

    async def _ready(self, wait_s: float) -> Driver:
        """The driver, once the cluster is known to have keys and members. Raises
        :class:`RefusedError` if there are no credentials to write with, the listener is not ready
        in time or has stopped, or the cluster runs a user's own machine."""
        self._driver()
        try:
            await self.watch.ready(wait_s)
        except ListenerStoppedError as error:
            raise RefusedError(503, "stopped", str(error)) from error
        if replica_of(self.watch.listener).machine == OWN_MACHINE:
            raise RefusedError(409, "no_metadata", NO_METADATA)
        return self._driver()

    async def _lease(self, lease_id: int, until_s: float) -> Lease:
        """The lease ``lease_id`` in the listener's state. The lease may have ended since. A missing
        lease is checked with the voters. Raises :class:`RefusedError`: 404 if the lease is surely
        gone, and 503 if the voters do not answer by ``until_s``."""
        listener = self.watch.listener
        if lease := listener.last_known().state.leases.get(lease_id):
            return lease  # also on a diverged listener: the leader decides about the renewal
        try:
            await listener.barrier(max(0.0, until_s - anyio.current_time()))
        except (DeadlineError, ListenerStoppedError) as error:
            raise RefusedError(503, "unavailable", f"Nothing was done: {error}") from error
        if (lease := listener.state.leases.get(lease_id)) is None:
            raise no_lease(lease_id)
        return lease


def encoded(command: Command | bytes) -> bytes:
    """The bytes of ``command``. Raises :class:`RefusedError` (400) if it cannot be encoded."""
    try:
        return command if isinstance(command, bytes) else encode_command(command)
    except (OverflowError, ValueError) as error:
        why = f"A number has more than 64 bits, or a string is not valid Unicode: {error}"
        raise RefusedError(400, "invalid", why) from error


def no_lease(lease_id: int) -> RefusedError:
    """The error for a lease that is surely gone."""
    why = f"Lease {lease_id} has ended, or never existed. Grant a new one"
    return RefusedError(404, "lease_not_found", why)
