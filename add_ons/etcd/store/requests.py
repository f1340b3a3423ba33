"""Etcd's checks of requests, in etcd's order, and the commands that requests become."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable
from typing import Final, Literal

from trex_paxos.core.metadata.commands import TXN_OPERATIONS_MAX
from trex_paxos.core.metadata.kv.commands import (
    NESTING_MAX,
    KvCompare,
    KvDelete,
    KvOperation,
    KvPut,
    KvRead,
    KvTxn,
)
from trex_paxos.core.metadata.kv.transitions import OPERATIONS_LIMIT
from trex_paxos.etcd.rpc import Proto
from trex_paxos.etcd.store.errors import invalid
from trex_paxos.etcd.store.ranges import SORT_ORDERS, SORT_TARGETS

REQUEST_BYTES_MAX: Final = 3 << 19
"""Maximum size of a request that writes: etcd's default of 1.5 MiB."""

_RELATIONS: Final[tuple[Literal["=", ">", "<", "!="], ...]] = ("=", ">", "<", "!=")
_TARGETS: Final[tuple[tuple[Literal["version", "created", "slot", "value", "lease"], str], ...]] = (
    ("version", "version"),
    ("created", "create_revision"),
    ("slot", "mod_revision"),
    ("value", "value"),
    ("lease", "lease"),
)
"""By etcd's number of a target: the target's name in a command, and the field with the operand."""


def check_size(request: Proto) -> None:
    """Raise "request is too large" if the write ``request`` has more than REQUEST_BYTES_MAX."""
    if request.ByteSize() > REQUEST_BYTES_MAX:
        raise invalid("request is too large", "request_bytes")


def read_of(request: Proto) -> KvRead:
    """Check a ``RangeRequest``, and return the operation for it. Raises :class:`RpcError` for an
    empty key or an unknown sort option."""
    _key_of(request)
    if request.sort_order not in SORT_ORDERS or not 0 <= request.sort_target < len(SORT_TARGETS):
        raise invalid("invalid sort option")
    return KvRead(request.revision)


def put_of(request: Proto) -> KvPut:
    """Check a ``PutRequest``, and return the command for it. Raises :class:`RpcError` for an empty
    key, or if the request gives a value or lease and also asks to keep the old one."""
    put = KvPut(
        _key_of(request), request.value, request.lease, request.ignore_value, request.ignore_lease
    )
    if put.keeps_value and put.value:
        raise invalid("value is provided")
    if put.keeps_lease and put.lease:
        raise invalid("lease is provided")
    return put


def delete_of(request: Proto) -> KvDelete:
    """The command for a ``DeleteRangeRequest``. Raises :class:`RpcError` for an empty key."""
    return KvDelete(_key_of(request), request.range_end)


def _key_of(request: Proto) -> bytes:
    key: bytes = request.key
    if not key:
        raise invalid("key is not provided")
    return key


class TxnPlan:
    """A checked ``TxnRequest``: the ``command``, the ``reads`` of all branches, and whether any
    branch ``writes``. A read at a revision in ``refused`` gets a revision that the voters
    reject."""

    NEVER: Final = (1 << 63) - 1

    def __init__(self, request: Proto, refused: Iterable[int] = ()) -> None:
        self.reads: Final[list[Proto]] = []
        self.writes = 0
        self._refused = frozenset(refused)
        self._operations = self._compares = 0
        self.command: Final = self._txn(request, 1)
        if self.writes > 1:
            _writes_of(self.command.then)
            _writes_of(self.command.otherwise)

    def _txn(self, request: Proto, depth: int) -> KvTxn:
        if depth > NESTING_MAX:
            raise invalid(f"transactions are nested at most {NESTING_MAX} deep")
        compare, success, failure = request.compare, request.success, request.failure
        self._operations += len(success) + len(failure)
        self._compares += len(compare)
        most = TXN_OPERATIONS_MAX
        if max(self._operations, self._compares) > 2 * most:  # the state machine counts exactly
            raise invalid(OPERATIONS_LIMIT, "txn_ops")
        return KvTxn(
            tuple([_compare_of(each) for each in compare]),
            tuple([self._operation(each, depth) for each in success]),
            tuple([self._operation(each, depth) for each in failure]),
        )

    def _operation(self, operation: Proto, depth: int) -> KvOperation:
        match operation.WhichOneof("request"):
            case "request_range":
                self.reads.append(operation.request_range)
                read = read_of(operation.request_range)
                return KvRead(self.NEVER) if read.revision in self._refused else read
            case "request_put":
                self.writes += 1
                return put_of(operation.request_put)
            case "request_delete_range":
                self.writes += 1
                return delete_of(operation.request_delete_range)
            case "request_txn":
                return self._txn(operation.request_txn, depth + 1)
            case _:
                raise invalid("key not found")


def _compare_of(compare: Proto) -> KvCompare:
    key = _key_of(compare)
    if not (0 <= compare.target < len(_TARGETS) and 0 <= compare.result < len(_RELATIONS)):
        raise invalid("a comparison has an unknown target or result")
    (target, field), relation = _TARGETS[compare.target], _RELATIONS[compare.result]
    if target == "value":
        return KvCompare(key, compare.range_end, target, relation, 0, compare.value)
    return KvCompare(key, compare.range_end, target, relation, getattr(compare, field))


def _writes_of(branch: tuple[KvOperation, ...]) -> tuple[set[bytes], list[KvDelete]]:
    """The keys that ``branch`` may put, and the branch's deletions. Raises "duplicate key" if a put
    has the same key as another write.

    The rule is etcd's: etcd takes a branch's deletions, then the transactions, then the puts, and
    compares each put with the writes taken before. The rule finds no key in a range without an
    end."""
    deletes = [(-1, each) for each in branch if isinstance(each, KvDelete)]
    puts: list[tuple[bytes, int]] = []
    for turn, each in enumerate(branch):
        if isinstance(each, KvTxn):
            (then, gone), (otherwise, gone_too) = _writes_of(each.then), _writes_of(each.otherwise)
            puts += [(key, turn) for key in then | otherwise]
            deletes += [(turn, delete) for delete in (*gone, *gone_too)]
        elif isinstance(each, KvPut):
            puts.append((each.key, len(branch)))
    puts.sort()
    keys, turns = [key for key, _ in puts], [turn for _, turn in puts]

    def is_met(turn: int, delete: KvDelete) -> bool:
        first, beyond = delete.key, delete.end or delete.key + b"\0"
        return max(turns[bisect_left(keys, first) : bisect_left(keys, beyond)], default=-1) > turn

    if len(distinct := set(keys)) < len(keys) or any(is_met(*each) for each in deletes):
        raise invalid("duplicate key given in txn request")
    return distinct, [delete for _, delete in deletes]
