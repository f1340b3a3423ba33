"""The parameters of a query: values that DuckDB binds to ``?`` or ``$name``, never parts of SQL."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, Final, TypeAlias

import msgspec

Params: TypeAlias = Sequence[Any] | Mapping[str, Any]
"""Values by position, for ``?``, or by name, for ``$name``."""

_PLAIN: Final = (type(None), int, float, str, bytes, Decimal, date, timedelta)
_PLACE: Final = re.compile(rb'\?\d*|\$(?:"[^"]*"|[\w\x80-\xff]+)')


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
                f"a parameter cannot be or hold a {type(item).__name__}. Give None, a number, a "
                "text, bytes or a time, or one list of those"
            )
        if isinstance(item, int) and not -(1 << 63) <= item < 1 << 64:
            raise ValueError("a parameter has more than 64 bits. Give that number as a text")
    return items if is_list else value


def params_bytes(params: Params) -> int:
    """The size of plain ``params``, as the SQL socket carries them. Raises ``ValueError`` for a
    text that is not Unicode."""
    return len(msgspec.msgpack.encode(params, enc_hook=str)) if params else 0


def without_params(sql: str, tokens: Sequence[tuple[int, object]]) -> str:
    """``sql`` with NULL in the place of each parameter, which names the same tables. ``tokens`` are
    DuckDB's tokens of ``sql``."""
    text = sql.encode()
    for offset, _ in reversed(tokens):
        if place := _PLACE.match(text, offset):
            text = text[:offset] + b"(NULL)" + text[place.end() :]
    return text.decode()
