"""Barriers and counters: recipes on top of locks and configuration keys."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Self

import anyio

from trex_paxos.core.access import may_read, why_unreadable
from trex_paxos.core.request_errors import NotGranted, Rejected, Unauthorized
from trex_paxos.voters.client.base import BaseClient
from trex_paxos.voters.client.locks import HeldClaim
from trex_paxos.voters.driver.arguments import as_sent
from trex_paxos.voters.driver.driver import known_grant


class Barrier:
    """A barrier that blocks :meth:`wait` while any client holds it closed. ``async with`` closes
    the barrier for the block. Several clients can do so at once: the barrier opens when the last of
    them has left or died. The barrier is the read lock of the same name. Created by
    :meth:`Client.barrier`."""

    def __init__(
        self,
        client: BaseClient,
        name: str,
        read_lock: Callable[[], AbstractAsyncContextManager[HeldClaim]],
    ) -> None:
        self._client = client
        self._name: str = as_sent(name)  # it is compared with the names that the voters report
        self._read_lock = read_lock
        self._closed: list[AbstractAsyncContextManager[HeldClaim]] = []

    async def __aenter__(self) -> HeldClaim:
        lock = self._read_lock()
        held = await lock.__aenter__()
        self._closed.append(lock)
        return held

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._closed.pop().__aexit__(kind, error, traceback)

    async def wait(self, *, deadline_s: float | None = None) -> None:
        """Wait until the barrier is open. Raises :class:`NotGranted` at the deadline."""
        grant = await known_grant(self._client.driver)
        # The list of locks is cut, so the barrier would seem open.
        if not may_read(grant, self._name):
            raise Unauthorized(why_unreadable(grant, f"the barrier {self._name!r}"))
        ends = anyio.current_time() + (float("inf") if deadline_s is None else deadline_s)
        while True:
            claims = await self._client.locks(self._name)
            holders = (each for each in claims if each.name == self._name and each.token)
            holder = next(holders, None)
            if holder is None:
                return
            left_s = ends - anyio.current_time()
            if left_s <= 0:
                raise NotGranted(f"the barrier {self._name!r} is still closed. Wait longer")
            await self._client.driver.changed("claim", str(holder.id), holder.token, left_s)


class Counter:
    """An integer that clients share: the value of the configuration key of the same name, or 0 if
    that key is absent. Created by :meth:`Client.counter`."""

    def __init__(self, client: BaseClient, name: str) -> None:
        self._client = client
        self._name = name

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        return

    async def value(self, *, deadline_s: float | None = None) -> int:
        """The current value; 0 if the key is absent. Raises Rejected if the key holds no
        integer."""
        return (await self._read(deadline_s))[0]

    async def add(self, amount: int = 1, *, deadline_s: float | None = None) -> int:
        """Add ``amount`` and return the new value. After OutcomeUnknown, use
        ``client.resolve(error)`` to find out whether the amount was added. Raises ``TypeError`` if
        ``amount`` is not an integer.

        If the counter's key was attached to a lease, the write detaches it, so the key no longer
        expires. :meth:`Client.cas` shows a transaction that keeps the lease."""
        if type(amount) is not int:
            raise TypeError(f"the amount must be an integer, not {amount!r}")
        given_s = self._client.driver.deadline_s if deadline_s is None else deadline_s
        ends = anyio.current_time() + given_s
        while True:
            value, slot = await self._read(ends - anyio.current_time())
            left_s = ends - anyio.current_time()
            try:
                await self._client.cas(self._name, slot, str(value + amount), deadline_s=left_s)
            except Rejected as error:
                if error.reason != "cas_failed":
                    raise
            else:
                return value + amount

    async def _read(self, deadline_s: float | None) -> tuple[int, int]:
        """The counter's value and the key's version. Both are 0 if the key is absent. Raises
        Rejected if the key holds no integer."""
        entry = await self._client.get(self._name, deadline_s=deadline_s)
        if entry is None:
            return 0, 0
        try:
            return int(entry.raw), entry.slot
        except ValueError:
            why = f"{self._name!r} is not a counter: its value is not an integer"
            raise Rejected("invalid", why, entry.slot) from None
