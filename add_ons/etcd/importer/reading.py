"""Reading one revision of etcd with the leases, and finding out whether etcd has changed since.

etcd sends keys in the order of their names, but the import writes them in the order of their
creation. So the values wait in a file, and only the names stay in memory.
"""

from __future__ import annotations

import hashlib
import time
from collections import Counter, deque
from collections.abc import AsyncIterator, Callable
from contextlib import closing, suppress
from typing import IO, Final, NamedTuple

import msgspec

from trex_paxos.client.watch.exchange import LongAnswerError
from trex_paxos.core.metadata import commands as limits
from trex_paxos.core.metadata.kv.commands import TO_LAST, TTL_S_MIN
from trex_paxos.core.metadata.kv.keys import HIDDEN, config_key
from trex_paxos.core.wire.messages import KV_COMMAND_BYTES_MAX
from trex_paxos.etcd.importer.source import EtcdError, EtcdSource

VALUE_BYTES_MAX: Final = KV_COMMAND_BYTES_MAX - (12 << 10)
"""The size of the largest value. The rest of a command is for the key, and for the import's note of
its progress.
"""
PAGE_BYTES: Final = 2 << 20
"""The target size of the keys and values in a page. etcd needs about ten times as much memory to
send the page.
"""
PAGE_KEYS_MAX: Final = 16
"""etcd limits a page only by count, and gives no sizes in advance. Large values may follow small
values, so only this limit bounds the first page with large values.
"""
RECENT_KEYS: Final = 256
SHOWN_BYTES: Final = 200
NAMED_KEYS: Final = 10
EVENTS_MAX: Final = 1000
"""About this many of etcd's later changes are read at most, to name the keys that are still being
written.
"""
CHANGE_THERE: Final = "Change or delete in etcd what does not fit"
_ALL: Final[dict[str, object]] = {"key": b"\0", "range_end": TO_LAST}
_HIDDEN_SIZE: Final = 1
"""The data size that an endpoint of TRex reports to a user who may not read all data."""


class MoveObstacle(NamedTuple):
    """Something that blocks the import. ``what`` names the thing, ``why`` gives the reason, and
    ``advice`` says what to do.
    """

    what: str
    why: str
    advice: str


class SourceKey(msgspec.Struct, frozen=True, gc=False):
    """A key of etcd. The value is the ``size`` bytes at ``offset`` in the temporary file that holds
    the values."""

    key: bytes
    created: int
    modified: int
    lease: int
    digest: bytes
    size: int
    offset: int


class _EtcdKey(msgspec.Struct, gc=False):
    key: bytes
    value: bytes = b""
    lease: int = 0
    create_revision: int = 0
    mod_revision: int = 0


class EtcdHeader(msgspec.Struct):
    """The header of an answer: the newest revision and cluster id of the etcd that answered."""

    revision: int = 0
    cluster_id: int = 0


class _EtcdRange(msgspec.Struct):
    header: EtcdHeader
    kvs: list[_EtcdKey] = []
    more: bool = False
    count: int = 0


class _EtcdLease(msgspec.Struct, rename={"id": "ID", "ttl_s": "grantedTTL", "left_s": "TTL"}):
    id: int = 0
    ttl_s: int = 0
    left_s: int = 0


class _EtcdLeases(msgspec.Struct):
    header: EtcdHeader
    leases: list[_EtcdLease] = []


class _EtcdStatus(msgspec.Struct, rename={"size": "dbSize"}):
    size: int = 0


class _EtcdEvent(msgspec.Struct):
    kv: _EtcdKey


class _EtcdEvents(msgspec.Struct):
    events: list[_EtcdEvent] = []
    canceled: bool = False


class _EtcdWatched(msgspec.Struct):
    result: _EtcdEvents


def now_s() -> int:
    """Seconds since 1970. Another machine may make the next run, so no other clock will do."""
    return int(time.time())


def digest_of(value: bytes) -> bytes:
    """A hash of ``value``, which is used instead of the value to compare both sides."""
    return hashlib.sha256(value).digest()[:16]


def add_to_content(content: int, sent: _EtcdKey) -> int:
    """Add the key ``sent`` to the checksum ``content``. Starting from 0 and adding every key gives
    the checksum of a whole revision.
    """
    fields = msgspec.msgpack.encode(msgspec.structs.astuple(sent))
    return content ^ int.from_bytes(digest_of(fields)[:8])


def row_bytes_of(key: bytes, size: int) -> int:
    """The bytes of the cluster's quota that ``key`` takes with a value of ``size`` bytes."""
    return limits.ROW_BYTES + limits.text_bytes(config_key(key) or key) + size


def shown(key: bytes) -> str:
    """A key for a message, in quotes."""
    start = key[:SHOWN_BYTES]
    try:
        text = repr(start.decode())
    except UnicodeDecodeError:
        text = repr(start).removeprefix("b")
    return text if start == key else f"{text}..."


class EtcdCopy:
    """What etcd held at ``revision``. ``file`` is an empty file that will hold the values."""

    def __init__(self, header: EtcdHeader, file: IO[bytes]) -> None:
        self.cluster_id: Final = header.cluster_id
        self.revision: Final = header.revision
        self.address = ""
        self.content = 0
        """The checksum of all keys: see :func:`add_to_content`."""
        self.keys: list[SourceKey] = []
        """The keys, in the order of their creation."""
        self.leases: dict[int, int] = {}
        """The time to live of each lease, in seconds, by lease id."""
        self.run_out_s: dict[int, int] = {}
        """The earliest time at which each lease can run out in etcd, in seconds since 1970."""
        self.orphans: list[bytes] = []
        """The keys whose lease etcd did not have any more. They are not in ``keys``."""
        self.on_lease: Counter[int] = Counter()
        """The number of keys on each lease."""
        self.misfits: list[MoveObstacle] = []
        self.count = 0
        self.row_bytes = 0
        self._file = file

    @property
    def is_whole(self) -> bool:
        """True if the copy fits the quotas of an empty cluster. If not, ``keys`` is incomplete."""
        return self.count <= limits.CONFIG_KEYS_MAX and self.row_bytes <= limits.STATE_BYTES_MAX

    def value_of(self, key: SourceKey) -> bytes:
        """The value of one of ``keys``."""
        self._file.seek(key.offset)
        return self._file.read(key.size)

    async def read(self, source: EtcdSource, told: Callable[[int], None]) -> None:
        """Read etcd's keys and leases into this object. ``told`` is called with the number of keys
        so far."""
        self.address = source.authority
        async for page in pages(source, self.revision):
            for each in page:
                self._add(each)
            self.on_lease.update(each.lease for each in page if each.lease)
            told(self.count)
        for lease in await _lease_ids(source):
            asked_s = now_s()
            found = await source.call("lease/timetolive", {"ID": str(lease)}, _EtcdLease)
            if found.ttl_s:  # otherwise the lease has just ended
                self.leases[lease] = max(found.ttl_s, TTL_S_MIN)
                self.run_out_s[lease] = asked_s + found.left_s
        ended = self.on_lease.keys() - self.leases.keys()
        self.orphans = [each.key for each in self.keys if each.lease in ended]
        self.keys = [each for each in self.keys if each.lease not in ended]
        self.keys.sort(key=lambda each: each.created)

    def _add(self, sent: _EtcdKey) -> None:
        size = len(sent.value)
        self.count += 1
        self.content = add_to_content(self.content, sent)
        self.row_bytes += row_bytes_of(sent.key, size)
        if why := _why_unfit(sent.key, size):
            self.misfits.append(MoveObstacle(shown(sent.key), why, CHANGE_THERE))
        elif self.is_whole:
            digest, offset = digest_of(sent.value), self._file.tell()
            self._file.write(sent.value)
            revisions = sent.create_revision, sent.mod_revision
            self.keys.append(SourceKey(sent.key, *revisions, sent.lease, digest, size, offset))


def _why_unfit(key: bytes, size: int) -> str:
    if config_key(key) is None:
        prefix = next(each for each in HIDDEN if key.startswith(each.encode()))
        return f"begins with {prefix}, as only the cluster's own keys may"
    if len(key) > limits.KEY_BYTES_MAX:
        return f"has {len(key)} bytes, and the limit is {limits.KEY_BYTES_MAX}"
    if size > VALUE_BYTES_MAX:
        return f"has a value of {size} bytes, and the limit is {VALUE_BYTES_MAX}"
    return ""


async def newest(source: EtcdSource) -> tuple[EtcdHeader, int]:
    """The header of etcd's answer, which has the newest revision, and the number of keys in that
    revision. The read is linearizable, so a member that is cut off does not answer. etcd refuses
    the read to a user who may not read every key."""
    answer = await source.call("kv/range", {**_ALL, "count_only": True}, _EtcdRange)
    return answer.header, answer.count


async def check_shows_all(source: EtcdSource) -> None:
    """Raise ``EtcdError`` if ``source`` hides keys from this user. Unlike etcd, an endpoint of TRex
    does not refuse a user who may not read every key, but leaves keys out.
    """
    try:
        status = await source.call("maintenance/status", {}, _EtcdStatus)
    except EtcdError as error:
        if error.refusal.endswith("permission denied"):  # some versions of etcd answer only root
            return
        raise
    if status.size == _HIDDEN_SIZE:
        raise EtcdError(
            f"{source.url} shows only some of its keys to you. Give a --user or a --cert that may "
            "read every key"
        )


async def pages(source: EtcdSource, revision: int) -> AsyncIterator[list[_EtcdKey]]:
    """All keys of ``revision``, in the order of their names. Raises ``EtcdError`` if a request
    fails, or a single value is too long for an answer."""
    start, end, limit = b"\0", TO_LAST, 1
    recent: deque[bytes] = deque(maxlen=RECENT_KEYS)
    while True:
        request = {"key": start, "range_end": end, "revision": revision, "limit": limit}
        try:
            page = await source.call("kv/range", request, _EtcdRange)
        except LongAnswerError:
            if limit == 1:
                raise EtcdError(
                    f"A value in etcd is far above the limit of {VALUE_BYTES_MAX} bytes. It is "
                    f"that of the first key from {shown(start)} on. Delete it there"
                ) from None
            limit = 1
            continue
        yield page.kvs
        recent.extend(each.key for each in page.kvs)
        if page.more and page.kvs:
            start, end = recent[-1] + b"\0", _end_near(recent)
        elif end != TO_LAST:
            start, end = end, TO_LAST
        else:
            return
        if page.kvs:
            largest = max(len(each.key) + len(each.value) for each in page.kvs)
            limit = max(1, min(4 * limit, PAGE_KEYS_MAX, PAGE_BYTES // largest))


def _end_near(recent: deque[bytes]) -> bytes:
    """The range end for the next page: the end of the prefix that the ``recent`` keys share. etcd
    counts all keys of a range for each page, so ranges up to the last key would keep etcd busy.
    """
    prefix = recent[0]
    while not recent[-1].startswith(prefix):
        prefix = prefix[:-1]
    prefix = prefix.rstrip(b"\xff")
    if len(recent) < RECENT_KEYS or not prefix:
        return TO_LAST
    return prefix[:-1] + bytes([prefix[-1] + 1])


async def _lease_ids(source: EtcdSource) -> set[int]:
    return {each.id for each in (await source.call("lease/leases", {}, _EtcdLeases)).leases}


async def changes_since(source: EtcdSource, copy: EtcdCopy) -> str:
    """How etcd differs from ``copy`` by now, as the end of a sentence; empty if both are equal."""
    header, count = await newest(source)
    if header.cluster_id != copy.cluster_id or header.revision < copy.revision:
        return "another etcd answers at this address now"
    if header.revision != copy.revision:
        written = await _written(source, copy.revision, header.revision)
        return f"it has gone on to revision {header.revision}{_by_writes(written)}"
    if differing := await _lease_ids(source) ^ copy.leases.keys():
        return f"leases have begun or ended there, such as {min(differing):x}"
    if copy.orphans:
        return (
            f"it has keys on leases that it does not know, such as {shown(copy.orphans[0])}. "
            "Delete those keys there"
        )
    if count != len(copy.keys):
        return f"it counts {count} keys, and has sent {len(copy.keys)}"
    return ""


def _by_writes(written: Counter[bytes]) -> str:
    if not written:
        return ""
    most = ", ".join(shown(key) for key, _ in written.most_common(NAMED_KEYS))
    more = len(written) - NAMED_KEYS
    return f", by writes to {most}" + (f" and {more} more" if more > 0 else "")


async def _written(source: EtcdSource, after: int, last: int) -> Counter[bytes]:
    """How often each key was written or deleted after the revision ``after``, as far as etcd still
    reports those changes. Counting stops at the revision ``last``, or after EVENTS_MAX changes."""
    written: Counter[bytes] = Counter()
    watch = {**_ALL, "start_revision": after + 1, "fragment": True}
    with closing(source), suppress(EtcdError):
        line = await source.first_of("watch", {"create_request": watch}, _EtcdWatched)
        while True:
            events = line.result.events
            written.update(each.kv.key for each in events)
            is_last = bool(events) and events[-1].kv.mod_revision >= last
            if is_last or line.result.canceled or written.total() >= EVENTS_MAX:
                break
            line = await source.next_of(_EtcdWatched)
    return written
