"""The outline of a service's state: each value by path, as a text that shows the exact type.

Two outlines tell where two states differ, also where ``==`` would not: in a type, an order, a time
zone, or an object that is shared.
"""

from __future__ import annotations

import enum
import sqlite3
import sys
from collections import deque
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from pathlib import PurePath
from types import NoneType, SimpleNamespace
from typing import Final, NamedTuple
from uuid import UUID

from trex_paxos.runtime.interpreter.prefixes import shared_prefix
from trex_paxos.service.values.packing import field_names

SHOWN_CHARS: Final = 100
_SCALARS: Final = (
    *(NoneType, bool, int, float, str, bytes, bytearray, memoryview),
    *(datetime, date, time, timedelta, Decimal, UUID),
)


class Leaf(NamedTuple):
    """One value of a service's state, as text. The text of a container names the keys, but not the
    values.
    """

    kind: str
    text: str


def attributes_of(value: object) -> dict[str, object]:
    """The attributes of an object, with or without an annotation."""
    slots = (getattr(base, "__slots__", ()) for base in type(value).__mro__)
    names = {*field_names(value), *getattr(value, "__dict__", ())}
    names.update(*([each] if isinstance(each, str) else each for each in slots))
    return {
        name: getattr(value, name)
        for name in sorted(names)
        if not name.startswith("__") and hasattr(value, name)
    }


def outline_of(attributes: Mapping[str, object]) -> dict[str, Leaf]:
    """Each value within an instance's ``attributes``, by path, as a text that shows the exact type.

    A container comes before the values in it.
    """
    outline: dict[str, Leaf] = {}
    seen: dict[int, tuple[str, object]] = {}
    left = list(attributes.items())[::-1]
    while left:
        path, value = left.pop()
        if id(value) in seen:
            outline[path] = Leaf("", f"the same object as {seen[id(value)][0]}")
            continue
        kind, inner = type(value).__name__, _inner(value)
        if isinstance(value, bytearray | set) or (inner is not None and not _is_frozen(value)):
            seen[id(value)] = path, value
        if inner is None:
            outline[path] = Leaf(kind, text_of(value))
        else:
            outline[path] = Leaf(kind, _text_of_container(value, list(inner)))
            left += [(path + step, each) for step, each in reversed(inner.items())]
    return outline


def text_of(value: object) -> str:
    """Like ``repr``, but with sets sorted, without addresses, and with the name of a subclass."""
    kind, name = type(value), type(value).__name__
    if isinstance(value, enum.Enum):
        return f"{name}.{value.name or value.value}"
    if isinstance(value, _SCALARS):
        if isinstance(value, datetime | time):
            text = f"{value.isoformat()} {value.tzname() or ''}".strip()
        elif isinstance(value, int) and value.bit_length() > 10_000:
            text = hex(value)  # Python refuses to write so many decimal digits
        else:
            text = repr(bytes(value) if isinstance(value, memoryview) else value)
        return text if kind in _SCALARS else f"{name}({text})"
    if isinstance(value, PurePath) or kind.__module__ == "ipaddress":
        return repr(value)
    if isinstance(value, set | frozenset):
        return f"{name}({', '.join(sorted(map(text_of, value)))})"
    if isinstance(value, tuple):
        return f"{name * (kind is not tuple)}({', '.join(map(text_of, value))})"
    if names := field_names(value):
        return f"{name}({', '.join(text_of(getattr(value, each, None)) for each in names)})"
    return f"<{name}>"


def contrast(one: str, other: str) -> tuple[str, str]:
    """Two texts, cut down to the place where they begin to differ."""
    start = max(0, len(shared_prefix((one, other))) - SHOWN_CHARS // 2)
    start *= max(len(one), len(other)) > SHOWN_CHARS
    return clipped(one, start), clipped(other, start)


def clipped(text: str, start: int = 0) -> str:
    """At most SHOWN_CHARS of a text, from the index ``start`` on, with "…" at each cut."""
    end = start + SHOWN_CHARS
    return "…" * bool(start) + text[start:end] + "…" * (len(text) > end)


def differing(one: Mapping[str, Leaf], other: Mapping[str, Leaf]) -> list[str]:
    """The paths at which two outlines (the values of a state, by path) differ.

    A path that only one outline has counts only if it is an attribute: any other such path shows in
    the text of the container.
    """
    return [
        path
        for path in {**one, **other}
        if one.get(path) != other.get(path)
        and (path.isidentifier() or (path in one and path in other))
    ]


def _inner(value: object) -> dict[str, object] | None:
    """The values within ``value``, by the path step to each.

    None if ``value`` is not a container.
    """
    if isinstance(value, (*_SCALARS, enum.Enum, set, frozenset, type)):
        return None
    if isinstance(value, dict):
        return {f"[{text_of(key)}]": each for key, each in value.items()}
    if isinstance(value, list | tuple | deque):
        return {f"[{number}]": each for number, each in enumerate(value)}
    if isinstance(value, sqlite3.Connection):
        return _tables(value)
    is_foreign = type(value).__module__.partition(".")[0] in sys.stdlib_module_names
    if is_foreign and not isinstance(value, SimpleNamespace) and not field_names(value):
        return None  # such as a lock or a logger
    return {f".{name}": each for name, each in attributes_of(value).items()}


def _text_of_container(value: object, steps: list[str]) -> str:
    name = type(value).__name__
    if isinstance(value, list | tuple | deque):
        return f"{name}(length {len(steps)})"
    keys = (step[1:-1] if isinstance(value, dict) else step[1:] for step in steps)
    return f"{name}({', '.join(keys)})"


def _tables(database: sqlite3.Connection) -> dict[str, object]:
    cursor = sqlite3.Cursor(database)  # without the service's row_factory
    tables: dict[str, object] = {}
    for schema in ("main", "temp"):
        listed = f"SELECT name FROM {schema}.sqlite_master WHERE type = 'table'"  # noqa: S608
        for (name,) in cursor.execute(listed).fetchall():
            quoted = str(name).replace('"', '""')
            with suppress(sqlite3.Error):
                rows = cursor.execute(f'SELECT * FROM {schema}."{quoted}"')  # noqa: S608
                columns = [column[0] for column in rows.description]
                tables[f".{name}"] = [dict(zip(columns, row, strict=True)) for row in rows]
    schema_sql = "SELECT sql FROM sqlite_master ORDER BY name"
    tables[".sqlite_master"] = [sql for (sql,) in cursor.execute(schema_sql)]
    (tables[".user_version"],) = cursor.execute("PRAGMA user_version").fetchone()
    return tables


def _is_frozen(value: object) -> bool:
    """True if ``value`` is frozen, so that sharing the object does no harm."""
    config = getattr(value, "__struct_config__", getattr(value, "__dataclass_params__", None))
    is_frozen_attrs = type(value).__setattr__.__name__ == "_frozen_setattrs"
    is_frozen_model = getattr(type(value), "model_config", {}).get("frozen", False)
    return (
        isinstance(value, tuple)
        or is_frozen_attrs
        or is_frozen_model
        or getattr(config, "frozen", False)
    )
