"""The steps that pydantic will take to validate a caller's JSON, and the text of pydantic's errors.

pydantic validates in native code, which nothing can interrupt, and which holds up all threads.
pydantic tries each member of a union at each level of a tree, even if the tree is valid. So this
module first walks pydantic's schema, and spends the steps in advance.
"""

from __future__ import annotations

import sys
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from typing import Any, Final, TypeAlias

import msgspec

from trex_paxos.service.values.hashes import EQUAL_HASHES_MAX, check_hashes
from trex_paxos.service.values.steps import SPLIT, loose_json, spend, steps_for

VALUE_STEPS: Final = 7
"""The steps for each try of one value."""
_COPIED_PER_STEP: Final = 4
"""How many single values are copied in one step.

An array or object costs a whole step. pydantic copies a value for each error, and for each
validator written in Python.
"""
_DISCRIMINATE: Final = (
    "pydantic tries each member of each union in it. Give the unions a discriminator, as in "
    'Field(discriminator="kind"), or send less at once'
)
_ANYTHING: Final = {"type": "any"}
_ABSENT: Final = object()

_Schema: TypeAlias = Mapping[str, Any]


def spend_for_validation(cls: type[Any], loose: object) -> None:
    """Spend the steps for making a ``cls`` of the decoded JSON ``loose``. Raises ``ValueError`` if
    too many keys would have the same hash."""
    _Rehearsal().visit(cls.__pydantic_core_schema__, loose, 0)


def fault_in(error: BaseException) -> tuple[tuple[object, ...], str]:
    """The place and the text of an error.

    A pydantic error may list thousands of faults with their values, so only the most deeply nested
    fault is returned.
    """
    if type(error).__module__.partition(".")[0] != "pydantic_core" or not hasattr(error, "errors"):
        return (), str(error)
    faults = error.errors(include_url=False, include_context=False, include_input=False)
    deepest = max(faults, key=lambda each: len(each["loc"]))
    more = f" (and {len(faults) - 1:,} more)" if len(faults) > 1 else ""
    return deepest["loc"], f"validation error: {deepest['msg']}{more}"


class _Rehearsal:
    """One walk through a value along pydantic's core schema.

    ``unions`` is the number of unions around a value, each of which makes the value's errors
    longer.
    """

    def __init__(self) -> None:
        self._definitions: dict[str, _Schema] = {}
        self._sizes: dict[int, tuple[int, object]] = {}
        """The size of each value, by id.

        The entry also holds the value, which keeps the id in use.
        """

    def visit(self, schema: _Schema, value: Any, unions: int) -> None:  # noqa: ANN401
        """Charge the call's budget for validating ``value`` by ``schema``, with all nested values.

        ``unions`` is the number of unions that enclose the value.
        """
        schema = self._unwrapped(schema, value)
        sort = schema["type"]
        if sort == "union":
            for choice in schema["choices"]:
                # A choice may have a label.
                member = choice[0] if isinstance(choice, tuple) else choice
                self.visit(member, value, unions + 1)
            return
        steps = VALUE_STEPS + 2 * max(0, unions - 1)
        spend(steps, _DISCRIMINATE if unions else SPLIT)
        is_leaf = True
        for inner, item in self._parts(schema, value):
            is_leaf = False
            self.visit(inner, item, unions)
        if is_leaf:  # validation may fail here, and the error then gets a copy
            self._copy(value)
            spend(steps_for(value) - 1)
        elif sort in ("set", "frozenset") or "keys_schema" in schema:
            key_schema = schema.get("keys_schema") or schema.get("items_schema")
            self._check_keys(key_schema, value)

    def _unwrapped(self, schema: _Schema, value: object) -> _Schema:
        """Unwrap ``schema`` down to the schema that examines ``value`` itself."""
        while True:
            sort = schema["type"]
            inner = schema.get("schema") or schema.get("json_schema") or schema.get("lax_schema")
            if sort.startswith("function"):
                self._copy(value)
            elif sort == "definitions":
                self._definitions |= {each["ref"]: each for each in schema["definitions"]}
            elif sort == "definition-ref":
                inner = self._definitions[schema["schema_ref"]]
            if inner is None or sort == "json" or (sort == "nullable" and value is None):
                return schema
            schema = inner

    def _parts(self, schema: _Schema, value: Any) -> Iterable[tuple[_Schema, object]]:  # noqa: ANN401
        """The values that ``schema`` passes on, each with its schema."""
        fields: Any = schema.get("fields", schema.get("arguments_schema"))
        match schema["type"], value:
            case "chain", _:
                return [(step, value) for step in schema["steps"]]
            case "json", str():
                with suppress(ValueError):
                    return [(schema.get("schema") or _ANYTHING, loose_json(value))]
            case "tagged-union", _:
                return [(each, value) for each in self._chosen(schema, value)]
            case "tuple", list() if row := schema["items_schema"]:
                last = len(row) - 1  # in tuple[int, ...], the last stands for all further items
                return [(row[min(at, last)], each) for at, each in enumerate(value)]
            case _, list() if "items_schema" in schema and schema["type"] != "tuple":
                return [(schema["items_schema"], each) for each in value]
            case _, dict() if "values_schema" in schema:
                return [(schema["values_schema"], each) for each in value.values()]
            case "call", _:  # this and the next are a named tuple
                return [(schema["arguments_schema"], value)]
            case "arguments" | "named-tuple", list():
                return [(field["schema"], each) for field, each in zip(fields, value, strict=False)]
            case _, dict() if fields is not None:
                return self._fields(fields, value, schema.get("extras_schema"))
        return ()

    def _fields(
        self, fields: _Schema | list[_Schema], value: dict[str, object], extras: _Schema | None
    ) -> Iterator[tuple[_Schema, object]]:
        """The values that an object has for its fields, and for its extra fields.

        Each value is yielded after its schema. ``extras`` is the schema of extra fields, which are
        left out if it is None.
        """
        if isinstance(fields, list):  # as a dataclass has them
            fields = {each["name"]: each for each in fields}
        spend(len(fields) // 4)
        if others := [each for key, each in value.items() if key not in fields]:
            spend(len(others))  # each may be an error
            yield from ((extras, each) for each in others if extras)
        for name, field in fields.items():
            found = value.get(name, _ABSENT)
            if alias := field.get("validation_alias") or field.get("alias"):
                found = _first_at([*_paths(alias), [name]], value)
            if found is not _ABSENT:
                yield field["schema"], found
            elif field["schema"]["type"] != "default":  # the error for a missing field
                spend(2)
                self._copy(value)

    def _chosen(self, schema: _Schema, value: object) -> list[_Schema]:
        """The member of a union that the discriminator chooses, if any."""
        discriminator = schema["discriminator"]
        if callable(discriminator):
            self._copy(value)
            tag = discriminator(value)
        else:
            tag = _first_at(_paths(discriminator), value)
        choices = schema["choices"].items()
        return [each for key, each in choices if tag in (key, getattr(key, "value", key))]

    def _check_keys(self, schema: _Schema | None, keys: Any) -> None:  # noqa: ANN401
        """Raise ``ValueError`` if too many ``keys`` have the same hash once pydantic has read them.

        The keys are converted one by one by ``schema``, because pydantic reads numbers in many
        spellings.
        """
        if len(keys) <= EQUAL_HASHES_MAX or schema is None or schema["type"] == "str":
            return
        definitions = list(self._definitions.values())
        whole = {"type": "definitions", "schema": schema, "definitions": definitions}
        validator = sys.modules["pydantic_core"].SchemaValidator(whole)
        made = []
        for key in keys:
            with suppress(ValueError):
                made.append(validator.validate_json(msgspec.json.encode(key), strict=False))
        with suppress(TypeError):  # unhashable keys, which pydantic will report
            check_hashes(made)

    def _copy(self, value: object) -> None:
        """Spend the steps for one copy of ``value``."""
        spend(self._size(value) // _COPIED_PER_STEP)

    def _size(self, value: object) -> int:
        """The size of ``value`` with all nested values. Cached, because each level asks again."""
        if not isinstance(value, list | dict):
            return steps_for(value)
        if id(value) not in self._sizes:
            items = [*value, *value.values()] if isinstance(value, dict) else value
            size = _COPIED_PER_STEP + sum(map(self._size, items))
            self._sizes[id(value)] = size, value
        return self._sizes[id(value)][0]


def _paths(alias: Any) -> list[list[Any]]:  # noqa: ANN401
    """The paths of an ``alias``, which is a key, a path of keys and indexes, or several paths."""
    if isinstance(alias, str):
        return [[alias]]
    return alias if isinstance(alias[0], list) else [alias]


def _first_at(paths: list[list[Any]], value: Any) -> object:  # noqa: ANN401
    """The value at the first of the ``paths`` that exists in ``value``, or ``_ABSENT``."""
    for path in paths:
        with suppress(LookupError, TypeError):
            found = value
            for key in path:
                found = found[key]
            return found
    return _ABSENT
