"""The cluster's side of an import from etcd: the cluster's keys, and which ones the import wrote.

A key is the import's own if the key was last written in one of the import's slots. The *record*, a
key below ``trex/``, lists these slots and the leases that the import grants. So any later run knows
them, from any machine.

etcd's commands cannot write the record. So each transaction also writes the *mark*, an ordinary
key. The mark lists the slots that the record lacks, except for the newest, which is the mark's own
slot. Thus no slot is lost if the import is killed. From time to time, and at the end, these slots
go into the record and the mark is deleted.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterable, Sequence
from itertools import accumulate, pairwise
from typing import Final, TypeVar

import msgspec

from trex_paxos.cli.importers.common import KEYS as IMPORTS_PREFIX
from trex_paxos.cli.keyfiles.group_keys import groups_among
from trex_paxos.client import Client, do, when
from trex_paxos.client.base import done
from trex_paxos.client.driver.driver import lease_left_ms
from trex_paxos.core.access import RESERVED_PREFIX
from trex_paxos.core.cluster import ConfigError
from trex_paxos.core.metadata.commands import (
    AliasedLease,
    ConfigEntry,
    ConfigList,
    ConfigPage,
    CountedBytes,
    CountedEntry,
    LeaseList,
    LeasePage,
    decode_result,
    encode_command,
    encode_question,
    row_bytes,
)
from trex_paxos.core.metadata.kv.commands import KvCompare, KvDelete, KvDone, KvPut, KvTxn
from trex_paxos.core.metadata.kv.keys import etcd_key
from trex_paxos.etcd.importer.reading import EtcdCopy, digest_of, now_s

T = TypeVar("T")

RECORD_PREFIX: Final = f"{RESERVED_PREFIX}etcd-import/"
MARK_SLOTS_MAX: Final = 256
LEASE_WAIT_MS_MAX: Final = 15_000
"""A run waits for leases with at most this much time left, to see whether anybody renews them."""
LEASE_LATE_MS: Final = 2000
"""Added to that wait, because the leader ends a lease a little after the lease has run out."""


class OvertakenError(Exception):
    """The cluster has changed since the import read it, so a write was not made."""


class TargetKey(msgspec.Struct, frozen=True, gc=False):
    """A key in the cluster. ``lease`` is the slot of the key's lease, or 0."""

    slot: int
    created: int
    lease: int
    digest: bytes
    row_bytes: int


class _ImportRecord(msgspec.Struct):
    revision: int = 0
    """The newest revision of etcd that a run has begun to write."""
    steps: list[int] = []
    """The slots in which the import wrote, each as the difference from the previous slot (the
    first: from 0). The differences are shorter than the slots.
    """
    leases: list[int] = []
    run_out_s: list[int] = []
    """For each of ``leases``: the earliest time at which the lease can run out in etcd."""
    has_finished: bool = False
    """True if any run has ended with exit code 0. From then on, the programs may have moved from
    etcd to the cluster.
    """
    equal_revision: int = 0
    """The revision at which a run ended with exit code 0; 0 if a later run has begun to write."""
    content: int = 0
    address: str = ""
    """``content`` is the checksum of etcd's data at ``revision``, and ``address`` is where that
    data was read. They distinguish etcds that have the same cluster id.
    """


# Voters send the lease, the creation and the alias of each row. The client's own types drop them.
class _CountedPage(ConfigPage, frozen=True, array_like=True, tag=100):
    entries: tuple[CountedEntry | CountedBytes, ...]


class _AliasedPage(LeasePage, frozen=True, array_like=True, tag=102):
    leases: tuple[AliasedLease, ...]


class EtcdTarget:
    """The cluster's state as of :meth:`read`, for the import from one etcd. ``number``
    distinguishes the etcds that have the cluster id ``source_id``, counting from 0.
    """

    def __init__(self, client: Client, source_id: int, number: int) -> None:
        source = b"etcd %d %d" % (source_id, number) if number else b"etcd %d" % source_id
        name = hashlib.sha256(source).hexdigest()[:16]
        self.number: Final = number
        self.client: Final = client
        self.record_key: Final = RECORD_PREFIX + name
        self.mark_key: Final = IMPORTS_PREFIX + name
        self.keys: dict[bytes, TargetKey] = {}
        """The keys that etcd's clients see, without the import's temporary key, ``mark_key``."""
        self.leases: dict[int, AliasedLease] = {}
        """The cluster's leases, by their etcd ids."""
        self.groups: set[str] = set()
        """The names of the cluster's groups of partitions."""
        self.level = 0
        self.own_slots: set[int] = set()
        self.own_leases: set[int] = set()
        self.revision = 0
        self.run_out_s: dict[int, int] = {}
        self.has_finished = False
        self.equal_revision = 0
        self.content = 0
        self.address = ""
        """The six attributes from ``revision`` to ``address`` are as in the record."""
        self.slot = 0
        self.record_slot = 0
        self.mark_slot = 0
        self._marked: list[int] = []

    async def read(self) -> None:
        """Read the cluster's leases and keys, and the record of what earlier imports wrote."""
        record, mark = await self.client.get(self.record_key), await self.client.get(self.mark_key)
        recorded = _ImportRecord()
        if record is not None:
            recorded, self.record_slot = _parsed(record, _ImportRecord), record.slot
        if mark is not None:
            self._marked, self.mark_slot = [*_parsed(mark, list[int]), mark.slot], mark.slot
        self.revision, self.has_finished = recorded.revision, recorded.has_finished
        self.content, self.address = recorded.content, recorded.address
        self.run_out_s = dict(zip(recorded.leases, recorded.run_out_s, strict=False))
        self.equal_revision = recorded.equal_revision if mark is None else 0
        self.level = (await self.client.driver.find_leader()).level
        await self._read_leases()
        await self._read_keys()
        in_use = {each.slot for each in self.keys.values()}
        self.own_slots = in_use & {*accumulate(recorded.steps), *self._marked}
        self.own_leases = {each.alias for each in self.leases.values()} & {*recorded.leases}

    def own_keys(self) -> dict[bytes, TargetKey]:
        """The keys whose last write was made by the import."""
        return {key: each for key, each in self.keys.items() if each.slot in self.own_slots}

    def follow(self, copy: EtcdCopy) -> None:
        """Note that the imported keys come from ``copy``, one revision of etcd. The next
        :meth:`save` writes that to the cluster."""
        self.revision, self.run_out_s = copy.revision, copy.run_out_s
        self.content, self.address = copy.content, copy.address

    async def _read_leases(self) -> None:
        after = 0
        while True:
            page = await self._ask(LeaseList(after), _AliasedPage)
            self.leases |= {each.etcd_id: each for each in page.leases}
            if not page.more:
                return
            after = page.leases[-1].id

    async def _read_keys(self) -> None:
        after = ""
        while True:
            page = await self._ask(ConfigList("", after), _CountedPage)
            self.groups |= groups_among(page.entries)
            for each in page.entries:
                if each.key != self.mark_key and (key := etcd_key(each.key)) is not None:
                    created, digest = each.created or each.slot, digest_of(each.raw)
                    self.keys[key] = TargetKey(
                        each.slot, created, each.lease, digest, row_bytes(each)
                    )
            if not page.more:
                return
            after = page.entries[-1].key

    async def _ask(self, question: ConfigList | LeaseList, kind: type[T]) -> T:
        answer = await self.client.driver.query(encode_question(question))
        self.slot = answer.slot
        return msgspec.msgpack.decode(answer.body, type=kind)

    async def may_be_held(self, ended: Iterable[int], deadline_s: float) -> dict[int, int]:
        """Find the leases that have ``ended`` in etcd but that a program may hold in the cluster.

        Returns the milliseconds that each such lease has left. A lease that ended before it could
        run out was revoked, so the holder was still using etcd. The holder of any other lease has
        died or moved, and only waiting shows which. So if no lease has more than LEASE_WAIT_MS_MAX
        left, this method waits that time out, and returns only the leases that still exist.
        """
        if not self.has_finished:
            return {}
        run_out = [each for each in ended if now_s() >= self.run_out_s.get(each, 0)]
        left_ms = await self._left_ms(run_out, deadline_s)
        if left_ms and (longest_ms := max(left_ms.values())) <= LEASE_WAIT_MS_MAX:
            await asyncio.sleep((longest_ms + LEASE_LATE_MS) / 1000)
            return await self._left_ms(left_ms, deadline_s)
        return left_ms

    async def _left_ms(self, leases: Iterable[int], deadline_s: float) -> dict[int, int]:
        alive = {}
        for lease in leases:
            left_ms = await lease_left_ms(self.client.driver, self.leases[lease].id, deadline_s)
            if left_ms is not None:
                alive[lease] = left_ms
        return alive

    async def note_equal(self, copy: EtcdCopy) -> None:
        """Record in the cluster that it equals etcd's ``copy``, so that this run ends with exit
        code 0. Raises :class:`OvertakenError` if another run has written the import's record
        meanwhile."""
        before = self.equal_revision, self.run_out_s
        if self.has_finished and before == (copy.revision, copy.run_out_s):
            return
        self.has_finished = True
        self.equal_revision = copy.revision
        self.follow(copy)
        await self.save()

    async def write(self, writes: Sequence[tuple[KvPut | KvDelete, int]]) -> None:
        """Make the writes in one slot, if each key still has the slot that is paired with the write
        (0: the key is absent). Otherwise nothing is written, and :class:`OvertakenError` is raised.
        """
        mark = KvPut(self.mark_key.encode(), msgspec.json.encode(self._marked))
        writes = [*writes, (mark, self.mark_slot)]
        unchanged = tuple([KvCompare(each.key, b"", "slot", "=", slot) for each, slot in writes])
        command = KvTxn(unchanged, tuple([each for each, _ in writes]))
        outcome = await self.client.driver.submit(encode_command(command))
        slot = done(outcome).slot
        result = decode_result(outcome.body)
        if not (isinstance(result, KvDone) and result.held[0]):
            raise OvertakenError
        self.mark_slot = slot
        self._marked.append(slot)
        self.own_slots.add(slot)
        if len(self._marked) >= MARK_SLOTS_MAX:
            await self.save()

    async def save(self) -> None:
        """Write the record (the key that lists the import's slots and leases), and delete the mark
        (the temporary key that lists the slots since the last save). Raises :class:`OvertakenError`
        if another run has written either key.
        """
        leases = sorted(self.own_leases)
        record = _ImportRecord(
            self.revision,
            _steps(self.own_slots),
            leases,
            [self.run_out_s.get(each, 0) for each in leases],
            self.has_finished,
            self.equal_revision,
            self.content,
            self.address,
        )
        writes = [do.put(self.record_key, msgspec.json.encode(record))]
        result = await self.client.txn(
            compare=[
                when.config(self.record_key, slot=self.record_slot),
                when.config(self.mark_key, slot=self.mark_slot),
            ],
            then=[*writes, do.delete(self.mark_key)] if self.mark_slot else writes,
        )
        if not result.held:
            raise OvertakenError
        self.record_slot, self.mark_slot, self._marked = result.slot, 0, []


def _steps(slots: Iterable[int]) -> list[int]:
    return [later - earlier for earlier, later in pairwise([0, *sorted(slots)])]


def _parsed(entry: ConfigEntry, kind: type[T]) -> T:
    try:
        return msgspec.json.decode(entry.raw, type=kind)
    except (ValueError, RecursionError) as error:
        raise ConfigError(
            f"{entry.key!r} should say what earlier imports wrote, but somebody has changed it. "
            f"Delete it with `trex config delete {entry.key}`, and import with --overwrite"
        ) from error
