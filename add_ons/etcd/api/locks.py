"""etcd's Lock and Election services.

The services work on keys, as Go's ``clientv3/concurrency`` does at the client, so that users of the
two exclude each other. Each caller writes ``NAME/LEASE-IN-HEX`` on the caller's lease. Of all keys
below ``NAME/``, the key that was created first holds the lock, or leads.

Calls with the same lease share one key. Each call writes the key, and a cancelled call deletes the
key only if no later call has written it. Otherwise a late deletion could take the lock from a
client that has asked again at another endpoint. If the cancelled call was the last to write the
key, an earlier call may still be waiting with that key. The earlier call then joins the queue
again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.kv.commands import KvCompare, KvDelete, KvGrant, KvPut, KvTxn
from trex_paxos.core.metadata.kv.keys import entries_in
from trex_paxos.core.metadata.kv.transitions import lease_named
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.etcd.api.background import BackgroundTasks
from trex_paxos.etcd.api.inboxes import KeyInboxes
from trex_paxos.etcd.rpc import Code, Handlers, Proto, RpcCaller, RpcError, RpcStream
from trex_paxos.etcd.store import errors
from trex_paxos.etcd.store.events import key_value, leased_key_value
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.store.readable import check_key
from trex_paxos.etcd.store.slices import SLICE_ROWS
from trex_paxos.etcd.wire import messages

SESSION_TTL_S: Final = 60
"""The time to live of the lease that a caller without a lease gets. Nobody renews that lease."""
LEAVE_AGAIN_S: Final = 1.0
"""The pause before another try to delete the key of a cancelled call, in seconds."""
KEY_DELETED: Final = "the key of this call was deleted, but its lease is alive. Call again"

_Rank: TypeAlias = tuple[int, bytes]
"""The revision that created a key, and the key. A queue is in this order."""


def handlers(keyspace: Keyspace, background: BackgroundTasks) -> Handlers:
    """The handlers of the Lock and Election services."""
    service = LockService(keyspace, background)
    return {
        "/v3lockpb.Lock/Lock": service.lock,
        "/v3lockpb.Lock/Unlock": service.unlock,
        "/v3electionpb.Election/Campaign": service.campaign,
        "/v3electionpb.Election/Proclaim": service.proclaim,
        "/v3electionpb.Election/Leader": service.leader,
        "/v3electionpb.Election/Observe": service.observe,
        "/v3electionpb.Election/Resign": service.resign,
    }


class _QueuePlace(NamedTuple):
    """One call's place in the queue of the lock or election ``name``: the ``key`` that the call has
    written in ``slot``."""

    name: bytes
    key: bytes
    lease: int
    slot: int


class LockService:
    """The calls on locks and elections."""

    def __init__(self, keyspace: Keyspace, background: BackgroundTasks) -> None:
        self._keyspace = keyspace
        self._background = background
        self._inboxes = KeyInboxes(keyspace.history)

    async def lock(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Lock``: wait until the caller holds the lock, and respond with the key that
        stands for the lock. Raises "session is expired" if that key is deleted before."""
        place, _ = await self._acquire(request, b"", caller, "mutex: session is expired")
        return self._encoded(messages.LockResponse, None, key=place.key)

    async def unlock(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Unlock``: release a lock by deleting the key that ``Lock`` has returned."""
        _check_key(request.key)
        done = await self._keyspace.write(KvDelete(request.key), caller)
        return self._encoded(messages.UnlockResponse, done.revision)

    async def campaign(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Campaign``: wait until the caller leads the election, and respond with the
        leader's key. Raises "not leader" if that key is deleted before."""
        place, created = await self._acquire(request, request.value, caller, "election: not leader")
        leader = messages.LeaderKey(name=place.name, key=place.key, rev=created, lease=place.lease)
        return self._encoded(messages.CampaignResponse, place.slot, leader=leader)

    async def proclaim(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Proclaim``: give the leader's key a new value. Raises "not leader" if the key is
        no longer the key that the leader campaigned with."""
        leader = _leader_of(request)
        put = KvPut(leader.key, request.value, leader.lease, keeps_lease=not leader.lease)
        if leader.rev > 0:  # a missing key has the revision 0
            with _as_etcds_client():
                done = await self._keyspace.write(_if(leader, put), caller)
            if done.held[0]:
                return self._encoded(messages.ProclaimResponse, done.revision)
        raise RpcError(Code.UNKNOWN, "election: not leader")

    async def resign(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Resign``: delete the leader's key. Succeeds without a change if the key is no
        longer the key that the leader campaigned with."""
        leader = _leader_of(request)
        done = await self._keyspace.write(_if(leader, KvDelete(leader.key)), caller)
        return self._encoded(messages.ResignResponse, done.revision)

    async def leader(self, request: Proto, caller: RpcCaller) -> bytes:
        """Answer ``Leader``: the oldest key of the election, with its value. Raises "no leader" if
        the election has no key."""
        _check_queue(request.name, caller)
        state = await self._keyspace.linearizable()
        if (first := await self._find(min, state, request.name, caller)) is None:
            raise RpcError(Code.UNKNOWN, "election: no leader")
        return self._encoded(messages.LeaderResponse, state.revision, kv=_at(state, first))

    async def observe(self, stream: RpcStream, caller: RpcCaller) -> None:
        """Observe: the leader, then each value that the leader proclaims, then the next leader. A
        client that does not keep up skips to the newest."""
        if (request := await stream.receive()) is None:
            return
        _check_queue(request.name, caller)
        await self._keyspace.linearizable()
        sent = None
        while True:
            await stream.unblocked()
            first = await self._find(min, self._keyspace.state, request.name, caller)
            state = self._keyspace.state
            kv, revision = first and _at(state, first), state.revision
            if kv is None and any(entries_in(state, *_range_of(request.name))):
                continue  # the queue has changed during the search
            with self._inboxes.of(request.name + b"/" if kv is None else kv.key) as inbox:
                while not stream.blocked:
                    if kv is not None and kv != sent:
                        stream.send(self._encoded(messages.LeaderResponse, revision, kv=kv))
                        sent = kv
                    event = await inbox.take()
                    if event is not None and kv is not None and event.key != kv.key:
                        continue
                    if event is None or event.new is None:
                        break
                    kv = leased_key_value(event.key, event.new, event.new_lease)
                    revision = event.revision

    def _encoded(self, response: Proto, revision: int | None, **fields: object) -> bytes:
        data: bytes = response(header=self._keyspace.header(revision), **fields).SerializeToString()
        return data

    # --- the queue --------------------------------------------------------------------------

    async def _acquire(
        self, request: Proto, value: bytes, caller: RpcCaller, lost: str
    ) -> tuple[_QueuePlace, int]:
        """Join the queue of the lock or election that ``request`` names, by writing a key with
        ``value``, and wait to be first in the queue. Returns the place and the revision that
        created the place's key. If the key is deleted before, raises :class:`RpcError` with the
        text ``lost``."""
        _check_queue(request.name, caller)
        lease, joined = request.lease, False
        while True:
            joining = self._background.start(self._join(request.name, lease, value, caller))
            try:
                with _as_etcds_client(lost if joined else None):
                    place = await asyncio.shield(joining)
                created = await self._wait(place, caller)
            except BaseException:
                self._background.start(self._leave(joining, caller))
                raise
            if created == 0:
                raise RpcError(Code.UNKNOWN, lost)
            if created is not None:
                return place, created
            lease, joined = place.lease, True

    async def _join(self, name: bytes, lease: int, value: bytes, caller: RpcCaller) -> _QueuePlace:
        lease = lease or (await self._keyspace.write(KvGrant(SESSION_TTL_S), caller)).lease
        key = b"%b/%x" % (name, lease)
        done = await self._keyspace.write(KvPut(key, value, lease), caller)
        return _QueuePlace(name, key, lease, done.slot)

    async def _wait(self, place: _QueuePlace, caller: RpcCaller) -> int | None:
        """Wait until no older key is in the queue. Returns the revision that created the key of
        ``place``; 0 as soon as that key is lost; or None if the call must join again.

        The call joins again only if the key was still behind another key. Otherwise the client may
        have held and released the lock by another call, and would never learn that it holds the
        lock again."""
        keyspace = self._keyspace
        state = await keyspace.applied(place.slot, keyspace.request_s)
        created, is_fresh = place.slot, True
        while (mine := _entry(state, place.key)) is not None and mine.created <= place.slot:
            created = mine.created
            if ahead := await self._find(max, state, place.name, caller, before=created):
                state, is_fresh = keyspace.state, False
                if _at(state, ahead) is None or _at(state, (created, place.key)) is None:
                    continue
                # Waiting for the preceding key, not for the holder, wakes one call at a time.
                with self._inboxes.of(place.key, ahead[1]) as inbox:
                    del state  # many calls may wait for long, each with another state
                    while (event := await inbox.take()) is not None and event.new is not None:
                        pass
                if event is not None and event.key == place.key:
                    return None if event.old is not None and event.old.slot > place.slot else 0
                state = keyspace.state
            elif is_fresh:
                return created
            else:  # this endpoint may be behind, and the lease may have ended long ago
                state, is_fresh = await keyspace.linearizable(), True
        if not lease_named(state, place.lease):
            return 0
        if await self._find(max, state, place.name, caller, before=created):
            return None
        raise RpcError(Code.UNAVAILABLE, KEY_DELETED)

    async def _find(
        self,
        best: Callable[[list[_Rank]], _Rank],
        state: MetadataState,
        name: bytes,
        caller: RpcCaller,
        before: int = 1 << 63,
    ) -> _Rank | None:
        """The oldest or the newest key (``best`` is ``min`` or ``max``) in the queue of the lock or
        election ``name``, among the keys created ``before`` a revision. Returns the revision that
        created the key, and the key; None if there is no such key."""
        queue = entries_in(state, *_range_of(name))
        found: list[_Rank] = []

        def has_more() -> bool:
            some = [(entry.created, key) for key, entry in islice(queue, SLICE_ROWS)]
            if older := found + [each for each in some if each[0] < before]:
                found[:] = [best(older)]
            return len(some) == SLICE_ROWS

        while await self._keyspace.slicer.step(caller, has_more):
            pass
        return found[0] if found else None

    async def _leave(self, joining: asyncio.Task[_QueuePlace], caller: RpcCaller) -> None:
        """Delete the key of a call that has failed. ``joining`` is the task that writes that key.
        Retries until the cluster has answered."""
        place, keyspace = await joining, self._keyspace
        while True:
            try:
                mine = _entry(await keyspace.applied(place.slot, keyspace.request_s), place.key)
                if mine is not None and mine.slot == place.slot:
                    await keyspace.write(_leaving(place, mine.created), caller)
            except RpcError as error:
                if error.code == Code.UNAVAILABLE:
                    await asyncio.sleep(LEAVE_AGAIN_S)
                    continue
            return


def _leaving(place: _QueuePlace, created: int) -> KvTxn:
    """The transaction that takes a call out of a lock's queue. It deletes the key of ``place``,
    unless a later call has written the key, or an earlier call may hold the lock by that key.
    ``created`` is the revision that created the key."""
    delete: KvDelete | KvTxn = KvDelete(place.key)
    if created < place.slot:
        is_first = KvCompare(*_range_of(place.name), "created", ">", created - 1)
        delete = KvTxn((is_first,), (), (delete,))
    return KvTxn((KvCompare(place.key, b"", "slot", "=", place.slot),), (delete,))


def _range_of(name: bytes) -> tuple[bytes, bytes]:
    return name + b"/", name + b"0"


def _check_queue(name: bytes, caller: RpcCaller) -> None:
    """Raise "permission denied" unless the caller may read all keys of the queue, not only the
    caller's own key."""
    check_key(caller.readable, name + b"/")


def _entry(state: MetadataState, key: bytes) -> ConfigEntry | None:
    return next((entry for _, entry in entries_in(state, key, b"")), None)


def _at(state: MetadataState, rank: _Rank) -> Proto | None:
    """The ``KeyValue`` of a key in a queue. ``rank`` is the revision that created the key, and the
    key. None if the key has been deleted, even if created again."""
    created, key = rank
    entry = _entry(state, key)
    return key_value(state, key, entry) if entry is not None and entry.created == created else None


def _leader_of(request: Proto) -> Proto:
    if not request.HasField("leader"):
        raise RpcError(Code.UNKNOWN, '"leader" field must be provided')
    _check_key(request.leader.key)
    return request.leader


def _check_key(key: bytes) -> None:
    if not key:
        raise RpcError(Code.UNKNOWN, errors.invalid("key is not provided").text)


def _if(leader: Proto, operation: KvPut | KvDelete) -> KvTxn:
    """A transaction that does ``operation`` only if the key of ``leader`` is still the key that the
    leader campaigned with."""
    return KvTxn((KvCompare(leader.key, b"", "created", "=", leader.rev),), (operation,))


@contextmanager
def _as_etcds_client(text: str | None = None) -> Iterator[None]:
    """A block that turns NOT_FOUND into UNKNOWN. In etcd these calls go through etcd's own client,
    which loses the code of a missing lease. ``text`` replaces the text of the error."""
    try:
        yield
    except RpcError as error:
        if error.code == Code.NOT_FOUND:
            raise RpcError(Code.UNKNOWN, text or error.text) from None
        raise
