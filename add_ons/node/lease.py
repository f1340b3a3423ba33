"""A node's leases on the client's side: renewing a lease, waiting for the first lease at startup,
and giving up the leases at the end."""

from __future__ import annotations

import logging
from contextlib import AsyncExitStack, suppress
from typing import Final

import anyio

from trex_paxos.client import when
from trex_paxos.client.api import Client
from trex_paxos.client.base import keeper_of
from trex_paxos.client.driver.connection_state import clock_s
from trex_paxos.client.failure_note import FailureNote
from trex_paxos.core.metadata.commands import NodeUpdate, Reason
from trex_paxos.core.metadata.nodes.status import state_of_node, why_taken
from trex_paxos.core.metadata.nodes.view import NodeRing
from trex_paxos.core.request_errors import Rejected, TrexError, Unauthorized
from trex_paxos.listeners.listener import DeadlineError
from trex_paxos.node.core.actions import Action, LoadLabel, Refuse, SaveLabel, Send
from trex_paxos.node.core.holding import Holding
from trex_paxos.node.position import NodePosition
from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.node")


def log(level: int, event: str, name: str, **fields: object) -> None:
    """Log an event of the node ``name``."""
    log_event(LOG, level, event, {"node": name, **fields})


class NodeLease:
    """Grants and renews the leases of ``ttl_ms`` that the node's state machine ``holding`` asks
    for. Raises ``ValueError`` if ``ttl_ms`` is too short.
    """

    def __init__(
        self, client: Client, position: NodePosition, holding: Holding, ttl_ms: int
    ) -> None:
        keeper_of(client).check_renewable(ttl_ms)
        self._client = client
        self._position = position
        self._holding = holding
        self._ttl_ms = ttl_ms
        self._kept = AsyncExitStack()
        self._note: FailureNote | None = None
        self._was_held = False
        self._action: Action | None = None
        """The last action that ``holding`` has decided on."""
        self._announced = False, False
        """Two flags as of the last time that the watchers were woken: the node had started, and the
        node was removed."""
        self._failure: Exception | None = None
        """The last error that occurred while the node tried to get a lease."""
        self._is_refused = False
        """True if a retry would not fix ``_failure``."""

    async def grant(self) -> int:
        """Grant a new lease, and return its id. The new lease is renewed from now on, even while
        the voters do not answer. An earlier lease is no longer renewed.
        """
        client, position = self._client, self._position
        await self._drop()
        sent_s = clock_s()
        lease = (await client.grant(self._ttl_ms)).slot
        keeping = keeper_of(client).keep(lease, self._ttl_ms, sent_s, on_revival=position.wake)
        position.lease = await self._kept.enter_async_context(keeping)
        self._note = FailureNote(client, position.name, lease)
        return lease

    async def _drop(self) -> None:
        self._position.lease = self._note = None
        await self._kept.aclose()

    async def show_failure(self, why: str) -> None:
        """Show operators why the node fails to copy. An empty ``why`` clears the message."""
        if (note := self._note) is not None:
            await (note.write(why) if why else note.clear())

    async def follow(self, view: NodeRing, action: Action) -> None:
        """React to the ``action`` that ``holding``, the state machine for the node's lease, has
        just chosen from ``view``.

        Wakes those who wait for the node's start or removal, logs warnings, and stops renewing a
        lease that is no longer used.
        """
        holding, position = self._holding, self._position
        self._action = action
        if self._announced != (holding.has_started, position.me.is_removed):
            self._announced = holding.has_started, position.me.is_removed
            # ``holding`` may change these flags without an action, whose outcome would wake the
            # watchers.
            position.wake()
        is_removed = position.name not in view.members and not view.disk_of(position.name)
        if self._was_held and not holding.is_held and not is_removed:
            why = "its lease has ended, or it was taken out of the writes"
            log(logging.WARNING, "client.member.lost", position.name, why=why)
        self._was_held = holding.is_held
        if not holding.lease and position.lease is not None:
            await self._drop()
        if isinstance(action, Send):
            self._warn_of_hold(view)

    def _warn_of_hold(self, view: NodeRing) -> None:
        hold, own = self._holding.sent, view.members.get(self._position.name)
        if hold is None or own is None:
            return
        if not self._holding.has_joined and (own.zone, own.weight) != (hold.zone, hold.weight):
            why = "it keeps its zone and weight. To change them, use `trex ring move`"
            log(
                logging.WARNING,
                "node.place.kept",
                own.id,
                zone=own.zone,
                weight=own.weight,
                why=why,
            )
        if hold.has_data and hold.disk != state_of_node(own).disk:
            why = "the node has run on another disk since, so it copies all its ranges again"
            log(logging.WARNING, "node.disk.outdated", own.id, why=why)

    # --- the start and the end --------------------------------------------------------------

    def note_failure(self, action: Action, error: Exception) -> None:
        """Remember the ``error`` of an ``action`` for getting or keeping the node's lease, so that
        :meth:`started` can return the error.

        A refusal, or a failure to load or save the disk's label, ends the start at once. A
        transaction that was rejected only because the lease has ended is ignored.
        """
        if isinstance(error, Rejected) and isinstance(action, Send):
            if error.reason == Reason.LEASE_NOT_FOUND:
                return
            error = Rejected(error.reason, error.detail.removeprefix("then[0]: "))
        self._failure = error
        is_own = isinstance(action, Refuse | LoadLabel | SaveLabel)
        self._is_refused = self._is_refused or is_own or isinstance(error, Rejected | Unauthorized)

    async def started(self, deadline_s: float) -> Exception | None:
        """Wait until this process holds the node's lease, or must stay out of the writes for now.
        Returns the error with which the start fails, or None if the node has started.
        """
        holding, position = self._holding, self._position

        def has_started() -> bool:
            if not holding.is_held:
                return holding.has_started
            return position.me.is_working and position.me.row_in(position.view) is not None

        with anyio.move_on_after(deadline_s):
            await position.until(lambda: has_started() or self._is_refused)
        if has_started():
            return None
        if not self._is_refused and (other := holding.predecessor) is not None:
            return Rejected(Reason.EXISTS, why_taken(other), other.updated_slot)
        why = f"{position.name} has not got its lease within {deadline_s:g} s. Try `trex doctor`"
        if isinstance(self._action, LoadLabel | SaveLabel):
            function = "load_label" if isinstance(self._action, LoadLabel) else "save_label"
            why = (
                f"{position.name} has not started within {deadline_s:g} s, because its {function} "
                "has not returned. Check its disk"
            )
        return self._failure or DeadlineError(why)

    async def leave(self, deadline_s: float) -> None:
        """Go down at once, so that no write has to wait for the end of the lease. If the voters do
        not answer, the lease is left to expire."""
        client, position = self._client, self._position
        ends_s = anyio.current_time() + deadline_s
        with position.changing() as me:
            me.is_stepping_down = True
        try:
            for lease in self._holding.own_leases:
                own, down = when.member(me.name, lease=lease), NodeUpdate(me.name, "down")
                await client.txn(
                    compare=[own], then=[down], deadline_s=ends_s - anyio.current_time()
                )
                # The lease may have ended already, and a writer with prefixes may not revoke every
                # lease.
                with suppress(Rejected, Unauthorized):
                    await client.revoke(lease, deadline_s=ends_s - anyio.current_time())
        except TrexError as error:
            log(logging.WARNING, "client.member.not_left", me.name, why=str(error))
        finally:
            me.lease = 0
            await self._drop()
            position.wake()
