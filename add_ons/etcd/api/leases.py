"""etcd's Lease service.

The endpoint renews nothing by itself. The endpoint reports a lease as alive only if the leader has
renewed the lease after the request came, and as gone only if a linearizable state lacks the lease.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator
from typing import Final

from trex_paxos.client.driver.driver import Driver, lease_left_ms
from trex_paxos.core.metadata.commands import Lease
from trex_paxos.core.metadata.kv.commands import TTL_S_MAX, TTL_S_MIN, KvGrant, KvRevoke
from trex_paxos.core.metadata.kv.keys import etcd_key
from trex_paxos.core.metadata.kv.transitions import lease_named
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.core.request_errors import TrexError
from trex_paxos.etcd.api.background import BackgroundTasks
from trex_paxos.etcd.rpc import (
    Code,
    Handlers,
    Proto,
    Readable,
    RpcCaller,
    RpcStream,
    etcd_error,
)
from trex_paxos.etcd.store import errors
from trex_paxos.etcd.store.keyspace import READ_ONLY, Keyspace, error_of
from trex_paxos.etcd.store.readable import is_readable
from trex_paxos.etcd.wire import messages

KEEP_ALIVES_MAX: Final = 1024
"""Maximum number of requests of one stream that wait for the next renewal. Further requests are not
read until these have their turn."""
EXPIRING_S: Final = 0.05
"""The pause, in seconds, before another try to renew a lease that the leader is about to end."""


def handlers(keyspace: Keyspace, background: BackgroundTasks) -> Handlers:
    """The handlers of the Lease service."""
    service = LeaseService(keyspace, background)
    return {
        "/etcdserverpb.Lease/LeaseGrant": service.grant,
        "/etcdserverpb.Lease/LeaseRevoke": service.revoke,
        "/etcdserverpb.Lease/LeaseKeepAlive": service.keep_alive,
        "/etcdserverpb.Lease/LeaseTimeToLive": service.time_to_live,
        "/etcdserverpb.Lease/LeaseLeases": service.leases,
    }


class LeaseService:
    """The calls on leases. The calls name a lease by the etcd id; the voters know a lease by the
    slot of the grant."""

    def __init__(self, keyspace: Keyspace, background: BackgroundTasks) -> None:
        self._keyspace = keyspace
        self._background = background
        self._wanted: set[int] = set()
        """The slots of the leases for the next renewal."""
        self._next: asyncio.Task[frozenset[int]] | None = None
        self._renewing = asyncio.Lock()

    async def grant(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``LeaseGrant``: create a lease. A time to live below TTL_S_MIN is raised to that
        minimum, and one above TTL_S_MAX is refused with OUT_OF_RANGE."""
        if request.TTL > TTL_S_MAX:
            raise etcd_error(Code.OUT_OF_RANGE, "too large lease TTL")
        ttl_s = max(request.TTL, TTL_S_MIN)
        done = await self._keyspace.write(KvGrant(ttl_s, request.ID), caller)
        header = self._keyspace.header(done.revision)
        return _bytes(messages.LeaseGrantResponse(header=header, ID=done.lease, TTL=ttl_s))

    async def revoke(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``LeaseRevoke``: end a lease, and delete the lease's keys."""
        done = await self._keyspace.write(KvRevoke(request.ID), caller)
        return _bytes(messages.LeaseRevokeResponse(header=self._keyspace.header(done.revision)))

    async def leases(self, _request: Proto, caller: RpcCaller) -> bytes:
        """LeaseLeases. A caller with a limit on reading gets only the leases that hold a readable
        key."""
        state, readable = await self._keyspace.linearizable(), caller.readable

        def listed() -> bytes:
            response = messages.LeaseLeasesResponse(header=self._keyspace.header(state.revision))
            leases: Iterable[Lease] = state.leases.values()
            if readable is not None:
                leases = (each for each in leases if any(_keys_on(state, each, readable)))
            for etcd_id in sorted(lease.etcd_id for lease in leases):
                response.leases.add(ID=etcd_id)
            return _bytes(response)

        return await self._keyspace.slicer.step(caller, listed)

    async def time_to_live(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``LeaseTimeToLive``: the whole seconds that a lease has left, or -1 if the lease
        is gone. The lease's keys are listed on request, as far as the caller may read them."""
        keyspace = self._keyspace
        state = await keyspace.linearizable()
        response = messages.LeaseTimeToLiveResponse(
            header=keyspace.header(state.revision), ID=request.ID, TTL=-1
        )
        if (lease := _lease(state, request.ID)) is None:
            return _bytes(response)
        driver = keyspace.driver or keyspace.reader or self._driver()
        try:
            left_ms = await lease_left_ms(driver, lease.id, keyspace.request_s)
        except TrexError as error:
            raise error_of(error) from None
        if left_ms is not None:
            response.TTL = max(0, left_ms - 1) // 1000  # as in etcd, never the whole time
            response.grantedTTL = _ttl_s(lease)
            if request.keys:
                keys = _keys_on(state, lease, caller.readable)
                await keyspace.slicer.step(caller, lambda: response.keys.extend(sorted(keys)))
        return _bytes(response)

    def _driver(self) -> Driver:
        if self._keyspace.driver is None:
            raise etcd_error(Code.PERMISSION_DENIED, READ_ONLY)
        return self._keyspace.driver

    # --- keeping alive ----------------------------------------------------------------------

    async def keep_alive(self, stream: RpcStream, caller: RpcCaller) -> None:
        """Serve ``LeaseKeepAlive``: renew each lease that the client names, until the client ends
        the stream. All requests that have come during one renewal share the next renewal. A caller
        whose role cannot write gets "permission denied"."""
        if caller.grant is not None and caller.grant.role not in ("writer", "admin"):
            raise errors.denied()
        self._driver()
        asked: asyncio.Queue[int | Exception | None] = asyncio.Queue(KEEP_ALIVES_MAX)
        reader = asyncio.create_task(_read(stream, asked))
        try:
            while True:
                items = [await asked.get(), *(asked.get_nowait() for _ in range(asked.qsize()))]
                await self._answer(stream, [each for each in items if isinstance(each, int)])
                if isinstance(items[-1], Exception):
                    raise items[-1]
                if items[-1] is None:
                    return
        finally:
            reader.cancel()

    async def _answer(self, stream: RpcStream, ids: list[int]) -> None:
        # The header is made first: the header's revision must not be later than the end of a
        # renewed lease.
        header = self._keyspace.header()
        try:
            async with asyncio.timeout(self._keyspace.request_s):
                ttls_s = await self._renewed(set(ids))
        except TimeoutError:
            raise errors.timed_out() from None
        for each in ids:
            if stream.blocked:
                await stream.unblocked()
            ttl_s = ttls_s.get(each, 0)
            stream.send(_bytes(messages.LeaseKeepAliveResponse(header=header, ID=each, TTL=ttl_s)))

    async def _renewed(self, ids: set[int]) -> dict[int, int]:
        """Renew the leases with these etcd ids, and return their times to live in seconds, by id.
        Leases missing from the result are surely gone."""
        ttls_s: dict[int, int] = {}
        known = _leases(self._keyspace.state, ids)
        while True:
            if known:
                alive = await self._renew(lease.id for lease in known.values())
                ttls_s |= {each: _ttl_s(its) for each, its in known.items() if its.id in alive}
            if len(ttls_s) == len(ids):
                return ttls_s
            # This endpoint may be behind, and an id may belong to a newer lease by now.
            tried, known = known, _leases(await self._keyspace.linearizable(), ids - ttls_s.keys())
            if not known:
                return ttls_s
            if known.items() <= tried.items():  # their expiry is proposed, but may yet be void
                await asyncio.sleep(EXPIRING_S)

    async def _renew(self, slots: Iterable[int]) -> frozenset[int]:
        """Include leases in the next renewal that is sent, and wait for the answer. ``slots`` are
        TRex's own ids of the leases, not etcd's. Returns such ids of all leases that this renewal
        found alive."""
        self._wanted.update(slots)
        if self._next is None:
            self._next = self._background.start(self._send())
        return await asyncio.shield(self._next)

    async def _send(self) -> frozenset[int]:
        async with self._renewing:
            wanted, self._wanted, self._next = tuple(self._wanted), set(), None
            try:
                return frozenset(await self._driver().renew(wanted, self._keyspace.request_s))
            except TrexError as error:
                raise error_of(error) from None


async def _read(stream: RpcStream, asked: asyncio.Queue[int | Exception | None]) -> None:
    """Put the lease id of each keep-alive request on ``stream`` into ``asked``. When the stream
    ends, put None or the stream's error."""
    end = None
    try:
        while (request := await stream.receive()) is not None:
            await asked.put(request.ID)
    except Exception as error:  # noqa: BLE001 - the handler raises it
        end = error
    await asked.put(end)


def _lease(state: MetadataState, etcd_id: int) -> Lease | None:
    return state.leases.get(lease_named(state, etcd_id))


def _leases(state: MetadataState, ids: Iterable[int]) -> dict[int, Lease]:
    return {each: lease for each in ids if (lease := _lease(state, each)) is not None}


def _keys_on(state: MetadataState, lease: Lease, readable: Readable) -> Iterator[bytes]:
    keys = map(etcd_key, state.leased.get(lease.id, ()))
    return (key for key in keys if key and is_readable(readable, key))


def _ttl_s(lease: Lease) -> int:
    """The time to live in whole seconds, at least 1. A lease of TRex's own client may be shorter
    than a second, but 0 means "gone"."""
    return max(1, lease.ttl_ms // 1000)


def _bytes(response: Proto) -> bytes:
    data: bytes = response.SerializeToString()
    return data
