"""The format of a state that is kept as objects: a table with a row for each object.

A *row* is the number of a :class:`Shape`, and then the object's *parts*. A part is one of these:

- ``None``, a ``bool``, ``int``, ``float``, ``str`` or ``bytes``
- ``(OBJECT, n)``: the n-th object. Objects are mutable, and keep their identity. Object 0 is the
  service.
- ``(VALUE, n)``: the n-th value. Values are immutable, so equal values share one row.
- a whole row, for something small such as a decimal, or the name of a class

The rows come in pieces, each with the shapes that no earlier piece has. A row
``(MORE, n, parts...)`` adds parts to the n-th object. Extension 1 is an integer beyond 64 bits (big
endian, signed), and extension 2 a text with a lone surrogate.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final, Literal, TypeAlias

import msgspec

OBJECT, VALUE, MORE = -1, -2, -3

Row: TypeAlias = Sequence[Any]
Place: TypeAlias = Literal["object", "value", "inline"]
Recipe: TypeAlias = Literal[
    "memory", "call", "text", "time", "name", "member", "given", "function", "cell", "method"
]
"""How an object is built from the parts of a row:

- memory: the attributes, and then the items, or the alternating keys and values
- call: what ``__reduce_ex__`` gave: a function, the arguments, a state, items and entries
- text: one text, from which the class creates the object
- time: the local time in ISO 8601, ``fold``, and the zone
- name: the name of a class or function
- member: the name of an enum's member, or the value of flags that have none
- given: the name of something that each replica has already
- function: the name of a lambda or inner function, the cells, defaults and attributes. The name of
  the shape is the checksum of the function's source
- cell: the value of a variable that an inner function uses, if the variable is set
- method: an object, and a function or the name of a native method
"""

_BIG_CODE, _SURROGATE_CODE = 1, 2
_SMALL: Final = range(-(1 << 63), 1 << 64)


class Shape(msgspec.Struct, frozen=True, eq=False, array_like=True):
    """What several rows have in common.

    ``name`` is the name of the objects' class. The later fields are for the recipes "memory" and
    "call". ``base`` is the built-in container from which the class derives, and ``attributes`` are
    the attributes in a row. ``declared`` are the attributes that the writer's class declared, and
    ``has_hooks`` is true if that class had copy hooks.
    """

    recipe: Recipe
    place: Place
    name: str = ""
    base: str = ""
    attributes: tuple[str, ...] = ()
    declared: tuple[str, ...] = ()
    has_hooks: bool = False


def _extended(code: int, data: memoryview) -> int | str:
    if code == _BIG_CODE:
        return int.from_bytes(data, signed=True)
    if code != _SURROGATE_CODE:
        raise ValueError(f"extension {code} is unknown")
    return bytes(data).decode(errors="surrogatepass")


def _with_extensions(part: object) -> object:
    if isinstance(part, list | tuple):
        return list(map(_with_extensions, part))
    if type(part) is int and part not in _SMALL:
        data = part.to_bytes(part.bit_length() // 8 + 1, signed=True)
        return msgspec.msgpack.Ext(_BIG_CODE, data)
    if type(part) is str and any("\ud800" <= each <= "\udfff" for each in part):
        return msgspec.msgpack.Ext(_SURROGATE_CODE, part.encode(errors="surrogatepass"))
    return part


_encode: Final = msgspec.msgpack.Encoder().encode
_piece: Final = msgspec.msgpack.Decoder(tuple[list[Shape], list[list[Any]]], ext_hook=_extended)


def encode_row(row: Row) -> bytes:
    """The bytes of a row, or of a list of rows."""
    try:
        return _encode(row)
    except OverflowError, UnicodeEncodeError:
        return _encode(_with_extensions(row))


def encode_piece(shapes: list[Shape], rows: list[Row]) -> bytes:
    """The bytes of some rows, with the shapes that no earlier piece has."""
    return _encode((shapes, msgspec.Raw(encode_row(rows))))


class ObjectTable:
    """The decoded rows of a state."""

    def __init__(self) -> None:
        self.shapes: Final[list[Shape]] = []
        self.rows: Final[dict[int, list[list[Any]]]] = {OBJECT: [], VALUE: []}

    def add(self, piece: bytes | memoryview) -> None:
        """Decode the next piece, and add its shapes and rows to this table.

        Raises ``ValueError``, ``LookupError`` or ``TypeError`` if the piece is damaged.
        """
        shapes, rows = _piece.decode(piece)
        self.shapes.extend(shapes)
        for row in rows:
            if row[0] == MORE:
                self.rows[OBJECT][row[1]] += row[2:]
            else:
                self.rows[VALUE if self.shapes[row[0]].place == "value" else OBJECT].append(row)
