"""The state machine of one group of a sharded service: an instance for each bucket that it holds.

The service's part of a snapshot is a series of pieces. The first holds the table and what is known
of the buckets that are arriving. Each other one begins with a kind (0: state, 1: an arriving part)
and a bucket, in one byte each.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.core.machine import StateUnwritable, message_of
from trex_paxos.core.metadata.calls import (
    BucketPart,
    BucketPlace,
    BucketRead,
    BucketSize,
    BucketStep,
    CallResult,
    Declined,
    Moved,
    Returned,
    ServiceCall,
    ServiceRequest,
    ShardRequest,
    ShardsAsk,
    ShardsInit,
    decode_request,
    is_for_admins,
    is_service,
)
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.core.metadata.state import StateError
from trex_paxos.service import state
from trex_paxos.service.buckets import (
    PART_BYTES,
    GroupReport,
    GroupTable,
    StepResult,
    data_hash,
    founded,
    place_after,
)
from trex_paxos.service.codec import encode_unsorted
from trex_paxos.service.definition import service_of
from trex_paxos.service.machine import ClassTooOld, ServiceMachine

SLICE_S: Final = 0.01
"""The time for which one query encodes a frozen bucket, in seconds."""
EXPORTS_MAX: Final = 4
"""Maximum number of frozen buckets whose encoded data a voter keeps."""

_STATE, _PART = 0, 1
_head: Final = msgspec.msgpack.Decoder(tuple[GroupTable, dict[int, tuple[int, bytes]]])


class Arriving(NamedTuple):
    """The parts of a bucket that a group has received, from a move that began at ``epoch``."""

    epoch: int
    digest: bytes
    parts: tuple[bytes, ...] = ()

    @property
    def size(self) -> int:
        """The bytes received."""
        return sum(map(len, self.parts))


class Holdings:
    """The replicated state of a group. It has the instances of served and of frozen buckets."""

    def __init__(
        self, table: GroupTable, instances: dict[int, Any], arriving: dict[int, Arriving]
    ) -> None:
        self.table = table
        self.instances = instances
        self.arriving = arriving
        self.exports: dict[int, _Export] = {}
        """A cache, which is not replicated."""


class _Export:
    """The data of a frozen bucket. It is encoded in slices, so that the voter's loop goes on."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self.data = bytearray()
        self.hash = data_hash()
        self._chunks = chunks

    def advance(self) -> bool:
        """Encode some more. Returns whether the data is complete."""
        until_s = time.monotonic() + SLICE_S
        for chunk in self._chunks:
            self.data += chunk
            self.hash.update(chunk)
            if time.monotonic() >= until_s:
                return False
        return True


def machine_for(cls: type) -> ServiceMachine:
    """A new replica of the class ``cls``, sharded or not."""
    return ShardedMachine(cls) if service_of(cls).keys else ServiceMachine(cls)


class ShardedMachine(ServiceMachine):
    """A replica of one group of the sharded class ``cls``. Its ``instance`` is a
    :class:`Holdings`."""

    def __init__(self, cls: type) -> None:
        super().__init__(cls)
        self.instance: Holdings = Holdings(GroupTable(), {}, {})
        self._unpacked: tuple[int, state.Loaded | None] | None = None
        """A slot, and the bucket that a thread has decoded for it."""

    def instance_of(self, bucket: int) -> object:
        """The instance of ``bucket``, or :class:`Moved` if this group does not serve it."""
        place = self.instance.table.places[bucket]
        return self.instance.instances[bucket] if place.status == "serving" else Moved(place)

    def _instance_for(self, call: ServiceCall) -> object:
        if call.bucket is None:
            raise TypeError(f"{self.service.name} is sharded here, but has no keys at its caller")
        return self.instance_of(call.bucket)

    # --- commands ---------------------------------------------------------------------------

    def _why_not_proposed(self, request: ServiceRequest) -> str:
        is_command = isinstance(request, ShardsInit | BucketStep)
        return "" if is_command else super()._why_not_proposed(request)

    def preparation(self, slot: int, command: bytes) -> Callable[[], None] | None:
        """The last part of a bucket is checked and decoded in a thread."""
        if not (is_service(command) and is_for_admins(command)):
            return super().preparation(slot, command)
        step = decode_request(command)
        if not isinstance(step, BucketStep) or (part := step.part) is None:
            return None
        arriving = self._with_part(step, part)
        if arriving is None or arriving.size < part.size:
            return None

        def prepare() -> None:
            self._unpacked = slot, self._unpack(arriving, part)

        return prepare

    def _apply_to_shards(self, slot: int, request: ShardRequest) -> CallResult:
        held = self.instance
        if isinstance(request, ShardsInit):
            return self._init(request)
        if not isinstance(request, BucketStep):
            return Declined("this is no command")
        if not held.table.founders or request.set_id != held.table.set_id:
            return Declined("this group belongs to another set of groups, or to none")
        bucket, before = request.bucket, held.table.places[request.bucket]
        after = place_after(before, request)
        if after is not before:
            if request.step != "install":
                self._put(bucket, after)
            elif why := self._install(slot, request, after):
                return Declined(why)
        received = held.arriving[bucket].size if bucket in held.arriving else 0
        return Returned(encode_unsorted(StepResult(held.table.places[bucket], received)))

    def _init(self, request: ShardsInit) -> CallResult:
        held = self.instance
        if not held.table.founders:  # so all its buckets are at epoch 0
            held.table = founded(request.group, request.founders)
            served = (at for at, place in enumerate(held.table.places) if place.epoch)
            held.instances = {bucket: self.service.cls() for bucket in served}
        elif (held.table.group, held.table.founders) != (request.group, request.founders):
            return Declined("this group has another assignment of buckets already")
        return Returned(encode_unsorted(None))

    def _put(self, bucket: int, place: BucketPlace) -> None:
        held = self.instance
        held.table = held.table.with_place(bucket, place)
        held.exports.pop(bucket, None)
        if place.status in ("dropped", "refused"):
            held.instances.pop(bucket, None)
        if bucket in held.arriving and held.arriving[bucket].epoch < place.epoch:
            del held.arriving[bucket]

    def _with_part(self, step: BucketStep, part: BucketPart) -> Arriving | None:
        """What has arrived of a bucket with this part; None if it is not the next part."""
        arriving = self.instance.arriving.get(step.bucket)
        if arriving is None or (arriving.epoch, arriving.digest) != (step.epoch, part.digest):
            if arriving is not None and arriving.epoch > step.epoch:
                return None
            arriving = Arriving(step.epoch, part.digest)
        if part.offset != arriving.size:
            return None
        return arriving._replace(parts=(*arriving.parts, part.data))

    def _install(self, slot: int, step: BucketStep, place: BucketPlace) -> str:
        """Take a part. The last one installs the bucket, and a step without a part installs an
        empty one. Returns why the bucket is refused, if it is."""
        held, part = self.instance, step.part
        unpacked, self._unpacked = self._unpacked, None
        if part is None:
            instance = self.service.cls()
        else:
            if part.source.name != self.service.name or part.source.level > self.service_level:
                return "the bucket is of another service, or of a higher level than this group"
            if (arriving := self._with_part(step, part)) is None:
                return ""
            if arriving.size < part.size:
                held.arriving[step.bucket] = arriving
                return ""
            held.arriving.pop(step.bucket, None)
            try:
                is_ready = unpacked is not None and unpacked[0] == slot
                loaded = unpacked[1] if unpacked and is_ready else self._unpack(arriving, part)
                if loaded is None:
                    return "the bucket's data does not match its digest"
                instance = state.restored(self.service, loaded)
            except MemoryError:
                raise
            except Exception as error:
                why = f"this class cannot load bucket {step.bucket}: {message_of(error)}"
                if part.shape != self.shape:  # then the other replicas may have loaded it
                    raise ClassTooOld(f"in slot {slot}, {why}") from error
                return why
            self._time_ms = max(self._time_ms, part.source.time_ms)
        self._put(step.bucket, place)
        held.instances[step.bucket] = instance
        return ""

    def _unpack(self, arriving: Arriving, part: BucketPart) -> state.Loaded | None:
        """Decode a whole bucket, in any thread; None if the digest is wrong."""
        hashed = data_hash()
        for data in arriving.parts:
            hashed.update(data)
        if hashed.digest() != part.digest:
            return None
        is_newer = part.source.level_known > self.service.level_known
        return state.decoded(self.service, b"".join(arriving.parts), is_newer=is_newer)

    # --- queries ----------------------------------------------------------------------------

    def _answer_of_shards(self, request: ShardRequest) -> CallResult:
        held, service = self.instance, self.service
        match request:
            case ShardsAsk():
                keys = {name: method.key or "" for name, method in service.methods.items()}
                levels = self.service_level, service.level_known
                report = GroupReport(held.table, service.name, *levels, self.shape, keys)
                return Returned(encode_unsorted(report))
            case BucketSize(bucket):
                return self._size(bucket)
            case BucketRead():
                return self._read(request)
            case _:
                return Declined("this is no query")

    def _size(self, bucket: int) -> CallResult:
        instances = self.instance.instances
        try:
            size = (
                state.estimated_bytes(self.service, instances[bucket]) if bucket in instances else 0
            )
        except Exception as error:  # noqa: BLE001 - whatever the user's objects raise
            return Declined(f"bucket {bucket} cannot be encoded: {message_of(error)}")
        return Returned(encode_unsorted(size))

    def _read(self, request: BucketRead) -> CallResult:
        held, bucket, offset = self.instance, request.bucket, request.offset
        place = held.table.places[bucket]
        if (place.status, place.epoch) != ("frozen", request.epoch):
            return Moved(place)
        if (export := held.exports.get(bucket)) is None:
            if len(held.exports) >= EXPORTS_MAX:
                del held.exports[next(iter(held.exports))]
            chunks = state.captured(self.service, held.instances[bucket], is_frozen=True)
            export = held.exports[bucket] = _Export(chunks)
        try:
            if not export.advance():
                return Returned(encode_unsorted(None))
        except (StateUnwritable, MemoryError) as error:
            del held.exports[bucket]
            return Declined(f"bucket {bucket} cannot be encoded: {error}")
        data = bytes(export.data[offset : offset + PART_BYTES])
        part = BucketPart(offset, len(export.data), export.hash.digest(), data, self._head())
        return Returned(encode_unsorted(part))

    # --- snapshots --------------------------------------------------------------------------

    def _captured(self) -> Iterator[bytes]:
        held, capture = self.instance, partial(state.captured, self.service)
        arriving = sorted(held.arriving.items())
        head = encode_unsorted((held.table, {at: each[:2] for at, each in arriving}))
        sources = [(_STATE, at, capture(held.instances[at])) for at in sorted(held.instances)]
        sources += [(_PART, at, iter(each.parts)) for at, each in arriving]

        def chunks() -> Iterator[bytes]:
            yield piece_of(head)
            for kind, bucket, source in sources:
                for chunk in source:
                    yield piece_of(bytes((kind, bucket)), chunk) if chunk else b""

        return chunks()

    def _state_from(self, data: bytes, *, is_newer: bool) -> Holdings:
        """The holdings in a snapshot, with decoded states in place of instances."""
        found: defaultdict[bytes, list[memoryview]] = defaultdict(list)
        pieces = pieces_in(data)
        try:
            table, heads = _head.decode(next(pieces, b""))
        except (ValueError, RecursionError, OverflowError) as error:
            raise StateError(f"no state of a sharded service: {error}") from error
        for piece in pieces:
            found[bytes(piece[:2])].append(piece[2:])
        states = {
            at: state.decoded(self.service, b"".join(found[bytes((_STATE, at))]), is_newer=is_newer)
            for at, place in enumerate(table.places)
            if place.status in ("serving", "frozen")
        }
        arriving = {
            at: Arriving(*head, tuple(map(bytes, found[bytes((_PART, at))])))
            for at, head in heads.items()
        }
        return Holdings(table, states, arriving)

    def _restored(self, loaded: Holdings) -> Holdings:
        states = loaded.instances.items()
        instances = {bucket: state.restored(self.service, each) for bucket, each in states}
        return Holdings(loaded.table, instances, loaded.arriving)
