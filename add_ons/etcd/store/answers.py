"""The responses to reads, writes and transactions.

The voters only compare and write. What a response says of keys is worked out here, by running the
command again on the state from before the command's slot.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice
from typing import Final

import msgspec

from trex_paxos.core.metadata.commands import Rejection
from trex_paxos.core.metadata.kv.commands import KvDelete, KvDone, KvOperation, KvPut, KvRead
from trex_paxos.core.metadata.kv.keys import entries_in
from trex_paxos.core.metadata.kv.transitions import KvWork
from trex_paxos.core.metadata.state import MetadataState
from trex_paxos.etcd.rpc import Code, Proto, Readable, RpcError
from trex_paxos.etcd.store import errors
from trex_paxos.etcd.store.history import KeyHistory
from trex_paxos.etcd.store.ranges import (
    Allowance,
    Parts,
    field_start,
    key_values,
    read_range,
)
from trex_paxos.etcd.store.slices import SLICE_ROWS, Sliced
from trex_paxos.etcd.wire import messages

_FIELDS: Final = {
    messages.RangeRequest: 1,
    messages.PutRequest: 2,
    messages.DeleteRangeRequest: 3,
    messages.TxnRequest: 4,
}
"""The field of ``ResponseOp`` that answers each kind of request."""
_STEP_ROWS: Final = 16
"""An operation takes as long as visiting about this many keys."""


def answer_read(
    history: KeyHistory,
    state: MetadataState,
    request: Proto,
    command: KvOperation,
    readable: Readable,
) -> Sliced[Parts]:
    """The encoded response in ``state`` to a request without writes, without the header.
    ``command`` is the request in the state machine's form, and ``readable`` has the key prefixes
    that the caller may read. Raises :class:`RpcError` if the state machine rejects the command."""
    try:
        answer = _Answer(history, Allowance(), state.revision, state.revision)
        answer.begin(state, command, readable)
    except Rejection as rejection:
        raise errors.rejected(rejection.result) from None
    return (yield from answer.to(request))


def needs_keys(request: Proto, done: KvDone) -> bool:
    """True if the response to the write ``request`` cannot be built from the voters' result
    ``done`` alone, for example because the request also reads keys or asks for their previous
    values."""
    steps = list(_steps(request, iter(done.held)))
    if any(isinstance(each, messages.RangeRequest) or each.prev_kv for each in steps):
        return True
    # A first step that changes nothing reports the previous revision.
    is_changed = done.revision == done.slot
    return is_changed and isinstance(steps[0], messages.DeleteRangeRequest) and not done.deleted[0]


def answer_without_keys(history: KeyHistory, request: Proto, done: KvDone) -> Sliced[Parts]:
    """The encoded response to a write, without the header, built from the voters' result ``done``
    alone. Requires that :func:`needs_keys` is false."""
    answer = _Answer(history, Allowance(), done.revision, done.revision)
    answer.held, answer.deleted = iter(done.held), iter(done.deleted)
    return answer.to(request)


def answer_write(
    history: KeyHistory, request: Proto, command: KvOperation, done: KvDone, readable: Readable
) -> Sliced[Parts]:
    """The encoded response to a write, without the header, built by running ``command`` again on
    the state before the write. ``history`` must have reached the write's slot. The write was
    applied, so if the history lacks what is needed, the error is "request timed out"."""
    try:
        if not history.reaches(done.slot - 1):
            raise errors.timed_out()
        revision = done.revision
        if revision == done.slot:
            revision = next(history.since(done.slot)).previous
        state = yield from history.state_at(done.slot - 1, keep=False)
        allowance = Allowance(". The writes of this request were applied")
        answer = _Answer(history, allowance, revision, done.revision)
        # Checked by the voters, with the numbers of that time.
        checked = {"compacted": 0, "row_bytes": 0}
        before = msgspec.structs.replace(state, slot=done.slot, revision=revision, **checked)
        answer.begin(before, command, readable)
        return (yield from answer.to(request))
    except Rejection:
        raise errors.timed_out() from None
    except RpcError as error:
        raise errors.timed_out() if error.code == Code.OUT_OF_RANGE else error from None


def _steps(request: Proto, held: Iterator[bool]) -> Iterator[Proto]:
    """The reads, puts and deletions of ``request`` that ran. ``held`` says for each transaction
    whether its comparisons held."""
    if isinstance(request, messages.TxnRequest):
        for each in request.success if next(held) else request.failure:
            yield from _steps(getattr(each, each.WhichOneof("request")), held)
    else:
        yield request


def _in_slices(state: MetadataState, step: KvPut | KvDelete) -> Iterator[KvPut | KvDelete]:
    """Steps that together do the same as ``step`` in ``state``, each to at most SLICE_ROWS keys."""
    if isinstance(step, KvDelete):
        for key, _ in islice(entries_in(state, step.key, step.end), SLICE_ROWS, None, SLICE_ROWS):
            yield KvDelete(step.key, key)
            step = KvDelete(key, step.end)
    yield step


class _Answer:
    """The builder of the response to one etcd request. The operations report ``revision`` until one
    of them has changed a key, and then ``after``. Without :meth:`begin` the response has no keys,
    and the caller must set ``held`` (whether each transaction's comparisons held) and ``deleted``
    (the number of keys of each deletion)."""

    def __init__(
        self, history: KeyHistory, allowance: Allowance, revision: int, after: int
    ) -> None:
        self.held: Iterator[bool] = iter(())
        self.deleted: Iterator[int] = iter(())
        self._history = history
        self._allowance = allowance
        self._revision, self._after = revision, after
        self._work: KvWork | None = None
        self._readable: Readable = ()
        self._steps: Iterator[KvPut | KvDelete | KvRead] = iter(())
        self._states: dict[int, MetadataState] = {}
        """The state before the command, and the last older state that was read, by revision."""

    def begin(self, state: MetadataState, command: KvOperation, readable: Readable) -> None:
        """Run the comparisons of ``command`` in ``state``, to prepare for :meth:`to`. The command's
        reads will see only the keys with a prefix in ``readable`` (None: all keys)."""
        self._readable = readable
        work = self._work = KvWork(state)
        self._steps = iter(work.steps_of(command))
        self.held = iter(work.held)
        self._states[state.revision] = state

    def to(self, request: Proto) -> Sliced[Parts]:
        """Run ``request``, and return the response without the header."""
        if isinstance(request, messages.TxnRequest):
            return (yield from self._txn(request))
        work, allowance, parts = self._work, self._allowance, []
        if work is not None:
            state, step = work.state, next(self._steps)
            if isinstance(step, KvRead):
                if step.revision > 0:
                    state = yield from self._state_at(step.revision)
                return (yield from read_range(state, request, allowance, self._readable))
            changed = 0
            for part in _in_slices(state, step):
                changed += (some := len(work.run(part)))
                if allowance.spend(some):
                    yield
            if changed:
                self._revision = self._after
            self.deleted = iter((changed,))
            if request.prev_kv:
                field, end = (2, b"") if isinstance(step, KvPut) else (3, step.end)
                old = entries_in(state, step.key, end)
                parts = yield from key_values(state, old, field, allowance)
        if isinstance(request, messages.DeleteRangeRequest):
            count = messages.DeleteRangeResponse(deleted=next(self.deleted))
            parts.insert(0, count.SerializeToString())
        return parts

    def _txn(self, request: Proto) -> Sliced[Parts]:
        held = next(self.held)
        parts = [messages.TxnResponse(succeeded=held).SerializeToString()]
        for operation in request.success if held else request.failure:
            inner = getattr(operation, operation.WhichOneof("request"))
            body = yield from self.to(inner)
            revision = 0 if isinstance(inner, messages.TxnRequest) else self._revision
            header = messages.ResponseHeader(revision=revision).SerializeToString()
            header = field_start(1, len(header)) + header
            size = len(header) + sum(map(len, body))
            start = field_start(_FIELDS[type(inner)], size)
            parts += field_start(3, len(start) + size) + start + header, *body
            if self._allowance.spend(_STEP_ROWS):
                yield
        return parts

    def _state_at(self, revision: int) -> Sliced[MetadataState]:
        states = self._states
        if revision not in states:
            if len(states) > 1:
                states.popitem()
            states[revision] = yield from self._history.state_at(revision, self._allowance.spend)
        return states[revision]
