"""The cluster's side of an import from etcd: what it holds, and which of that the import wrote.

A key is the import's own if one of the import's slots wrote it last. The *record*, a key below
``trex/``, lists these slots and the leases that the import grants. So any later run knows them,
from any machine.

etcd's commands cannot write that key. So each transaction also writes the *mark*, an ordinary key.
It lists the slots that the record lacks, and its own slot is the newest of them. Thus a kill loses
none. From time to time, and at the end, they go into the record and the mark is deleted.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import accumulate, pairwise
from typing import Final, TypeVar

import msgspec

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
from trex_paxos.dashboard.importers.common import KEYS as IMPORTS_PREFIX
from trex_paxos.dashboard.keyfiles.etcd.reading import digest_of
from trex_paxos.voters import do, when
from trex_paxos.voters.client import Client
from trex_paxos.voters.client.api import done
from trex_paxos.voters.driver.driver import lease_left_ms

T = TypeVar("T")

RECORD_PREFIX: Final = f"{RESERVED_PREFIX}etcd-import/"
MARK_SLOTS_MAX: Final = 256
SLACK_MS_MIN: Final = 1000
"""A lease can seem to last a little longer than it should: clocks differ, and a leader pauses."""


class OvertakenError(Exception):
    """The cluster has changed since it was read, so a write was not made."""


class TargetKey(msgspec.Struct, frozen=True, gc=False):
    """A key in the cluster. ``lease`` is the slot of its lease."""

    slot: int
    created: int
    lease: int
    digest: bytes
    row_bytes: int


class _ImportRecord(msgspec.Struct):
    revision: int = 0
    """The newest revision of etcd that a run has begun to write."""
    steps: list[int] = []
    """From 0 to the first slot, and from each to the next. That is shorter than the slots."""
    leases: list[int] = []
    finished_ms: int = 0
    """When the last run found both sides equal, in ms since 1970; 0 if it did not. From then on,
    the programs may have moved."""


# Voters send the lease, the creation and the alias of each row. The client's own types drop them.
class _CountedPage(ConfigPage, frozen=True, array_like=True, tag=100):
    entries: tuple[CountedEntry | CountedBytes, ...]


class _AliasedPage(LeasePage, frozen=True, array_like=True, tag=102):
    leases: tuple[AliasedLease, ...]


class EtcdTarget:
    """The cluster as :meth:`read` has found it, for the import from the etcd ``source_id``."""

    def __init__(self, client: Client, source_id: int) -> None:
        name = hashlib.sha256(b"etcd %d" % source_id).hexdigest()[:16]
        self.client: Final = client
        self.record_key: Final = RECORD_PREFIX + name
        self.mark_key: Final = IMPORTS_PREFIX + name
        self.keys: dict[bytes, TargetKey] = {}
        """What etcd's clients see, without the mark."""
        self.leases: dict[int, AliasedLease] = {}
        """By their etcd ids."""
        self.own_slots: set[int] = set()
        self.own_leases: set[int] = set()
        self.revision = self.finished_ms = 0
        """As in the record."""
        self.slot = 0
        self.record_slot = 0
        self.mark_slot = 0
        self._marked: list[int] = []

    async def read(self) -> None:
        """Read the record, the leases and the keys."""
        record, mark = await self.client.get(self.record_key), await self.client.get(self.mark_key)
        recorded = _ImportRecord()
        if record is not None:
            recorded, self.record_slot = _parsed(record, _ImportRecord), record.slot
        if mark is not None:
            self._marked, self.mark_slot = [*_parsed(mark, list[int]), mark.slot], mark.slot
        self.revision, self.finished_ms = recorded.revision, recorded.finished_ms
        await self._read_leases()
        await self._read_keys()
        in_use = {each.slot for each in self.keys.values()}
        self.own_slots = in_use & {*accumulate(recorded.steps), *self._marked}
        self.own_leases = {each.alias for each in self.leases.values()} & {*recorded.leases}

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

    async def renewed_by_others(self, leases: Iterable[int], deadline_s: float) -> list[int]:
        """Those of ``leases`` that have more time left than the finished import gave them."""
        if not self.finished_ms:
            return []
        renewed = []
        for lease in (self.leases[each] for each in leases):
            unrenewed_ms = lease.ttl_ms - (_now_ms() - self.finished_ms)
            slack_ms = max(SLACK_MS_MIN, lease.ttl_ms // 10)
            left_ms = await lease_left_ms(self.client.driver, lease.id, deadline_s)
            if left_ms is not None and left_ms > unrenewed_ms + slack_ms:
                renewed.append(lease.alias)
        return renewed

    async def note_end(self, *, is_equal: bool) -> None:
        """Record how a run has ended, after its last renewal of the leases."""
        if is_equal == bool(self.finished_ms) and not (is_equal and self.own_leases):
            return
        self.finished_ms = _now_ms() if is_equal else 0
        with suppress(OvertakenError):  # by another run, which records its own end
            await self.save()

    async def write(self, writes: Sequence[tuple[KvPut | KvDelete, int]]) -> None:
        """Make the writes in one slot, if each key still has the slot that is given with it (0: it
        is absent). Raises :class:`OvertakenError`."""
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
        """Write the record, and delete the mark. Raises :class:`OvertakenError` if another run has
        written either."""
        steps, leases = _steps(self.own_slots), sorted(self.own_leases)
        record = _ImportRecord(self.revision, steps, leases, self.finished_ms)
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


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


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
