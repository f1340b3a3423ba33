"""The service KV: Range, Put, DeleteRange, Txn and Compact."""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final

from trex_paxos.core.metadata.commands import Reason
from trex_paxos.core.metadata.kv.commands import KvCompact, KvDelete, KvOperation, KvPut, KvTxn
from trex_paxos.core.metadata.kv.keys import config_key
from trex_paxos.core.metadata.kv.transitions import lease_named
from trex_paxos.core.metadata.rows import value_of
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.etcd.rpc import AtOnce, Code, Handlers, Proto, RpcCaller, RpcError
from trex_paxos.etcd.store import answers, errors, requests
from trex_paxos.etcd.store.keyspace import Keyspace
from trex_paxos.etcd.store.ranges import Parts, field_start, joined
from trex_paxos.etcd.store.readable import check_key, check_range, check_txn
from trex_paxos.etcd.store.slices import Sliced
from trex_paxos.etcd.wire import messages

SMALL_BYTES: Final = 4096
"""A value or a transaction up to this size is handled without waiting for a turn."""
_COUNT_OF_ONE: Final[bytes] = messages.RangeResponse(count=1).SerializeToString()


def short_cuts(keyspace: Keyspace) -> dict[str, AtOnce]:
    """The handlers that may answer without waiting, by gRPC path. There is one, for a serializable
    get of a single key."""
    return {"/etcdserverpb.KV/Range": _KvService(keyspace).range_at_once}


def handlers(keyspace: Keyspace) -> Handlers:
    """The handlers of etcd's KV service, by gRPC path."""
    service = _KvService(keyspace)
    return {
        "/etcdserverpb.KV/Range": service.range,
        "/etcdserverpb.KV/Put": service.put,
        "/etcdserverpb.KV/DeleteRange": service.delete_range,
        "/etcdserverpb.KV/Txn": service.txn,
        "/etcdserverpb.KV/Compact": service.compact,
    }


class _KvService:
    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._history = keyspace.history
        self._slicer = keyspace.slicer
        self._header = -1, b""
        """The last revision that was answered with, and the encoded field of the header for that
        revision."""

    async def range(self, request: Proto, caller: RpcCaller) -> bytes:
        read, keyspace = requests.read_of(request), self._keyspace
        check_range(caller.readable, request)
        if len(request.ListFields()) > 1 + request.serializable:
            return await self._read(request, read, [request], caller)
        state = await (keyspace.serializable() if request.serializable else keyspace.linearizable())
        return self._small(state, request.key) or await self._read_in(state, request, read, caller)

    def range_at_once(self, request: Proto, caller: RpcCaller) -> bytes | None:
        if not (request.serializable and (key := request.key)) or request.ListFields()[2:]:
            return None
        check_key(caller.readable, key)
        state = self._keyspace.serializable_now()
        return None if state is None else self._small(state, key)

    def _small(self, state: MetadataState, key: bytes) -> bytes | None:
        """The encoded response to a get of one key; None if the value has more than SMALL_BYTES."""
        entry = state.config.get(config_key(key) or "")
        if entry is None:
            return self._header_at(state.revision)
        if len(value_of(entry)) > SMALL_BYTES or len(entry.raw) > SMALL_BYTES:
            return None
        lease = state.leases[entry.lease] if entry.lease else None
        found = self._history.encoded_entry(2, key, entry, lease)
        return self._header_at(state.revision) + found + _COUNT_OF_ONE

    async def put(self, request: Proto, caller: RpcCaller) -> bytes:
        command = requests.put_of(request)
        requests.check_size(request)
        try:
            if request.prev_kv:
                return await self._write(request, command, caller)
            done = await self._keyspace.write(command, caller)
        except RpcError as error:
            # Outside of a transaction, etcd looks for the lease before the key.
            is_missing = command.lease and error.args == errors.of(Reason.NOT_FOUND).args
            if is_missing and not lease_named(await self._keyspace.serializable(), command.lease):
                raise errors.of(Reason.LEASE_NOT_FOUND) from None
            raise
        return self._header_at(done.revision)

    async def delete_range(self, request: Proto, caller: RpcCaller) -> bytes:
        command = requests.delete_of(request)
        requests.check_size(request)
        return await self._write(request, command, caller)

    async def txn(self, request: Proto, caller: RpcCaller) -> bytes:
        check = partial(requests.TxnPlan, request)
        is_small = request.ByteSize() <= SMALL_BYTES
        plan = check() if is_small else await self._slicer.step(caller, check)
        check_txn(caller.readable, plan.command, plan.reads)
        if not plan.writes:
            return await self._read(request, plan.command, plan.reads, caller)
        requests.check_size(request)
        revisions = {each.revision for each in plan.reads if each.revision > 0}
        if not revisions:
            return await self._write(request, plan.command, caller)
        # The voters know only the compaction mark. The voters must also reject a branch with a read
        # that this history cannot answer, or the branch would be applied without a response.
        await self._history.fetched(revisions, self._keyspace.request_s)
        state = self._keyspace.state
        lost = {each for each in revisions if not self._history.reaches(each)}
        refused = {each for each in lost if each >= state.compacted}
        command = requests.TxnPlan(request, refused).command
        try:
            return await self._write(request, command, caller, min(revisions - lost, default=None))
        except RpcError as error:
            if refused and error.code == Code.OUT_OF_RANGE and max(revisions) <= state.revision:
                raise errors.compacted() from None
            raise

    async def compact(self, request: Proto, caller: RpcCaller) -> bytes:
        done = await self._keyspace.write(KvCompact(request.revision), caller)
        return self._header_at(done.revision)

    async def _read(
        self, request: Proto, command: KvOperation, reads: list[Proto], caller: RpcCaller
    ) -> bytes:
        keyspace, state = self._keyspace, None
        if reads and all(each.serializable for each in reads):
            state = await keyspace.serializable()
        # Another endpoint may have given the client a revision that this endpoint lacks so far.
        if state is None or any(each.revision > state.revision for each in reads):
            state = await keyspace.linearizable()
        await self._history.fetched((each.revision for each in reads), keyspace.request_s)
        return await self._read_in(state, request, command, caller)

    async def _read_in(
        self, state: MetadataState, request: Proto, command: KvOperation, caller: RpcCaller
    ) -> bytes:
        work = partial(answers.answer_read, self._history, state, request, command, caller.readable)
        return await self._answer(state.revision, work, caller)

    async def _write(
        self,
        request: Proto,
        command: KvPut | KvDelete | KvTxn,
        caller: RpcCaller,
        oldest_read: int | None = None,
    ) -> bytes:
        keyspace, history = self._keyspace, self._history
        ends_s = time.monotonic() + keyspace.patience_s(command)
        with history.pinned(oldest_read):
            done = await keyspace.write(command, caller)
            if answers.needs_keys(request, done):
                await keyspace.applied(done.slot, ends_s - time.monotonic())
                work = partial(
                    answers.answer_write, history, request, command, done, caller.readable
                )
            else:
                work = partial(answers.answer_without_keys, history, request, done)
            return await self._answer(done.revision, work, caller)

    async def _answer(
        self, revision: int, work: Callable[[], Sliced[Parts]], caller: RpcCaller
    ) -> bytes:
        return await self._slicer.run(caller, lambda: joined(self._header_at(revision), work()))

    def _header_at(self, revision: int) -> bytes:
        """The header, encoded as the first field of a response."""
        if self._header[0] != revision:
            header = self._keyspace.header(revision).SerializeToString()
            self._header = revision, field_start(1, len(header)) + header
        return self._header[1]
