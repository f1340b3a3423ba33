"""Reading an annotation: the matching :class:`ValueKind`, or all the reasons why there is none.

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
from collections.abc import Iterable, Mapping
from decimal import Decimal
from itertools import chain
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
from trex_paxos.service.values.defaults import (
    Default,
    attrs_default,
    constant_default,
    field_default,
)
from trex_paxos.service.values.kinds import ScalarKind, TextKind, ValueKind
from trex_paxos.service.values.locks import local_kind
from trex_paxos.service.values.models import ModelKind, config_of, pydantic_kind
from trex_paxos.service.values.objects import FieldSpec, ObjectKind
from trex_paxos.service.values.unions import ClassUnionKind, UnionKind

_SCALARS: Final = (
    *(type(None), bool, int, float, str, bytes, bytearray, memoryview, Decimal, UUID),
    *(dt.datetime, dt.date, dt.time, dt.timedelta),
)
_ITEMS: Final[dict[object, type]] = {
    list: list,
    set: set,
    frozenset: frozenset,
    abc.Collection: list,
    abc.Sequence: list,
    abc.MutableSequence: list,
    abc.Set: set,
    abc.MutableSet: set,
}
"""The class that the values must have, for each annotation of a collection."""
_DICTS: Final = (dict, abc.Mapping, abc.MutableMapping)
_MORE_THAN_DICTS: Final = (collections.defaultdict, collections.OrderedDict, collections.Counter)
_MAPPINGS: Final = (*_DICTS, *_MORE_THAN_DICTS)
_CONTAINERS: Final = (*_ITEMS, *_MAPPINGS, tuple, collections.deque)
_VALIDATED_AS: Final = {
    "EmailStr": str,
    "PastDate": dt.date,
    "FutureDate": dt.date,
    "AwareDatetime": dt.datetime,
    "NaiveDatetime": dt.datetime,
    "PastDatetime": dt.datetime,
    "FutureDatetime": dt.datetime,
}
"""pydantic's classes that only stand for a check, and the classes of their values."""


class AnnotationReader:
    """Reads one annotation into :attr:`kind`.

    Raises ``TypeError`` with all faults found. The kinds have the names of :func:`stable_name_of`,
    unless they are named ``as_written``. Only the kind of an argument gets the constraints of
    pydantic and annotated_types.
    """

    def __init__(
        self, annotation: object, *, as_written: bool = False, is_argument: bool = False
    ) -> None:
        self._name_of = name_of if as_written else stable_name_of
        self.is_native = True
        """True if msgspec knows all the types, which TRex then accepted below feature level 6."""
        self._objects: dict[object, ValueKind] = {}
        """The kinds of the classes met so far. A recursive class finds its own kind here."""
        self._faults: list[str] = []
        self._place = ""
        """The field that is being read, for messages."""
        self._has_enum_values = False
        """True if the current field is of a model with ``use_enum_values``, which stores enum
        values in place of members.
        """
        self._is_checked = is_argument
        """True if constraints apply here. Within a pydantic class, that class checks them."""
        self.kind: Final = self._read(annotation)
        if self._faults:
            raise TypeError("; ".join(dict.fromkeys(self._faults)))
        for each in self._objects.values():
            if isinstance(each, ObjectKind):
                each.adopt_defaults()

    def _refuse(self, fault: str) -> ValueKind:
        """Record a fault, and return a placeholder kind, so that reading goes on and finds all
        faults.
        """
        self._faults.append(f"in {self._place}, {fault}" if self._place else fault)
        return ScalarKind(None, (), "")

    def _read(self, annotation: Any) -> ValueKind:  # noqa: ANN401
        """The kind of any annotation.

        Wrappers such as ``Annotated`` and ``Final`` are removed first.
        """
        origin = get_origin(annotation) or annotation
        args = get_args(annotation)
        name = self._name_of(annotation)
        if origin is Annotated:
            return self._annotated(self._read(args[0]), args[1:])
        if args and origin in (Final, typing.Required, typing.NotRequired):
            return self._read(args[0])
        if isinstance(annotation, TypeVar):
            return self._read(annotation.__bound__ or Any)
        if isinstance(annotation, typing.NewType):
            return self._read(annotation.__supertype__)
        if type(origin).__name__ == "TypeAliasType":  # typing's, or that of typing_extensions
            given = dict(zip(origin.__type_params__, args, strict=False))
            return self._read(_filled(origin.__value__, given))
        if origin in (Union, types.UnionType):
            return self._union(args, name)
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
        """``kind`` with msgspec's limits, which decoding checks, and with other constraints."""
        kind.wire = _limited(bare_of(kind), metadata).wire
        try:
            return constrained(kind, metadata) if self._is_checked else kind
        except TypeError as error:
            return self._refuse(str(error))

    def _single(self, cls: type, name: str) -> ValueKind | None:
        """How to encode ``cls`` if it is a scalar, such as a number, an enum, a path or an address.

        None for any other class. ``name`` is the type's name in messages.
        """
        if issubclass(cls, enum.Enum) and self._has_enum_values:
            return self._literal(tuple(each.value for each in cls), name)
        if cls in _SCALARS or issubclass(cls, enum.Enum):
            return ScalarKind(cls, [cls], name)
        package = cls.__module__.partition(".")[0]
        found = None
        if package == "pydantic" and (plain := _VALIDATED_AS.get(cls.__name__)):
            found = self._annotated(self._read(plain), [cls])
        elif package == "pydantic" and cls.__name__ == "SecretStr":
            found = TextKind(cls, lambda secret: secret.get_secret_value())
        elif issubclass(cls, pathlib.PurePath):
            found = TextKind(type(cls()))  # a Path is really a PosixPath
        elif package == "ipaddress" or (package == "pydantic" and hasattr(cls, "unicode_string")):
            found = TextKind(cls)
        self.is_native &= found is None
        return found

    def _container(
        self, annotation: object, cls: type, args: tuple[Any, ...], name: str
    ) -> ValueKind | None:
        """The kind of a built-in container. None for another class."""
        if cls not in _CONTAINERS:
            return None
        may_be_empty_tuple = cls is tuple and hasattr(annotation, "__args__")  # tuple[()]
        if not args and not may_be_empty_tuple:
            return self._refuse(f"{name} may hold anything. Give the exact types, as in list[str]")
        self.is_native &= cls not in (*_MORE_THAN_DICTS, collections.deque)

        parts = [self._read(each) for each in args if each is not ...]
        if cls is tuple:
            return ItemsKind(tuple, parts[0], name) if ... in args else TupleKind(parts, name)
        if cls is collections.Counter:  # a Counter's annotation names only the keys
            parts.append(self._read(int))
        expected = 2 if cls in _MAPPINGS else 1
        if len(parts) != expected:
            return self._refuse(f"{name} has a wrong number of types")
        if cls in _MAPPINGS:
            key, value = parts
            return DictKind(dict if cls in _DICTS else cls, key, value, name)
        if cls in _ITEMS:
            return ItemsKind(_ITEMS[cls], parts[0], name)
        return DequeKind(parts[0], name)

    def _literal(self, values: tuple[Any, ...], name: str) -> ValueKind:
        """The kind of a ``Literal``. If an enum's member is listed, the whole enum is accepted."""
        enums = dict.fromkeys(type(value) for value in values if isinstance(value, enum.Enum))
        plain = tuple(value for value in values if not isinstance(value, enum.Enum))
        members: list[ValueKind] = []
        if plain:
            members.append(ScalarKind(Literal[plain], map(type, plain), name))
        self.is_native &= not enums
        members += map(self._read, enums)
        return _merged(members, name)

    def _union(self, args: tuple[Any, ...], name: str) -> ValueKind:
        """The kind of a union. The constraints of the members move to the union as a whole."""
        kinds = [self._read(member) for member in args if member is not msgspec.UnsetType]
        bare_kinds = list(map(bare_of, kinds))
        union = self._bare_union(bare_kinds, name, is_unset=len(kinds) < len(args))
        if not any(isinstance(kind, ConstrainedKind) for kind in kinds):
            return union
        constraints = chain.from_iterable(map(constraints_of, kinds))
        return ConstrainedKind(union, list(constraints))

    def _bare_union(self, kinds: list[ValueKind], name: str, *, is_unset: bool) -> ValueKind:
        """A union whose members can be told apart by their classes alone.

        For that, all classes without a tag become one member, and so do all single values.
        ``is_unset`` adds msgspec's ``UnsetType`` to the members. Records a fault if the members
        still cannot be told apart.
        """
        kinds = _flattened(kinds)
        untagged = [kind for kind in kinds if isinstance(kind, ObjectKind) and _is_untagged(kind)]
        if len(untagged) > 1:
            self.is_native = False
            rest = [kind for kind in kinds if kind not in untagged]
            kinds = [ClassUnionKind(untagged), *rest]

        scalars: list[ValueKind] = [kind for kind in kinds if isinstance(kind, ScalarKind)]
        if is_unset:  # msgspec leaves out a field that is UNSET
            scalars.append(ScalarKind(msgspec.UnsetType, [msgspec.UnsetType], name))
        members = [kind for kind in kinds if not isinstance(kind, ScalarKind)]
        if scalars:
            members.append(_merged(scalars, name))

        # Packing chooses a member by the class of a value, and unpacking by the class of the wire
        # form.
        classes = [member.classes for member in members]
        wire_classes = [member.wire_classes or member.classes for member in members]
        if _overlap(classes) or _overlap(wire_classes):
            return self._refuse(f"the members of {name} cannot be told apart once encoded")
        if len(members) == 1:
            return members[0]
        return UnionKind(members, _any_wire(members), name)

    def _object(
        self, annotation: object, cls: type[Any], args: tuple[Any, ...]
    ) -> ValueKind | None:
        """The kind of a class with fields. None for another class."""
        is_checked = self._is_checked and not hasattr(cls, "__pydantic_validator__")
        if (annotation, is_checked) in self._objects:
            return self._objects[annotation, is_checked]
        if (found := _described(cls, args)) is None:
            return None
        kind, fields = found
        self._objects[annotation, is_checked] = kind  # before the fields, which may recurse
        is_hidden = hasattr(cls, "__attrs_attrs__") and any(name[0] == "_" for name in fields)
        self.is_native &= not is_hidden and not isinstance(kind, ModelKind)

        outer = self._place, self._has_enum_values, self._is_checked
        self._is_checked = is_checked
        config = config_of(cls)
        parts = []
        for name, hint in fields.items():
            self._place = f"{cls.__name__}.{name}"
            self._has_enum_values = bool(config.get("use_enum_values"))
            parts.append(self._read(hint))
        self._place, self._has_enum_values, self._is_checked = outer
        kind.complete(parts)
        return kind


# --- unions


def _flattened(kinds: list[ValueKind]) -> list[ValueKind]:
    """``kinds``, with each union replaced by its members. An alias may hide a union."""
    members: list[ValueKind] = []
    for kind in kinds:
        if isinstance(kind, UnionKind | ClassUnionKind):
            members += kind.parts
        else:
            members.append(kind)
    return members


def _is_untagged(kind: ObjectKind) -> bool:
    """True if an object of ``kind`` is written as a map in which nothing names the class."""
    return not kind.is_array and kind.tag is None


def _overlap(groups: list[tuple[type, ...]]) -> bool:
    classes = list(chain.from_iterable(groups))
    return len(set(classes)) < len(classes)


def _any_wire(kinds: list[ValueKind]) -> object:
    """The annotation by which msgspec decodes a union of the types ``kinds``.

    If one struct is a map, the structs that are arrays are replaced by named tuples.
    """
    union: Any = Union
    arrays = [kind for kind in kinds if isinstance(kind, ObjectKind) and kind.is_array]
    wires = [kind.wire for kind in kinds if kind not in arrays]
    has_maps = any(isinstance(wire, type(msgspec.Struct)) for wire in wires)
    wires += [array.row if has_maps else array.wire for array in arrays]
    return union[tuple(wires)]


def _merged(scalars: list[ValueKind], name: str) -> ValueKind:
    """One kind for several kinds of single values, which msgspec tells apart itself."""
    classes = chain.from_iterable(scalar.classes for scalar in scalars)
    return ScalarKind(_any_wire(scalars), classes, name)


def _limited(kind: ValueKind, metadata: Iterable[object]) -> ValueKind:
    """Make decoding of ``kind`` check each ``msgspec.Meta`` in ``metadata``. Returns ``kind``."""
    limits = [each for each in metadata if isinstance(each, msgspec.Meta)]
    is_shared = isinstance(kind, ObjectKind | TypedDictKind)  # by all uses of the class
    if limits and not is_shared:
        kind.wire = Annotated[(kind.wire, *limits)]
    return kind


# --- classes with fields


def _described(
    cls: type[Any], args: tuple[Any, ...]
) -> tuple[ObjectKind | TypedDictKind, dict[str, Any]] | None:
    """The :class:`ValueKind` for a class with fields, and the fields' annotations.

    The caller must still ``complete`` it with the fields' types. None for another class.
    """
    if hasattr(cls, "__pydantic_validator__"):  # first: such a class may be a dataclass, too
        kind = pydantic_kind(cls)
    elif issubclass(cls, msgspec.Struct):
        kind = _struct_kind(cls, _hints(cls, args))
    elif dataclasses.is_dataclass(cls):
        kind = _dataclass_kind(cls, _hints(cls, args))
    elif hasattr(cls, "__attrs_attrs__"):
        kind = _attrs_kind(cls, _hints(cls, args))
    elif issubclass(cls, tuple) and hasattr(cls, "_fields"):
        kind = _named_tuple_kind(cls, _hints(cls, args))
    elif issubclass(cls, dict) and hasattr(cls, "__required_keys__"):
        hints = _hints(cls, args)
        return TypedDictKind(cls, hints, _required_keys(cls, hints)), hints
    else:
        return None
    return kind, {field.name: field.annotation for field in kind.fields}


def _struct_kind(cls: type[Any], hints: Mapping[str, Any]) -> ObjectKind:
    fields = [
        FieldSpec(
            name=field.name,
            annotation=hints[field.name],
            key=field.encode_name,
            argument=field.name,
            default=field_default(field, msgspec.NODEFAULT),
        )
        for field in msgspec.structs.fields(cls)
    ]
    config = cls.__struct_config__
    return objects.StructKind(
        cls,
        fields,
        is_frozen=config.frozen,
        # With these options, the shadow has the same bytes as the struct itself.
        tag=config.tag,
        tag_field=config.tag_field,
        array_like=config.array_like,
        forbid_unknown_fields=config.forbid_unknown_fields,
    )


def _dataclass_kind(cls: type[Any], hints: Mapping[str, Any]) -> ObjectKind:
    fields = []
    for field in dataclasses.fields(cls):
        argument = field.name if field.init else None
        default = field_default(field, dataclasses.MISSING)
        fields.append(_field(field.name, hints, argument, default))
    return ObjectKind(cls, fields, is_frozen=cls.__dataclass_params__.frozen)


def _attrs_kind(cls: type[Any], hints: Mapping[str, Any]) -> ObjectKind:
    fields = []
    for field in cls.__attrs_attrs__:
        argument = field.alias if field.init else None
        fields.append(_field(field.name, hints, argument, attrs_default(field.default)))
    is_frozen = cls.__setattr__.__name__ == "_frozen_setattrs"
    return ObjectKind(cls, fields, is_frozen=is_frozen)


def _named_tuple_kind(cls: type[Any], hints: Mapping[str, Any]) -> ObjectKind:
    defaults = cls._field_defaults
    fields = []
    for name in cls._fields:
        default = constant_default(defaults[name]) if name in defaults else None
        fields.append(_field(name, hints, name, default))
    return objects.NamedTupleKind(
        cls, fields, is_frozen=True, array_like=True, forbid_unknown_fields=True
    )


def _required_keys(cls: type[Any], hints: Mapping[str, Any]) -> frozenset[str]:
    """The required keys of a ``TypedDict``.

    ``__required_keys__`` alone overlooks ``Required`` and ``NotRequired`` in annotations that are
    strings.
    """
    required = {key for key, hint in hints.items() if get_origin(hint) is typing.Required}
    optional = {key for key, hint in hints.items() if get_origin(hint) is typing.NotRequired}
    return frozenset((cls.__required_keys__ | required) - optional)


def _field(
    name: str, hints: Mapping[str, Any], argument: str | None, default: Default
) -> FieldSpec:
    """A field whose key is the field's name.

    A missing annotation means ``Any``, which is refused. ``argument`` is the field's parameter in
    ``__init__``, or None if there is none.
    """
    return FieldSpec(name, hints.get(name, Any), name, argument, default)


def _hints(cls: type, args: tuple[Any, ...]) -> dict[str, Any]:
    """The annotations of a class, with the type variables of the class and the bases filled in."""
    hints = typing.get_type_hints(cls, include_extras=True)
    variables = getattr(cls, "__parameters__", ())
    given = dict(zip(variables, args, strict=False))  # there may be no args
    names = inspect.get_annotations(cls)  # not inherited; vars() lacks them
    for name in names:
        hints[name] = _filled(hints[name], given)

    # A TypedDict lists inherited keys as its own, so for a TypedDict the bases always decide.
    own = () if issubclass(cls, dict) else names
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = get_origin(base) or base
        if isinstance(origin, type) and issubclass(origin, typing.Generic):
            base_args = tuple(_filled(arg, given) for arg in get_args(base))
            inherited = _hints(origin, base_args)
            hints |= {name: hint for name, hint in inherited.items() if name not in own}
    return hints


def _filled(annotation: Any, given: Mapping[Any, Any]) -> Any:  # noqa: ANN401
    """An annotation with the ``given`` types in place of the type variables."""
    if isinstance(annotation, TypeVar):
        return given.get(annotation, annotation)
    if not given or not get_origin(annotation):
        return annotation
    variables = getattr(annotation, "__parameters__", ())
    filled = tuple(given.get(variable, variable) for variable in variables)
    return annotation[filled] if filled else annotation


# --- names


def name_of(annotation: object) -> str:
    """An annotation as text, as in the user's source."""
    if annotation is type(None):
        return "None"
    if isinstance(annotation, type):
        return annotation.__name__
    text = re.sub(r" at 0x[0-9a-fA-F]+(?=>)", "", repr(annotation))  # a validator's address
    return re.sub(r"(?:[\w<>]+\.)+(?=[A-Za-z_])", "", text)  # the modules before each name


def stable_name_of(annotation: object) -> str:
    """As :func:`name_of`, but equal for all versions of Python and pydantic. Snapshots hold these
    names, and replicas compare their snapshots."""
    origin, args = get_origin(annotation), get_args(annotation)
    if origin is Annotated:
        return stable_name_of(args[0])
    if origin in (Union, types.UnionType):  # Optional[int] is int | None
        return " | ".join(map(stable_name_of, args))
    if args and origin is not Literal:
        generic = name_of(annotation).partition("[")[0]
        return f"{generic}[{', '.join(map(stable_name_of, args))}]"
    if local := local_kind(annotation):  # as on earlier Pythons, whose Lock was a function
        return local.name
    return "..." if annotation is ... else name_of(annotation)
