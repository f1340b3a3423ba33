"""etcd's Lock and Election services.

They work on keys, as Go's ``clientv3/concurrency`` does at the client, so that both exclude each
other. Each caller writes ``NAME/LEASE-IN-HEX`` on its lease. Of all keys below ``NAME/``, the one
that was created first holds the lock, or leads.

Calls with the same lease share one key. Each of them writes it, and a cancelled call deletes it
only if no later call has. Otherwise a late deletion could take the lock from a client that has
asked again at another endpoint.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from trex_paxos.core.metadata.commands import ConfigEntry
from trex_paxos.core.metadata.kv.commands import KvCompare, KvDelete, KvGrant, KvPut, KvTxn
from trex_paxos.core.metadata.kv.keys import entries_in
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.listeners.etcd.api.chores import Chores
from trex_paxos.listeners.etcd.api.inboxes import KeyInboxes
from trex_paxos.listeners.etcd.rpc import Code, Handlers, Proto, RpcCaller, RpcError, RpcStream
from trex_paxos.listeners.etcd.store import errors
from trex_paxos.listeners.etcd.store.events import key_value
from trex_paxos.listeners.etcd.store.keyspace import Keyspace
from trex_paxos.listeners.etcd.store.readable import check_key
from trex_paxos.listeners.etcd.wire import messages

SESSION_TTL_S: Final = 60
"""The time to live of the lease that a caller without one gets. Nobody renews it."""
LEAVE_AGAIN_S: Final = 1.0
"""The pause before another try to delete the key of a cancelled call, in seconds."""


def handlers(keyspace: Keyspace, chores: Chores) -> Handlers:
    """The handlers of the Lock and Election services."""
    service = LockService(keyspace, chores)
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
    """The ``key`` of one call in the queue ``name``. The call has written it in ``slot``."""

    name: bytes
    key: bytes
    lease: int
    slot: int


class LockService:
    """The calls on locks and elections."""

    def __init__(self, keyspace: Keyspace, chores: Chores) -> None:
        self._keyspace = keyspace
        self._chores = chores
        self._inboxes = KeyInboxes(keyspace.history)

    async def lock(self, request: Proto, caller: RpcCaller) -> bytes:
        """Lock."""
        place, _ = await self._acquire(request, b"", caller, "mutex: session is expired")
        return self._encoded(messages.LockResponse, None, key=place.key)

    async def unlock(self, request: Proto, caller: RpcCaller) -> bytes:
        """Unlock."""
        _check_key(request.key)
        done = await self._keyspace.write(KvDelete(request.key), caller)
        return self._encoded(messages.UnlockResponse, done.revision)

    async def campaign(self, request: Proto, caller: RpcCaller) -> bytes:
        """Campaign."""
        place, created = await self._acquire(request, request.value, caller, "election: not leader")
        leader = messages.LeaderKey(name=place.name, key=place.key, rev=created, lease=place.lease)
        return self._encoded(messages.CampaignResponse, place.slot, leader=leader)

    async def proclaim(self, request: Proto, caller: RpcCaller) -> bytes:
        """Proclaim."""
        leader = _leader_of(request)
        put = KvPut(leader.key, request.value, leader.lease, keeps_lease=not leader.lease)
        if leader.rev > 0:  # a missing key has the revision 0
            with _as_etcds_client():
                done = await self._keyspace.write(_if(leader, put), caller)
            if done.held[0]:
                return self._encoded(messages.ProclaimResponse, done.revision)
        raise RpcError(Code.UNKNOWN, "election: not leader")

    async def resign(self, request: Proto, caller: RpcCaller) -> bytes:
        """Resign."""
        leader = _leader_of(request)
        done = await self._keyspace.write(_if(leader, KvDelete(leader.key)), caller)
        return self._encoded(messages.ResignResponse, done.revision)

    async def leader(self, request: Proto, caller: RpcCaller) -> bytes:
        """Leader."""
        _check_queue(request.name, caller)
        state = await self._keyspace.linearizable()
        if (first := _first(state, request.name)) is None:
            raise RpcError(Code.UNKNOWN, "election: no leader")
        return self._encoded(messages.LeaderResponse, state.revision, kv=first)

    async def observe(self, stream: RpcStream, caller: RpcCaller) -> None:
        """Observe: the leader, then each of its values, then the next leader. A client that does
        not keep up skips to the newest."""
        if (request := await stream.receive()) is None:
            return
        _check_queue(request.name, caller)
        await self._keyspace.linearizable()
        sent = None
        while True:
            await stream.unblocked()
            state = self._keyspace.state
            kv, revision = _first(state, request.name), state.revision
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
                    kv, revision = event.message(prev_kv=False).kv, event.revision

    def _encoded(self, response: Proto, revision: int | None, **fields: object) -> bytes:
        data: bytes = response(header=self._keyspace.header(revision), **fields).SerializeToString()
        return data

    # --- the queue --------------------------------------------------------------------------

    async def _acquire(
        self, request: Proto, value: bytes, caller: RpcCaller, lost: str
    ) -> tuple[_QueuePlace, int]:
        """Join a queue, and wait to be its first. Returns the place and the revision that created
        its key. If the key is deleted before, the error has the text ``lost``."""
        _check_queue(request.name, caller)
        joining = self._chores.start(self._join(request.name, request.lease, value, caller))
        try:
            place = await asyncio.shield(joining)
            created = await self._wait(place)
        except BaseException:
            self._chores.start(self._leave(joining, caller))
            raise
        if not created:
            raise RpcError(Code.UNKNOWN, lost)
        return place, created

    async def _join(self, name: bytes, lease: int, value: bytes, caller: RpcCaller) -> _QueuePlace:
        with _as_etcds_client():
            lease = lease or (await self._keyspace.write(KvGrant(SESSION_TTL_S), caller)).lease
            key = b"%b/%x" % (name, lease)
            done = await self._keyspace.write(KvPut(key, value, lease), caller)
        return _QueuePlace(name, key, lease, done.slot)

    async def _wait(self, place: _QueuePlace) -> int:
        """Wait until no older key is in the queue. Returns the revision that created the key of
        ``place``, or 0 as soon as that key is gone."""
        keyspace = self._keyspace
        state = await keyspace.applied(place.slot, keyspace.request_s)
        is_fresh = True
        while (mine := _entry(state, place.key)) is not None and mine.created <= place.slot:
            queue = entries_in(state, *_range_of(place.name))
            older = [(entry.created, key) for key, entry in queue if entry.created < mine.created]
            if older:  # waiting for the one before, not for the holder, wakes one call at a time
                with self._inboxes.of(place.key, max(older)[1]) as inbox:
                    del state, queue, older  # many calls may wait for long, each with another state
                    await inbox.take()
                state, is_fresh = keyspace.state, False
            elif is_fresh:
                return mine.created
            else:  # this endpoint may be behind, and the lease may have ended long ago
                state, is_fresh = await keyspace.linearizable(), True
        return 0

    async def _leave(self, joining: asyncio.Task[_QueuePlace], caller: RpcCaller) -> None:
        """Delete the key of a call that has failed. It tries until the cluster has answered."""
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
    """The deletion of the key of ``place``, unless a later call has written it, or an earlier one
    may hold the lock by it."""
    delete: KvDelete | KvTxn = KvDelete(place.key)
    if created < place.slot:
        is_first = KvCompare(*_range_of(place.name), "created", ">", created - 1)
        delete = KvTxn((is_first,), (), (delete,))
    return KvTxn((KvCompare(place.key, b"", "slot", "=", place.slot),), (delete,))


def _range_of(name: bytes) -> tuple[bytes, bytes]:
    return name + b"/", name + b"0"


def _check_queue(name: bytes, caller: RpcCaller) -> None:
    """The caller must be able to read all keys of a queue, not only its own."""
    check_key(caller.readable, name + b"/")


def _entry(state: MetadataState, key: bytes) -> ConfigEntry | None:
    return next((entry for _, entry in entries_in(state, key, b"")), None)


def _first(state: MetadataState, name: bytes) -> Proto | None:
    """The ``KeyValue`` of the first in a queue."""
    found = min(entries_in(state, *_range_of(name)), key=lambda each: each[1].created, default=None)
    return None if found is None else key_value(state, *found)


def _leader_of(request: Proto) -> Proto:
    if not request.HasField("leader"):
        raise RpcError(Code.UNKNOWN, '"leader" field must be provided')
    _check_key(request.leader.key)
    return request.leader


def _check_key(key: bytes) -> None:
    if not key:
        raise RpcError(Code.UNKNOWN, errors.invalid("key is not provided").text)


def _if(leader: Proto, operation: KvPut | KvDelete) -> KvTxn:
    """``operation``, if the key of ``leader`` is still the one that it campaigned with."""
    return KvTxn((KvCompare(leader.key, b"", "created", "=", leader.rev),), (operation,))


@contextmanager
def _as_etcds_client() -> Iterator[None]:
    """In etcd these calls go through its own client, which loses the code of a missing lease."""
    try:
        yield
    except RpcError as error:
        if error.code == Code.NOT_FOUND:
            raise RpcError(Code.UNKNOWN, error.text) from None
        raise
