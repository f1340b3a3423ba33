"""Finding a time whose zone DuckDB would drop, such as in ``time <= '2027-01-03 14:03:00+01'``.

DuckDB casts that text to a TIMESTAMP, which ignores the offset. The answer would be of another
hour, and nothing would show that.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any, Final

from trex_paxos.listeners.sql.allowed import nodes_of
from trex_paxos.listeners.sql.params import Params

TIME_COLUMNS: Final = frozenset(("time", "since", "first_time", "last_time"))
"""The names of the store's columns of the type TIMESTAMP."""

_KEEP_TIMESTAMPS: Final = frozenset(("min", "max", "date_trunc", "time_bucket", "+", "-"))
"""The usual functions that give a TIMESTAMP if they get one."""

_ZONED: Final = re.compile(r"\s*\d{4}[-/]\d\d?[-/]\d\d?[ T]\d\d?:[\d:.]+\s*([A-Za-z+-]\S*)\s*")
_UTC: Final = re.compile(r"Z|UTC|GMT|[+-][0:]+", re.IGNORECASE)


def dropped_zone(tree: object, params: Params) -> str | None:
    """The first text of a parsed query, or of its ``params``, that has another zone than UTC and is
    taken as a TIMESTAMP; None if there is no such text."""
    named = params.items() if isinstance(params, Mapping) else enumerate(params, 1)
    values = {str(name).lower(): value for name, value in named}
    nodes = list(nodes_of(tree))
    aliases = {str(each.get("alias")).lower() for each in nodes if _is_time(each, TIME_COLUMNS)}
    for node in nodes:
        for operand in _taken_as_timestamps(node, TIME_COLUMNS | (aliases - {""})):
            text = _value_of(operand, values)
            zoned = _ZONED.fullmatch(text) if isinstance(text, str) else None
            if zoned and not _UTC.fullmatch(zoned[1]):
                return zoned.string
    return None


def _is_time(node: dict[str, Any], columns: frozenset[str]) -> bool:
    """True if the expression is one of the ``columns`` of time, or a usual function of one."""
    if node.get("function_name", "").lower() in _KEEP_TIMESTAMPS:
        # DuckDB 1.5 has the first field, later versions the second.
        arguments = node.get("children") or [
            each["expression"] for each in node.get("arguments", ())
        ]
        return any(_is_time(each, columns) for each in arguments)
    return node.get("class") == "COLUMN_REF" and node["column_names"][-1].lower() in columns


def _taken_as_timestamps(node: dict[str, Any], columns: frozenset[str]) -> Iterator[dict[str, Any]]:
    if node.get("class") == "CAST":  # DuckDB 1.5 has the first field, later versions the second
        name = node.get("cast_type", {}).get("id") or node.get("type_expr", {}).get("type_name", "")
        if name.upper() == "TIMESTAMP":
            yield node["child"]
    elif str(node.get("type")).startswith("COMPARE_"):
        operands = [
            node[key] for key in ("left", "right", "input", "lower", "upper") if key in node
        ]
        operands += node.get("children", ())
        if any(_is_time(each, columns) for each in operands):
            yield from operands


def _value_of(node: dict[str, Any], values: Mapping[str, object]) -> object:
    match node.get("class"):
        case "PARAMETER":
            return values.get(node["identifier"].lower())
        case "CONSTANT":  # the fields differ by version, as above
            return node.get("value", {}).get("value") or node.get("literal", {}).get("text")
        case _:
            return None
