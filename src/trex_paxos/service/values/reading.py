"""Reading an annotation: the :class:`ValueKind` for it, or all the reasons why there is none.

pydantic and attrs are never imported. Their classes are known by their attributes.
"""

from __future__ import annotations

import collections
import dataclasses
import datetime as dt
import enum
import inspect
import pathlib
import re
import types
import typing
from collections import abc
from collections.abc import Callable, Iterable, Mapping
from decimal import Decimal
from typing import Annotated, Any, Final, Literal, TypeVar, Union, get_args, get_origin
from uuid import UUID

import msgspec

from trex_paxos.service.values import objects
from trex_paxos.service.values.constraints import (
    ConstrainedKind,
    bare_of,
    constrained,
    constraints_of,
)
from trex_paxos.service.values.containers import (
    DequeKind,
    DictKind,
    ItemsKind,
    TupleKind,
    TypedDictKind,
)
from trex_paxos.service.values.defaults import attrs_default, constant_default, field_default
from trex_paxos.service.values.kinds import ScalarKind, TextKind, ValueKind
from trex_paxos.service.values.locks import local_kind
from trex_paxos.service.values.models import ModelKind, pydantic_kind
from trex_paxos.service.values.objects import FieldSpec, ObjectKind
from trex_paxos.service.values.unions import ClassUnionKind, UnionKind

_SCALARS: Final = (
    *(type(None), bool, int, float, str, bytes, bytearray, memoryview, Decimal, UUID),
    *(dt.datetime, dt.date, dt.time, dt.timedelta),
)
_ITEMS: Final[dict[object, type]] = {
    **{cls: cls for cls in (list, set, frozenset)},
    **dict.fromkeys((abc.Collection, abc.Sequence, abc.MutableSequence), list),
    **dict.fromkeys((abc.Set, abc.MutableSet), set),
}
_DICTS: Final = (dict, abc.Mapping, abc.MutableMapping)
_MORE_THAN_DICTS: Final = (collections.defaultdict, collections.OrderedDict, collections.Counter)
_VALIDATED_AS: Final = {
    "EmailStr": str,
    **dict.fromkeys(("PastDate", "FutureDate"), dt.date),
    **{f"{each}Datetime": dt.datetime for each in ("Aware", "Naive", "Past", "Future")},
}
"""pydantic's classes that only stand for a check, and the classes of their values."""


class AnnotationReader:
    """Reads one annotation into :attr:`kind`. Raises ``TypeError`` with all its faults. The kinds
    have the names of :func:`stable_name_of`, unless they are named ``as_written``. Only the kind of
    an argument gets the constraints of pydantic and annotated_types."""

    def __init__(
        self, annotation: object, *, as_written: bool = False, is_argument: bool = False
    ) -> None:
        self._name_of = name_of if as_written else stable_name_of
        self.is_native = True
        """Whether msgspec knows all its types, so that TRex took it before feature level 6."""
        self._objects: dict[object, ValueKind] = {}
        self._faults: list[str] = []
        self._place, self._has_enum_values = "", False
        self._is_checked = is_argument
        """Whether constraints count here. Within a class of pydantic, that class checks them."""
        self.kind: Final = self._read(annotation)
        if self._faults:
            raise TypeError("; ".join(dict.fromkeys(self._faults)))
        for each in self._objects.values():
            if isinstance(each, ObjectKind):
                each.adopt_defaults()

    def _refuse(self, fault: str) -> ValueKind:
        self._faults.append(f"in {self._place}, {fault}" if self._place else fault)
        return ScalarKind(None, (), "")

    def _read(self, annotation: Any) -> ValueKind:  # noqa: ANN401
        origin, args = get_origin(annotation) or annotation, get_args(annotation)
        name = self._name_of(annotation)
        if origin is Annotated:
            return self._annotated(self._read(args[0]), args[1:])
        if args and origin in (Final, typing.Required, typing.NotRequired):
            return self._read(args[0])
        if isinstance(annotation, TypeVar):
            return self._read(annotation.__bound__ or Any)
        if isinstance(annotation, typing.NewType):
            return self._read(annotation.__supertype__)
        if type(origin).__name__ == "TypeAliasType":
            return self._read(_filled(origin.__value__, dict(zip(origin.__type_params__, args))))  # noqa: B905
        if origin in (Union, types.UnionType):
            return self._union([each for each in args if each is not msgspec.UnsetType], args, name)
        if origin is Literal:
            return self._literal(args, name)
        if annotation is None:
            return self._read(type(None))
        if local := local_kind(origin):
            self.is_native = False
            return local
        if not isinstance(origin, type) or origin in (Any, object):
            return self._refuse(f"{name} may be anything. Give the exact type")
        return (
            self._single(origin, name)
            or self._container(annotation, origin, args, name)
            or self._object(annotation, origin, args)
            or self._refuse(
                f"{name} cannot be encoded. Use a container, a dataclass, an attrs class, a "
                "msgspec struct or a pydantic model"
            )
        )

    def _annotated(self, kind: ValueKind, metadata: Iterable[object]) -> ValueKind:
        kind.wire = _limited(bare_of(kind), metadata).wire
        try:
            return constrained(kind, metadata) if self._is_checked else kind
        except TypeError as error:
            return self._refuse(str(error))

    def _single(self, cls: type, name: str) -> ValueKind | None:
        if issubclass(cls, enum.Enum) and self._has_enum_values:
            return self._literal(tuple(each.value for each in cls), name)
        if cls in _SCALARS or issubclass(cls, enum.Enum):
            return ScalarKind(cls, [cls], name)
        package, found = cls.__module__.partition(".")[0], None
        if package == "pydantic" and (plain := _VALIDATED_AS.get(cls.__name__)):
            found = self._annotated(self._read(plain), [cls])
        elif package == "pydantic" and cls.__name__ == "SecretStr":
            found = TextKind(cls, lambda secret: secret.get_secret_value())
        elif issubclass(cls, pathlib.PurePath):
            found = TextKind(type(cls()))
        elif package == "ipaddress" or (package == "pydantic" and hasattr(cls, "unicode_string")):
            found = TextKind(cls)
        self.is_native &= found is None
        return found

    def _container(
        self, annotation: object, cls: type, args: tuple[Any, ...], name: str
    ) -> ValueKind | None:
        if cls not in (*_ITEMS, *_DICTS, *_MORE_THAN_DICTS, tuple, collections.deque):
            return None
        if not args and not (cls is tuple and hasattr(annotation, "__args__")):
            return self._refuse(f"{name} may hold anything. Give the exact types, as in list[str]")
        self.is_native &= cls not in (*_MORE_THAN_DICTS, collections.deque)
        parts = [self._read(each) for each in args if each is not ...]
        if cls is tuple:
            return ItemsKind(tuple, parts[0], name) if ... in args else TupleKind(parts, name)
        if cls is collections.Counter:
            parts.append(self._read(int))
        if len(parts) != (2 if cls in (*_DICTS, *_MORE_THAN_DICTS) else 1):
            return self._refuse(f"{name} has a wrong number of types")
        if len(parts) == 2:
            return DictKind(dict if cls in _DICTS else cls, parts[0], parts[1], name)
        return (
            ItemsKind(_ITEMS[cls], parts[0], name) if cls in _ITEMS else DequeKind(parts[0], name)
        )

    def _literal(self, values: tuple[Any, ...], name: str) -> ValueKind:
        enums = {type(each): None for each in values if isinstance(each, enum.Enum)}
        plain = tuple(each for each in values if not isinstance(each, enum.Enum))
        members = [ScalarKind(Literal[plain], map(type, plain), name)] if plain else []
        self.is_native &= not enums
        return _merged([*members, *map(self._read, enums)], name)

    def _union(self, members: list[Any], args: tuple[Any, ...], name: str) -> ValueKind:
        kinds = [self._read(each) for each in members]
        union = self._bare_union(list(map(bare_of, kinds)), name, is_unset=len(members) < len(args))
        if not any(isinstance(each, ConstrainedKind) for each in kinds):
            return union
        return ConstrainedKind(union, [it for each in kinds for it in constraints_of(each)])

    def _bare_union(self, kinds: list[ValueKind], name: str, *, is_unset: bool) -> ValueKind:
        kinds = [it for each in kinds for it in (each.parts if _is_union(each) else [each])]
        untagged = [
            each
            for each in kinds
            if isinstance(each, ObjectKind) and not each.is_array and each.tag is None
        ]
        if len(untagged) > 1:
            self.is_native = False
            kinds = [ClassUnionKind(untagged), *(each for each in kinds if each not in untagged)]
        scalars: list[ValueKind] = [each for each in kinds if isinstance(each, ScalarKind)]
        if is_unset:  # msgspec leaves out a field that is UNSET
            scalars.append(ScalarKind(msgspec.UnsetType, [msgspec.UnsetType], name))
        others = [each for each in kinds if not isinstance(each, ScalarKind)]
        kinds = others + ([_merged(scalars, name)] if scalars else [])
        for group in ("classes", "wire_classes"):
            classes = [cls for each in kinds for cls in getattr(each, group) or each.classes]
            if len(set(classes)) < len(classes):
                return self._refuse(f"the members of {name} cannot be told apart once encoded")
        return kinds[0] if len(kinds) == 1 else UnionKind(kinds, _any_wire(kinds), name)

    def _object(
        self, annotation: object, cls: type[Any], args: tuple[Any, ...]
    ) -> ValueKind | None:
        is_checked = self._is_checked and not hasattr(cls, "__pydantic_validator__")
        if (annotation, is_checked) in self._objects:
            return self._objects[annotation, is_checked]
        if (found := _described(cls, args)) is None:
            return None
        kind, fields = found
        self._objects[annotation, is_checked] = kind
        is_hidden = hasattr(cls, "__attrs_attrs__") and any(name[0] == "_" for name in fields)
        self.is_native &= not is_hidden and not isinstance(kind, ModelKind)
        outer, parts = (self._place, self._has_enum_values, self._is_checked), []
        self._is_checked = is_checked
        config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
        for name, hint in fields.items():
            self._place = f"{cls.__name__}.{name}"
            self._has_enum_values = bool(config.get("use_enum_values"))
            parts.append(self._read(hint))
        self._place, self._has_enum_values, self._is_checked = outer
        kind.complete(parts)
        return kind


def _is_union(kind: ValueKind) -> bool:
    return isinstance(kind, UnionKind | ClassUnionKind)


def _any_wire(kinds: list[ValueKind]) -> object:
    union: Any = Union
    arrays = [each for each in kinds if isinstance(each, ObjectKind) and each.is_array]
    wires = [each.wire for each in kinds if each not in arrays]
    has_maps = any(isinstance(each, type(msgspec.Struct)) for each in wires)
    return union[(*wires, *(each.row if has_maps else each.wire for each in arrays))]


def _merged(scalars: list[ValueKind], name: str) -> ValueKind:
    return ScalarKind(_any_wire(scalars), (cls for each in scalars for cls in each.classes), name)


def _limited(kind: ValueKind, metadata: Iterable[object]) -> ValueKind:
    limits = [each for each in metadata if isinstance(each, msgspec.Meta)]
    if limits and not isinstance(
        kind, ObjectKind | TypedDictKind
    ):  # those are shared, and take no limits
        kind.wire = Annotated[(kind.wire, *limits)]
    return kind


def _described(
    cls: type[Any], args: tuple[Any, ...]
) -> tuple[ObjectKind | TypedDictKind, dict[str, Any]] | None:
    """The incomplete kind of a class with fields, and their annotations. None for another class."""
    kind: ObjectKind
    if hasattr(cls, "__pydantic_validator__"):
        kind = pydantic_kind(cls)
    elif issubclass(cls, msgspec.Struct):
        config, hints = cls.__struct_config__, _hints(cls, args)
        fields = [
            FieldSpec(
                it.name,
                hints[it.name],
                it.encode_name,
                it.name,
                field_default(it, msgspec.NODEFAULT),
            )
            for it in msgspec.structs.fields(cls)
        ]
        names = ("tag", "tag_field", "array_like", "forbid_unknown_fields")
        options = {name: getattr(config, name) for name in names}
        kind = objects.StructKind(cls, fields, is_frozen=config.frozen, **options)
    elif dataclasses.is_dataclass(cls):
        hints = _hints(cls, args)
        fields = [
            _field(
                it.name, hints, it.name if it.init else None, field_default(it, dataclasses.MISSING)
            )
            for it in dataclasses.fields(cls)
        ]
        kind = ObjectKind(cls, fields, is_frozen=cls.__dataclass_params__.frozen)  # type: ignore[attr-defined]
    elif hasattr(cls, "__attrs_attrs__"):
        hints = _hints(cls, args)
        fields = [
            _field(it.name, hints, it.alias if it.init else None, attrs_default(it.default))
            for it in cls.__attrs_attrs__
        ]
        kind = ObjectKind(cls, fields, is_frozen=cls.__setattr__.__name__ == "_frozen_setattrs")
    elif issubclass(cls, tuple) and hasattr(cls, "_fields"):
        hints, defaults = _hints(cls, args), cls._field_defaults  # type: ignore[attr-defined]
        fields = [
            _field(
                name, hints, name, constant_default(defaults[name]) if name in defaults else None
            )
            for name in cls._fields
        ]
        options = {"array_like": True, "forbid_unknown_fields": True}
        kind = objects.NamedTupleKind(cls, fields, is_frozen=True, **options)
    elif issubclass(cls, dict) and hasattr(cls, "__required_keys__"):
        hints = _hints(cls, args)  # __required_keys__ overlooks marks in annotations that are text
        marked = {mark: {key for key in hints if get_origin(hints[key]) is mark} for mark in _MARKS}
        required = (cls.__required_keys__ | marked[typing.Required]) - marked[typing.NotRequired]
        return TypedDictKind(cls, hints, required), hints
    else:
        return None
    return kind, {field.name: field.annotation for field in kind.fields}


_MARKS: Final = (typing.Required, typing.NotRequired)


def _field(
    name: str,
    hints: Mapping[str, Any],
    argument: str | None,
    default: Callable[[Any], object] | None,
) -> FieldSpec:
    return FieldSpec(name, hints.get(name, Any), name, argument, default)


def _hints(cls: type, args: tuple[Any, ...]) -> dict[str, Any]:
    """The annotations of a class, with its type variables and those of its bases filled in."""
    hints = typing.get_type_hints(cls, include_extras=True)
    given = dict(zip(getattr(cls, "__parameters__", ()), args))  # noqa: B905 - there may be none
    names = inspect.get_annotations(cls)  # its own. Since Python 3.14, vars() lacks them
    for name in names:
        hints[name] = _filled(hints[name], given)
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = get_origin(base) or base
        if isinstance(origin, type) and issubclass(origin, typing.Generic):
            inherited = _hints(origin, tuple(_filled(each, given) for each in get_args(base)))
            own = () if issubclass(cls, dict) else names
            hints |= {name: hint for name, hint in inherited.items() if name not in own}
    return hints


def _filled(annotation: Any, given: Mapping[Any, Any]) -> Any:  # noqa: ANN401
    if isinstance(annotation, TypeVar):
        return given.get(annotation, annotation)
    if (
        given
        and get_origin(annotation)
        and (variables := getattr(annotation, "__parameters__", ()))
    ):
        return annotation[tuple(given.get(each, each) for each in variables)]
    return annotation


def name_of(annotation: object) -> str:
    """An annotation as its author wrote it."""
    if annotation is type(None):
        return "None"
    if isinstance(annotation, type):
        return annotation.__name__
    text = re.sub(r" at 0x[0-9a-fA-F]+(?=>)", "", repr(annotation))  # a validator's address
    return re.sub(r"(?:[\w<>]+\.)+(?=[A-Za-z_])", "", text)


def stable_name_of(annotation: object) -> str:
    """As :func:`name_of`, but equal for all versions of Python and pydantic. Snapshots hold these
    names, and replicas compare their snapshots."""
    origin, args = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        return stable_name_of(args[0])
    if origin in (Union, types.UnionType):  # Python 3.14 writes Optional[int] as int | None
        return " | ".join(map(stable_name_of, args))
    if args and origin is not Literal:
        generic = name_of(annotation).partition("[")[0]
        return f"{generic}[{', '.join(map(stable_name_of, args))}]"
    if local := local_kind(annotation):  # threading.Lock is a function before Python 3.13
        return local.name
    return "..." if annotation is ... else name_of(annotation)
