"""Rewrites the OpenAPI document so that client code generators can process it.

The rewrite does not change which values a schema allows.

The document may include the schemas of a service (a user's replicated class), which come from the
voters. The listener rewrites these schemas itself, because the voters may run an older version. It
rewrites the whole document in one pass, so that the titles of the service's schemas cannot clash
with the titles of its own.
"""

from __future__ import annotations

import re
from typing import Any, Final

_HOLD_ONE: Final = ("items", "additionalProperties", "propertyNames", "contentSchema", "not")
_HOLD_LISTS: Final = ("prefixItems", "anyOf", "oneOf", "allOf")
_HOLD_NAMED: Final = ("properties", "patternProperties")
"""The keywords of JSON Schema that hold further schemas."""
_SIMPLE: Final = ("boolean", "integer", "number", "string")


def for_generators(document: dict[str, Any]) -> dict[str, Any]:
    """A copy of the OpenAPI ``document`` that generators of client code can read. A generator names
    classes by titles, so only named schemas have a title, and no two titles are alike."""
    schemas: dict[str, Any] = {}
    named = document["components"]["schemas"]
    taken = {  # a field's own enum or object gets a class too, named after schema and field
        _letters(name + key)
        for name, schema in named.items()
        for key, field in schema.get("properties", {}).items()
        if "enum" in field or field.get("type") == "object"
    }
    for name, schema in named.items():
        title, number = name, 1
        while _letters(title) in taken:
            number += 1
            title = f"{name}_{number}"
        taken.add(_letters(title))
        schemas[name] = {"title": title} | _plain(schema)
    components = document["components"] | {"schemas": schemas}
    paths = _with_plain_schemas(document["paths"])
    _make_ids_unique(paths)
    return document | {"paths": paths, "components": components}


def _make_ids_unique(paths: dict[str, Any]) -> None:
    """Rename each of the listener's operations whose id is also the name of a service's method.
    The methods come last in ``paths``, so they keep their names."""
    taken = set()
    for operations in reversed(paths.values()):
        for operation in operations.values():
            while operation["operationId"] in taken:
                operation["operationId"] += "OfTrex"
            taken.add(operation["operationId"])


def _letters(title: str) -> str:
    """What is left of a title in the name of a class."""
    return re.sub(r"[\W_]", "", title).lower()


def _with_plain_schemas(part: Any) -> Any:  # noqa: ANN401 - JSON
    if isinstance(part, list):
        return [_with_plain_schemas(each) for each in part]
    if not isinstance(part, dict):
        return part
    return {
        key: _plain(each) if key == "schema" else _with_plain_schemas(each)
        for key, each in part.items()
    }


def _plain(schema: Any) -> Any:  # noqa: ANN401 - JSON
    if not isinstance(schema, dict):
        return schema
    plain = {key: each for key, each in schema.items() if key != "title"}
    for key in plain.keys() & _HOLD_ONE:
        plain[key] = _plain(plain[key])
    for key in plain.keys() & _HOLD_LISTS:
        plain[key] = [_plain(each) for each in plain[key]]
    for key in plain.keys() & _HOLD_NAMED:
        plain[key] = {name: _plain(each) for name, each in plain[key].items()}
    if not _has_simple_default(plain):
        plain.pop("default", None)
    if "const" in plain:
        plain["enum"] = [plain.pop("const")]
    if "enum" in plain:
        return _plain_enum(plain)
    if plain.get("items") is False:
        del plain["items"]
        plain["maxItems"] = len(plain.get("prefixItems", ()))
    if plain.get("type") == "array" and not plain.get("prefixItems"):
        plain.setdefault("items", {})
    return plain


def _has_simple_default(schema: dict[str, Any]) -> bool:
    """True if the default of ``schema`` can stay. A generator writes each default as code, and
    omits a class whose default cannot be written.
    """
    if schema.get("default") in (None, []):
        return True
    return schema.get("type") in _SIMPLE and "format" not in schema


def _plain_enum(schema: dict[str, Any]) -> dict[str, Any]:
    """Rewrite an enum so that a generator can make classes of it. The values of a class must be all
    texts or all integers, and their names must differ in more than case and punctuation."""
    values = schema["enum"]
    texts = [each for each in values if isinstance(each, str)]
    integers = [each for each in values if type(each) is int]
    if texts == values:
        names = [_letters(each) for each in texts if each[:1].isalpha()]
        if len(set(names)) == len(names):
            return schema
        return schema | {"x-enum-varnames": [f"value_{at}" for at in range(len(texts))]}
    if integers == values:
        return schema
    members = [_plain_enum({"enum": some}) for some in (texts, integers) if some]
    for each in values:
        if each is None:
            members.append({"type": "null"})
        elif isinstance(each, bool):
            members.append({"type": "boolean", "enum": [each]})
        elif isinstance(each, float):
            members.append({"type": "number", "minimum": each, "maximum": each})
        elif isinstance(each, list | dict):
            return schema
    rest = {key: each for key, each in schema.items() if key not in ("enum", "type", "default")}
    return rest | {"anyOf": members}
