"""Applies etcd's write commands (feature level 4). The voters only compare and write.

An etcd endpoint works out the results of a transaction's reads itself, by running :class:`KvWork`
on its own copy of the state from before the slot. A command's result is therefore only a few
numbers, however much the transaction reads.
"""

from __future__ import annotations

import operator
from collections.abc import Iterator
from typing import Final

import msgspec

from trex_paxos.core.levels import LARGE_DELETES_LEVEL, REVOKE_PREFIXES_LEVEL
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata import rows
from trex_paxos.core.metadata.commands import Change, ConfigEntry, Reason, Rejection
from trex_paxos.core.metadata.kv.commands import (
    COMPARED_ROW_BYTES,
    REVOKE_PREFIXES_MAX,
    TTL_S_MAX,
    TTL_S_MIN,
    KvCompact,
    KvCompare,
    KvDelete,
    KvDone,
    KvGrant,
    KvOperation,
    KvPut,
    KvRead,
    KvRevoke,
    KvTxn,
    Level4,
    layers_of,
)
from trex_paxos.core.metadata.kv.keys import config_key, entries_in, etcd_key
from trex_paxos.core.metadata.nodes.transitions import check_revocable
from trex_paxos.core.metadata.state import MetadataState

# These texts are results in the log, so they never change.
KEY_LIMIT: Final = f"a key has 1 to {limits.KEY_BYTES_MAX} bytes"
ROWS_LIMIT: Final = (
    f"one request deletes or compares at most {limits.TXN_ROWS_MAX} keys; do it in several"
)
COMPARED_LIMIT: Final = f"one request compares at most {limits.TXN_ROWS_MAX} keys; do it in several"
OPERATIONS_LIMIT: Final = (
    f"a branch of a transaction has at most {limits.TXN_OPERATIONS_MAX} operations and "
    f"{limits.TXN_OPERATIONS_MAX} comparisons"
)

_RELATIONS: Final = {"=": operator.eq, ">": operator.gt, "<": operator.lt, "!=": operator.ne}


def lease_named(state: MetadataState, etcd_id: int) -> int:
    """TRex's id (the slot of the grant) of the lease with this etcd id; 0 if there is none."""
    lease = state.leases.get(state.aliases.get(etcd_id, etcd_id))
    return lease.id if lease is not None and lease.etcd_id == etcd_id else 0


def check_readable(state: MetadataState, revision: int) -> None:
    """Raise :class:`Rejection` if ``revision`` is in the future or was compacted, so that a client
    cannot read there. A revision of 0 or less means now."""
    if revision > state.revision:
        raise Rejection(Reason.FUTURE, f"the newest revision is {state.revision}")
    if 0 < revision < state.compacted:
        raise Rejection(Reason.COMPACTED, f"the oldest revision is {state.compacted}")


def apply_kv(
    state: MetadataState, command: Level4
) -> tuple[MetadataState, KvDone, tuple[Change, ...]]:
    """Apply a command of etcd's API in ``state.slot``, and return the new state, the result and the
    changes. The caller sets the state's revision. Raises :class:`Rejection` if the command is
    refused, for example for a missing lease or a compacted revision."""
    if isinstance(command, KvPut):  # the most frequent command needs no plan of steps
        if command.lease:
            _lease(state, command.lease)  # outside of a transaction, etcd checks this first
        after, changes = _put(state, command)
        return after, KvDone(state.slot, state.slot), changes
    work, lease = KvWork(state), 0
    match command:
        case KvGrant():
            after, changes = _grant(state, command)
            lease = after.leases[state.slot].etcd_id
        case KvRevoke():
            after, changes = _revoke(state, command)
        case KvCompact(revision=revision):
            if revision <= state.compacted:
                raise Rejection(Reason.COMPACTED, f"the oldest revision is {state.compacted}")
            check_readable(state, revision)
            after, changes = msgspec.structs.replace(state, compacted=revision), ()
        case _:
            for step in work.steps_of(command):
                work.run(step)
            after, changes = work.state, tuple(work.changes.values())
    revision = state.slot if any(each.kind == "config" for each in changes) else state.revision
    return after, KvDone(state.slot, revision, (*work.held,), (*work.deleted,), lease), changes


class KvWork:
    """A put, deletion or transaction in progress, in the slot ``state.slot``. The methods raise
    :class:`Rejection`."""

    def __init__(self, state: MetadataState) -> None:
        self.state = state
        self.changes: Final[dict[tuple[str, str], Change]] = {}
        self.held: Final[list[bool]] = []
        self.deleted: Final[list[int]] = []
        self._rows = 0

    def steps_of(self, operation: KvOperation) -> list[KvPut | KvDelete | KvRead]:
        """Decide all comparisons, and return what is to run, in order. As in etcd, the puts are
        checked first, then the reads. Raises :class:`Rejection` if a check fails, or a transaction
        is too large."""
        if isinstance(operation, KvTxn):
            _check_size(operation)
        steps = list(self._chosen(operation))
        for step in steps:
            if isinstance(step, KvPut):
                _put_of(self.state, step)
        for step in steps:
            if isinstance(step, KvRead):
                check_readable(self.state, step.revision)
        return steps

    def run(self, step: KvPut | KvDelete | KvRead) -> tuple[Change, ...]:
        """Apply one put or delete to ``self.state``, and return the changes. A read changes
        nothing. Raises :class:`Rejection` for an invalid put, or above a limit."""
        changes: tuple[Change, ...] = ()
        if isinstance(step, KvPut):
            self.state, changes = _put(self.state, step)
        elif isinstance(step, KvDelete):
            gone = tuple([entry for _, entry in entries_in(self.state, step.key, step.end)])
            if self.state.level < LARGE_DELETES_LEVEL:
                self._count(len(gone))
            self.state, changes = rows.without_keys(self.state, gone)
            self.deleted.append(len(gone))
        rows.merge_changes(self.changes, changes)
        return changes

    def _chosen(self, operation: KvOperation) -> Iterator[KvPut | KvDelete | KvRead]:
        if not isinstance(operation, KvTxn):
            yield operation
            return
        held = all(map(self._holds, operation.compare))
        self.held.append(held)
        for each in operation.then if held else operation.otherwise:
            yield from self._chosen(each)

    def _holds(self, compare: KvCompare) -> bool:
        related, found = _RELATIONS[compare.relation], False
        for _, entry in entries_in(self.state, compare.key, compare.end):
            self._count(1)
            found = True
            if compare.target == "value":
                head = rows.value_of(entry)[: len(compare.value) + 1]  # the rest decides nothing
                self._count(min(len(head), len(compare.value)) // COMPARED_ROW_BYTES)
                if not related(head.encode() if isinstance(head, str) else head, compare.value):
                    return False
            elif not related(self._number(entry, compare.target), compare.number):
                return False
        return found or (compare.target != "value" and related(0, compare.number))

    def _number(self, entry: ConfigEntry, target: str) -> int:
        if target == "lease":
            return self.state.leases[entry.lease].etcd_id if entry.lease else 0
        number: int = getattr(entry, target)
        return number

    def _count(self, count: int) -> None:
        self._rows += count
        if self._rows > limits.TXN_ROWS_MAX:
            is_old = self.state.level < LARGE_DELETES_LEVEL
            raise Rejection(Reason.INVALID, ROWS_LIMIT if is_old else COMPARED_LIMIT)


def _put_of(state: MetadataState, put: KvPut) -> tuple[str, str | bytes, int]:
    """The configuration key, the value and the lease's slot that ``put`` writes. Raises
    :class:`Rejection` for an invalid or hidden key, a missing lease, or a missing key whose value
    or lease the put should keep."""
    if not 0 < len(put.key) <= limits.KEY_BYTES_MAX:
        raise Rejection(Reason.INVALID, KEY_LIMIT)
    if (name := config_key(put.key)) is None:
        raise Rejection(Reason.DENIED, "this is one of the cluster's own keys")
    old = state.config.get(name)
    if old is None and (put.keeps_value or put.keeps_lease):
        raise Rejection(Reason.NOT_FOUND, "no such key")
    lease = _lease(state, put.lease) if put.lease else 0
    value = rows.value_of(old) if old and put.keeps_value else limits.text_or_bytes(put.value)
    return name, value, old.lease if old and put.keeps_lease else lease


def _put(state: MetadataState, put: KvPut) -> rows.Applied:
    name, value, lease = _put_of(state, put)
    if lease:
        rows.check_room_on_lease(state, lease, name)
    return rows.with_key(state, name, value, lease)


def _check_size(txn: KvTxn) -> None:
    most = limits.TXN_OPERATIONS_MAX
    for branch in (txn.then, txn.otherwise):
        operations = [each for layer in layers_of(KvTxn((), branch)) for each in layer]
        compares = sum(len(each.compare) for each in (txn, *operations) if isinstance(each, KvTxn))
        if max(len(operations), compares) > most:
            raise Rejection(Reason.INVALID, OPERATIONS_LIMIT)


def _lease(state: MetadataState, etcd_id: int) -> int:
    if lease := lease_named(state, etcd_id):
        return lease
    raise Rejection(Reason.LEASE_NOT_FOUND, "no such lease")


def _grant(state: MetadataState, grant: KvGrant) -> rows.Applied:
    if grant.ttl_s > TTL_S_MAX:
        raise Rejection(Reason.INVALID, f"a lease lasts at most {TTL_S_MAX} seconds")
    if lease_named(state, grant.lease):
        raise Rejection(Reason.EXISTS, "a lease has this id")
    return rows.with_lease(state, 1000 * max(grant.ttl_s, TTL_S_MIN), grant.lease)


def _revoke(state: MetadataState, revoke: KvRevoke) -> rows.Applied:
    if len(revoke.prefixes) > REVOKE_PREFIXES_MAX:
        raise Rejection(Reason.INVALID, f"a revocation has at most {REVOKE_PREFIXES_MAX} prefixes")
    lease = _lease(state, revoke.lease)
    if revoke.prefixes:
        prefixes = tuple(prefix.encode() for prefix in revoke.prefixes)
        keys = map(etcd_key, state.leased.get(lease, ()))
        claims = (state.claims.rows[each] for each in state.claims.on_lease.get(lease, ()))
        names = (*state.held.get(lease, ()), *(claim.name for claim in claims))
        allowed = revoke.prefixes if state.level >= REVOKE_PREFIXES_LEVEL else ()
        holds_others = not all(name.startswith(allowed) for name in names)
        if holds_others or not all(key and key.startswith(prefixes) for key in keys):
            raise Rejection(Reason.DENIED, "the lease holds something outside of these prefixes")
    check_revocable(state, lease)
    return rows.without_lease(state, lease)
