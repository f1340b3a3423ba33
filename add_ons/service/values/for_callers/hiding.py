"""A result as a caller without the class may see it, without what pydantic would hide.

Hidden are the text of a ``SecretStr``, and each field with ``exclude`` or ``exclude_if``. A
serializer in a pydantic class may mask a value too, so such a field shows what the serializer
returns.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from typing import Any, Final, Literal, get_args

from msgspec import UNSET

from trex_paxos.service.values.containers import DictKind, ItemsKind, TupleKind, TypedDictKind
from trex_paxos.service.values.for_callers.results import json_of_result
from trex_paxos.service.values.kinds import TextKind, ValueKind, Walk
from trex_paxos.service.values.models import ValidatedKind
from trex_paxos.service.values.objects import ObjectKind
from trex_paxos.service.values.packing import CONTENT, encode_unsorted, field_of
from trex_paxos.service.values.unions import ClassUnionKind

MASK: Final = "**********"
"""What pydantic shows of a secret that is not empty."""

FieldRule = Literal["excluded", "excluded_if", "serialized"]

_SERIALIZERS: Final = ("PlainSerializer", "WrapSerializer")
_ALONE: Final = Walk(is_state=False)


def is_secret(kind: ValueKind) -> bool:
    """True if the values of ``kind`` are secrets, which are masked."""
    return isinstance(kind, TextKind) and hasattr(kind.classes[0], "get_secret_value")


def is_serialized(kind: ValueKind) -> bool:
    """True if a pydantic serializer writes the whole value of this ``kind``."""
    if not isinstance(kind, ValidatedKind):
        return False
    has_own = bool(kind.cls.__pydantic_decorators__.model_serializers)
    return has_own or field_rules(kind).get(CONTENT) == "serialized"


def field_rules(kind: ValueKind) -> dict[str, FieldRule]:
    """How each excluded or serialized field of a class is shown to callers, by the field's key."""
    if isinstance(kind, ValidatedKind):
        rules = {it.key: _rule_in_model(kind.cls, it.name) for it in kind.fields}
        return {key: rule for key, rule in rules.items() if rule}
    marks: dict[str, list[object]] = {}
    if isinstance(kind, TypedDictKind):
        marks = {key: list(_own_marks(hint)) for key, hint in kind.annotations.items()}
    elif isinstance(kind, ObjectKind) and not kind.is_array:
        marks = {it.key: list(_own_marks(it.annotation)) for it in kind.fields}
        for field in dataclasses.fields(kind.cls) if dataclasses.is_dataclass(kind.cls) else ():
            marks[field.name].append(field.default)
    return {key: "excluded" for key, found in marks.items() if any(map(_excludes, found))}


class ResultMask:
    """Hides secrets and excluded fields in values of ``kind``.

    A mask is falsy if there is nothing to hide.
    """

    def __init__(self, kind: ValueKind) -> None:
        self._kind = kind
        kinds = kind.within()
        self._rules = {each: field_rules(each) for each in kinds}
        self._serialized = set(filter(is_serialized, kinds))
        own = {each for each in kinds if is_secret(each) or self._rules[each]} | self._serialized
        self._hiding = {each for each in kinds if own and not own.isdisjoint(each.within())}

    def __bool__(self) -> bool:
        return bool(self._hiding)

    def encode(self, value: object) -> bytes:
        """Mask a decoded result, and encode it for ``json_of_result``.

        Raises what a serializer raises.
        """
        return encode_unsorted(self._shown(self._kind, value))

    def _shown(self, kind: ValueKind, value: Any) -> object:  # noqa: ANN401
        if kind not in self._hiding:
            return kind.pack([value], _ALONE)[0]
        if kind in self._serialized:
            return _by_pydantic(value)
        match kind:
            case TextKind():
                return str(value)
            case ItemsKind():
                items = [self._shown(kind.item, each) for each in value]
                return sorted(items, key=encode_unsorted) if kind.is_set else items
            case TupleKind():
                return list(map(self._shown, kind.parts, value, strict=False))
            case DictKind():
                keys = [self._key(kind.key, each) for each in value]
                values = [self._shown(kind.value, each) for each in value.values()]
                return dict(zip(keys, values, strict=True))
            case TypedDictKind():
                parts = dict(zip(kind.keys, kind.parts, strict=True))
                kept = [key for key in value if key not in self._rules[kind]]
                return {key: self._shown(parts[key], value[key]) for key in kept}
            case ObjectKind():
                return self._object(kind, value)
            case _:
                return self._member(kind, value)

    def _key(self, kind: ValueKind, key: object) -> object:
        shown = self._shown(kind, key)
        return json_of_result(encode_unsorted(shown)) if isinstance(shown, dict | list) else shown

    def _member(self, union: ValueKind, value: object) -> object:
        member = next(each for each in union.parts if type(value) in each.classes)
        shown = self._shown(member, value)
        if isinstance(union, ClassUnionKind) and isinstance(member, ObjectKind):
            return {union.keys[member]: shown} if member in union.keys else shown
        return shown

    def _object(self, kind: ObjectKind, value: object) -> object:
        fields: dict[str, object] = {}
        if kind.tag is not None:
            fields[kind.wire.__struct_config__.tag_field] = kind.tag
        for field, part in zip(kind.fields, kind.parts, strict=True):
            rule, inner = self._rules[kind].get(field.key), field_of(value, field.name)
            if rule == "excluded" or inner is UNSET:
                continue
            if rule == "excluded_if" and kind.cls.__pydantic_fields__[field.name].exclude_if(inner):
                continue
            if rule == "serialized":
                fields |= _by_pydantic(value, include={field.name})
            else:
                fields[field.key] = self._shown(part, inner)
        return list(fields.values()) if kind.is_array else fields


def _by_pydantic(value: Any, **options: object) -> Any:  # noqa: ANN401
    serializer = value.__pydantic_serializer__
    return serializer.to_python(value, mode="json", by_alias=False, warnings=False, **options)


def _rule_in_model(cls: type[Any], name: str) -> FieldRule | None:
    info = cls.__pydantic_fields__[name]
    if info.exclude:
        return "excluded"
    named = (each.info.fields for each in cls.__pydantic_decorators__.field_serializers.values())
    if any(name in each or "*" in each for each in named):
        return "serialized"
    if any(map(_has_serializer, (info.annotation, *info.metadata))):
        return "serialized"
    return "excluded_if" if getattr(info, "exclude_if", None) else None


def _has_serializer(annotation: object) -> bool:
    """True if ``annotation`` has a serializer. The fields of other classes are not searched."""
    found: list[Any] = [annotation]
    for each in found:  # the list grows meanwhile
        is_alias = type(each).__name__ == "TypeAliasType"
        inner = [each.__value__] if is_alias else get_args(each)
        found += [it for it in inner if not any(it is seen for seen in found)]
    return any(type(each).__name__ in _SERIALIZERS for each in found)


def _own_marks(annotation: Any) -> Iterator[object]:  # noqa: ANN401
    """The ``Annotated`` metadata of a field itself, also within ``NotRequired``."""
    for each in (annotation, *get_args(annotation)):
        yield from getattr(each, "__metadata__", ())


def _excludes(mark: object) -> bool:
    return type(mark).__name__ == "FieldInfo" and bool(getattr(mark, "exclude", False))
