"""Connects to a host that may have several addresses, of which only some work.

The addresses are tried in order. If an attempt is slow, the next one starts in parallel, as in RFC
8305 ("Happy Eyeballs"), and the first connection to succeed is used. Addresses that a DNS lookup
returns in the meantime are tried too.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import Final, Generic, TypeVar

import anyio

from trex_paxos.core.addresses import is_address
from trex_paxos.runtime.net.resolver import name_of

NEXT_S: Final = 0.25
"""Seconds without an answer after which the next address is tried in parallel."""
RECENT_S: Final = 1.0
"""Addresses that are younger than this many seconds are looked up again only if none answers."""
MOVED_S: Final = 1.0
"""When all known addresses have failed, the host may have moved. A running lookup is then awaited
until it is this many seconds old."""

T = TypeVar("T")


async def connect_to_any(
    host: str, connect: Callable[[str], Awaitable[T]], close: Callable[[T], None]
) -> T:
    """Call ``connect`` with the addresses of ``host``, and return the first connection. ``close``
    gets any further connection. If all attempts fail, raises the error of the best address, or
    ``AddressError`` if there is no address. The caller sets the time limit."""
    if is_address(host):
        return await connect(host)
    race = _Race(host, connect, close)
    try:
        return await race.run()
    finally:
        race.abandon()


def unknown_name(host: str) -> OSError | None:
    """The error to report in place of a timeout, if ``host`` had no address to connect to."""
    if is_address(host) or name_of(host).addresses:
        return None
    return name_of(host).error()


class _Race(Generic[T]):
    """The attempts of one call of :func:`connect_to_any`."""

    def __init__(
        self, host: str, connect: Callable[[str], Awaitable[T]], close: Callable[[T], None]
    ) -> None:
        self._name = name_of(host)
        self._ipv6 = name_of(host, only_ipv6=True)
        self._unasked = [self._ipv6]
        """What to look up if no address answers. Most hosts answer at their first address."""
        self._connect = connect
        self._close = close
        self._attempts: dict[str, asyncio.Future[T]] = {}
        self._changed = asyncio.Event()

    async def run(self) -> T:
        if time.monotonic() - self._name.answered_s < RECENT_S:
            self._unasked.append(self._name)
        else:
            self._name.refresh()
            await self._name.wait(self._name.patience_s)
        with self._name.waking(self._changed), self._ipv6.waking(self._changed):
            while True:
                self._changed.clear()
                for address, attempt in self._attempts.items():
                    if attempt.done() and attempt.exception() is None:
                        return self._attempts.pop(address).result()
                with anyio.move_on_after(self._advance()):
                    await self._changed.wait()

    def _advance(self) -> float | None:
        """Take the next step, and return how long to wait for news (None: without a limit). Raises
        the error if nothing is left to wait for."""
        # Read before the addresses, because a lookup may end at any moment.
        is_pending, is_ipv6_pending = self._name.is_pending, self._ipv6.is_pending
        addresses = (*self._name.addresses, *self._ipv6.addresses)
        for address in addresses:
            if address not in self._attempts:
                attempt = asyncio.ensure_future(self._connect(address))
                attempt.add_done_callback(lambda _: self._changed.set())
                self._attempts[address] = attempt
                return NEXT_S
        if not addresses and not is_pending:
            raise self._name.error()
        if self._unasked:
            self._unasked.pop().refresh()
            return 0
        is_connecting = not all(attempt.done() for attempt in self._attempts.values())
        if is_connecting or (is_pending and not self._name.addresses):
            return None
        if is_pending and (left_s := self._name.left_s(MOVED_S)):
            return left_s
        if is_ipv6_pending and (left_s := self._ipv6.left_s(self._ipv6.patience_s)):
            return left_s
        error = self._attempts[addresses[0]].exception()
        assert error is not None, "a success ends the race"
        raise error

    def abandon(self) -> None:
        """End the attempts that were not returned, and close their connections."""
        for attempt in self._attempts.values():
            attempt.add_done_callback(self._discard)
            attempt.cancel()

    def _discard(self, attempt: asyncio.Future[T]) -> None:
        if not attempt.cancelled() and attempt.exception() is None:
            self._close(attempt.result())
