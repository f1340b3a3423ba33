"""The keys of a JSON value or of its schema, as paths such as ``[].node.status``."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

KEYED_BY_DATA = {"attributes", "counters", "calls", "durations", "refused", "state"}
"""Objects whose keys are data, such as the names of the events that have happened so far."""
BY_CHANCE = {"problems", "overload", "votes", "late_leases", "coming", "compared", "not_current"}
"""Values that are filled in one run and empty in the next, for example on a busy machine."""


def of_value(value: object, path: str = "") -> Iterator[str]:
    name = path.rpartition(".")[2]
    if name in BY_CHANCE:
        return
    if isinstance(value, list):
        for each in value:
            yield from of_value(each, f"{path}[]")
    elif isinstance(value, dict) and name not in KEYED_BY_DATA:
        for key, each in value.items():
            yield f"{path}.{key}"
            yield from of_value(each, f"{path}.{key}")


def of_schema(
    schema: Any, named: dict[str, Any], path: str = "", inside: tuple[str, ...] = ()
) -> Iterator[str]:
    """``named`` has the schemas to which ``schema`` may refer. ``inside`` ends a recursive one."""
    if not isinstance(schema, dict):
        return
    name = schema.get("$ref", "").rpartition("/")[2]
    if name and name not in inside:
        yield from of_schema(named[name], named, path, (*inside, name))
    for each in (*schema.get("anyOf", ()), *schema.get("oneOf", ()), *schema.get("allOf", ())):
        yield from of_schema(each, named, path, inside)
    yield from of_schema(schema.get("items"), named, f"{path}[]", inside)
    for key, each in schema.get("properties", {}).items():
        yield f"{path}.{key}"
        yield from of_schema(each, named, f"{path}.{key}", inside)
