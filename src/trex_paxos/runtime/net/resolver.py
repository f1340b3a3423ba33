"""Resolves host names for all threads and event loops of this process, and caches the results.

Each use of a name starts a lookup in a thread, unless one is already running. If the result arrives
quickly, the caller gets it. Otherwise the caller gets the last good addresses while the lookup
continues. This way a host that has moved is found immediately, known hosts stay reachable when the
name server is down, and an idle process does no lookups.

If a name has both IPv4 and IPv6 addresses, the IPv4 addresses are used, provided that this machine
has a route to one of them.
"""

from __future__ import annotations

import asyncio
import math
import os
import socket
import threading
import time
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Final

from trex_paxos.core.addresses import is_address
from trex_paxos.runtime.net.sockets import AddressError, has_route, is_own

QUICK_S: Final = 0.1
"""Seconds after the start of a lookup from which callers get the last good addresses."""
SLOW_S: Final = 1.0
"""After a lookup that took this many seconds, callers do not even wait QUICK_S for the next."""
FIRST_S: Final = 6.0
"""Seconds that :func:`until_known` gives a name's first lookup. The C library waits 5 s for a dead
name server, and then asks the next one."""
AGAIN_S: Final = 3.0
"""Seconds between two lookups of an unknown name that nobody waits for."""
NAMES_MAX: Final = 1024
"""Maximum number of names kept; the least recently used is dropped first."""


def _ask(host: str, family: socket.AddressFamily) -> tuple[list[str], str]:
    """The pair (addresses of ``host`` in one family, ""), or ([], why there are none)."""
    try:
        answers = socket.getaddrinfo(host, None, family)
    except OSError as error:
        return [], error.strerror or str(error)
    except UnicodeError:
        return [], "this is not a valid name"
    return list(dict.fromkeys(str(answer[4][0]) for answer in answers)), ""


def _ask_ipv4_first(host: str) -> tuple[list[str], str]:
    """Like :func:`_ask`. Addresses with a route come first, and among them IPv4."""
    found, trouble = _ask(host, socket.AF_INET)
    if any(map(has_route, found)):
        return found, ""
    others, _ = _ask(host, socket.AF_INET6)
    if others and not found:
        # The name service may just have come up, and know the IPv4 addresses by now.
        found, _ = _ask(host, socket.AF_INET)
    return sorted(found + others, key=has_route, reverse=True), trouble


class Name:
    """What this process knows of one host name. Get an instance from :func:`name_of`."""

    def __init__(self, host: str, *, only_ipv6: bool) -> None:
        self.addresses: tuple[str, ...] = ()
        """The last good answer."""
        self.answered_s = -math.inf
        """When that answer came, by ``time.monotonic``."""
        self.first_used_s: Final = time.monotonic()
        self._host = host
        self._only_ipv6 = only_ipv6
        self._trouble = ""
        self._took_s = 0.0
        self.forget_lookup()

    def forget_lookup(self) -> None:
        """Be without a running lookup, as a forked child is."""
        self._began_s = -math.inf
        self._wakers: set[Callable[[], None]] = set()
        self._ended = threading.Event()
        self._ended.set()

    @property
    def is_pending(self) -> bool:
        """True while a lookup runs."""
        return not self._ended.is_set()

    @property
    def patience_s(self) -> float:
        """How long a new answer is worth waiting for, if there are old addresses."""
        return QUICK_S if self._took_s < SLOW_S else 0.0

    def left_s(self, limit_s: float) -> float:
        """Seconds until the latest lookup is ``limit_s`` old; 0 if that time has passed."""
        return max(0.0, self._began_s + limit_s - time.monotonic())

    def error(self) -> AddressError:
        """The error for a name without addresses."""
        why = self._trouble or "the name server has not answered"
        return AddressError(
            f"The host name {self._host} cannot be resolved on this machine ({why}). Check the "
            "name where it is configured, and check DNS or /etc/hosts"
        )

    def result(self) -> list[str]:
        """The last good addresses. Raises :class:`AddressError` if there never were any."""
        if not self.addresses:
            raise self.error()
        return list(self.addresses)

    def refresh(self) -> None:
        """Start a lookup, unless one is running."""
        with _lock:
            if self.is_pending:
                return
            self._began_s = time.monotonic()
            self._ended = threading.Event()
        try:
            threading.Thread(target=self._look_up, name="trex-resolver", daemon=True).start()
        except RuntimeError as error:  # the program is exiting, or may have no further thread
            self._trouble = str(error)
            self._end()

    def _look_up(self) -> None:
        try:
            if self._only_ipv6:
                found, self._trouble = _ask(self._host, socket.AF_INET6)
            else:
                found, self._trouble = _ask_ipv4_first(self._host)
            if found:
                self.addresses = tuple(found)
                self.answered_s = time.monotonic()
        finally:
            self._end()

    def _end(self) -> None:
        self._took_s = time.monotonic() - self._began_s
        self._ended.set()
        for wake in self._wakers.copy():
            wake()

    @contextmanager
    def waking(self, event: asyncio.Event) -> Iterator[None]:
        """Within the block, set ``event`` on the running loop whenever a lookup ends."""
        loop = asyncio.get_running_loop()

        def wake() -> None:
            with suppress(RuntimeError):  # the loop has ended
                loop.call_soon_threadsafe(event.set)

        self._wakers.add(wake)
        try:
            yield
        finally:
            self._wakers.discard(wake)

    def wait_blocking(self, limit_s: float | None) -> None:
        """Wait until the running lookup has ended, or is ``limit_s`` old."""
        self._ended.wait(None if limit_s is None else self.left_s(limit_s))

    async def wait(self, limit_s: float | None) -> None:
        """Like :meth:`wait_blocking`, without blocking the event loop."""
        ended = asyncio.Event()
        with self.waking(ended), suppress(TimeoutError):
            if self.is_pending:
                async with asyncio.timeout(None if limit_s is None else self.left_s(limit_s)):
                    await ended.wait()


_names: Final[dict[tuple[str, bool], Name]] = {}
_lock = threading.Lock()
_process = os.getpid()


def _begin_child() -> None:
    """A forked child keeps the addresses, but has none of the parent's threads."""
    global _lock, _process  # another thread may have held the lock
    _lock, _process = threading.Lock(), os.getpid()
    for name in _names.values():
        name.forget_lookup()


os.register_at_fork(after_in_child=_begin_child)


def name_of(host: str, *, only_ipv6: bool = False) -> Name:
    """The entry of the host name ``host``, or the separate entry of its IPv6 addresses."""
    if _process != os.getpid():  # forked without Python's hooks, as by uWSGI
        _begin_child()
    key = (host, only_ipv6)
    with _lock:
        name = _names.pop(key, None) or Name(host, only_ipv6=only_ipv6)
        _names[key] = name
        if len(_names) > NAMES_MAX:
            del _names[next(iter(_names))]
    return name


def pending_hosts() -> list[str]:
    """The host names that this process is looking up now."""
    with _lock:
        return [host for (host, _), name in _names.items() if name.is_pending]


def prefetch(hosts: Iterable[str]) -> list[Name]:
    """Start to look up those of ``hosts`` that have no address yet, all at once, and return their
    entries. These hosts can then be reached even if the name server dies before their first use."""
    names = [name_of(host) for host in hosts if not is_address(host)]
    unknown = [name for name in names if not name.addresses]
    for name in unknown:
        if not name.left_s(AGAIN_S):
            name.refresh()
    return unknown


async def until_known(hosts: Iterable[str], spare: int = 0) -> None:
    """Wait for the first lookups of ``hosts``, except for the ``spare`` slowest. Call this before a
    short time limit begins, so that a slow name server does not count against a host. A name delays
    callers only for FIRST_S after its first use in this process. Raises nothing: the next use
    reports an unknown name."""
    names = prefetch(hosts)
    if not names:
        return
    ends_s = max(name.first_used_s for name in names) + FIRST_S
    changed = asyncio.Event()
    with ExitStack() as waking, suppress(TimeoutError):
        for name in names:
            waking.enter_context(name.waking(changed))
        async with asyncio.timeout(ends_s - time.monotonic()):
            while sum(name.is_pending for name in names) > spare:
                await changed.wait()
                changed.clear()


def addresses_of(host: str) -> list[str]:
    """The addresses of ``host``, the best first. An address is returned unchanged. Blocks for at
    most QUICK_S if the name is known, and otherwise until the name service has answered or given
    up. Raises :class:`AddressError` if the name has never had an address."""
    if is_address(host):
        return [host]
    name = name_of(host)
    name.refresh()
    name.wait_blocking(name.patience_s if name.addresses else None)
    return name.result()


async def resolved(host: str) -> list[str]:
    """Like :func:`addresses_of`, without blocking the event loop."""
    if is_address(host):
        return [host]
    name = name_of(host)
    name.refresh()
    await name.wait(name.patience_s if name.addresses else None)
    return name.result()


def known_addresses(host: str, wait_s: float) -> list[str]:
    """Like :func:`addresses_of`, for periodic checks: a known name is not looked up again, and an
    unknown name blocks for at most ``wait_s``."""
    if is_address(host):
        return [host]
    for name in prefetch([host]):
        name.wait_blocking(wait_s)
    return name_of(host).result()


def address_to_bind(addresses: list[str]) -> str:
    """The first of ``addresses`` that this machine has; the first of all if there is none."""
    return next(filter(is_own, addresses), addresses[0])


def address_of(host: str) -> str:
    """The address on which to listen as ``host``. Blocks and raises like :func:`addresses_of`."""
    return address_to_bind(addresses_of(host))
