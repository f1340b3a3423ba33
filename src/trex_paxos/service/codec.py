"""Encoding of a service's arguments, results and state by their annotations, as MessagePack.

msgspec does the work. This module adds what it lacks: sets are written sorted while dictionaries
keep their order, and an integer beyond 64 bits is written as extension 1 (big endian, signed).
"""

from __future__ import annotations

import copy
import dataclasses
import enum
import re
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import inspect as types

DEPTH_MAX: Final = 32
"""How deep the containers and objects in an argument may be nested."""

_BIG_CODE: Final = 1
_SMALL: Final = range(-(1 << 63), 1 << 64)
_SHORT_MAP, _SHORT_ARRAY, _LONG_ARRAYS = 0x8, 0x9, (0xDC, 0xDD)
_LONG_MAPS: Final = {0xDE: 3, 0xDF: 5}
"""MessagePack's first bytes, and the lengths of these headers."""
_SETS: Final = (types.SetType, types.FrozenSetType)
_MUTABLE: Final = (
    types.ListType,
    types.SetType,
    types.DictType,
    types.TypedDictType,
    types.ByteArrayType,
    types.MemoryViewType,
)


class _BigInteger(int):
    """An integer that msgspec passes to the encoder's hook."""

    __slots__ = ()


def _extension(value: object) -> msgspec.msgpack.Ext:
    if type(value) is not _BigInteger:
        raise TypeError(f"a value of the type {type(value).__name__} cannot be encoded")
    data = value.to_bytes(value.bit_length() // 8 + 1, signed=True)
    return msgspec.msgpack.Ext(_BIG_CODE, data)


def _integer(code: int, data: memoryview) -> int:
    if code != _BIG_CODE:
        raise ValueError(f"extension {code} is unknown")
    return int.from_bytes(data, signed=True)


_encoder: Final = msgspec.msgpack.Encoder(enc_hook=_extension)
_untyped: Final = msgspec.msgpack.Decoder(ext_hook=_integer)
_array: Final = msgspec.msgpack.Decoder(list[msgspec.Raw])


class Codec:
    """The encoding of one annotation. Raises ``TypeError`` if values of it cannot be replicated."""

    def __init__(self, annotation: Any) -> None:  # noqa: ANN401 - any annotation
        self.annotation: Final = annotation
        self.name: Final = _name_of(annotation)
        """The annotation as its author wrote it."""
        self._decoder = msgspec.msgpack.Decoder(annotation)
        parts = list(_parts(types.type_info(annotation), set()))
        for part in parts:
            _check(part)
        self.has_sets: Final = any(isinstance(part, _SETS) for part in parts)
        self.is_immutable: Final = not any(map(_is_mutable, parts))
        self.is_flat: Final = len(parts) == 1
        """Whether its values hold no other values."""
        self.shape: Final = [
            (type(part).__name__, [field.encode_name for field in getattr(part, "fields", ())])
            for part in parts
        ]
        """Equal for annotations whose values are encoded alike."""
        self.fields: Final = tuple(sorted({name for _, names in self.shape for name in names}))
        """The names of the fields of all objects within it."""

    def encode(self, value: object) -> bytes:
        """Encode a value. Equal values give equal bytes. Only :meth:`decode` checks the type."""
        return _encoder.encode(_plain(value)) if self.has_sets else encode_unsorted(value)

    def decode(self, data: bytes | memoryview) -> Any:  # noqa: ANN401 - a value of the annotation
        """Decode a value, and check its type."""
        try:
            return self._decoder.decode(data)
        except msgspec.ValidationError as error:
            if "got `ext`" not in str(error):
                raise
        return msgspec.convert(decode_untyped(data), self.annotation, builtin_types=(bytes,))

    def check_nothing_dropped(self, given: object, value: object) -> None:
        """Raise ``ValueError`` if ``given``, the untyped form from which ``value`` was decoded, has
        a field that its class lacks. msgspec would ignore it."""
        kept = keys_in(decode_untyped(self.encode(value)))
        if dropped := keys_in(given).difference(kept, self.fields):
            raise ValueError(f"there is no field {min(dropped)[:100]!r}")


def keys_in(untyped: object) -> set[str]:
    """The keys, at any depth, that could be the names of fields."""
    found: set[str] = set()
    values = [untyped]
    for value in values:  # the list grows meanwhile
        if isinstance(value, dict):
            found.update(key for key in value if isinstance(key, str) and key.isidentifier())
        values += _items(value) or ()
    return found


def encode_unsorted(value: object) -> bytes:
    """Encode a value at msgspec's full speed. Sets may come in any order."""
    try:
        return _encoder.encode(value)
    except OverflowError:
        return _encoder.encode(_plain(value))


def decode_untyped(data: bytes | memoryview) -> object:
    """Decode a value without its annotation: objects become dictionaries, and sets lists."""
    try:
        return _untyped.decode(data)
    except msgspec.DecodeError as error:
        if "hashable" not in str(error):
            raise
    return _with_any_keys(bytes(data))


class _AnyKey(dict[object, object]):
    """An object that is decoded without its class, and may be the key of a dictionary."""

    __hash__ = object.__hash__  # type: ignore[assignment]


def _with_any_keys(data: bytes) -> object:
    """Decode level by level, each map as the array of its keys and values."""
    first = data[0]
    if first >> 4 == _SHORT_ARRAY or first in _LONG_ARRAYS:
        return tuple(_with_any_keys(bytes(each)) for each in _array.decode(data))
    if first >> 4 != _SHORT_MAP and first not in _LONG_MAPS:
        return _untyped.decode(data)
    end = _LONG_MAPS.get(first, 1)
    count = int.from_bytes(data[1:end]) or first & 0xF
    items = _array.decode(bytes(_LONG_ARRAYS[1:]) + (2 * count).to_bytes(4) + data[end:])
    values = (_with_any_keys(bytes(each)) for each in items)
    return _AnyKey(zip(values, values, strict=True))


def check_depth(value: object) -> None:
    """Raise ``ValueError`` if ``value`` is nested more than DEPTH_MAX deep."""
    level = [value]
    for _ in range(DEPTH_MAX + 1):
        inner = [items for items in map(_items, level) if items is not None]
        if not inner:
            return
        level = list({id(item): item for items in inner for item in items}.values())
    raise ValueError(f"it is nested more than {DEPTH_MAX} deep")


class Ranked(NamedTuple):
    """An element of a set. Any two can be compared by ``rank``."""

    rank: tuple[Any, ...]
    value: object


def ranked(values: set[Any] | frozenset[Any]) -> list[Ranked]:
    """The elements of a set, in the order and the form in which they are written."""
    return sorted((Ranked(_rank(each), each) for each in map(_plain, values)), key=_first)


def _first(each: Ranked) -> tuple[Any, ...]:
    return each.rank


def _rank(plain: object) -> tuple[Any, ...]:
    if isinstance(plain, int | float) and plain == plain:
        return 0, plain
    if isinstance(plain, str):
        return 1, plain
    if isinstance(plain, tuple):
        return 2, tuple(map(_rank, plain))
    return 3, plain if isinstance(plain, bytes) else _encoder.encode(plain)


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
        assign = (
            msgspec.structs.force_setattr
            if isinstance(value, msgspec.Struct)
            else object.__setattr__
        )
        value = copy.copy(value)
        for name in names:
            assign(value, name, _plain(getattr(value, name)))  # type: ignore[arg-type]
    return value


def field_names(value: object) -> tuple[str, ...]:
    """The fields of a msgspec struct, a dataclass or an attrs object; none for other values."""
    if isinstance(value, msgspec.Struct):
        return value.__struct_fields__
    if dataclasses.is_dataclass(value):
        return tuple(field.name for field in dataclasses.fields(value))
    return tuple(field.name for field in getattr(value, "__attrs_attrs__", ()))


def _items(value: object) -> Any:  # noqa: ANN401 - an iterable, or None for a value that holds none
    if isinstance(value, str | int | float):
        return None
    if isinstance(value, list | tuple | set | frozenset):
        return value
    if isinstance(value, dict):
        return (*value, *value.values())
    return [getattr(value, name, None) for name in field_names(value)] or None


def _parts(info: object, seen: set[int]) -> Iterator[types.Type]:
    """Each type within ``info``, once."""
    if isinstance(info, tuple):
        for each in info:
            yield from _parts(each, seen)
    elif isinstance(info, types.Type | types.Field) and id(info) not in seen:
        seen.add(id(info))
        if isinstance(info, types.Type):
            yield info
        yield from _parts(msgspec.structs.astuple(info), seen)


def _check(part: types.Type) -> None:
    if isinstance(part, types.AnyType | types.RawType | types.ExtType):
        raise TypeError("a part of it may hold anything. Give the exact types, as in list[str]")
    if isinstance(part, types.CustomType):
        raise TypeError(
            f"{_name_of(part.cls)} cannot be encoded. Use dict, list, set, tuple, a dataclass, an "
            "attrs class or a msgspec struct"
        )
    if isinstance(part, types.DataclassType) and hasattr(part.cls, "__attrs_attrs__"):
        for field in part.fields:
            if field.name.startswith("_"):
                raise TypeError(
                    f"the field {field.name} of {_name_of(part.cls)} would be left out. Give it a "
                    "name without the underscore"
                )


def _is_mutable(part: types.Type) -> bool:
    if isinstance(part, types.StructType):
        return not part.cls.__struct_config__.frozen
    if isinstance(part, types.DataclassType):
        return not getattr(getattr(part.cls, "__dataclass_params__", None), "frozen", False)
    return isinstance(part, _MUTABLE)


def _name_of(annotation: object) -> str:
    if annotation is type(None):
        return "None"
    if isinstance(annotation, type):
        return annotation.__name__
    return re.sub(r"(?:[\w<>]+\.)+(?=[A-Za-z_])", "", repr(annotation))
