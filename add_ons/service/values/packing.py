"""MessagePack as services write it, without regard to annotations.

msgspec does the work. This module adds what msgspec lacks. Sets can be written sorted while
dictionaries keep their order. Extension 1 is an integer beyond 64 bits (big endian, signed).
Extension 2 is a date and time, or a time, whose ``fold`` is 1 (ISO 8601). Only a state may have
extension 3: see ``zones``.
"""

from __future__ import annotations

import copy
import dataclasses
import datetime as dt
import enum
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.service.values.zones import ZONED_CODE, ZonedTime, decode_zoned

DEPTH_MAX: Final = 32
"""How deep the containers and objects in an argument may be nested."""
HIDDEN: Final = "\x7f+"
"""The key under which an object stores what it holds besides the fields."""
CONTENT: Final = "\x7f="
"""The key under which a wrapper, such as a deque, has the value that a reader wants to see."""

IS_STATE: Final = ContextVar("is_state", default=False)
"""True while a state is being unpacked.

A state may hold more than an argument, because a logged argument must always be read in the same
way.
"""

RUNS_SETTERS: Final = ContextVar("runs_setters", default=False)
"""True if unpacking runs the descriptor of a field again, as the commands below feature level 7
expect.
"""

_BIG_CODE, _FOLDED_CODE = 1, 2
_SMALL: Final = range(-(1 << 63), 1 << 64)
"""The integers that MessagePack can encode without an extension."""
_SHORT_MAP, _SHORT_ARRAY, _LONG_ARRAYS = 0x8, 0x9, (0xDC, 0xDD)
_LONG_MAPS: Final = {0xDE: 3, 0xDF: 5}
"""The length of a long map's header, by MessagePack's first byte."""
_LONGEST_ARRAY: Final = b"\xdd"
"""The first byte of an array whose length follows in four bytes."""


class _BigInteger(int):
    """An integer that msgspec passes to the encoder's hook."""

    __slots__ = ()


class FoldedTime:
    """A local time that comes for the second time, because the clocks were put back."""

    def __init__(self, value: dt.datetime | dt.time) -> None:
        self.text: Final = value.isoformat()


def _extension(value: object) -> msgspec.msgpack.Ext:
    """The MessagePack extension for a large integer, or for a time with a zone or a fold.

    The encoder calls this for each value that msgspec does not know. Raises ``TypeError`` for any
    other value.
    """
    if type(value) is ZonedTime:
        return msgspec.msgpack.Ext(ZONED_CODE, value)
    if type(value) is FoldedTime:
        return msgspec.msgpack.Ext(_FOLDED_CODE, value.text.encode())
    if type(value) is not _BigInteger:
        raise TypeError(f"a value of the type {type(value).__name__} cannot be encoded")
    length = value.bit_length() // 8 + 1  # with room for the sign
    data = value.to_bytes(length, signed=True)
    return msgspec.msgpack.Ext(_BIG_CODE, data)


def extension_value(code: int, data: memoryview) -> int | dt.datetime | dt.time:
    """Decode an extension that is allowed in arguments as well as in a state.

    That is a large integer, or a time with ``fold=1``. Raises ``ValueError`` for any other
    ``code``.
    """
    if code == _BIG_CODE:
        return int.from_bytes(data, signed=True)
    if code != _FOLDED_CODE:
        raise ValueError(f"extension {code} is unknown")
    text = bytes(data).decode()
    cls = dt.datetime if "T" in text else dt.time
    return cls.fromisoformat(text).replace(fold=1)


def _value_in_state(code: int, data: memoryview) -> object:
    if code == ZONED_CODE:
        return decode_zoned(data.tobytes())
    return extension_value(code, data)


_encoder: Final = msgspec.msgpack.Encoder(enc_hook=_extension)
_filling: Final = msgspec.msgpack.Encoder(
    enc_hook=lambda value: None if value is msgspec.UNSET else _extension(value)
)
"""An encoder that writes nil for the fields that an array lacks."""
_untyped: Final = msgspec.msgpack.Decoder(ext_hook=extension_value)
_of_state: Final = msgspec.msgpack.Decoder(ext_hook=_value_in_state)
_array: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])
_HIDDEN_KEY, _CONTENT_KEY = map(_encoder.encode, (HIDDEN, CONTENT))


def encode_unsorted(value: object) -> bytes:
    """Encode a value at msgspec's full speed. Sets may come in any order."""
    try:
        return _encoder.encode(value)
    except OverflowError:  # an integer beyond 64 bits, which only the slow way marks
        return encode_sorted(value)


def encode_again(decoded: object) -> bytes:
    """Encode as MessagePack a value that msgspec has decoded, without sorting dicts or sets.

    If a struct that is stored as an array lacks its last fields, they are written as nil.
    """
    try:
        return _filling.encode(decoded)
    except OverflowError:
        return _filling.encode(_plain(decoded))


def encode_sorted(value: object) -> bytes:
    """Encode a value, with all sets sorted."""
    return _encoder.encode(_plain(value))


def decode_as(
    decoder: msgspec.msgpack.Decoder[Any], data: bytes | memoryview, *, has_folds: bool = True
) -> Any:  # noqa: ANN401 - a value of the decoder's type
    """Decode a value. Raises ``ValueError`` if the value is not of the type of ``decoder``.

    Without ``has_folds``, as below feature level 6, a time with ``fold=1`` is refused too. Data
    with an extension is first decoded without types, because msgspec's typed decoder refuses such
    data.
    """
    try:
        return decoder.decode(data)
    except msgspec.ValidationError:
        codes = _extensions_in(data)
        if not codes:
            raise
    if _FOLDED_CODE in codes and not has_folds:
        raise ValueError("a time with fold=1 needs feature level 6: run `trex upgrade raise`")
    return msgspec.convert(decode_untyped(data), decoder.type, builtin_types=(bytes,))


def decode_state_as(decoder: msgspec.msgpack.Decoder[Any], data: bytes | memoryview) -> Any:  # noqa: ANN401
    """As :func:`decode_as`, for a part of a state."""
    with suppress(msgspec.ValidationError):
        return decoder.decode(data)
    untyped = decode_untyped(data, _of_state)
    return msgspec.convert(untyped, decoder.type, builtin_types=(bytes,))


@contextmanager
def unpacking_state() -> Iterator[None]:
    """Set :data:`IS_STATE` inside the block."""
    token = IS_STATE.set(True)
    try:
        yield
    finally:
        IS_STATE.reset(token)


def _extensions_in(data: bytes | memoryview) -> set[int]:
    """The codes of all extensions in ``data``."""
    codes: set[int] = set()
    collecting = msgspec.msgpack.Decoder(ext_hook=lambda code, _: codes.add(code))
    decode_untyped(data, collecting)
    return codes


def check_keys_stay_apart(data: bytes) -> None:
    """Raise ``ValueError`` if :func:`decode_as` would merge two keys of a dictionary.

    That function reads data with an extension without types first, and an enum's 1 is then equal to
    True and to 1.0.
    """
    if not _extensions_in(data):
        return
    values = [data]
    for value in values:  # the list grows meanwhile
        if (found := split(value)) is None:
            continue
        values += found.items
        keys = found.items[::2] if found.is_map else []
        if len({_with_any_keys(_untyped, key) for key in keys}) < len(keys):
            raise ValueError(
                "two keys of a dictionary would become one, because the value of an enum's member "
                "is equal to the other key. Give the enum texts as values"
            )


def decode_untyped(
    data: bytes | memoryview, decoder: msgspec.msgpack.Decoder[Any] = _untyped
) -> object:
    """Decode a value without an annotation: objects become dictionaries, and sets become lists."""
    try:
        return decoder.decode(data)
    except msgspec.DecodeError:  # a key may be an object, which a dict cannot stand for
        msgspec.msgpack.decode(data, type=msgspec.Raw)  # raises if the data is damaged
    return _with_any_keys(decoder, bytes(data))


class _AnyKey(dict[object, object]):
    """An object that is decoded without its class, and may be the key of a dictionary."""

    __hash__ = object.__hash__  # type: ignore[assignment]


def _with_any_keys(decoder: msgspec.msgpack.Decoder[Any], data: bytes) -> object:
    """Decode piece by piece, into tuples and :class:`_AnyKey`, which can all be keys."""
    if (found := split(data)) is None:
        return decoder.decode(data)
    values = (_with_any_keys(decoder, each) for each in found.items)
    if found.is_map:  # keys and values come in turn
        return _AnyKey(zip(values, values, strict=True))
    return tuple(values)


class EncodedItems(NamedTuple):
    """The encoded items of an array, or the alternating keys and values of a map."""

    is_map: bool
    items: list[bytes]


def split(data: bytes) -> EncodedItems | None:
    """Take an encoded array or map apart. None for any other value."""
    first = data[0] if data else 0
    is_map = first >> 4 == _SHORT_MAP or first in _LONG_MAPS
    if is_map:
        data = _as_array(data)
    elif first >> 4 != _SHORT_ARRAY and first not in _LONG_ARRAYS:
        return None
    items = list(map(bytes, _array.decode(data)))
    return EncodedItems(is_map, items)


def _as_array(encoded_map: bytes) -> bytes:
    """Re-encode a map as an array of twice as many items. Only the header differs."""
    first = encoded_map[0]
    if first in _LONG_MAPS:
        header_bytes = _LONG_MAPS[first]
        count = int.from_bytes(encoded_map[1:header_bytes])
    else:
        header_bytes = 1
        count = first & 0xF
    if count > len(encoded_map):
        raise ValueError("the data is cut off")
    header = _LONGEST_ARRAY + (2 * count).to_bytes(4)
    return header + encoded_map[header_bytes:]


def shown_items(data: bytes) -> EncodedItems | bytes | None:
    """As :func:`split`, without the ``HIDDEN`` entry.

    For a wrapper, returns the encoded ``CONTENT``.
    """
    if (found := split(data)) is None or not found.is_map:
        return found
    items: list[bytes] = []
    for key, value in zip(found.items[::2], found.items[1::2], strict=True):
        if key == _CONTENT_KEY:
            return value
        if key != _HIDDEN_KEY:
            items += key, value
    return EncodedItems(is_map=True, items=items)


def keys_in(untyped: object) -> set[str]:
    """The keys, at any depth, that could be the names of fields."""
    found: set[str] = set()
    values = [untyped]
    for value in values:  # the list grows meanwhile
        if isinstance(value, dict):
            found.update(key for key in value if isinstance(key, str) and key.isidentifier())
        values += _items(value) or ()
    return found


def check_depth(value: object) -> None:
    """Raise ``ValueError`` if ``value`` is nested more than DEPTH_MAX deep."""
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        inner = [items for items in map(_items, level) if items is not None]
        if not inner:
            return
        # Each object once: with shared objects, the levels could double in size again and again.
        by_id = {id(item): item for items in inner for item in items}
        level = list(by_id.values())
    raise ValueError(f"it is nested more than {DEPTH_MAX} deep")


class Ranked(NamedTuple):
    """An element of a set. Any two can be compared by ``rank``."""

    rank: tuple[Any, ...]
    value: object


def ranked(values: Iterable[Any]) -> list[Ranked]:
    """The elements of a set, in the order and the form in which they are written."""
    elements = [Ranked(_rank(plain), plain) for plain in map(_plain, values)]
    return sorted(elements, key=lambda each: each.rank)


def _rank(plain: object) -> tuple[Any, ...]:
    """The sort key of a set's element: numbers, texts, tuples, and then all others by bytes."""
    if isinstance(plain, int | float) and plain == plain:  # NaN has no place among the numbers
        return 0, plain
    if isinstance(plain, str):
        return 1, plain
    if isinstance(plain, tuple):
        return 2, tuple(map(_rank, plain))
    if isinstance(plain, bytes):
        return 3, plain
    return 3, _encoder.encode(plain)


def _plain(value: object) -> object:
    """A copy of ``value`` in which sets are sorted tuples, and large integers are marked."""
    if value is None or isinstance(value, str | float | enum.Enum):
        return value
    if isinstance(value, int):
        return value if _SMALL.start <= value < _SMALL.stop else _BigInteger(value)
    if isinstance(value, set | frozenset):
        return tuple([each.value for each in ranked(value)])
    if isinstance(value, list | tuple):
        return tuple([_plain(each) for each in value])
    if isinstance(value, dict):
        return {_plain(key): _plain(each) for key, each in value.items()}
    if names := field_names(value):
        # The object may be frozen, and no hook of the class may run.
        is_struct = isinstance(value, msgspec.Struct)
        assign = msgspec.structs.force_setattr if is_struct else object.__setattr__
        value = copy.copy(value)
        for name in names:
            assign(value, name, _plain(getattr(value, name)))  # type: ignore[arg-type]
    return value


def field_names(value: object) -> tuple[str, ...]:
    """The fields of a struct, a dataclass, an attrs object or a model; none for other values."""
    if isinstance(value, msgspec.Struct):
        return value.__struct_fields__
    if dataclasses.is_dataclass(value):
        return tuple(field.name for field in dataclasses.fields(value))
    if hasattr(value, "__pydantic_fields_set__"):
        return tuple(getattr(type(value), "model_fields", ()))
    return tuple(field.name for field in getattr(value, "__attrs_attrs__", ()))


def field_of(value: object, name: str, *default: object) -> Any:  # noqa: ANN401
    """As ``getattr``, without pydantic's warning for a field that is ``deprecated``."""
    if is_model_field(value, name) and name in vars(value):
        return vars(value)[name]
    return getattr(value, name, *default)


def is_model_field(value: object, name: str) -> bool:
    """True if ``value`` is a pydantic model that has the field ``name``."""
    cls: Any = type(value)
    return hasattr(cls, "__pydantic_fields_set__") and name in cls.__pydantic_fields__


def _items(value: object) -> Any:  # noqa: ANN401 - an iterable, or None for a value that holds none
    """The values directly within ``value``. None unless it is a container or has fields."""
    if isinstance(value, str | int | float):
        return None
    if isinstance(value, list | tuple | set | frozenset | deque):
        return value
    if isinstance(value, dict):
        return (*value, *value.values())
    return [field_of(value, name, None) for name in field_names(value)] or None
