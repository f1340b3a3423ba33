"""Validates query parameters, which DuckDB binds to ``?`` or ``$name`` and never treats as SQL."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import date, datetime, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final, TypeAlias

import msgspec

Params: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""Values by position, for ``?``, or by name, for ``$name``."""

_PLAIN: Final = (type(None), int, float, str, bytes, Decimal, date, timedelta)
_PLACE: Final = re.compile(rb'\?\d*|\$(?:"[^"]*"|[\w\x80-\xff]+(?![\w\x80-\xff$]))')
"""A parameter, but not the start of a text such as ``$tag$text$tag$``."""
_CASTS: Final = {
    float: "::DOUBLE",
    bytes: "::BLOB",
    datetime: "::TIMESTAMP",
    date: "::DATE",
}
_DECIMAL_DIGITS_MAX: Final = 38
_COPY_BYTES_MAX: Final = 1 << 20


def plain_params(params: object) -> list[Any] | dict[str, Any]:
    """A copy of ``params`` for DuckDB. Raises ``ValueError`` unless each is a plain value, or a
    list of such values. DuckDB would run the code of other objects, or guess what they mean."""
    if isinstance(params, Mapping) and all(isinstance(name, str) for name in params):
        return {name: _plain(value) for name, value in params.items()}
    if isinstance(params, Sequence) and not isinstance(params, str | bytes | bytearray):
        return [_plain(value) for value in params]
    raise ValueError("params must be a list of values for ?, or a mapping of names for $name")


def _plain(value: object) -> object:
    is_list = isinstance(value, list | tuple)
    items = list(value) if isinstance(value, list | tuple) else [value]
    for item in items:
        if not isinstance(item, _PLAIN):
            raise ValueError(  # noqa: TRY004 - one error for all that is wrong with parameters
                f"a parameter cannot be or contain a {type(item).__name__}. Pass None, a number, "
                "a string, bytes, a time, or a flat list of those"
            )
        if isinstance(item, int) and not -(1 << 63) <= item < 1 << 64:
            raise ValueError("an integer parameter has more than 64 bits. Pass it as a string")
    return items if is_list else value


def params_bytes(params: Params) -> int:
    """The size of plain ``params``, as the SQL socket carries them. Raises ``ValueError`` for a
    text that is not Unicode."""
    return len(msgspec.msgpack.encode(params, enc_hook=str)) if params else 0


def by_name(params: Params) -> dict[str, Any]:
    """``params`` by DuckDB's names for them, which are in lower case, or positions from "1" on."""
    named = params.items() if isinstance(params, Mapping) else enumerate(params, 1)
    return {str(name).lower(): value for name, value in named}


def with_literals(sql: str, tokens: Sequence[tuple[int, object]], params: Params = ()) -> str:
    """``sql`` with a literal in the place of each parameter, or NULL if ``params`` lack it. The
    result is only for planning, and must never be executed. ``tokens`` are DuckDB's tokens of
    ``sql``. Raises ``ValueError`` if repeated parameters make the result too long."""
    literals = {name: _literal(value).encode() for name, value in by_name(params).items()}
    text, parts, end, position = sql.encode(), [], 0, 0
    for offset, _ in tokens:
        if place := _PLACE.match(text, offset):
            name = place[0][1:].decode().strip('"').lower() or str(position + 1)
            position = max(position, int(name)) if name.isdecimal() else position
            parts += [text[end:offset], literals.get(name, b"(NULL)")]
            end = place.end()
    if sum(map(len, parts)) > _COPY_BYTES_MAX:
        raise ValueError("the query is too long with the values of its parameters")
    return b"".join([*parts, text[end:]]).decode()


def _literal(value: object) -> str:
    if isinstance(value, list):
        return f" [{', '.join(map(_literal, value))}] "
    if isinstance(value, Enum):
        return _literal(value.value)
    if isinstance(value, float | Decimal) and not Decimal(value).is_finite():
        return "(NULL::DOUBLE)"  # a plan with NaN is not valid JSON
    if isinstance(value, Decimal) and value.adjusted() >= _DECIMAL_DIGITS_MAX:
        return f"({value:E})"  # a DOUBLE, which is also how DuckDB binds such a parameter
    if value is None or isinstance(value, int | Decimal):
        return "(NULL)" if value is None else f"({value})"
    if isinstance(value, timedelta):
        microseconds = value.seconds * 1_000_000 + value.microseconds
        return f"('{value.days} days {microseconds} microseconds'::INTERVAL)"
    text = value.hex() if isinstance(value, bytes) else str(value)
    cast = next((cast for kind, cast in _CASTS.items() if isinstance(value, kind)), "")
    if isinstance(value, datetime) and value.tzinfo:
        cast = "::TIMESTAMPTZ"
    return "('" + text.replace("'", "''").replace("\0", "") + f"'{cast})"
