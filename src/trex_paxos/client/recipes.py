"""Barriers and counters: recipes on top of locks and configuration keys."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from types import TracebackType
from typing import Self

import anyio

from trex_paxos.client.base import BaseClient
from trex_paxos.client.driver.arguments import as_sent
from trex_paxos.client.driver.driver import known_grant
from trex_paxos.client.locks import HeldClaim, take_own
from trex_paxos.core.access import may_read, why_unreadable
from trex_paxos.core.request_errors import NotGranted, Rejected, Unauthorized
from trex_paxos.runtime.aio.wrong_with import AsyncOnly


class Barrier(AsyncOnly):
    """A barrier that makes :meth:`wait` block while any client keeps it closed.

    Get one from :meth:`Client.barrier`. It is closed for the duration of an ``async with`` block.
    Several clients can keep it closed at the same time, and it opens when the last of them has left
    its block or died.

    Closing the barrier acquires the :meth:`Client.read_lock` of the same name. If that lock is
    lost, the block is cancelled and raises :class:`Fenced`.
    """

    _opener = "barrier"

    def __init__(
        self,
        client: BaseClient,
        name: str,
        read_lock: Callable[[], AbstractAsyncContextManager[HeldClaim]],
    ) -> None:
        self._client = client
        self._name: str = as_sent(name)  # it is compared with the names that the voters report
        self._read_lock = read_lock
        self._closed: list[tuple[object, AbstractAsyncContextManager[HeldClaim]]] = []

    async def __aenter__(self) -> HeldClaim:
        lock = self._read_lock()
        held = await lock.__aenter__()
        self._closed.append((asyncio.current_task(), lock))
        return held

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await take_own(self._closed, asyncio.current_task()).__aexit__(kind, error, traceback)

    async def wait(self, *, deadline_s: float | None = None) -> None:
        """Wait until the barrier is open.

        Raises :class:`NotGranted` if it is still closed after ``deadline_s`` seconds. None waits
        indefinitely.
        """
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


class Counter(AsyncOnly):
    """An integer that clients share. Get one from :meth:`Client.counter`.

    It is stored as text at the key of the same name, and is 0 while that key does not exist.
    """

    _opener = "counter"

    def __init__(self, client: BaseClient, name: str) -> None:
        self._client = client
        self._name = name

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        return

    async def value(self, *, deadline_s: float | None = None) -> int:
        """Return the current value, which is 0 if the key does not exist.

        Raises :class:`Rejected` if the key's value is not an integer.
        """
        return (await self._read(deadline_s))[0]

    async def add(self, amount: int = 1, *, deadline_s: float | None = None) -> int:
        """Atomically add ``amount``, and return the new value.

        If the counter's key is attached to a lease, it stays attached.

        Raises ``TypeError`` if ``amount`` is not an integer, and :class:`Rejected` if the key's
        value is not. After :class:`OutcomeUnknown`, call ``client.resolve(error)`` to find out
        whether the amount was added.
        """
        if type(amount) is not int:
            raise TypeError(f"the amount must be an integer, not {amount!r}")
        given_s = self._client.driver.deadline_s if deadline_s is None else deadline_s
        ends = anyio.current_time() + given_s
        while True:
            value, slot, lease = await self._read(ends - anyio.current_time())
            left_s = ends - anyio.current_time()
            try:
                await self._client.cas(
                    self._name, slot, str(value + amount), lease=lease, deadline_s=left_s
                )
            except Rejected as error:
                if error.reason != "cas_failed":
                    raise
            else:
                return value + amount

    async def _read(self, deadline_s: float | None) -> tuple[int, int, int]:
        """The counter's value, and the key's version and lease. All are 0 if the key is absent.
        Raises Rejected if the key holds no integer."""
        entry = await self._client.get(self._name, deadline_s=deadline_s)
        if entry is None:
            return 0, 0, 0
        try:
            return int(entry.raw), entry.slot, entry.lease
        except ValueError:
            why = f"{self._name!r} is not a counter: its value is not an integer"
            raise Rejected("invalid", why, entry.slot) from None
