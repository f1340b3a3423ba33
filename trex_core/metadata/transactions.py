"""Runs a transaction, which applies several operations to the built-in state atomically.

A transaction has a list of comparisons and two lists of operations. If all the comparisons hold,
the first list runs, and otherwise the second. This module evaluates the comparisons and merges the
changes that the operations make. ``transitions`` defines what each write does, both alone and
inside a transaction.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Final, TypeAlias, TypeVar

import msgspec

from trex_paxos.core.levels import LARGE_DELETES_LEVEL
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.commands import (
    GRANTED,
    BytesCompare,
    BytesPut,
    Change,
    Compare,
    ConfigCompare,
    ConfigDelete,
    ConfigDeleteRange,
    ConfigEntry,
    ConfigGet,
    ConfigPage,
    ConfigPut,
    ConfigRange,
    ConfigRangeCompare,
    Deleted,
    Done,
    KeyPut,
    Lease,
    LeaseCompare,
    LeaseGet,
    LeaseGrant,
    LeaseRevoke,
    Member,
    MemberCompare,
    MemberGet,
    MemberJoin,
    MemberLeave,
    MemberPage,
    MemberRange,
    MemberRangeCompare,
    MemberUpdate,
    NodeHold,
    NodeRename,
    NodesCompare,
    NodeUpdate,
    Operation,
    OperationResult,
    PlacesCompare,
    Reason,
    Rejection,
    SettingsApply,
    Txn,
    TxnDone,
    Write,
    encode_row,
)
from trex_paxos.core.metadata.nodes.transitions import has_changed
from trex_paxos.core.metadata.ordered import Ordered
from trex_paxos.core.metadata.rings.places import digest_of
from trex_paxos.core.metadata.rows import merge_changes
from trex_paxos.core.metadata.state import MetadataState

CarryOut: TypeAlias = Callable[[MetadataState, Write], tuple[MetadataState, tuple[Change, ...]]]
"""Applies one write. Raises :class:`Rejection`."""
_T = TypeVar("_T")
_Read = TypeVar("_Read", ConfigEntry, Member, Lease)


def transact(
    state: MetadataState, txn: Txn, carry_out: CarryOut
) -> tuple[MetadataState, TxnDone, tuple[Change, ...]]:
    """The state after ``txn`` in ``state.slot``, the result, and one change for each row that was
    written. ``carry_out`` applies one write. Raises :class:`Rejection` if any part is rejected or a
    limit is exceeded; then nothing is written. A comparison that does not hold only selects
    ``txn.otherwise``."""
    for part, given, most in (
        ("compare", txn.compare, limits.TXN_COMPARES_MAX),
        ("then", txn.then, limits.TXN_OPERATIONS_MAX),
        ("else", txn.otherwise, limits.TXN_OPERATIONS_MAX),
    ):
        if len(given) > most:
            raise Rejection(Reason.QUOTA, f"{part}: over {most}")
    work = _Work(state, carry_out)
    held = True
    results: list[OperationResult] = []
    part, at = "compare", 0
    try:
        for compare in txn.compare:
            held = work.holds(compare) and held
            at += 1
        part, at = "then" if held else "else", 0
        for operation in txn.then if held else txn.otherwise:
            results.append(work.result_of(operation))
            at += 1
    except Rejection as rejection:
        why = rejection.result
        found = why.slot if why.slot < state.slot else 0  # this slot's writes are discarded
        raise Rejection(why.reason, f"{part}[{at}]: {why.detail}", found) from None
    return work.state, TxnDone(state.slot, held, tuple(results)), tuple(work.changes.values())


def between(names: Ordered[str], start: str, end: str) -> Iterator[str]:
    """The names from ``start`` up to but excluding ``end`` (empty: no upper bound), in order."""
    for name in names.since(start):
        if end and name >= end:
            return
        yield name


class _Work:
    """A transaction in progress: the state and the changes so far, and the use of the limits."""

    def __init__(self, state: MetadataState, carry_out: CarryOut) -> None:
        self.state = state
        self.changes: dict[tuple[str, str], Change] = {}
        """The changes so far, by kind and key, in the order of the last writes."""
        self._carry_out: Final = carry_out
        self._granted = False
        self._rows = 0
        self._result_bytes = 0

    # --- comparisons ---

    def holds(self, compare: Compare) -> bool:
        """True if the comparison holds. Raises :class:`Rejection` if the comparison has no
        condition, or the transaction has visited too many rows."""
        state = self.state
        match compare:
            case LeaseCompare(lease=lease, alive=alive):
                return (lease in state.leases) == alive
            case ConfigCompare(key=key):
                _check_has_condition(compare, 1)
                return _config_holds(compare, state.config.get(key))
            case MemberCompare(id=name):
                _check_has_condition(compare, 1)
                return _member_holds(compare, state.members.get(name))
            case ConfigRangeCompare(start=start, end=end):
                keys = between(state.keys, start, end)
                return self._range_holds(compare, (state.config[key].slot for key in keys))
            case PlacesCompare(start=start, end=end, digest=digest):
                ids = self._touched(between(state.ids, start, end))
                return digest_of(state.members[id_] for id_ in ids) == digest
            case NodesCompare(ids=names, slot_max=slot_max):
                self._count_rows(len(names))
                return not any(has_changed(state.members.get(id_), slot_max) for id_ in names)
            case MemberRangeCompare(start=start, end=end):  # pragma: no branch - no other
                ids = between(state.ids, start, end)
                return self._range_holds(compare, (state.members[id_].updated_slot for id_ in ids))

    def _range_holds(
        self, compare: ConfigRangeCompare | MemberRangeCompare, slots: Iterator[int]
    ) -> bool:
        _check_has_condition(compare, 2)
        if compare.slot_max is None:
            return (next(slots, None) is not None) == compare.exists
        newest = max(self._touched(slots), default=None)
        if newest is None:
            return compare.exists is not True
        return compare.exists is not False and newest <= compare.slot_max

    # --- operations ---

    def result_of(self, operation: Operation) -> OperationResult:
        """Run one operation and return the result. Raises :class:`Rejection` if the operation is
        refused, or the transaction exceeds its limit of rows or of bytes in results."""
        self._count_bytes(limits.TXN_RESULT_BYTES)
        state = self.state
        match operation:
            case ConfigGet(key=key):
                return self._read(state.config.get(key))
            case MemberGet(id=name):
                return self._read(state.members.get(name))
            case LeaseGet(lease=lease):
                return self._read(state.leases.get(state.slot if lease == GRANTED else lease))
            case ConfigRange(start=start, end=end, limit=limit):
                keys = between(state.keys, start, end)
                return ConfigPage(*self._listed((state.config[key] for key in keys), limit))
            case MemberRange(start=start, end=end, limit=limit):
                ids = between(state.ids, start, end)
                return MemberPage(*self._listed((state.members[id_] for id_ in ids), limit))
            case ConfigDeleteRange(start=start, end=end):
                if state.level < LARGE_DELETES_LEVEL:
                    # Reject a range that is too long before deleting anything.
                    self._count_rows(state.keys.count(start, end or None, limits.TXN_ROWS_MAX))
                return Deleted(self._write(operation))
            case LeaseGrant():
                if self._granted:
                    raise Rejection(Reason.INVALID, "a transaction can grant one lease only")
                self._granted = True
            case (
                MemberJoin(lease=lease)
                | MemberUpdate(lease=lease)
                | LeaseRevoke(lease=lease)
                | KeyPut(lease=lease)
                | BytesPut(lease=lease)
                | NodeHold(lease=lease)
            ):
                if lease == GRANTED:
                    operation = msgspec.structs.replace(operation, lease=state.slot)
            case NodeRename() | SettingsApply():
                pass
            case ConfigPut() | ConfigDelete() | MemberLeave() | NodeUpdate():  # pragma: no branch
                pass
        self._count_rows(self._write(operation))
        return Done(state.slot)

    def _write(self, write: Write) -> int:
        """Apply one write and return the number of changed rows."""
        self.state, changes = self._carry_out(self.state, write)
        merge_changes(self.changes, changes)
        return len(changes)

    def _listed(self, rows: Iterator[_Read], limit: int) -> tuple[tuple[_Read, ...], bool]:
        """The first ``limit`` of ``rows`` (0: all), and whether there are more. Raises
        :class:`Rejection` for a negative ``limit``, or if the transaction exceeds its limit of rows
        or of bytes in results."""
        if limit < 0:
            raise Rejection(Reason.INVALID, "limit: must be 0 (all) or more")
        found: list[_Read] = []
        for row in self._touched(rows):
            if limit and len(found) == limit:
                return tuple(found), True
            self._read(row)
            found.append(row)
        return tuple(found), False

    # --- limits ---

    def _read(self, row: _Read | None) -> _Read | None:
        if row is not None:
            self._count_bytes(len(encode_row(row)))
        return row

    def _count_bytes(self, size: int) -> None:
        self._result_bytes += size
        if self._result_bytes > limits.TXN_RESULT_BYTES_MAX:
            raise Rejection(
                Reason.QUOTA,
                f"the results have over {limits.TXN_RESULT_BYTES_MAX} bytes; read less at once",
            )

    def _touched(self, rows: Iterator[_T]) -> Iterator[_T]:
        for row in rows:
            self._count_rows(1)
            yield row

    def _count_rows(self, count: int) -> None:
        self._rows += count
        if self._rows > limits.TXN_ROWS_MAX:
            raise Rejection(
                Reason.QUOTA,
                f"over {limits.TXN_ROWS_MAX} rows in one transaction; do it in several",
            )


def _check_has_condition(compare: Compare, names: int) -> None:
    """Reject a comparison without a condition. The first ``names`` fields only select the rows."""
    if all(field is None for field in msgspec.structs.astuple(compare)[names:]):
        raise Rejection(Reason.INVALID, "it does not say what to compare")


def _config_holds(compare: ConfigCompare, entry: ConfigEntry | None) -> bool:
    value: str | bytes | None = None
    if entry is not None and compare.value is not None:
        if len(entry.value or "") > len(compare.value):  # without encoding a large value
            return False
        value = entry.raw if isinstance(compare, BytesCompare) else entry.value
    return (
        compare.exists in (None, entry is not None)
        and compare.slot in (None, 0 if entry is None else entry.slot)
        and compare.value in (None, value)
    )


def _member_holds(compare: MemberCompare, member: Member | None) -> bool:
    if member is None:
        _, exists, slot, *fields = msgspec.structs.astuple(compare)
        return exists is not True and slot in (None, 0) and all(field is None for field in fields)
    return (
        compare.exists is not False
        and compare.slot in (None, member.updated_slot)
        and compare.address in (None, member.address or "")
        and compare.zone in (None, member.zone or "")
        and compare.weight in (None, member.weight)
        and compare.state in (None, member.state)
        and (compare.tokens is None or tuple(sorted(compare.tokens)) == (member.tokens or ()))
        and compare.lease in (None, member.lease)
        and all(
            member.attributes.get(name) == value
            for name, value in (compare.attributes or {}).items()
        )
    )
