"""The text of docs/configuration.md: each key that the types of the cluster file have."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from typing import Any

from msgspec import inspect

from trex_paxos.admin.cluster_init import KNOBS, VOTER_KNOBS
from trex_paxos.core.cluster import ClusterConfig

MEANINGS: dict[str, Mapping[str, str]] = {
    "": {
        "name": "a label for people",
        "cluster_id": "32 hexadecimal digits, which are in every message and every journal: never "
        "change them",
    },
    **KNOBS,
    "stream": {
        "group": "multicast address to which voters send every change: from 224.0.0.0 to "
        "239.255.255.255, or an IPv6 address that begins with ff15:",
        "port": "UDP port of the stream; listeners ask for repairs on the next port",
        **KNOBS["stream"],
    },
    "voters": VOTER_KNOBS,
}
"""The meaning of each key, by table. Most are the comments that `trex init` writes."""


def keys(root: type = ClusterConfig) -> str:
    """All keys as Markdown. Raises ``LookupError`` for a key without a meaning."""
    return "\n\n".join(_tables("", "at the top", inspect.type_info(root))) + "\n"


def _tables(name: str, title: str, struct: Any) -> Iterator[str]:
    """The table of the keys of ``struct``, and then the tables inside it."""
    rows = [f"| {title} | default | meaning |", "| --- | --- | --- |"]
    inner: list[str] = []
    for field in struct.fields:
        match field.type:
            case inspect.StructType():
                inner += _tables(field.name, f"`[{field.name}]`", field.type)
            case inspect.VarTupleType(item_type=inspect.StructType() as item):
                inner += _tables(field.name, f"`[[{field.name}]]`", item)
            case _:
                rows.append(f"| `{field.name}` | {_default(field)} | {_meaning(name, field)} |")
    yield "\n".join(rows)
    yield from inner


def _default(field: inspect.Field) -> str:
    if field.required:
        return "required"
    return '`""`' if field.default == "" else f"`{field.default}`"


def _meaning(table: str, field: inspect.Field) -> str:
    """The meaning of a key in one line, as Markdown in a table."""
    text = MEANINGS.get(table, {}).get(field.name)
    if not text:
        raise LookupError(f"the key {field.name} of [{table}] has no meaning")
    text = text.replace('(default: "", ', "(empty: ")  # the default has its own column
    return re.sub(r"\s*\n#?\s*", " ", text).replace("|", "\\|")
