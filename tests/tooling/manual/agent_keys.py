"""The list of keys in docs/agent.md, from the types of the agent's file."""

from __future__ import annotations

import ast
import inspect
import json
from itertools import pairwise

from msgspec import NODEFAULT, structs

from trex_paxos.agent.settings import DnsTable, FileTable, MemberTable, TopTable

TABLES = {
    "at the top": TopTable,
    "`[members.NAME]`": MemberTable,
    "`[files.NAME]`": FileTable,
    "`[dns]`": DnsTable,
}


def keys() -> str:
    """All keys as Markdown. Raises ``LookupError`` for a key without a docstring."""
    return "\n".join(_table(title, kind) for title, kind in TABLES.items())


def _table(title: str, kind: type) -> str:
    meanings = {
        field.target.id: text.value.value
        for field, text in pairwise(ast.parse(inspect.getsource(kind)).body[0].body)
        if isinstance(field, ast.AnnAssign) and isinstance(text, ast.Expr)
    }
    rows = [f"| {title} | default | meaning |", "| --- | --- | --- |"]
    rows += [f"| `{f.name}` | {_default(f)} | {meanings[f.name]} |" for f in structs.fields(kind)]
    return "\n".join(rows) + "\n"


def _default(field: structs.FieldInfo) -> str:
    value = field.default
    if field.required:
        return "required"
    if value is not False and (value is NODEFAULT or not value):
        return "none"
    return f'`"{value:g}s"`' if isinstance(value, float) else f"`{json.dumps(value)}`"
