"""What a node knows of itself: its view of the ring, its lease, and what follows from both."""

from __future__ import annotations

# ruff: noqa: N818 - named as the other errors of a client
from collections.abc import Awaitable, Callable, Iterable
from typing import Final, TypeVar

import anyio

from trex_paxos.core.errors import BaseTrexError
from trex_paxos.core.metadata.commands import Member
from trex_paxos.core.metadata.nodes.view import NodeRing, named
from trex_paxos.voters.client.leases import HeldLease
from trex_paxos.voters.driver.errors import TrexError

T = TypeVar("T")
NO_LEASE: Final = "this node does not surely hold its lease. It may be cut off from the voters"


class NotCurrent(TrexError):
    """This node may not answer a read of the key now, or no owner has. Ask another, or later."""

    retry_safe = True


class NotAcknowledged(TrexError, TimeoutError):
    """A write must not be acknowledged. Some owners may have it, so it may still be read."""


class MemberGoneError(ConnectionError, BaseTrexError):
    """A member has gone down during a call to it."""


class NodePosition:
    """The node ``name`` in its ring. Only its event loop changes this, but any thread may read.

    Each check takes the view first, and looks at the lease last. While the lease is held, nobody
    copies without waiting for this node, so no copy had begun that the view does not show.
    """

    def __init__(self, name: str, view: NodeRing) -> None:
        self.name: Final = name
        self.view = view
        self.lease: HeldLease | None = None
        self.deletions = 0
        """How often the program has begun to delete ranges."""
        self.changed = anyio.Event()
        """Set, and replaced, at the next change of the lease, a node's status or a plan."""

    def wake(self) -> None:
        """Set :attr:`changed`."""
        self.changed.set()
        self.changed = anyio.Event()

    def row_in(self, view: NodeRing) -> Member | None:
        """This node's row in ``view``, if that is on a lease which it surely holds now."""
        row, lease = view.members.get(self.name), self.lease
        if row is None or lease is None or row.lease != lease.id or not lease.held:
            return None
        return row

    def why_no_write(self, view: NodeRing, key: str | bytes) -> str:
        """Why no write of ``key`` could be acknowledged now, whoever has it; "" if one could."""
        why = view.why_too_few(key)
        return NO_LEASE if self.row_in(view) is None else why

    def why_no_acknowledgment(
        self, view: NodeRing, key: str | bytes, sent: Iterable[Member]
    ) -> str:
        """Why a write that the members ``sent`` have is not safe yet (rule 2); "" if it is."""
        missing = [each.id for each in view.missing(key, sent)]
        why = self.why_no_write(view, key)
        return why or (f"it is not at {named(missing)}" if missing else "")

    def check_readable(self, view: NodeRing, key: str | bytes) -> None:
        """Raise :class:`NotCurrent` unless this node has every write of ``key`` (rule 3)."""
        is_reader = any(each.id == self.name for each in view.readers(key))
        if self.row_in(view) is None:
            raise NotCurrent(f"{self.name} does not answer: {NO_LEASE}")
        if not is_reader:
            raise NotCurrent(f"{self.name} is not a current owner of this key. Ask one that is")

    def check_undeleted(self, deletions: int) -> None:
        """Raise :class:`NotCurrent` if a deletion has begun since there were so many."""
        if self.deletions != deletions:
            raise NotCurrent(f"{self.name} has begun to delete ranges during this read. Ask again")

    def is_live(self, member: Member) -> bool:
        """Whether ``member`` is still on the lease of that row."""
        now = self.view.members.get(member.id)
        return now is not None and now.lease == member.lease

    async def while_live(self, member: Member, call: Callable[[], Awaitable[T]]) -> T:
        """The result of ``call``, which talks to ``member``. If that goes down first, the call is
        cancelled, and this raises :class:`MemberGoneError`."""
        results: list[T] = []
        failures: list[Exception] = []
        async with anyio.create_task_group() as tasks:

            async def watch() -> None:
                while self.is_live(member):
                    await self.changed.wait()
                tasks.cancel_scope.cancel()

            tasks.start_soon(watch)
            try:
                results.append(await call())
            except Exception as error:  # noqa: BLE001 - raised below, not in a group
                failures.append(error)
            tasks.cancel_scope.cancel()
        if results:
            return results[0]
        raise failures[0] if failures else MemberGoneError(f"{member.id} has gone down")
