"""Encodes the calls, results and snapshots of a *service*, which is a user's replicated class
(``trex_paxos.service``).

A service shares the log with TRex's built-in state of keys, members, leases and locks, which the
code calls the *metadata*. This module does not need the user's class, so any replica can tell the
two kinds of data apart. A service's commands and snapshots begin like metadata of feature level
255. A version of TRex that predates services therefore stops with ``TooOld`` instead of misreading
them. The formats are::

    request    the bytes 0xC1 0xFF, then a MessagePack array (tag, fields in order)
    snapshot   a series of pieces, each a 4-byte big-endian length and its data. The pieces are
               [255, 0], the StateHead, the pieces of the metadata, and an empty piece. All bytes
               after that are the service's own state.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Annotated, Any, Final, Literal, TypeAlias, TypeVar

import msgspec

from trex_paxos.core.machine import LocalChunk
from trex_paxos.core.metadata.commands import CommandError
from trex_paxos.core.metadata.encoding import piece_of, pieces_in
from trex_paxos.core.metadata.state import StateError
from trex_paxos.core.wire.messages import Number

BUCKETS: Final = 256
"""The number of buckets into which a sharded service hashes its keys. Each bucket has its own
instance of the service's class."""

Bucket: TypeAlias = Annotated[int, msgspec.Meta(ge=0, lt=BUCKETS)]
Epoch: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 53)]
"""A bucket's epoch in a request: a counter that rises when the bucket moves between the clusters of
a sharded service. One step of a move adds at most 2, and that still fits a ``Number``."""
Offset: TypeAlias = Annotated[int, msgspec.Meta(ge=0, le=1 << 53)]
GroupId: TypeAlias = Annotated[str, msgspec.Meta(max_length=100)]
_T = TypeVar("_T")


class ServiceCall(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A call of a command or a query that needs the service level ``level``. ``arguments`` has the
    arguments that the caller gave, by name, each encoded by its annotation. Only a call of a
    sharded class has a ``bucket``. ``is_masked`` is true if the caller does not have the class, and
    the result has parts to hide from such a caller."""

    method: str
    level: Number
    arguments: dict[str, bytes]
    bucket: Bucket | None = None
    is_masked: bool = False


class ServiceRaise(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """The leader's command that raises the service's level."""

    level: Number


class ServiceDescribe(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A query for the service's methods. Returns an array of :class:`MethodSummary`."""


class ServiceParse(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """A query that turns the arguments of a command line into a call, without running the call.
    Returns the encoded :class:`ServiceCall`, or is declined."""

    method: str
    texts: tuple[str, ...]
    named: dict[str, str]


class ServiceParseJson(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """A query that turns a JSON object of arguments into a call, without running the call. Returns
    a :class:`ParsedCall`."""

    method: str
    body: bytes


class ServiceSchema(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """A query that returns a :class:`SchemaReport`."""


class ShardsAsk(msgspec.Struct, frozen=True, array_like=True, tag=5):
    """A query to one group (cluster) of a sharded service, for the service's class and the state of
    each bucket there. Returns a ``service.shards.buckets.GroupReport``."""


class ShardsInit(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """The command that makes this cluster one of the groups that run a sharded service together,
    under the id ``group``. The groups ``founders`` share the buckets at first."""

    group: GroupId
    founders: Annotated[tuple[GroupId, ...], msgspec.Meta(min_length=1, max_length=BUCKETS)]


class BucketPart(msgspec.Struct, frozen=True, array_like=True):
    """One part of a bucket's data, beginning at ``offset``. ``size`` (in bytes) and ``digest``
    describe the whole data. ``source`` describes the service that wrote the data, and ``shape`` is
    a hash of how the receiving class encodes its state. Data of several parts ends with an empty
    part."""

    offset: Offset
    size: Offset
    digest: bytes
    data: bytes
    source: ServiceHead
    shape: bytes = b""


class BucketStep(msgspec.Struct, frozen=True, array_like=True, tag=7):
    """A command that is one step of moving a bucket (shard) to another group of a sharded service.
    ``epoch`` is the bucket's version counter from before the move. ``service.shards.buckets``
    defines the steps."""

    step: Literal["freeze", "install", "drop", "refuse", "thaw"]
    set_id: str
    bucket: Bucket
    epoch: Epoch
    to: GroupId = ""
    part: BucketPart | None = None


class BucketRead(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """A query for a :class:`BucketPart` of a bucket (shard) that was frozen for a move, at the
    bucket's version ``epoch``. Returns nil while the voter is encoding the bucket, and
    :class:`Moved` if the bucket is not frozen."""

    bucket: Bucket
    epoch: Epoch
    offset: Offset


class BucketSize(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """A query for an estimate of a bucket's size, in bytes."""

    bucket: Bucket


class BucketPlace(msgspec.Struct, frozen=True, array_like=True):
    """What one group (cluster) of a sharded service knows of one bucket. ``to`` is the group that a
    frozen or dropped bucket goes to."""

    status: Literal["none", "serving", "frozen", "dropped", "refused"] = "none"
    epoch: Number = 0
    to: str = ""


class MethodSummary(msgspec.Struct, frozen=True, array_like=True):
    """A method, for a caller without the class. ``summary`` is the first line of the method's
    docstring."""

    name: str
    is_command: bool
    level: Number
    signature: str
    summary: str
    parameters: tuple[str, ...]


class ParsedCall(msgspec.Struct, frozen=True):
    """The answer to a :class:`ServiceParseJson`. ``call`` is the encoded :class:`ServiceCall`. If
    ``is_for_all`` is true, the call is a query for every bucket, and names no bucket yet. After a
    failure, ``fault`` names the problem in one word, and ``group`` is the group to ask instead, if
    known."""

    call: bytes = b""
    is_command: bool = False
    is_for_all: bool = False
    fault: str = ""
    why: str = ""
    group: str = ""


class MethodSchema(msgspec.Struct, frozen=True):
    """A method's docstring, and the JSON schemas of the arguments and the result."""

    is_command: bool
    level: Number
    text: str
    arguments: dict[str, Any]
    result: dict[str, Any]


class SchemaReport(msgspec.Struct, frozen=True):
    """The methods by name, and the schemas that they refer to as OpenAPI's ``components``."""

    methods: dict[str, MethodSchema]
    components: dict[str, dict[str, Any]]


class Returned(msgspec.Struct, frozen=True, array_like=True, tag=70, gc=False):
    """The method returned ``value``, encoded by its annotation."""

    value: bytes


class Masked(Returned, frozen=True, array_like=True, tag=70, gc=False):
    """The result of a call, with parts hidden from a caller that does not have the service's class
    (``is_masked``). Callers decode this as :class:`Returned`. Replicas compare only ``digest``,
    four bytes for the whole value, because a serializer may write a set in any order."""

    digest: bytes


class Raised(msgspec.Struct, frozen=True, array_like=True, tag=71, gc=False):
    """The method raised an exception of the class ``name``. ``arguments`` are empty unless that
    class is built in or listed by the service."""

    name: str
    message: str = ""
    arguments: bytes = b""


class Lost(msgspec.Struct, frozen=True, array_like=True, tag=72, gc=False):
    """The method returned, but the result is too large or cannot be encoded."""

    why: str = ""


class Declined(msgspec.Struct, frozen=True, array_like=True, tag=73, gc=False):
    """The method was not run."""

    why: str = ""


class Moved(msgspec.Struct, frozen=True, array_like=True, tag=74):
    """The method was not run, because this group (cluster) of a sharded service does not serve the
    call's bucket."""

    place: BucketPlace


class ServiceHead(msgspec.Struct, frozen=True, array_like=True):
    """What a snapshot or a bucket records about the service: the name, the level, the highest level
    of the class that wrote the data, and the time of the newest command in ms since 1970."""

    name: str
    level: Number
    level_known: Number
    time_ms: int
    is_sharded: bool = False


class StateHead(ServiceHead, frozen=True, array_like=True):
    """The head of a snapshot. ``layout`` says what the numbers and positions in the state mean
    (``service.values.layout``). Older programs neither write nor read ``layout``. ``origin``
    describes the program that wrote the snapshot (``service.calls.origin``), so ``origin`` may
    differ between equal replicas."""

    layout: bytes = b""
    origin: bytes = b""


ShardRequest: TypeAlias = ShardsAsk | ShardsInit | BucketStep | BucketRead | BucketSize
_Question: TypeAlias = ServiceDescribe | ServiceParse | ServiceParseJson | ServiceSchema
ServiceRequest: TypeAlias = ServiceCall | ServiceRaise | _Question | ShardRequest
CallResult: TypeAlias = Returned | Raised | Lost | Declined | Moved

_MARK: Final = b"\xc1\xff"
_encoder: Final = msgspec.msgpack.Encoder()
_request: Final = msgspec.msgpack.Decoder(ServiceRequest)
_result: Final = msgspec.msgpack.Decoder(CallResult)
_head: Final = msgspec.msgpack.Decoder(StateHead)
_STATE_MARK: Final = piece_of(_encoder.encode((_MARK[1], 0)))
_MOVED: Final = _encoder.encode(Moved(BucketPlace()))[:2]
_MASKED: Final = _encoder.encode(Masked(b"", b""))[:2]
_WITH_TEXTS: Final = frozenset(
    _encoder.encode(each)[:2] for each in (Raised(""), Lost(), Declined())
)


def is_service(data: bytes) -> bool:
    """True if a command or query is for the service, and not for the metadata."""
    return data[:2] == _MARK


def is_for_admins(data: bytes) -> bool:
    """True if a request of a service changes the shards or reads a bucket's data. Also true for a
    request that is nested too deeply to decode here; false for any other invalid bytes."""
    if data[2:4] in (b"\x94\x01", b"\x95\x01"):  # a call, which need not be decoded
        return False
    try:
        return isinstance(decode_request(data), ShardsInit | BucketStep | BucketRead)
    except CommandError as error:  # with more stack space, a voter might decode the request
        return isinstance(error.__cause__, RecursionError)


def encode_request(request: ServiceRequest) -> bytes:
    """Encode a command or query of a service."""
    if type(request) is ServiceCall and not request.is_masked:  # leave out unused last fields
        fields = (1, request.method, request.level, request.arguments, request.bucket)
        return _MARK + _encoder.encode(fields[:-1] if request.bucket is None else fields)
    return _MARK + _encoder.encode(request)


def decode_request(data: bytes) -> ServiceRequest:
    """Decode what :func:`is_service` accepts. Raises ``CommandError`` for invalid bytes."""
    request: ServiceRequest = _decoded(_request, data[2:])
    return request


def encode_call_result(result: CallResult) -> bytes:
    """Encode the result of a request."""
    return _encoder.encode(result)


def decode_call_result(data: bytes) -> CallResult:
    """Decode the result of a request. Raises ``CommandError`` for invalid bytes."""
    result: CallResult = _decoded(_result, data)
    return result


def moved_to(result: bytes) -> BucketPlace | None:
    """If the encoded ``result`` is :class:`Moved` (this cluster does not serve the call's bucket),
    what the cluster knows of that bucket. None for any other result."""
    decoded = decode_call_result(result) if result[:2] == _MOVED else None
    return decoded.place if isinstance(decoded, Moved) else None


def without_texts(result: bytes) -> bytes:
    """A result of the service or the metadata, without the texts that may differ between versions
    of Python. Equal replicas have equal results in this form."""
    if result[:2] == _MASKED:
        return result[-4:]
    if result[:2] not in _WITH_TEXTS:
        return result
    decoded = decode_call_result(result)
    return _encoder.encode(Raised(decoded.name)) if isinstance(decoded, Raised) else result[:2]


def describe_request(data: bytes) -> tuple[str, str | None]:
    """The (kind, key) of an encoded command of a service, such as ("call", the method's name), for
    the table ``commits``. Any other bytes give ("malformed", None)."""
    try:
        request = decode_request(data)
    except CommandError:
        return "malformed", None
    if isinstance(request, ServiceCall):
        return "call", request.method
    if isinstance(request, ServiceRaise):
        return "service_level_raise", str(request.level)
    if isinstance(request, ShardsInit):
        return "shards_init", None
    if isinstance(request, BucketStep):
        return f"bucket_{request.step}", str(request.bucket)
    return "malformed", None


def joined_state(
    head: StateHead, metadata: Iterable[bytes], service: Iterable[bytes]
) -> Iterator[bytes]:
    """The chunks of a snapshot, from the chunks of its two parts."""
    fields = msgspec.structs.astuple(head)
    count = 6 if head.layout else 4 + head.is_sharded
    first = _STATE_MARK + piece_of(_encoder.encode(fields[:count]))
    if head.origin:
        first = LocalChunk(_STATE_MARK + piece_of(_encoder.encode(fields)), common=first)
    yield first
    yield from metadata
    yield piece_of()
    yield from service


def split_state(data: bytes) -> tuple[StateHead | None, bytes, bytes]:
    """Split a snapshot into (head, the metadata's bytes, the service's bytes): the inverse of
    :func:`joined_state`. A state without a service gives (None, ``data``, b""). Raises
    ``StateError`` if the head is invalid, or the metadata is cut off."""
    if not data.startswith(_STATE_MARK):
        return None, data, b""
    pieces = pieces_in(memoryview(data)[len(_STATE_MARK) :])
    first = next(pieces, memoryview(b""))
    try:
        head = _decoded(_head, first)
    except CommandError as error:
        raise StateError(f"no state of a service: {error}") from error
    length = len(piece_of())
    start = end = len(_STATE_MARK) + length + len(first)
    for piece in pieces:
        if not piece:
            return head, data[start:end], data[end + length :]
        end += length + len(piece)
    raise StateError(f"cut off at byte {end}")


def _decoded(decoder: msgspec.msgpack.Decoder[_T], data: bytes | memoryview) -> _T:
    try:
        return decoder.decode(data)
    except (ValueError, RecursionError, OverflowError) as error:
        raise CommandError(str(error)) from error
