"""Keeps a watch running by finding a listener's port that works, and failing over if needed."""

from __future__ import annotations

import asyncio
import itertools
import logging
import random
import ssl
from collections import deque
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing, closing, suppress
from pathlib import Path
from typing import Final, NamedTuple, NoReturn

from trex_paxos.client.deliveries import Delivery, Progress, check_kind, why_ahead
from trex_paxos.client.watch import etcd_port
from trex_paxos.client.watch.addresses import PortAddress, PortDialer
from trex_paxos.client.watch.exchange import (
    NO_LISTENER,
    NotNowError,
    PortExchange,
    error_of,
    failure_in,
)
from trex_paxos.client.watch.http_port import http_freshness, http_news
from trex_paxos.client.watch.position import Freshness, News, WatchPosition, WholeState
from trex_paxos.core.access import cut, why_unreadable
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import prefix_end
from trex_paxos.core.pacing import Doubling
from trex_paxos.core.request_errors import Unauthorized, Unavailable
from trex_paxos.runtime.identity.credentials import TlsFault, tls_fault, tls_trouble
from trex_paxos.runtime.output.logs import log_event

LOG: Final = logging.getLogger("trex.client")
AHEAD_LOG: Final = logging.getLogger("trex.client.watch")
OUTAGE_S: Final = 60.0
"""Seconds for which a watch that has begun looks for a port, unless the watch was given a
deadline."""
ANSWER_S: Final = 12.0
"""The longest wait for one answer of a port that does not follow yet, in seconds."""
COMPARE_S: Final = 5.0
"""How long the watch waits for the other ports to say how new their data is, in seconds."""
STEADY_S: Final = 1.0
"""A connection without news counts as having worked if it lasted this many seconds, and did not
fall silent."""
PAUSE_S_MIN: Final = 0.05
PAUSE_S_MAX: Final = 1.0
"""The pause after all addresses have failed doubles from ``PAUSE_S_MIN`` to this value, in
seconds."""
SLOT_MAX: Final = (1 << 63) - 2


class WatchQuestion(NamedTuple):
    """What a watch follows, and where. The watch waits ``deadline_s`` seconds for the first port,
    and ``outage_s`` for each later port."""

    addresses: tuple[PortAddress, ...]
    prefix: str
    since: int | None
    kind: str | None
    progress: bool
    deadline_s: float
    outage_s: float


class _NewerElsewhereError(NotNowError):
    """The port at ``address`` has newer data than the one that is followed."""

    def __init__(self, address: PortAddress) -> None:
        super().__init__(f"{address.text} has newer data")
        self.address: Final = address


class PortFollower:
    """Follows ``question`` with the credentials in ``folder``. Raises ``ValueError``, ``TypeError``
    and :class:`ConfigError` for bad arguments."""

    def __init__(self, question: WatchQuestion, folder: Path | None) -> None:
        _check(question)
        self._question = question
        self._dialer = PortDialer(folder)
        self._kind = question.kind
        self._began_s: float | None = None
        self._has_news = self._is_in_doubt = self._has_warned = False
        self.position: Final = WatchPosition(question.since)
        self.via = ""
        """The address that is followed, or was followed last."""
        self.keys_only: bool | None = None
        """True if the first port was an etcd port; None until a port has served."""

    async def run(
        self, began: Callable[[], None], deliver: Callable[[int, Delivery | None], Awaitable[None]]
    ) -> NoReturn:
        """Follow the changes for ever, and move to the next address when a port fails. ``began`` is
        called whenever a port begins to follow. ``deliver`` gets each position with the delivery,
        if any, and may wait. Raises Unavailable if no port serves the watch in time, Unauthorized
        if the certificate is refused, CompactedError if the first changes are gone, and
        :class:`ConfigError` if no address is of any use."""
        question, now_s = self._question, asyncio.get_running_loop().time
        addresses, patience_s = question.addresses, question.deadline_s
        until_s, pause = now_s() + patience_s, Doubling(PAUSE_S_MIN, PAUSE_S_MAX)
        failures: dict[PortAddress, Exception] = {}
        order = deque(addresses)
        for turn in itertools.count(1):
            address = order[0]
            order.rotate(-1)
            answer_s = min(ANSWER_S, patience_s / len(addresses))
            try:
                first_slot = await self._follow(address, answer_s, 0, began, deliver)
                await self._follow(address, answer_s, first_slot, began, deliver)
            except (OSError, NotNowError, ConfigError) as error:
                failure = in_plain_words(error, address)
                if isinstance(error, _NewerElsewhereError):
                    order.rotate(-order.index(error.address))
            else:
                failure = NotNowError("it no longer has the next changes")
            if self._has_worked(failure, now_s()):
                fields: dict[str, object] = {"via": address.text, "why": str(failure)}
                log_event(LOG, logging.INFO, "client.watch.interrupted", fields)
                patience_s, failures = question.outage_s, {}
                pause.reset()
                until_s = now_s() + patience_s
                continue
            failures[address] = failure
            if len(failures) == len(addresses):
                whys = "; ".join(f"{each.text}: {why}" for each, why in failures.items())
                if all(isinstance(each, ConfigError) for each in failures.values()):
                    raise ConfigError(whys)
                if now_s() >= until_s:
                    raise Unavailable(
                        f"no listener has served this watch for {patience_s:g} s ({whys}). Check "
                        "that a listener is running there with --http or --etcd, and that it is "
                        "in contact with the voters"
                    )
                if turn % len(addresses) == 0:
                    spread = random.uniform(0.5, 1)  # noqa: S311 - all watches return at once
                    await asyncio.sleep(min(pause.take() * spread, until_s - now_s()))
        raise AssertionError("there is always a next address")

    def _has_worked(self, failure: Exception, now_s: float) -> bool:
        """True if the connection that has ended with ``failure`` was of use. A connection that only
        began to follow counts too, but not twice in a row: such a port must be given up at some
        time."""
        if self._began_s is None or isinstance(failure, ConfigError):
            return False
        is_steady = now_s - self._began_s >= STEADY_S and not isinstance(failure, TimeoutError)
        if self._has_news or is_steady:
            self.position.resumed()
            self._is_in_doubt = False
            return True
        was_in_doubt, self._is_in_doubt = self._is_in_doubt, True
        return not was_in_doubt

    async def _follow(
        self,
        address: PortAddress,
        answer_s: float,
        first_slot: int,
        began: Callable[[], None],
        deliver: Callable[[int, Delivery | None], Awaitable[None]],
    ) -> int:
        """Follow on one connection, and raise when the connection fails. ``answer_s`` limits the
        wait for the connection and for the first answers. ``began`` and ``deliver`` are as for
        :meth:`run`. If an etcd port has lost the next changes, returns the first slot that the port
        has. When called with that ``first_slot``, this method begins with the whole state."""
        self._began_s, self._has_news = None, False
        position, marked = self.position, -1
        self._check_reach(address)
        async with asyncio.timeout(answer_s):
            port = PortExchange(address, await self._dialer.connect(address), answer_s)
        comparison: asyncio.Task[None] | None = None
        try:
            is_etcd = await _is_etcd(port)
            async with aclosing(self._news(port, is_etcd, first_slot)) as all_news:
                async for news in all_news:
                    if news is None:
                        self._began_s = asyncio.get_running_loop().time()
                        self._settle(address, is_etcd)
                        began()
                    elif isinstance(news, int):
                        first_slot = news
                    elif isinstance(news, Freshness):
                        # In a task, or an address that does not respond would hold up changes.
                        if comparison is None or comparison.done():
                            comparison = asyncio.create_task(self._leave_for_newer(port, news))
                    else:
                        if isinstance(news, WholeState):
                            self._settle(address, is_etcd)
                            delivery = await asyncio.to_thread(position.take, news)
                        else:
                            delivery = position.take(news)
                        self._has_news = self._began_s is not None
                        await deliver(position.slot, delivery)
                        is_mark = isinstance(news, Progress | WholeState)
                        if (
                            self._question.progress
                            and is_mark
                            and marked < news.slot == position.slot
                        ):
                            marked = news.slot
                            await deliver(marked, Progress(marked))
                    self._warn_if_ahead(address)
        except ConfigError:
            raise
        except (ValueError, RecursionError) as error:
            raise ConfigError(f"{NO_LISTENER}, or upgrade TRex here ({error})") from error
        finally:
            port.close()
            if comparison is not None and comparison.cancel():
                await asyncio.wait([comparison])
        return first_slot

    async def _leave_for_newer(self, port: PortExchange, own: Freshness) -> None:
        """Interrupt ``port``, whose freshness is ``own``, with :class:`_NewerElsewhereError` if
        another port has newer data. Otherwise the watch stays, so that it keeps its connection
        while the voters are down. It also stays if ``port`` has sent a new slot meanwhile."""
        others = [each for each in self._question.addresses if each != port.address]
        found = await asyncio.gather(*map(self._freshness_at, others))
        if self.position.slot == own.slot and (newest := max(found, default=own)) > own:
            port.interrupt(_NewerElsewhereError(others[found.index(newest)]))

    async def _freshness_at(self, address: PortAddress) -> Freshness:
        """How new the data at ``address`` is; the lowest value if it cannot serve the watch."""
        prefix = self._question.prefix
        with suppress(OSError, NotNowError, ConfigError, Unauthorized, ValueError, RecursionError):
            self._check_reach(address)
            async with asyncio.timeout(COMPARE_S):
                streams = await self._dialer.connect(address)
                with closing(PortExchange(address, streams, COMPARE_S)) as port:
                    is_etcd = await _is_etcd(port)
                    self._check_rows(is_etcd)
                    if not is_etcd:
                        return await http_freshness(port, prefix)
                    header = await etcd_port.etcd_header(port, self.position, prefix)
                    return Freshness(header.revision, is_confirmed=False)
        return Freshness(0, is_confirmed=False)

    def _warn_if_ahead(self, address: PortAddress) -> None:
        """Log once if the watch begins after the newest slot that a port has named."""
        since, heard = self._question.since or 0, self.position.heard
        if 0 < heard < since and not self._has_warned:
            self._has_warned = True
            fields: dict[str, object] = {"via": address.text, "why": why_ahead(since, heard)}
            log_event(AHEAD_LOG, logging.WARNING, "client.watch.ahead", fields)

    def _check_reach(self, address: PortAddress) -> None:
        """Raise Unauthorized if the port would hide the whole prefix from this certificate."""
        grant, prefix = self._dialer.grant, self._question.prefix
        if grant is None or not address.is_tls or cut(grant, prefix, prefix_end(prefix)):
            return
        if self._kind not in ("lease", "claim"):  # the keys of leases and claims are numbers
            raise Unauthorized(why_unreadable(grant, f"the prefix {prefix!r}"))

    def _news(
        self, port: PortExchange, is_etcd: bool, first_slot: int
    ) -> AsyncGenerator[News | Freshness | int | None]:
        """The changes, progress or whole states that ``port`` sends. None means that the port has
        begun to follow. A number is the first slot of an etcd port that has lost the next changes:
        pass that number as ``first_slot`` next time. A :class:`Freshness` means that the port's
        data may be old."""
        self._check_rows(is_etcd)
        if is_etcd:
            return etcd_port.etcd_news(port, self.position, self._question.prefix, first_slot)
        return http_news(port, self.position, self._question.prefix, self._kind)

    def _check_rows(self, is_etcd: bool) -> None:
        """Raise :class:`ConfigError` if this kind of port would show other rows than the earlier
        ports, which would be a gap."""
        prefix, kind = self._question.prefix, self._kind
        if is_etcd and (why := etcd_port.why_not_shown(prefix, kind)):
            raise ConfigError(why)
        if self.keys_only not in (None, is_etcd) and not etcd_port.shows_all(prefix, kind):
            raise ConfigError(
                "an HTTP port shows members, locks and the cluster's own keys, and an etcd port "
                "does not. To use both in one watch, set the kind to config, and use a prefix "
                "that excludes the cluster's own keys"
            )

    def _settle(self, address: PortAddress, is_etcd: bool) -> None:
        """Record the listener's port that now serves the watch. If the first such port is an etcd
        port, the watch shows only keys from then on."""
        self.via = address.text
        if self.keys_only is None:
            self.keys_only = is_etcd
            self._kind = "config" if is_etcd else self._kind


async def _is_etcd(port: PortExchange) -> bool:
    """True if ``port`` is an etcd port, False if an HTTP port. Raises for any other server."""
    status = await port.ask("/version")
    body = await port.short_body()
    if status == 200 and b'"etcdserver"' in body:
        return True
    if (failure := failure_in(body)).error == "unknown_path":
        return False
    raise error_of(status, failure, port.address)


def in_plain_words(error: Exception, address: PortAddress) -> Exception:
    """``error`` in plain words. The result is a :class:`ConfigError` if trying again will not
    help."""
    if isinstance(error, TimeoutError):
        return TimeoutError("it does not answer")
    if isinstance(error, ssl.SSLError):
        fault = tls_fault(error)
        if fault is TlsFault.NO_TLS:
            return ConfigError("it does not speak TLS. On this machine, write http://")
        if fault or "CERTIFICATE" in (error.reason or ""):  # OpenSSL's names of further alerts
            return ConfigError(tls_trouble(error))
    if isinstance(error, ConnectionRefusedError | FileNotFoundError):
        return OSError("nothing listens there")
    if isinstance(error, PermissionError):
        return ConfigError("permission denied. Only the listener's user may use its socket")
    if isinstance(error, ConnectionError) and address.port and not address.is_tls:
        return OSError(f"{error.strerror or error}. If it serves TLS, write https://")
    if isinstance(error, OSError):
        return OSError(error.strerror or str(error) or "it closed the connection")
    return error


def _check(question: WatchQuestion) -> None:
    check_kind(question.kind)
    since: object = question.since
    prefix: object = question.prefix
    if not isinstance(prefix, str):
        raise TypeError(f"prefix must be str, not {prefix!r:.100}")
    prefix.encode()
    if since is not None and not (type(since) is int and 0 <= since <= SLOT_MAX):
        raise ValueError(f"since must be a slot or None, not {since!r:.100}")
    if not question.deadline_s > 0:
        raise ValueError(f"deadline_s is {question.deadline_s}. It must be above 0")
