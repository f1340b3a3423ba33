"""The OpenAPI document of the HTTP service, generated from the service's routes and types."""

from __future__ import annotations

from collections.abc import Iterable
from inspect import cleandoc
from typing import Any, Final, NamedTuple

import msgspec

from trex_paxos.listeners.http.age import AGE_HEADER
from trex_paxos.listeners.http.operation_ids import OPERATION_IDS
from trex_paxos.listeners.http.parameters import ReadParameters
from trex_paxos.runtime.http.errors import JSON, Failure
from trex_paxos.version import VERSION

_REFERENCE: Final = "#/components/schemas/{name}"
_AGE: Final = {
    AGE_HEADER: {
        "description": "How old the listener's state may be, in seconds; `unconfirmed` if the "
        "listener has not caught up since its start.",
        "schema": {"type": "string"},
    }
}
_SLOT: Final = {
    "X-TRex-Slot": {"description": "The slot of the answer.", "schema": {"type": "integer"}}
}

_UNCHANGED: Final = {
    "description": "The result has not changed since the slot in If-None-Match.",
    "headers": _AGE,
}


class Operation(NamedTuple):
    """One method at one ``path``. The fields of ``question`` are the path and query parameters."""

    method: str
    path: str
    text: str | None
    """A docstring: the summary, then the description."""
    question: type[msgspec.Struct]
    answer: Any
    media: str = JSON
    body: type[msgspec.Struct] | dict[str, object] | None = None
    """The type of the request's body in JSON, or the body's whole description (`requestBody`)."""
    headers: type[msgspec.Struct] | None = None
    """A type whose fields are the request's headers."""


def document(operations: Iterable[Operation]) -> dict[str, object]:
    """The OpenAPI document for ``operations``."""
    operations = tuple(operations)
    types: list[Any] = [Failure]
    for each in operations:
        types += [each.question, each.answer]
        types += [kind for kind in (each.body, each.headers) if isinstance(kind, type)]
    schemas, components = msgspec.json.schema_components(types, ref_template=_REFERENCE)
    by_type = dict(zip(map(id, types), schemas, strict=True))
    failure = {
        "description": "An error. `error` is a machine-readable reason. If it is "
        "`outcome_unknown`, the write may have been applied.",
        "headers": _AGE,
        "content": {JSON: {"schema": by_type[id(Failure)]}},
    }
    paths: dict[str, dict[str, object]] = {}
    for each in operations:
        summary, _, more = cleandoc(each.text or "").partition("\n\n")
        content = {each.media: {"schema": by_type[id(each.answer)]}}
        parameters = _parameters(each.path, components[each.question.__name__], "query")
        if each.headers is not None:
            parameters += _parameters("", components[each.headers.__name__], "header")
        described: dict[str, object] = {
            "operationId": OPERATION_IDS[f"{each.method} {each.path}"],
            "summary": summary,
            "description": more,
            "parameters": parameters,
            "responses": {
                "200": {"description": "The answer.", "headers": _SLOT | _AGE, "content": content},
                **({"304": _UNCHANGED} if issubclass(each.question, ReadParameters) else {}),
                "default": failure,
            },
        }
        if isinstance(each.body, dict):
            described["requestBody"] = each.body
        elif each.body is not None:
            described["requestBody"] = {
                "required": bool(components[each.body.__name__].get("required")),
                "content": {JSON: {"schema": by_type[id(each.body)]}},
            }
        paths.setdefault(each.path, {})[each.method.lower()] = described
    for each in operations:
        for kind in filter(None, (each.question, each.headers)):
            components.pop(kind.__name__, None)
    return {
        "openapi": "3.1.0",
        "info": {"title": "TRex listener", "version": VERSION},
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer"},
                "password": {"type": "http", "scheme": "basic"},
            },
        },
        "security": [{}, {"token": []}, {"password": []}],
    }


def _parameters(path: str, question: dict[str, Any], place: str) -> list[dict[str, object]]:
    parameters = []
    for name, schema in question["properties"].items():
        described = dict(schema)
        text = described.pop("description", "")
        if place == "header":  # a generated client would send the default, which is no valid value
            described.pop("default", None)
        in_path = f"{{{name}}}" in path
        parameters.append(
            {
                "name": name,
                "in": "path" if in_path else place,
                "required": name in question.get("required", ()),
                "description": text,
                "schema": described,
            }
        )
    return parameters
