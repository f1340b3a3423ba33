"""Checks that a user's SQL query uses only what the allowlists in ``names`` permit.

A read-only transaction is not enough, because some DuckDB functions open their own connection,
change settings, or open the store's file. Some do so as soon as the query is bound. So the check
runs before anything is bound, on the parse tree that ``json_serialize_sql`` returns.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final, Literal, NamedTuple

from trex_paxos.listeners.sql.names import (
    COLLATIONS,
    DISTANCES,
    FUNCTIONS,
    SCHEMAS,
    TABLE_FUNCTIONS,
    TABLES,
)

_QUERIES: Final = frozenset(("SELECT_NODE", "SET_OPERATION_NODE", "RECURSIVE_CTE_NODE", "CTE_NODE"))
_SOURCES: Final = frozenset(
    ("BASE_TABLE", "TABLE_FUNCTION", "SUBQUERY", "JOIN", "EXPRESSION_LIST", "PIVOT", "SHOW_REF",
     "EMPTY")
)  # fmt: skip
"""The kinds of parser nodes that may follow FROM."""


class Unlisted(NamedTuple):
    """A part of a query that is not allowed."""

    kind: Literal["clause", "function", "table function", "table"]
    name: str


def first_unlisted(tree: object) -> Unlisted | None:
    """The first part of a parsed query that is not allowed, at any depth; None if all parts are
    allowed."""
    nodes = list(nodes_of(tree))
    after_from = {id(node["function"]) for node in nodes if node.get("type") == "TABLE_FUNCTION"}
    own = {each["key"].lower() for node in nodes for each in node.get("cte_map", {}).get("map", ())}
    for node in nodes:
        kind = node.get("type")
        if "cte_map" in node:
            if kind not in _QUERIES:
                return Unlisted("clause", str(kind))
        elif "sample" in node and kind not in _SOURCES:
            return Unlisted("clause", str(kind))
        elif kind == "BASE_TABLE":
            path = _path(node)
            if not _is_table(path, own):
                return Unlisted("table", ".".join(path))
        elif kind == "SHOW_REF" and could_be_file(node.get("table_name", "")):
            return Unlisted("table", node["table_name"])
        elif id(node) in after_from:
            name = node.get("function_name", "").lower()
            if name not in TABLE_FUNCTIONS:
                return Unlisted("table function", name)
        elif "function_name" in node:
            name = node["function_name"].lower()
            if name not in FUNCTIONS and not name.startswith(COLLATIONS):
                return Unlisted("function", name)
            schema = (node.get("catalog") or node.get("schema", "")).lower()
            if name in DISTANCES and schema in SCHEMAS:  # a qualified name would bypass the macro
                return Unlisted("function", f"{schema}.{name}")
    return None


def distances_in(tree: object) -> frozenset[str]:
    """The names of the functions for the distance between texts (DISTANCES) that a parsed query
    calls."""
    return DISTANCES & {node.get("function_name", "").lower() for node in nodes_of(tree)}


def depth_of(tree: object) -> int:
    """The number of levels of objects and lists in a parsed query."""
    depth, level = 0, [tree]
    while containers := [item for item in level if isinstance(item, dict | list)]:
        depth += 1
        level = []
        for each in containers:
            level.extend(each.values() if isinstance(each, dict) else each)
    return depth


def could_be_file(name: str) -> bool:
    """True if DuckDB could take ``name`` for a file, which DuckDB tries if there is no such
    table.
    """
    return any(mark in name for mark in "./:")


def nodes_of(tree: object) -> Iterator[dict[str, Any]]:
    """Every object in ``tree``, parents before their children. No field is left out, so a clause
    that a later DuckDB adds is searched too."""
    pending = [tree]
    while pending:
        item = pending.pop()
        if isinstance(item, dict):
            yield item
            pending.extend(reversed(item.values()))
        elif isinstance(item, list):
            pending.extend(reversed(item))


def _path(table: dict[str, Any]) -> list[str]:
    """The parts of a table's name."""
    return [part.lower() for part in table["qualified_name"]["path"] if part]


def _is_table(path: list[str], own: set[str]) -> bool:
    """True if ``path`` is a listed table, or one of the query's ``own`` tables (WITH). An own table
    may be out of scope where the name is used, so the name must not be able to mean anything
    unlisted."""
    *schemas, name = path or [""]
    if name in TABLES:
        return SCHEMAS.issuperset(schemas)
    return name in own and not schemas and not could_be_file(name) and name != "duckdb_logs"
