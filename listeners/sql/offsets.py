"""Detects time literals whose zone DuckDB would silently ignore, or would have to guess.

In ``time <= '2027-01-03 14:03:00+01'``, for example, DuckDB casts the string to TIMESTAMP, which
drops the offset. The query would then return results for the wrong hour, without any warning. Only
DuckDB knows the types involved, so this module looks for such casts in its query plan.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from trex_paxos.listeners.sql.allowed import nodes_of

AMBIGUOUS_ZONES: Final = (
    *("ACT", "ART", "AST", "BET", "BST", "CST", "ECT"),
    *("IST", "MIT", "MST", "NST", "PST", "SST"),
)
"""Abbreviations with several meanings, of which DuckDB silently picks one. For example, it reads
CST as Chicago's time and not China's, and BST as Bangladesh's and not Britain's."""
AMBIGUOUS_ADVICE: Final = "Give an offset such as +01, or a name such as Europe/London"

_ZONED: Final = re.compile(r"\s*\d{4}[-/]\d\d?[-/]\d\d?[\sT]+\d\d?:[\d:.]+\s*([A-Za-z+-]\S*)\s*")
_UTC: Final = re.compile(r"(?i)(Etc/)?(Z|Zulu|UTC|UCT|Universal|GMT|Greenwich)?[+-]?[0:]*")
_TIMESTAMPS: Final = frozenset(
    ("TIMESTAMP", "DATETIME", "TIMESTAMP_S", "TIMESTAMP_MS", "TIMESTAMP_NS")
)
_ZONED_TYPES: Final = frozenset(("TIMESTAMPTZ", "TIMESTAMP WITH TIME ZONE", "TIMESTAMPTZ_NS"))
_AMBIGUOUS: Final = re.compile(rf"(?i)(?<![a-z/_])({'|'.join(AMBIGUOUS_ZONES)})(?![a-z/_]|\d[a-z])")
"""Matches an abbreviation in a text, but not in a full name such as CST6CDT."""
_ZONE_ARGUMENT: Final = {"timezone": 0, "time_bucket": 2, "make_timestamptz": 6}
"""The functions that take a zone, and the position of that argument."""
_JOINING: Final = frozenset(("||", "concat", "concat_ws", "list_value"))


def zoned_texts(nodes: object, values: Mapping[str, object]) -> list[str]:
    """The times with a zone other than UTC among the constants and parameters in ``nodes``, which
    are parts of a parsed query or of a plan. ``values`` are the parameters by name."""
    matches = map(_ZONED.fullmatch, _strings(nodes_of(nodes), values))
    return [zoned.string for zoned in matches if zoned and not _UTC.fullmatch(zoned[1])]


def ambiguous_zone(tree: object, values: Mapping[str, object]) -> str | None:
    """The first of AMBIGUOUS_ZONES that a parsed query or a plan uses as a time zone: in a text
    that it casts to TIMESTAMPTZ or parses with %Z, after AT TIME ZONE, or as a function's zone.
    ``values`` are the parameters by name."""
    texts: list[str] = []
    for node in nodes_of(tree):
        function = str(node.get("function_name")).lower()
        if node.get("type") == "OPERATOR_CAST" and _type(node) in _ZONED_TYPES:
            texts += _strings(_parts(node), values)
        elif function in ("strptime", "try_strptime"):
            given = _strings(_parts(node), values)
            texts += given if any("%Z" in each for each in given) else ()
        elif function in _ZONE_ARGUMENT:
            texts += _strings(nodes_of(_zone_argument(node, _ZONE_ARGUMENT[function])), values)
    return next((found[1].upper() for found in map(_AMBIGUOUS.search, texts) if found), None)


def _zone_argument(call: dict[str, Any], position: int) -> list[dict[str, Any]]:
    """The zone among the arguments of ``call``, if any. ``timezone(time)`` has none."""
    arguments = call.get("arguments", [])
    named = [each for each in arguments if each.get("name", "").lower() == "timezone"]
    return named or (arguments[position : position + 1] if len(arguments) > 1 else [])


def _parts(node: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The constants and parameters that the operands of ``node`` consist of. Those in a subquery or
    a condition are left out, because they need not become part of the time."""
    pending = [node]
    while pending:
        parent = pending.pop()
        # In a plan, the field has the types of the arguments instead.
        arguments = (it["expression"] for it in parent.get("arguments", ()) if "expression" in it)
        for each in (*_operands(parent), *arguments):
            if _is_value(each):
                yield each
            elif each["type"] == "OPERATOR_CAST" or _is_joining(each):
                pending.append(each)


def _is_joining(node: dict[str, Any]) -> bool:
    names = (node.get("function_name"), node.get("name"), *node.get("qname", {}).get("path", ()))
    return any(str(name).lower() in _JOINING for name in names)


def _strings(nodes: Iterable[dict[str, Any]], values: Mapping[str, object]) -> list[str]:
    """The texts of those ``nodes`` that are constants or parameters, also in a list."""
    found = (_value_of(node, values) for node in nodes)
    items = (item for each in found for item in (each if isinstance(each, list) else [each]))
    return [item for item in items if isinstance(item, str)]


def cast_to_timestamp(tree: object) -> list[dict[str, Any]]:
    """The constants and parameters that a parsed query or a plan casts to a type that drops the
    zone."""
    casts = (node for node in nodes_of(tree) if node.get("type") == "OPERATOR_CAST")
    return [each for cast in casts if _type(cast) in _TIMESTAMPS for each in _texts(cast)]


def cast_to_zoned(tree: object) -> list[dict[str, Any]]:
    """The constants and parameters that a parsed query casts directly to TIMESTAMPTZ."""
    casts = (node for node in nodes_of(tree) if node.get("type") == "OPERATOR_CAST")
    zoned = (cast for cast in casts if _type(cast) in _ZONED_TYPES)
    return [each for cast in zoned for each in _operands(cast) if _is_value(each)]


def compared(tree: object) -> list[dict[str, Any]]:
    """The constants and parameters that a parsed query compares with something, without a cast."""
    comparisons = (node for node in nodes_of(tree) if str(node.get("type")).startswith("COMPARE_"))
    return [each for node in comparisons for each in _operands(node) if _is_value(each)]


def _texts(node: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """The operands of ``node`` that are constants or parameters, also in a list or cast to text."""
    for each in _operands(node):
        is_list = "list_value" in (each.get("name"), *each.get("qname", {}).get("path", ()))
        if _is_value(each):
            yield each
        elif is_list or (each["type"] == "OPERATOR_CAST" and _type(each) == "VARCHAR"):
            yield from _texts(each)


def _operands(node: dict[str, Any]) -> list[dict[str, Any]]:
    keys = ("child", "left", "right", "input", "lower", "upper")
    return [*(node[key] for key in keys if key in node), *node.get("children", ())]


def _is_value(node: dict[str, Any]) -> bool:
    return node["type"] in ("VALUE_CONSTANT", "VALUE_PARAMETER")


def _type(cast: dict[str, Any]) -> str:
    """The type that ``cast`` gives, or that of its items. Plans have the first field, and parsed
    queries the second."""
    kind = cast.get("return_type") or cast["type_expr"]
    kind = (kind.get("type_info") or {}).get("child_type", kind)
    return str(kind.get("id") or kind.get("type_name")).upper()


def _value_of(node: dict[str, Any], values: Mapping[str, object]) -> object:
    match node.get("type"):
        case "VALUE_PARAMETER":
            return values.get(node["identifier"].lower())
        case "VALUE_CONSTANT":  # only queries parsed by DuckDB 2 have the second field
            return node.get("value", {}).get("value") or node.get("literal", {}).get("text")
        case _:
            return None
