"""The state machine of one group of a sharded service: an instance for each bucket held.

The service's part of a snapshot is a series of pieces. The first piece holds the table and what is
known of the buckets that are arriving. Each other piece begins with a kind (0: state, 1: an
arriving part) and a bucket, in one byte each.

Whether a class can load a bucket must not decide a move: a later version that replays the log might
decide otherwise, and serve a bucket whose move was cancelled. So the step that installs a bucket is
sent only after a test load. For a bucket of one part, the leader makes that test before proposing
the part. For a longer bucket, the last part with data only reports the result of the test, and a
further, empty part installs the bucket.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.core.levels import STABLE_SHAPE_LEVEL
from trex_paxos.core.machine import StateUnwritable, message_of
from trex_paxos.core.metadata.calls import (
    Bucket,
    BucketPart,
    BucketPlace,
    BucketRead,
    BucketSize,
    BucketStep,
    CallResult,
    Declined,
    Moved,
    ParsedCall,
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
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.monitoring.services import pack_buckets
from trex_paxos.service.calls.origin import versions_in_words
from trex_paxos.service.definition.context import with_room
from trex_paxos.service.definition.service import Service, service_of
from trex_paxos.service.instances import check_separate, new_instance
from trex_paxos.service.machine import ClassTooOld, ServiceMachine
from trex_paxos.service.shards.buckets import (
    PART_BYTES,
    GroupReport,
    GroupTable,
    StepResult,
    data_hash,
    founded,
    place_after,
)
from trex_paxos.service.snapshots import state
from trex_paxos.service.snapshots.processes import UnfitForFork
from trex_paxos.service.snapshots.restoring import Loaded
from trex_paxos.service.snapshots.sizes import items_in
from trex_paxos.service.snapshots.typed import PIECE_ITEMS
from trex_paxos.service.values.packing import encode_unsorted

SLICE_S: Final = 0.01
"""The time for which one query encodes a bucket that is leaving this group, in seconds."""
EXPORT_KEPT_S: Final = 60.0
"""How long a voter keeps the encoded data of a leaving bucket that nobody reads, in seconds."""
PARTS_KEPT_MS: Final = 3_600_000
"""How long a group keeps a bucket's parts after the newest part came, by the time in the log."""

_STATE, _PART = 0, 1
_HELD: Final = ("serving", "frozen")
_WRONG_DIGEST: Final = Declined("the bucket's data does not match its digest")
_head: Final = msgspec.msgpack.Decoder(tuple[GroupTable, dict[Bucket, tuple[int, bytes, int]]])


class Arriving(NamedTuple):
    """The parts of a bucket that a group has received, from a move that began at ``epoch``.

    The newest part came at ``time_ms``.
    """

    epoch: int
    digest: bytes
    time_ms: int = 0
    parts: tuple[bytes, ...] = ()

    @property
    def size(self) -> int:
        """The bytes received."""
        return sum(map(len, self.parts))


class Holdings:
    """The replicated state of one group of a sharded service: the table of buckets, an instance for
    each bucket that is served or frozen for a move, and the parts of arriving buckets.
    """

    def __init__(
        self, table: GroupTable, instances: dict[int, Any], arriving: dict[int, Arriving]
    ) -> None:
        self.table = table
        self.instances = instances
        self.arriving = arriving
        self.exports: dict[int, _Export] = {}
        """The encoded data of the frozen buckets. This is a cache, which is not replicated."""


class _Trial(NamedTuple):
    """The ``result`` of a test load of a bucket.

    ``data`` has the inputs: the parts, their digest, the source's highest level, and this group's
    feature level.
    """

    data: tuple[tuple[bytes, ...], bytes, int, int]
    result: Loaded | Declined


class _Export:
    """The data of a bucket that is frozen for a move.

    The data is encoded in slices, so that the voter's loop goes on.
    """

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self.data = bytearray()
        self.hash = data_hash()
        self.used_s = 0.0
        self._chunks = (
            memoryview(chunk)[at : at + PART_BYTES]
            for chunk in chunks
            for at in range(0, len(chunk) or 1, PART_BYTES)
        )

    def advance(self) -> bool:
        """Encode some more. Returns True if the data is complete."""
        self.used_s = time.monotonic()
        for chunk in self._chunks:
            self.data += chunk
            self.hash.update(chunk)
            if time.monotonic() >= self.used_s + SLICE_S:
                return False
        return True


def _free_later(items: list[object]) -> None:
    """Empty ``items`` in a thread, in steps. A million objects would hold the loop for 0.1 s."""

    def free() -> None:
        while items:
            del items[-PIECE_ITEMS:]

    if items:
        with suppress(RuntimeError):  # no thread can start: the items are freed here
            threading.Thread(target=free, name="trex-free", daemon=True).start()


def split_holdings(data: bytes) -> tuple[GroupTable, dict[int, bytes], dict[int, Arriving]]:
    """Split a group's snapshot into the table, the state of each held bucket, and the arriving
    buckets.

    Raises ``StateError`` if ``data`` is no state of a sharded service.
    """
    found: defaultdict[bytes, list[memoryview]] = defaultdict(list)
    pieces = pieces_in(data)
    try:
        table, heads = _head.decode(next(pieces, b""))
    except (ValueError, RecursionError, OverflowError) as error:
        raise StateError(f"no state of a sharded service: {error}") from error
    for piece in pieces:
        found[bytes(piece[:2])].append(piece[2:])
    states = {
        at: b"".join(found[bytes((_STATE, at))])
        for at, place in enumerate(table.places)
        if place.status in _HELD
    }
    arriving = {
        at: Arriving(*head, tuple(map(bytes, found[bytes((_PART, at))])))
        for at, head in heads.items()
    }
    return table, states, arriving


def _tried(
    service: Service, parts: tuple[bytes, ...], part: BucketPart, level: int
) -> Loaded | Declined:
    """Check, decode and test-restore a whole bucket, whose data is ``parts``. Any thread may call
    this.

    ``part`` gives the expected digest, and ``level`` is the feature level. Returns the decoded
    state, or ``Declined`` if the digest differs or the class cannot load the data.
    """
    hashed = data_hash()
    for data in parts:
        hashed.update(data)
    if hashed.digest() != part.digest:
        return _WRONG_DIGEST
    is_newer = part.source.level_known > service.level_known
    try:
        whole = b"".join(parts)
        loaded = state.decoded(service, whole, is_newer=is_newer, bucket_level=level)
        with_room(state.restored, service, loaded)
    except MemoryError:
        raise
    except (Exception, SystemExit) as error:  # noqa: BLE001 - whatever the user's code raises
        return Declined(f"this class cannot load the bucket: {message_of(error)}")
    return loaded


def _why_declined(service: Service, part: BucketPart, level: int) -> str:
    result = _tried(service, (part.data,), part, level)
    return result.why if isinstance(result, Declined) else ""


def machine_for(cls: type) -> ServiceMachine:
    """A new replica of the class ``cls``, sharded or not."""
    return ShardedMachine(cls) if service_of(cls).keys else ServiceMachine(cls)


class ShardedMachine(ServiceMachine):
    """A replica of one group of the sharded class ``cls``. ``instance`` is a :class:`Holdings`."""

    def __init__(self, cls: type) -> None:
        super().__init__(cls)
        check_separate(self.service, self.instance, new_instance(self.service))
        self.instance: Holdings = Holdings(GroupTable(), {}, {})
        self._shapes: Final = self.shape, self.service.shape_below_7
        self._trial: _Trial | None = None
        """A cache of the newest test load, which a thread may fill."""

    def instance_of(self, bucket: int) -> object:
        """The instance of ``bucket``, or :class:`Moved` if this group does not serve the bucket."""
        place = self.instance.table.places[bucket]
        return self.instance.instances[bucket] if place.status == "serving" else Moved(place)

    def _instance_for(self, call: ServiceCall) -> object:
        if call.bucket is None:
            raise TypeError(f"{self.service.name} is sharded here, but has no keys at its caller")
        return self.instance_of(call.bucket)

    # --- commands ---------------------------------------------------------------------------

    def _why_not_proposed(self, request: ServiceRequest) -> str:
        if not isinstance(request, ShardsInit | BucketStep):
            return super()._why_not_proposed(request)
        if isinstance(request, ShardsInit) or (part := request.part) is None:
            return ""
        if part.shape not in self._shapes:  # a replica with another shape may stop at this part
            return "this group's class has changed meanwhile. Repeat the command"
        if len(part.data) >= part.size and not self._why_unfit(part):
            try:  # the bucket may never be installed, and no other replica runs this
                return self.writer.run_apart(_why_declined, part, self.level)
            except UnfitForFork:  # each replica still checks the part when applying it
                return ""
            except StateUnwritable as error:
                return str(error)
        return ""

    def preparation(self, slot: int, command: bytes) -> Callable[[], None] | None:
        """Return work to do ahead of ``apply``, or None if there is none.

        A bucket whose parts have all arrived is checked and decoded in a thread.
        """
        if not (is_service(command) and is_for_admins(command)):
            return super().preparation(slot, command)
        try:
            step = decode_request(command)
        except CommandError:  # no leader has checked the bytes, if the slot holds no command
            return None
        if not isinstance(step, BucketStep) or (part := step.part) is None:
            return None
        arriving = self._with_part(step, part)
        if arriving is None or arriving.size < part.size:
            return None

        def prepare() -> None:
            self._loaded_from(arriving.parts, part)

        return prepare

    def apply(self, slot: int, command: bytes) -> bytes:
        """Apply a command, and forget what abandoned moves have left."""
        result, held = super().apply(slot, command), self.instance
        if held.arriving or held.exports or self._trial:
            since_ms = self.slot_time_ms() - PARTS_KEPT_MS
            since_s = time.monotonic() - EXPORT_KEPT_S
            held.arriving = {at: it for at, it in held.arriving.items() if it.time_ms > since_ms}
            held.exports = {at: it for at, it in held.exports.items() if it.used_s > since_s}
            if self._trial and all(
                it.parts != self._trial.data[0] for it in held.arriving.values()
            ):
                self._trial = None
        return result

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
        if after is before:
            return self._result(bucket)
        if request.step == "install":
            return self._install(slot, request, after)
        if request.step == "refuse" and before.epoch == request.epoch and bucket in held.instances:
            return Declined(f"this group holds bucket {bucket} itself, and would lose it")
        self._put(bucket, after)
        return self._result(bucket)

    def _result(self, bucket: int, received: int = 0) -> CallResult:
        return Returned(encode_unsorted(StepResult(self.instance.table.places[bucket], received)))

    def _init(self, request: ShardsInit) -> CallResult:
        held = self.instance
        if not held.table.founders:  # so all buckets are at epoch 0 here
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
            _free_later(items_in(self.service, held.instances.pop(bucket, None)))
        if bucket in held.arriving and held.arriving[bucket].epoch < place.epoch:
            del held.arriving[bucket]

    def _with_part(self, step: BucketStep, part: BucketPart) -> Arriving | None:
        """The parts of a moving bucket that have arrived so far, including ``part`` if it is next.

        Only parts with the same epoch and digest count. None if ``part`` is too late, or would be
        the first but begins in the middle of the data.
        """
        held = self.instance
        place, arriving = held.table.places[step.bucket], held.arriving.get(step.bucket)
        if place_after(place, step) is place or (arriving and arriving.epoch > step.epoch):
            return None
        if arriving is None or (arriving.epoch, arriving.digest) != (step.epoch, part.digest):
            if part.offset:
                return None
            arriving = Arriving(step.epoch, part.digest)
        if part.data and part.offset == arriving.size:
            return arriving._replace(parts=(*arriving.parts, part.data))
        return arriving

    def _why_unfit(self, part: BucketPart) -> str:
        if part.source.name != self.service.name or part.source.level > self.service_level:
            return "the bucket is of another service, or of a higher level than this group"
        return ""

    def _install(self, slot: int, step: BucketStep, place: BucketPlace) -> CallResult:
        """Receive a part of the data of a bucket that moves to this group.

        The last part installs the bucket, and a step without a part installs an empty bucket.
        ``place`` is the bucket's status and epoch once it is installed. The result has the present
        status and epoch and, while parts are missing, the bytes received; or is ``Declined`` if the
        data cannot be used. Raises ``ClassTooOld`` if the leader's class could load the bucket, and
        this class cannot.
        """
        held, bucket, part = self.instance, step.bucket, step.part
        if part is None:
            return self._serve(bucket, place, self.service.cls())
        if why := self._why_unfit(part):
            return Declined(why)
        if (arriving := self._with_part(step, part)) is None:
            return self._result(bucket)
        held.arriving[bucket] = arriving._replace(time_ms=self.slot_time_ms())
        if arriving.size < part.size:
            return self._result(bucket, arriving.size)
        loaded = self._loaded_from(arriving.parts, part)
        is_last = part.size in (part.offset, len(part.data))
        if isinstance(loaded, Declined):
            if loaded is _WRONG_DIGEST:
                del held.arriving[bucket]
            elif is_last and part.shape not in self._shapes:  # the leader's class could load it
                versions = versions_in_words({}, self.origin.versions, "this program")
                raise ClassTooOld(f"in slot {slot}, {loaded.why}. {versions}")
            return loaded
        if not is_last:
            return self._result(bucket, arriving.size)
        self._trial = None  # the loaded objects now belong to an instance
        self._time_ms = max(self._time_ms, part.source.time_ms)
        return self._serve(bucket, place, with_room(state.restored, self.service, loaded))

    def _serve(self, bucket: int, place: BucketPlace, instance: object) -> CallResult:
        self._put(bucket, place)
        self.instance.instances[bucket] = instance
        return self._result(bucket)

    def _loaded_from(self, parts: tuple[bytes, ...], part: BucketPart) -> Loaded | Declined:
        """Check, decode and test-restore a bucket from ``parts``.

        Returns the decoded state, or ``Declined`` if the digest is not that of ``part``, or the
        class cannot load the data. The newest result is cached.
        """
        trial, data = self._trial, (parts, part.digest, part.source.level_known, self.level)
        if trial is None or trial.data != data:
            trial = self._trial = _Trial(data, _tried(self.service, parts, part, self.level))
        return trial.result

    # --- queries ----------------------------------------------------------------------------

    def _placed(self, parsed: ParsedCall) -> ParsedCall:
        call, table = decode_request(parsed.call), self.instance.table
        assert isinstance(call, ServiceCall)
        if not table.founders:
            why = "This group has no buckets yet. An admin can run `trex shards init` or `balance`"
            return ParsedCall(fault="wrong_group", why=why)
        if call.bucket is None:
            if all(place.status in _HELD for place in table.places):
                return msgspec.structs.replace(parsed, is_for_all=True)
            why = "A query without a key needs all buckets, and this group has only some"
            return ParsedCall(fault="wrong_group", why=f"{why}. `trex call` asks all groups")
        if (place := table.places[call.bucket]).status in _HELD:
            return parsed
        group = place.to or table.first_owner(call.bucket)
        group = "" if group == table.group else group  # a move back to this group was cancelled
        which = f"the group with the id {group}" if group else "its group"
        why = f"This group does not serve bucket {call.bucket}. Ask a listener of {which}"
        why += ": see `trex shards --json`"
        return ParsedCall(fault="wrong_group", why=why, group=group)

    def _answer_of_shards(self, request: ShardRequest) -> CallResult:
        held, service = self.instance, self.service
        match request:
            case ShardsAsk():
                keys = {name: method.key or "" for name, method in service.methods.items()}
                levels = self.service_level, service.level_known
                is_old = self.level < STABLE_SHAPE_LEVEL
                shape = service.shape_below_7 if is_old else self.shape
                report = GroupReport(
                    held.table, service.name, *levels, shape, keys, self.shape, self.origin.versions
                )
                return Returned(encode_unsorted(report))
            case BucketSize(bucket):
                return self._size(bucket)
            case BucketRead():
                return self._read(request)
            case _:
                return Declined("this is no query")

    def _size(self, bucket: int) -> CallResult:
        held = self.instance.instances.get(bucket)
        try:
            size = 0 if held is None else state.estimated_bytes(self.service, held, self.level)
        except Exception as error:  # noqa: BLE001 - whatever the user's objects raise
            return Declined(f"bucket {bucket} cannot be encoded: {message_of(error)}")
        return Returned(encode_unsorted(size))

    def _read(self, request: BucketRead) -> CallResult:
        held, bucket, offset = self.instance, request.bucket, request.offset
        place = held.table.places[bucket]
        if (place.status, place.epoch) != ("frozen", request.epoch):
            return Moved(place)
        if (export := held.exports.get(bucket)) is None:
            chunks = self.writer.of_bucket(held.instances[bucket], self.level)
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

    def instances(self) -> list[object]:
        """The instance of the user's class for each held bucket."""
        return list(self.instance.instances.values())

    def _packed_buckets(self) -> bytes:
        held = self.instance
        return pack_buckets([place.status for place in held.table.places], held.arriving)

    def _captured(self) -> Iterator[bytes]:
        held = self.instance
        arriving = sorted(held.arriving.items())
        head = encode_unsorted((held.table, {at: each[:3] for at, each in arriving}))
        buckets = sorted(held.instances)
        states = self.writer.captured([held.instances[at] for at in buckets], self.level)
        sources = [(_STATE, at, each) for at, each in zip(buckets, states, strict=True)]
        sources += [(_PART, at, iter(each.parts)) for at, each in arriving]

        def chunks() -> Iterator[bytes]:
            yield piece_of(head)
            for kind, bucket, source in sources:
                for chunk in source:
                    yield piece_of(bytes((kind, bucket)), chunk) if chunk else chunk

        return chunks()

    def _state_from(self, data: bytes, decode: Callable[[bytes], Any]) -> Holdings:
        """Decode a group's table and buckets from a snapshot, without creating the instances.

        ``decode`` gets the state of each bucket.
        """
        table, stored, arriving = split_holdings(data)
        states = {at: decode(it) for at, it in stored.items()}
        return Holdings(table, states, arriving)

    def _restored(self, loaded: Holdings) -> Holdings:
        states = loaded.instances.items()
        instances = {bucket: state.restored(self.service, each) for bucket, each in states}
        return Holdings(loaded.table, instances, loaded.arriving)
