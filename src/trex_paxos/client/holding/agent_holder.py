"""Keeps a member registered on behalf of ``trex agent``.

This module extends ``holder``, which does the same for ordinary programs, with two things that the
agent needs:

- It can put a member back into service after *unlisting* it, that is, after deliberately marking it
  as down.
- It can pass its state to the new program when the agent reloads with ``exec``.
"""

from __future__ import annotations

import logging

import anyio
import msgspec

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.holding.checks import Checker
from trex_paxos.client.holding.flakiness import Flakiness
from trex_paxos.client.holding.health import (
    STOPPED,
    Health,
    Outcome,
    Result,
    Streak,
    failed_server,
)
from trex_paxos.client.holding.holder import Holder
from trex_paxos.client.holding.options import Options
from trex_paxos.client.leases import LOG, HeldLease
from trex_paxos.client.plans.view import specs_of
from trex_paxos.client.rings import Rings
from trex_paxos.core.metadata.commands import Member, Reason
from trex_paxos.core.metadata.members.conditions import condition_of
from trex_paxos.core.metadata.members.marks import Marks, Why
from trex_paxos.core.metadata.rings.specs import ring_name_of
from trex_paxos.core.request_errors import Rejected, TrexError
from trex_paxos.runtime.output.logs import log_event

# ruff: noqa: SLF001 - the private parts of a client and a registration are for their holders


class HolderState(msgspec.Struct, frozen=True):
    """A holder's state in a handover. Other versions read it, so a new field needs a default."""

    lease: int
    is_changed: bool = False
    """True if the member has new settings, which are not written yet."""
    down: Why | None = "stopped"
    error: str = ""
    failing_since_s: float = 0.0
    failures: int = 0
    is_certain: bool = False
    alike: int = 0
    failed_tries: int = 0
    is_flaky: bool = False

    def health(self) -> Health:
        """The health that these fields were taken from."""
        cause = Marks(grace_ms=0, down=self.down, error=self.error).cause
        streak = Streak(self.failing_since_s, self.failures, (), self.is_certain, self.alike)
        return Health(self.down, self.error, cause, streak=streak if self.failures else None)


class AgentHolder(Holder):
    """Holds a member that has a check. It resumes from ``previous``, and joins only ``ring``."""

    def __init__(
        self,
        client: BaseClient,
        options: Options,
        previous: HolderState | None,
        ring: str | None = None,
    ) -> None:
        super().__init__(client, client._keeper, options)
        self.last_result: Result | None = None
        self._ring = ring
        self._state = "waiting"
        self._is_listed = self._may_check = True
        self._checking = anyio.CancelScope()
        self._unlist_confirmed = anyio.Event()
        """Set when the voters have recorded the unlisted member as stopped."""
        self._lease = self._inherited_lease = previous.lease if previous else 0
        self._is_changed = previous is not None and previous.is_changed
        if previous:
            self._flakiness = Flakiness(previous.failed_tries, previous.is_flaky)
        # A changed member stays as it is until its first check, and so need not go down.
        self._knows_health = anyio.Event()
        if not self._is_changed:
            self._health = previous.health() if previous else STOPPED
            self._knows_health.set()

    @property
    def state(self) -> str:
        """The member's condition in the cluster, or "waiting" if its lease is not confirmed."""
        return self._state if self.registration.joined else "waiting"

    def set_listed(self, is_listed: bool, failure: str = "") -> None:
        """Unlist or relist the member. After a relist, only a check that starts after this call
        counts. ``failure`` says how the server of an unlisted member has failed, if it has."""
        if is_listed:
            health = self._health if self._is_listed or self._health.has_server_failed else STOPPED
        else:
            health = failed_server(failure) if failure else STOPPED
        if (is_listed, health) != (self._is_listed, self._health):
            if self._unlist_confirmed.is_set():
                self._unlist_confirmed = anyio.Event()
            self._is_listed, self._health = is_listed, health
            self._checking.cancel()
            self._knows_health.set()
            self._wake.set()

    @property
    def failure(self) -> str:
        """The member's error, if its server has crashed or failed to start."""
        return self._health.error if self._health.has_server_failed else ""

    @property
    def flaky(self) -> str:
        """How often and why the check fails, if it does so often while the member is up."""
        return "" if self._health.down else self._flakiness.report

    async def is_answering(self) -> bool:
        """Check the server of an unlisted member once. A standby's "no" counts as an answer."""
        assert self._options.checker is not None
        outcome = (await self._options.checker.result()).outcome
        return outcome is Outcome.PASSED or (
            outcome is Outcome.NO and self._options.rules.is_strict
        )

    async def wait_unlisted(self) -> None:
        """Wait until the voters have confirmed the unlisting."""
        if not self.registration.is_removed:
            await self._unlist_confirmed.wait()

    async def end_checks(self) -> None:
        """Stop checking, so that no check command outlives this program."""
        assert self._options.checker is not None
        self._may_check = False
        self._checking.cancel()
        await self._options.checker.close()

    def export_state(self) -> HolderState:
        """The state for the next program. After a handover, this one must write nothing."""
        streak = self._health.streak or Streak(0.0)
        return HolderState(
            lease=0 if self.registration.is_removed else self._lease,
            is_changed=self._is_changed,
            down=self._health.down,
            error=self._health.error,
            failing_since_s=streak.began_s,
            failures=streak.length,
            is_certain=streak.is_certain,
            alike=streak.alike,
            failed_tries=self._flakiness.failed,
            is_flaky=self._flakiness.is_flaky,
        )

    async def check_ring(self) -> None:
        """Raise :class:`Rejected` unless the id belongs to the ring that was asked for."""
        if self._ring is not None:
            actual = ring_name_of(specs_of(await Rings(self._client).list()), self._id)
            if (actual or "default") != (self._ring or "default"):
                raise Rejected(
                    Reason.INVALID,
                    f"member {self._id!r} would not be in the ring {self._ring!r}. Create that "
                    "ring, or begin the id with its prefix, which `trex ring list` shows",
                )

    async def deregister(self) -> None:
        """Release the inherited member instead of holding it."""
        self._is_unlisted.set()  # so slow voters get the whole deadline
        await self.release()

    async def unlist(self) -> None:
        """See :meth:`Registration.unlist`."""
        self._knows_health.set()
        await super().unlist()

    async def _keep_checking(self, checker: Checker) -> None:
        while not (self._is_stopping or self.registration.is_removed):
            with anyio.CancelScope() as self._checking:
                if not (self._is_listed and self._may_check):
                    await anyio.sleep_forever()
                await super()._keep_checking(checker)

    def _note_result(self, result: Result) -> None:
        if not self._checking.cancel_called:  # else the check began before an unlisting
            self.last_result = result
            super()._note_result(result)
            self._knows_health.set()

    def _count_loss(self, why: str) -> None:
        if self._holds and not (self._is_listed or self.failure):  # an operator has asked for that
            log_event(LOG, logging.INFO, "client.member.unlisted", {"member": self._id})
        else:
            super()._count_loss(why)

    def _note_obstacle(self, error: TrexError) -> None:
        is_taken = isinstance(error, Rejected) and error.reason == Reason.EXISTS
        if is_taken and self._awaited and (lease := self._awaited.seen.lease):
            error = Rejected(
                Reason.EXISTS,
                f"member {self._id!r} is still on lease {lease}. After a crash, that is the "
                "agent's old lease, which ends within its ttl. If this lasts longer, another "
                "process uses the id: stop it, or change the id",
            )
        super()._note_obstacle(error)

    async def _next_lease(self) -> tuple[int, float]:
        if lease := self._inherited_lease:
            self._inherited_lease = 0
            return lease, clock_s() - self._options.ttl_ms / 1000  # expired until a renewal
        await self.check_ring()
        return await super()._next_lease()

    async def _step(self, held: HeldLease) -> None:
        await self._knows_health.wait()
        await super()._step(held)

    def _keep_fields_of(self, found: Member) -> None:
        if not self._is_changed:
            super()._keep_fields_of(found)

    async def _write(self, held: HeldLease, found: Member | None) -> bool:
        has_written = await super()._write(held, found)
        if found and not has_written:
            self._is_changed = False
            self._state = condition_of(found).why or found.state
            if not self._is_listed:
                self._unlist_confirmed.set()
        return has_written
