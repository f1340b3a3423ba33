"""Supplies the cluster's state to ``trex render``, from either an embedded listener or another
listener's HTTP port.

Both sources wait for a state that the voters have confirmed, and after that only move forward. A
restart therefore never replaces a file with an older version.
"""

from __future__ import annotations

import asyncio
import socket
import zlib
from collections.abc import AsyncIterator, Iterable
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

import anyio
import msgspec

from trex_paxos.agent.render.renderer import Renderer
from trex_paxos.agent.render.template import Facts
from trex_paxos.client.deliveries import Delivery, Reset, SlotChanges
from trex_paxos.client.watch.addresses import PortAddress, PortDialer
from trex_paxos.client.watch.exchange import NO_LISTENER, NotNowError, PortExchange
from trex_paxos.client.watch.follower import PortFollower, WatchQuestion, in_plain_words
from trex_paxos.client.watch.watches import PrefixWatch
from trex_paxos.core.cluster import ClusterConfig, ConfigError
from trex_paxos.core.machine import OWN_MACHINE
from trex_paxos.core.metadata.commands import Change
from trex_paxos.core.metadata.rings.specs import RingSpec, RingSpecs, specs_in
from trex_paxos.core.monitoring.problems import ProblemClock
from trex_paxos.core.monitoring.vitals import NO_METADATA
from trex_paxos.core.request_errors import TrexError, Unavailable
from trex_paxos.core.stream.freshness import OLD_MS

if TYPE_CHECKING:
    from trex_paxos.listeners.listener import Listener

OLD_S: Final = OLD_MS / 1000
"""A state of this age is old. The age is also looked at this often."""
ANSWER_S: Final = 5.0
PAUSE_S: Final = 0.5
_OLD: Final = f"no voter has confirmed the state for {OLD_S:g} s. Run `trex doctor`"


class Source(Protocol):
    """A copy of the cluster's state."""

    def following(self, deadline_s: float) -> AbstractAsyncContextManager[None]:
        """A block that begins with a confirmed state. Raises Unavailable after ``deadline_s``."""

    def facts(self) -> Facts:
        """The newest state. It never changes, so a thread may read it."""

    async def next_delivery(self) -> Delivery:
        """Wait for changes. A call that is cancelled loses nothing."""

    async def check(self) -> bool:
        """Raise Unavailable if the state is old. True if it has changed without a delivery."""


async def follow(source: Source, renderer: Renderer) -> NoReturn:
    """Tell ``renderer`` of all changes, through any outage. Raises only what an operator must mend,
    such as wrong credentials at the start."""
    if isinstance(source, OwnSource):
        source.report_on(renderer)
    has_begun = False
    while True:
        try:
            async with source.following(OLD_S):
                has_begun = True
                renderer.is_cut_off("")
                renderer.begin(source.facts)
                while True:
                    with anyio.move_on_after(OLD_S):
                        await _pass_on(source, renderer)
                    if await source.check():
                        renderer.begin(source.facts)
        except (TrexError, ConfigError) as error:
            if not has_begun and not isinstance(error, Unavailable):
                raise
            renderer.is_cut_off(str(error))
        await anyio.sleep(PAUSE_S)


async def _pass_on(source: Source, renderer: Renderer) -> NoReturn:
    while True:
        delivery = await source.next_delivery()
        if isinstance(delivery, SlotChanges | Reset):
            renderer.delivered(delivery)
        else:  # changes were skipped
            renderer.begin(source.facts)


@asynccontextmanager
async def own_listener(
    cluster: ClusterConfig, credentials: Path, file: Path, *, reports: bool
) -> AsyncIterator[Source]:
    """A source that follows the stream. Its name is the same at each start for ``file``."""
    from trex_paxos.listeners.listener import open_listener
    from trex_paxos.listeners.options import ListenerOptions
    from trex_paxos.listeners.source.network import SourceError

    host = socket.gethostname()
    name = f"render-{host[:40]}-{zlib.crc32(host.encode() + bytes(file)):08x}"
    options = ListenerOptions(helps=False, reports=reports)
    try:
        async with open_listener(cluster, credentials, name=name, options=options) as listener:
            yield OwnSource(listener, file.name)
    except SourceError as error:
        raise ConfigError(str(error)) from error


class ListenerSource:
    """A :class:`Source` that reads a listener of this process."""

    def __init__(self, listener: Listener) -> None:
        self._listener = listener

    @asynccontextmanager
    async def following(self, deadline_s: float) -> AsyncIterator[None]:
        """See :class:`Source`."""
        try:
            await self._listener.wait_ready(deadline_s)
        except TimeoutError as error:
            raise Unavailable(str(error)) from error
        if self._listener.status.machine == OWN_MACHINE:
            raise ConfigError(f"There is nothing to render: {NO_METADATA}")
        await self.check()
        self._changes = self._listener.changes()
        yield

    def facts(self) -> Facts:
        """See :class:`Source`."""
        view = self._listener.last_known()
        return Facts(view.applied, view.state.config, view.state.members, view.state.rings)

    async def next_delivery(self) -> Delivery:
        """See :class:`Source`."""
        return await anext(self._changes)

    async def check(self) -> bool:
        """See :class:`Source`."""
        if (self._listener.status.age_s or 0) > OLD_S:
            raise Unavailable(_OLD)
        return False


class OwnSource(ListenerSource):
    """A listener that runs only for the file ``name``."""

    def __init__(self, listener: Listener, name: str) -> None:
        super().__init__(listener)
        self._name = name

    def report_on(self, renderer: Renderer) -> None:
        """Have the listener's reports carry the problems of ``renderer``. Their durations are not
        saved, so a restart resets them. With ``--via`` there is no listener, and so no report."""
        from trex_paxos.listeners.listener import internals_of

        internals_of(self._listener).reports.set_keeps_files(keeps_files=True)
        clock = ProblemClock({})
        internals_of(self._listener).reports.look_for_problems = lambda ms: clock.look(
            renderer.undone(self._name), ms
        )


class _ReadableRings(msgspec.Struct):
    """The answer of ``/v1/rings``: the rings of which the caller may read all members."""

    rings: list[RingSpec]


class PortSource:
    """A source that follows the first of ``addresses`` whose listener hears the voters."""

    def __init__(self, addresses: tuple[PortAddress, ...], credentials: Path | None) -> None:
        self._addresses = addresses
        self._credentials = credentials
        self._dialer = PortDialer(credentials)

    @asynccontextmanager
    async def following(self, deadline_s: float) -> AsyncIterator[None]:
        """See :class:`Source`."""
        until_s = anyio.current_time() + deadline_s
        self._address, readable = await self._find_port(deadline_s)
        question = WatchQuestion(
            (self._address,),
            prefix="",
            since=0,
            kind=None,
            progress=False,
            deadline_s=max(PAUSE_S, until_s - anyio.current_time()),
            outage_s=PAUSE_S,
        )
        async with PrefixWatch(PortFollower(question, self._credentials)) as watch:
            whole = await anext(watch)
            assert isinstance(whole, Reset), whole
            self._watch, self._readable = watch, readable
            self._rows: dict[str, dict[str, Any]] = {"config": {}, "member": {}}
            self._apply(whole.changes)
            yield

    async def _find_port(self, deadline_s: float) -> tuple[PortAddress, RingSpecs]:
        failures: dict[str, Exception] = {}
        answer_s = min(ANSWER_S, deadline_s / len(self._addresses))
        with anyio.move_on_after(deadline_s):
            while True:
                for address in self._addresses:
                    try:
                        return address, await self._ask_rings(address, "linearizable", answer_s)
                    except (OSError, NotNowError, ConfigError) as error:
                        failures[address.text] = in_plain_words(error, address)
                if all(isinstance(each, ConfigError) for each in failures.values()):
                    raise ConfigError(f"{_listed(failures)}--via needs a listener's HTTP port")
                await anyio.sleep(PAUSE_S)
        raise Unavailable(
            f"no listener returned a state confirmed by the voters within {deadline_s:g} s. "
            f"{_listed(failures)}Check that a listener is running there with --http, and that it "
            "can reach the voters"
        )

    async def _ask_rings(self, address: PortAddress, read: str, answer_s: float) -> RingSpecs:
        async with asyncio.timeout(answer_s):
            streams = await self._dialer.connect(address)
            with closing(PortExchange(address, streams, answer_s)) as port:
                await port.begin(f"/v1/rings?read={read}")
                body = await port.body()
        age = port.answer_headers.get(b"x-trex-age", b"0")
        try:
            is_old = age == b"unconfirmed" or float(age) > OLD_S
            rings = msgspec.json.decode(body, type=_ReadableRings).rings
        except ValueError as error:
            raise ConfigError(NO_LISTENER) from error
        if is_old:
            raise NotNowError(_OLD)
        return RingSpecs(rings)

    def facts(self) -> Facts:
        """See :class:`Source`."""
        config, members = dict(self._rows["config"]), dict(self._rows["member"])
        # A limit on reading may hide the keys that define the rings.
        is_limited = "default" not in self._readable
        rings = self._readable if is_limited else specs_in(config, config)
        grant = self._dialer.grant if is_limited and self._address.is_tls else None
        return Facts(self._watch.slot, config, members, rings, is_limited, grant)

    async def next_delivery(self) -> Delivery:
        """See :class:`Source`."""
        delivery = await anext(self._watch)
        assert isinstance(delivery, SlotChanges | Reset), "a watch from slot 0 has no gaps"
        self._apply(delivery.changes)
        return delivery

    def _apply(self, changes: Iterable[Change]) -> None:
        for change in changes:
            rows = self._rows.get(change.kind, {})
            if change.new is None:
                rows.pop(change.key, None)
            else:
                rows[change.key] = change.new

    async def check(self) -> bool:
        """See :class:`Source`."""
        address, before = self._address, self._readable
        try:
            self._readable = await self._ask_rings(address, "local", ANSWER_S)
        except (OSError, NotNowError) as error:
            raise Unavailable(f"{address.text}: {in_plain_words(error, address)}") from error
        return self._readable != before


def _listed(failures: dict[str, Exception]) -> str:
    return "".join(f"{address}: {why}. " for address, why in failures.items())
