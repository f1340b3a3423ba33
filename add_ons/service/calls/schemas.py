"""The JSON schemas of a service's methods, and reading arguments that are given as JSON.

The types in the arguments are checked against their schema before a class sees them. So all classes
read JSON equally strictly: pydantic alone would take "5" for 5, and drop a mistyped field.
"""

from __future__ import annotations

import enum
import inspect
import re
import sys
from collections.abc import Iterable
from contextlib import suppress
from functools import lru_cache, reduce
from operator import getitem
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.core.metadata.calls import MethodSchema, SchemaReport
from trex_paxos.service.definition.methods import Method
from trex_paxos.service.definition.service import Service
from trex_paxos.service.values.constraints import bare_of
from trex_paxos.service.values.containers import DictKind, ItemsKind, TupleKind, TypedDictKind
from trex_paxos.service.values.for_callers.hiding import MASK, field_rules, is_secret, is_serialized
from trex_paxos.service.values.kinds import ScalarKind, ValueKind, shown
from trex_paxos.service.values.models import ShownModel, ValidatedKind, alias_of
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import CONTENT, DEPTH_MAX
from trex_paxos.service.values.steps import TooManyStepsError, loose_json, spend, steps_for
from trex_paxos.service.values.unions import ClassUnionKind, UnionKind

VALUES_MAX: Final = 20_000
"""How many values the JSON of one call may have. The leader reads them on the event loop."""

Schema: TypeAlias = dict[str, Any]

_PLACE: Final = "#/components/schemas/"
_SECRET: Final = {"type": "string", "format": "password", "description": f"Hidden, as {MASK}."}
_SERIALIZED: Final = {"description": "As a serializer of the class writes it."}
_TYPES: Final = {
    type(None): "null",
    bool: "boolean",
    int: "integer",
    float: "number",
    str: "string",
    list: "array",
    dict: "object",
}


class _ReadLastFirst(list[Schema]):
    """The members of an ``anyOf``, in the order for generated clients.

    Such a client takes the first member whose required fields are present, and drops all other
    fields. A voter tries the last member first.
    """


@lru_cache(maxsize=64)
class ServiceSchemas:
    """The schemas of ``service``.

    The schema of a class is in ``components``, as ``Hotel.Stay`` in a result and
    ``Hotel.StayInput`` in an argument.
    """

    def __init__(self, service: Service) -> None:
        self._prefix = f"{_plain(service.name)}."
        self._components: dict[str, Schema] = {}
        self._names: dict[object, str] = {}
        self._result_models: set[str] = set()
        """The references to the schemas that pydantic's classes have in a result."""
        methods = service.methods.values()
        self._models = self._of_models(it.kind for m in methods for it in m.parameters.values())
        described = {each.name: self._of_method(each, service) for each in methods}
        self.report: Final = SchemaReport(described, self._components)
        self._closed = {name: _closed(each) for name, each in self._components.items()}

    def call_of(self, method: Method, body: bytes) -> bytes:
        """The encoded call of ``method`` with the arguments in the JSON object ``body``.

        Raises ``TypeError`` if the JSON is malformed, is too large, or does not fit the method.
        """
        try:
            given = loose_json(body.strip() or b"{}")
            check = _JsonCheck(self._closed, self._result_models)
            check.check(self.report.methods[method.name].arguments, given)
        except (ValueError, RecursionError, TooManyStepsError) as error:
            why = "the body is nested too deep" if isinstance(error, RecursionError) else error
            raise TypeError(f"{method.title}{method.summary.signature}: {why}") from error
        for *way, last in reversed(check.sent_back):
            holder = reduce(getitem, way, given)
            holder[last] = ShownModel(holder[last])
        return method.call_from_json(given)

    def _of_method(self, method: Method, service: Service) -> MethodSchema:
        parts = {name: self._of(it.kind, is_input=True) for name, it in method.parameters.items()}
        arguments = _object(parts, method.required, is_closed=True)
        result = self._of(method.result.kind, is_input=False)
        if service.keys and not method.key:
            result = {"type": "array", "items": result, "description": "One for each bucket."}
        text = inspect.getdoc(method.function) or ""
        return MethodSchema(method.is_command, method.level, text, arguments, result)

    def _of_models(self, kinds: Iterable[ValueKind]) -> dict[type, Schema]:
        """The input schemas of the pydantic classes in ``kinds``.

        Only pydantic knows what these classes accept, because they have aliases, limits and
        validators.
        """
        classes = {it.cls: 0 for k in kinds for it in k.within() if isinstance(it, ValidatedKind)}
        models = []
        for cls in classes:
            with suppress(Exception):
                # pydantic cannot describe the class, but still checks the value.
                adapter = sys.modules["pydantic"].TypeAdapter(cls)
                adapter.json_schema()
                models.append((cls, "validation", adapter))
        if not models:
            return {}
        template = f"{_PLACE}{self._prefix}{{model}}Input"
        found, inner = sys.modules["pydantic"].TypeAdapter.json_schemas(
            models, ref_template=template
        )
        for name, schema in inner.get("$defs", {}).items():
            self._components[f"{self._prefix}{name}Input"] = _closed(schema)
        return {cls: schema for (cls, _), schema in found.items()}

    def _of(self, kind: ValueKind, *, is_input: bool) -> Schema:
        kind = bare_of(kind)
        if not is_input and (is_secret(kind) or is_serialized(kind)):
            return _SECRET if is_secret(kind) else _SERIALIZED
        if isinstance(kind, ScalarKind):
            return _of_scalar(kind, is_input=is_input)
        if is_input and isinstance(kind, ValidatedKind):
            return self._of_model(kind)
        if isinstance(kind, ObjectKind | TypedDictKind):
            return self._named(kind, is_input=is_input)
        parts = [self._of(each, is_input=is_input) for each in kind.parts]
        match kind:
            case ItemsKind():
                return {"type": "array", "items": parts[0]}
            case TupleKind():
                return _row(parts, len(parts))
            case DictKind():
                text = f"Each key is {kind.key.name}, as text."
                return {"type": "object", "additionalProperties": parts[1], "description": text}
            case ClassUnionKind():
                others = zip(kind.keys.values(), parts[1:], strict=True)
                wrapped = (_object({key: it}, [key], is_closed=True) for key, it in others)
                return {"anyOf": _ReadLastFirst([*wrapped, parts[0]])}
            case _:
                return {"anyOf": parts} if isinstance(kind, UnionKind) else {"type": "string"}

    def _of_model(self, kind: ValidatedKind) -> Schema:
        """The schema of a model as an argument: pydantic's own input, or a result that is sent
        back.
        """
        schema = self._models.get(kind.cls, {})
        if not any(map(_is_shown_otherwise, kind.within())):
            return schema
        members = [self._named(kind, is_input=False), schema]
        if not schema or any(map(_would_be_misread, kind.within())):
            return {"anyOf": members}
        return {"anyOf": _ReadLastFirst(members)}

    def _named(self, kind: ObjectKind | TypedDictKind, *, is_input: bool) -> Schema:
        """A ``$ref`` to the schema of a class, as an argument (``is_input``) or as a result.

        Each codec has a separate ``kind`` (description of a type) for the same class, so equal
        kinds share one schema.
        """
        same = is_input, *((it.classes, repr(it.wire), _keys(it)) for it in kind.within())
        if same not in self._names:
            name = f"{self._prefix}{_plain(kind.name)}{'Input' * is_input}"
            if name in self._components:
                name += f"_{len(self._components)}"
            self._names[same], self._components[name] = name, {}  # a field may hold the class
            self._components[name] = self._fields(kind, is_input=is_input)
            if not is_input:
                _hide_fields(self._components[name], kind)
            if isinstance(kind, ValidatedKind):
                self._result_models.add(_PLACE + name)
        return {"$ref": _PLACE + self._names[same]}

    def _fields(self, kind: ObjectKind | TypedDictKind, *, is_input: bool) -> Schema:
        parts = [self._of(each, is_input=is_input) for each in kind.parts]
        fields = dict(zip(_keys(kind), parts, strict=True))
        if isinstance(kind, TypedDictKind):
            return _object(fields, kind.required, is_closed=is_input)
        if CONTENT in fields:
            return fields[CONTENT]
        # Below feature level 6, a command's result is written with this option of its struct.
        is_short = getattr(getattr(kind.cls, "__struct_config__", None), "omit_defaults", False)
        required = [
            field.key
            for field, part in zip(kind.fields, kind.parts, strict=True)
            if not (field.default and (is_input or is_short or msgspec.UnsetType in part.classes))
            and (field.argument or not is_input)
        ]
        if kind.tag is not None:
            tag_field = kind.wire.__struct_config__.tag_field
            fields, required = {tag_field: {"enum": [kind.tag]}} | fields, [tag_field, *required]
        if kind.is_array and (kind.tag is None or not is_input):
            return _row([{"description": key} | it for key, it in fields.items()], len(required))
        return _object(fields, required, is_closed=is_input)


def _hide_fields(schema: Schema, kind: ValueKind) -> None:
    """Adapt a result class's ``schema``, in place, to the fields that are hidden from callers (see
    ``values.for_callers.hiding``).
    """
    for key, rule in field_rules(kind).items() if "properties" in schema else ():
        if rule == "excluded":
            del schema["properties"][key]
        elif rule == "serialized":
            schema["properties"][key] = _SERIALIZED
        schema["required"] = [each for each in schema["required"] if each != key]


def _is_shown_otherwise(kind: ValueKind) -> bool:
    """True if this type within a pydantic model has other JSON in a result than pydantic reads."""
    if isinstance(kind, ValidatedKind):
        return any(alias_of(kind.cls, each.name) != each.name for each in kind.fields)
    return isinstance(kind, ClassUnionKind)


def _would_be_misread(kind: ValueKind) -> bool:
    """True if pydantic's own schema may admit a result whose fields pydantic then misses.

    pydantic takes such fields for extra fields, or looks for them at a path, which no schema shows.
    """
    if not isinstance(kind, ValidatedKind):
        return False
    has_paths = any(not isinstance(alias_of(kind.cls, each.name), str) for each in kind.fields)
    return has_paths or getattr(kind.cls, "model_config", {}).get("extra") == "allow"


def _closed(schema: Schema) -> Schema:
    """``schema``, changed to refuse unknown fields, unless it already has a rule for them."""
    return {"additionalProperties": False} | schema if "properties" in schema else schema


def _plain(name: str) -> str:
    return re.sub(r"[^A-Za-z0-9]+", "_", name)


def _keys(kind: ValueKind) -> tuple[str, ...]:
    if isinstance(kind, ObjectKind):
        return tuple(field.key for field in kind.fields)
    return kind.keys if isinstance(kind, TypedDictKind) else ()


def _object(fields: dict[str, Schema], required: Iterable[str], *, is_closed: bool) -> Schema:
    schema = {"type": "object", "properties": fields, "required": sorted(required)}
    return schema | ({"additionalProperties": False} if is_closed else {})


def _row(parts: list[Schema], least: int) -> Schema:
    schema = {"type": "array", "minItems": least, "maxItems": len(parts)}
    return schema | ({"prefixItems": parts} if parts else {})


def _of_scalar(kind: ScalarKind, *, is_input: bool) -> Schema:
    schema: Schema = {}
    with suppress(TypeError):  # msgspec cannot describe the type, so allow anything
        (schema,), enums = msgspec.json.schema_components([kind.wire], ref_template="{name}")
        members = [enums.get(it.get("$ref"), it) for it in schema.get("anyOf", [schema])]
        if float in kind.classes and not is_input:
            members.append({"enum": ["NaN", "Infinity", "-Infinity"]})
        if any(issubclass(cls, enum.Flag) for cls in kind.classes):
            members.append({"type": "integer"})  # several members at once
        schema = members[0] if len(members) == 1 else {"anyOf": members}
    return schema


class _MisfitError(ValueError):
    """The JSON at ``path`` does not fit the schema."""

    def __init__(self, path: tuple[object, ...], fault: str) -> None:
        super().__init__(f"{'.'.join(str(it)[:100] for it in path) or 'the body'} {fault}")
        self.depth: Final = len(path)


class _JsonCheck:
    """Checks the types and fields of one JSON value. Limits and formats are left to the classes."""

    def __init__(self, components: dict[str, Schema], result_models: set[str]) -> None:
        self.sent_back: Final[list[tuple[object, ...]]] = []
        """The path of each model that is written as a result, outer models first."""
        self._result_models = result_models
        self._components = components
        self._left = VALUES_MAX
        self._faults: dict[tuple[str, tuple[object, ...]], _MisfitError] = {}
        """The failed attempts, by schema and path.

        A tree would otherwise repeat them very often.
        """

    def check(self, schema: Schema, value: Any, path: tuple[object, ...] = ()) -> None:  # noqa: ANN401
        """Raise ``ValueError`` unless ``value`` fits ``schema``, and the limits on number and
        depth.

        ``path`` has the keys and indexes that lead to ``value`` in the whole JSON.
        """
        self._left -= 1
        spend(steps_for(value) - 1)
        if self._left < 0 or len(path) > 2 * DEPTH_MAX:
            raise ValueError(f"it has over {VALUES_MAX:,} values, or is nested too deep. Split it")
        while "$ref" in schema:
            if schema["$ref"] in self._result_models:
                self.sent_back.append(path)
            schema = self._components.get(schema["$ref"].removeprefix(_PLACE), {})
        if members := schema.get("anyOf") or schema.get("oneOf"):
            self._check_any(members, value, path)
            return
        found = _TYPES[type(value)]
        wanted = schema.get("type", found)  # a name, or a list of them
        if found not in wanted and not (found == "integer" and "number" in wanted):
            raise _MisfitError(path, f"must be of the type {wanted}, not {found}")
        allowed = schema.get("enum") or ([schema["const"]] if "const" in schema else ())
        if allowed and (type(value), value) not in ((type(it), it) for it in allowed):
            raise _MisfitError(path, f"must be one of {shown(allowed)}")
        if found == "array":
            first = schema.get("prefixItems", ())
            for at, item in enumerate(value):
                inner = first[at] if at < len(first) else schema.get("items", {})
                self.check(inner, item, (*path, at))
        elif found == "object":
            self._check_object(schema, value, path)

    def _check_object(
        self, schema: Schema, value: dict[str, Any], path: tuple[object, ...]
    ) -> None:
        fields, others = schema.get("properties", {}), schema.get("additionalProperties", True)
        if others is False and (unknown := value.keys() - fields.keys()):
            raise _MisfitError(path, f"has the unknown field {shown(min(unknown))}")
        if lacking := set(schema.get("required", ())) - value.keys():
            raise _MisfitError(path, f"lacks the field {min(lacking)!r}")
        for key, item in value.items():
            self.check(fields.get(key, {} if others is True else others), item, (*path, key))

    def _check_any(self, members: list[Schema], value: object, path: tuple[object, ...]) -> None:
        if isinstance(members, _ReadLastFirst):
            members = [members[-1], *members[:-1]]
        faults, found = [], len(self.sent_back)
        for member in members:
            tried = member.get("$ref") or str(id(member)), path
            if tried not in self._faults:
                try:
                    return self.check(member, value, path)
                except _MisfitError as fault:
                    self._faults[tried] = fault
                    del self.sent_back[found:]
            faults.append(self._faults[tried])
        raise max(faults, key=lambda each: each.depth)
