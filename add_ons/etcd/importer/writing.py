"""Writing the difference from etcd into the cluster, and keeping the leases alive meanwhile."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from itertools import groupby
from typing import Final, TypeVar

from trex_paxos.client import Client, Rejected, TrexError
from trex_paxos.client.base import done
from trex_paxos.core.metadata.commands import TXN_OPERATIONS_MAX, Reason, encode_command
from trex_paxos.core.metadata.kv.commands import KvDelete, KvGrant, KvPut, KvRevoke
from trex_paxos.etcd.importer.difference import EtcdDifference
from trex_paxos.etcd.importer.reading import EtcdCopy, SourceKey, row_bytes_of
from trex_paxos.etcd.importer.target import EtcdTarget, OvertakenError

T = TypeVar("T")

PART_KEYS_MAX: Final = TXN_OPERATIONS_MAX - 1
"""The maximum number of keys in a transaction. One operation is reserved for the key in which the
import notes its slots."""
PART_BYTES_MAX: Final = 1 << 20
KEY_OVERHEAD_BYTES: Final = 48
SINGLY_KEYS_MAX: Final = 1000
"""If there are at most this many new keys, keys from different revisions of etcd get different
revisions in the cluster too.
"""
LEASES_IN_FLIGHT: Final = 128
RENEWALS_PER_TTL: Final = 4
_CHANGED_MEANWHILE: Final = (Reason.LEASE_NOT_FOUND, Reason.EXISTS, Reason.DENIED)


@asynccontextmanager
async def renewing(client: Client, copy: EtcdCopy) -> AsyncIterator[set[int]]:
    """Renew the leases whose slots the block puts into the yielded set. The holders of these leases
    still renew them only at etcd.
    """
    slots: set[int] = set()

    async def renew() -> None:
        while copy.leases:
            await asyncio.sleep(min(copy.leases.values()) / RENEWALS_PER_TTL)
            with suppress(TrexError):  # the next comparison finds a lease that has run out
                await client.renew(tuple(slots))

    task = asyncio.create_task(renew())
    try:
        yield slots
    finally:
        task.cancel()
        await asyncio.wait([task])


async def write(
    copy: EtcdCopy,
    target: EtcdTarget,
    steps: EtcdDifference,
    renewed: set[int],
    told: Callable[[int], None],
) -> None:
    """Carry out the ``steps`` that make the cluster equal to etcd's ``copy``. ``renewed`` receives
    the slots of new leases, and ``told`` is called with the number of writes so far. Raises
    :class:`OvertakenError` if the cluster has changed since ``target`` was read. Earlier writes
    then stay."""
    count = 0

    async def write_part(writes: Sequence[tuple[KvPut | KvDelete, int]]) -> None:
        nonlocal count
        await target.write(writes)
        count += len(writes)
        told(count)

    def put(each: SourceKey) -> KvPut:
        return KvPut(each.key, copy.value_of(each), each.lease)

    def growth(each: SourceKey) -> int:
        return row_bytes_of(each.key, each.size) - target.keys[each.key].row_bytes

    # A crash can leave keys missing. The next run must not think that a user has deleted them.
    target.equal_revision = 0
    try:
        for keys in _parts(steps.deleted, lambda key: 2 * len(key)):
            await write_part([(KvDelete(key), target.keys[key].slot) for key in keys])
        await _write_leases(copy, target, steps, renewed)
        # Values that shrink come first, so that the quota is not exceeded on the way.
        for part in _parts(sorted(steps.changed, key=growth), _size):
            await write_part([(put(each), target.keys[each.key].slot) for each in part])
        for run in _runs(steps.created):
            for part in _parts(run, _size):
                await write_part([(put(each), 0) for each in part])
    except Rejected as error:
        if error.reason in _CHANGED_MEANWHILE:
            raise OvertakenError from error
        raise
    await target.save()


async def _write_leases(
    copy: EtcdCopy, target: EtcdTarget, steps: EtcdDifference, renewed: set[int]
) -> None:
    # With a prefix that no key has, the voters refuse to end a lease that holds anything.
    revokes = [KvRevoke(lease, (target.record_key,)) for lease in steps.revoked]
    await _submit_all(target.client, revokes, set())
    target.own_leases = set(copy.leases)
    target.follow(copy)
    await target.save()  # before the grants, so that a kill leaves no lease unknown
    grants = [KvGrant(copy.leases[lease], lease) for lease in steps.granted]
    await _submit_all(target.client, grants, renewed)


async def _submit_all(
    client: Client, commands: Sequence[KvGrant | KvRevoke], slots: set[int]
) -> None:
    for at in range(0, len(commands), LEASES_IN_FLIGHT):
        some = commands[at : at + LEASES_IN_FLIGHT]
        tickets = [await client.driver.begin(encode_command(each)) for each in some]
        outcomes = [await client.driver.finish(each) for each in tickets]
        slots.update(done(each).slot for each in outcomes)


def _runs(created: Sequence[SourceKey]) -> Iterator[list[SourceKey]]:
    """Split the new keys, in order, wherever two keys must not share a revision. Locks and
    elections are won by the lowest revision, and their keys are on leases.
    """
    are_few = len(created) <= SINGLY_KEYS_MAX
    run: list[SourceKey] = []
    for _, of_revision in groupby(created, lambda each: each.created):
        keys = list(of_revision)
        if are_few or any(each.lease for each in keys):
            yield from (run, keys)
            run = []
        else:
            run += keys
    yield run


def _size(each: SourceKey) -> int:
    return 2 * len(each.key) + each.size


def _parts(items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Split the items, in order, into parts that fit into a transaction. An item above
    PART_BYTES_MAX gets a part of its own.
    """
    part: list[T] = []
    size = 0
    for each in items:
        own_size = size_of(each) + KEY_OVERHEAD_BYTES
        if part and (size + own_size > PART_BYTES_MAX or len(part) == PART_KEYS_MAX):
            yield part
            part, size = [], 0
        part.append(each)
        size += own_size
    if part:
        yield part
