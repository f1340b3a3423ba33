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

from trex_paxos.client.base import BaseClient
from trex_paxos.client.leases import LOG, HeldLease
from trex_paxos.client.threaded import Threaded
from trex_paxos.core.request_errors import Fenced, NotGranted, TrexError, Unauthorized
from trex_paxos.runtime.output.logs import log_event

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
    """A member that this client keeps registered. You get one from :meth:`Client.registered`.

    - ``lease``, ``slot``: the lease's id and the slot of the latest join.
    - ``losses``: how many times the member has been lost. A loss is any event for which
      :meth:`Client.registered` calls ``on_lost``.
    - ``error``: why the member is not in the cluster now, or None.
    - ``failure``: the exception that the latest call of ``on_joined`` raised, or None.
    - ``is_removed``: true once the member has been removed. It then does not join again.

    If the lease is lost, the keys attached to it are deleted. The member joins again on a new
    lease, with the fields that it last had. A member that started in the state ``joining``, and has
    left the cluster, starts as ``joining`` again. If another process has taken the id meanwhile,
    the client waits until the id is free. If its certificate is rejected, it retries every 2
    seconds. Each loss and each recovery from it is logged as a warning by the logger
    ``trex.client.leases``.

    A loss cancels a running ``on_joined``, unless the callback runs in a thread. If ``on_joined``
    raises while the member is ``joining``, it is called again, and ``trex doctor`` shows the error.
    Any other exception from a callback is logged.
    """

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
        """True if the member is in the cluster now: the client is certain that it holds the lease,
        and has not seen the member being removed."""
        held = self._held
        return held is not None and held.held

    async def wait_lost(self, losses: int = 0, *, deadline_s: float | None = None) -> int:
        """Wait until the member has been lost more than ``losses`` times, and return the new count.

        Pass the previous result to the next call, and you will not miss a loss, however brief.
        After ``deadline_s`` seconds, this returns the count so far. None waits indefinitely.

        Raises :class:`Fenced` if no further loss can happen, because the member has already been
        removed or the block has exited.
        """
        with anyio.move_on_after(deadline_s):
            while self.losses <= losses:
                await self._next_change()
        return self.losses

    async def wait_joined(self, *, deadline_s: float | None = None) -> None:
        """Wait until the member is in the cluster.

        Raises :class:`NotGranted` after ``deadline_s`` seconds (None waits indefinitely),
        :class:`Unauthorized` while the certificate is being rejected, and :class:`Fenced` if the
        member was removed or the block has exited.
        """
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
        """Mark the member as down for the rest of the block, and wait for routers to notice.

        Keep serving requests until this returns. It takes ``linger_s`` seconds, and one second more
        if the voters are unreachable. In a forked process, it does nothing.

        Raises ``ValueError`` if the member was registered with neither ``check`` nor ``grace_s``.
        """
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
