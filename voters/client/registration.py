"""The ``Registration`` object, through which a program observes a member that it has registered.

The ``holding`` package does the work of keeping the member registered.
"""

from __future__ import annotations

import asyncio
import inspect
import logging
import os
from collections.abc import Awaitable, Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from typing import Final, Literal, TypeAlias

import anyio

from trex_paxos.core.request_errors import Fenced, NotGranted, TrexError, Unauthorized
from trex_paxos.runtime.logs import log_event
from trex_paxos.voters.client.base import BaseClient
from trex_paxos.voters.client.leases import LOG, HeldLease
from trex_paxos.voters.client.threaded import Threaded

Callback: TypeAlias = Callable[["Registration"], object]
BlockingCallback: TypeAlias = Callable[["BlockingRegistration"], object]
MemberEvent: TypeAlias = Literal[
    "client.member.waiting",
    "client.member.lost",
    "client.member.check_failed",
    "client.member.check_passed",
    "client.member.check_unclear",
    "client.member.check_flaky",
    "client.member.check_steady",
    "client.member.taken_over",
    "client.member.not_left",
]
OnEvent: TypeAlias = Callable[[MemberEvent, str], None]
"""Gets each event with its reason, on the client's event loop. It must not block or raise."""


class Registration:
    """A member that this client keeps in the cluster. Created by :meth:`Client.registered`.

    ``lease`` and ``slot`` are the lease and the slot of the latest join. ``losses`` counts how
    often the member was lost. ``error`` is the reason why the member is not in the cluster now, or
    None. ``failure`` is the exception with which ``on_joined`` has last ended, or None. Once
    ``is_removed`` is true, the member does not join again.

    - After a lost lease the member joins again on a new lease, with the fields last seen. A member
      that began as ``joining`` and has left begins as ``joining`` again. Keys on the old lease are
      deleted.
    - If another process has taken the id meanwhile, the client waits until the id is free.
    - If the certificate is refused, the client tries every 2 seconds.
    - A loss cancels ``on_joined``, unless the callback runs in a thread.
    - If ``on_joined`` raises while the member is ``joining``, the callback is called again, and
      `trex doctor` shows the error. Any other exception in a callback is logged.
    - Each loss and return is a warning of the logger ``trex.client.leases``."""

    def __init__(
        self,
        member: str,
        *,
        _on_event: OnEvent | None = None,
        _unlist: Callable[[], Awaitable[None]] | None = None,
    ) -> None:
        self.member: Final = member
        self.lease = 0
        self.slot = 0
        self.losses = 0
        self.error: TrexError | None = None
        self.failure: Exception | None = None
        self.is_removed = False
        self._held: HeldLease | None = None
        self._end = ""
        """Why the member will not join again; "" as long as the member will rejoin after a loss."""
        self._changed = anyio.Event()
        self._on_event = _on_event
        self._unlist = _unlist
        self._process = os.getpid()

    @property
    def joined(self) -> bool:
        """True if the member is in the cluster now: the lease is surely held, and no removal has
        been seen."""
        held = self._held
        return held is not None and held.held

    async def wait_lost(self, losses: int = 0, *, deadline_s: float | None = None) -> int:
        """Wait until the member has been lost more than ``losses`` times, and return how often. So
        no loss is missed, however short. At the deadline (None: no limit), return the number so
        far. Raises Fenced if the member was removed before, or the block has ended."""
        with anyio.move_on_after(deadline_s):
            while self.losses <= losses:
                await self._next_change()
        return self.losses

    async def wait_joined(self, *, deadline_s: float | None = None) -> None:
        """Wait until the member is in the cluster. Raises NotGranted at the deadline (None: no
        limit), Unauthorized while the certificate is refused, and Fenced if the member was removed
        or the block has ended."""
        with anyio.move_on_after(deadline_s):
            while self._held is None or self._held.lost.is_set():
                if isinstance(self.error, Unauthorized):
                    raise Unauthorized(str(self.error))
                await self._next_change()
            return
        raise NotGranted(
            f"member {self.member!r} has not joined again within {deadline_s} s, and keeps trying. "
            f"The reason: {self.error or 'its lease was lost'}"
        )

    async def unlist(self) -> None:
        """Take the member down for good, and return ``linger_s`` later, when routers know that.
        Keep serving meanwhile. Voters that are away add one second. Does nothing in a forked
        process. Raises ``ValueError`` if the member has neither a check nor a grace time."""
        if self._unlist is None:
            raise ValueError(
                "this member cannot be unlisted. Pass check or grace_s to registered()"
            )
        if os.getpid() == self._process and not self._end:
            await self._unlist()

    async def _next_change(self) -> None:
        if self._end:
            raise Fenced(self._end)
        await self._changed.wait()

    def _set(self, held: HeldLease | None, error: TrexError | None, end: str = "") -> None:
        self._held, self.error, self._end = held, error, self._end or end
        self._changed.set()
        self._changed = anyio.Event()

    def _note_join(self, held: HeldLease, slot: int) -> None:
        level = logging.WARNING if self.slot else logging.INFO
        self.lease, self.slot = held.id, slot
        self._set(held, None)
        log_event(LOG, level, "client.member.joined", {"member": self.member, "lease": held.id})

    def _report(self, event: MemberEvent, why: object) -> None:
        log_event(LOG, logging.WARNING, event, {"member": self.member, "why": str(why)})
        if self._on_event is not None:
            self._on_event(event, str(why))


async def call_back(callback: Callback | None, registration: Registration) -> Exception | None:
    """Call ``callback``. Logs and returns the exception, if the callback raises one."""
    try:
        if callback is not None and inspect.isawaitable(result := callback(registration)):
            await result
    except Exception as error:  # noqa: BLE001 - whatever the program's code raises
        fields = {"member": registration.member}
        LOG.exception("client.member.callback_failed", extra={"trex_fields": fields})
        return error
    return None


class BlockingRegistration:
    """As :class:`Registration`, for programs with threads."""

    def __init__(self, client: Threaded[BaseClient], registration: Registration) -> None:
        self._run = client.run
        self._of = registration
        self.member: Final = registration.member

    @property
    def joined(self) -> bool:
        """As :attr:`Registration.joined`."""
        return self._of.joined

    @property
    def lease(self) -> int:
        """The lease of the member's latest join."""
        return self._of.lease

    @property
    def slot(self) -> int:
        """The slot of the member's latest join."""
        return self._of.slot

    @property
    def losses(self) -> int:
        """How often the member was lost."""
        return self._of.losses

    @property
    def error(self) -> TrexError | None:
        """The reason why the member is not in the cluster now, or None."""
        return self._of.error

    @property
    def failure(self) -> Exception | None:
        """The exception with which ``on_joined`` has last ended, or None."""
        return self._of.failure

    @property
    def is_removed(self) -> bool:
        """True if the member was removed, and so does not join again."""
        return self._of.is_removed

    def wait_lost(self, losses: int = 0, *, deadline_s: float | None = None) -> int:
        """As :meth:`Registration.wait_lost`."""
        return self._run(lambda: self._of.wait_lost(losses, deadline_s=deadline_s))

    def wait_joined(self, *, deadline_s: float | None = None) -> None:
        """As :meth:`Registration.wait_joined`."""
        self._run(lambda: self._of.wait_joined(deadline_s=deadline_s))

    def unlist(self) -> None:
        """As :meth:`Registration.unlist`."""
        self._run(self._of.unlist)


def in_thread(client: Threaded[BaseClient], callback: BlockingCallback | None) -> Callback | None:
    """Wrap ``callback`` to run in a separate thread, where the callback may block and call
    ``client``."""
    if callback is None:
        return None

    def call(registration: BlockingRegistration) -> None:
        # Not on the client's loop, where a blocking call would stall the renewal of all leases.
        if inspect.iscoroutine(result := callback(registration)):
            asyncio.run(result)

    return lambda registration: anyio.to_thread.run_sync(
        call, BlockingRegistration(client, registration), abandon_on_cancel=True
    )


@contextmanager
def for_threads(
    client: Threaded[BaseClient], block: AbstractContextManager[Registration]
) -> Iterator[BlockingRegistration]:
    """Wrap ``block`` to yield a :class:`BlockingRegistration` in place of the registration."""
    with block as registration:
        yield BlockingRegistration(client, registration)
