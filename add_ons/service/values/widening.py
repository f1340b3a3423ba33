"""The wire form of a state, in which an ``int`` may stand for a ``float``.

msgspec would convert such an int to a float, which is right for arguments. So a state is decoded by
a copy of the wire form's annotation that has ``int | float`` for each ``float``.
"""

from __future__ import annotations

import enum
from collections import namedtuple
from types import GenericAlias, UnionType
from typing import Annotated, Any, Literal, TypedDict, Union, get_args, get_origin, is_typeddict

import msgspec
from msgspec import UNSET

from trex_paxos.service.values.kinds import ScalarKind, ValueKind


def state_wire(kind: ValueKind) -> Any:  # noqa: ANN401 - an annotation
    """The annotation by which a state of this kind is decoded.

    As a side effect, the nested kinds learn their new wire classes.
    """
    kinds = kind.within()
    if not any(isinstance(each, ScalarKind) and each.keeps_ints for each in kinds):
        return kind.wire
    copies: dict[type, type] = {}  # the widened copy of each class in the wire form
    wire = _widened(kind.wire, copies)
    for each in kinds:  # a union finds its member by the class of the decoded value
        each.wire_classes += tuple(copies[cls] for cls in each.wire_classes if cls in copies)
    return wire


def _widened(wire: Any, copies: dict[type, type]) -> Any:  # noqa: ANN401
    """A copy of an annotation, with ``int | float`` for each ``float``."""
    union: Any = Union
    origin, args = get_origin(wire), get_args(wire)
    if _bare(wire) is float:
        return union[int, wire]
    if origin is Annotated:
        inner, *limits = args
        return Annotated[(_widened(inner, copies), *limits)]
    if origin in (Union, UnionType):
        has_ints = any(map(_is_int, args))
        members = []
        for member in args:
            # The union already has a member for integers.
            stays = has_ints and _bare(member) is float
            members.append(member if stays else _widened(member, copies))
        return union[tuple(members)]
    if origin in (list, tuple, dict):
        return GenericAlias(origin, tuple(_widened(each, copies) for each in args))
    if origin is None and isinstance(wire, type):
        return copies.get(wire) or _widened_class(wire, copies)
    return wire


def _widened_class(cls: type[Any], copies: dict[type, type]) -> type:
    """A widened copy of a class with fields.

    The copy is registered before the fields are read, because they may hold the class itself.
    """
    copy: Any
    if issubclass(cls, msgspec.Struct):
        fields = msgspec.structs.fields(cls)
        hints = {each.name: each.type for each in fields}
        places = [(each.name, bytes, each.default) for each in fields]
        keys = {each.name: each.encode_name for each in fields}
        copy = msgspec.defstruct(cls.__name__, places, bases=(cls,), rename=keys)
    elif is_typeddict(cls):
        hints = cls.__annotations__
        typed_dict: Any = TypedDict
        copy = typed_dict(cls.__name__, dict.fromkeys(hints, bytes), total=False)
    elif issubclass(cls, tuple) and hasattr(cls, "_fields"):
        hints = cls.__annotations__
        defaults = [UNSET] * len(cls._field_defaults)  # type: ignore[attr-defined]
        named_tuple: Any = namedtuple  # noqa: PYI024 - its fields are known only now
        copy = named_tuple("Row", cls._fields, defaults=defaults)
        copy.__annotations__ = {}
    else:
        return cls
    copies[cls] = copy
    widened = {name: _widened(hint, copies) for name, hint in hints.items()}
    copy.__annotations__.update(widened)
    return copies[cls]


def _bare(wire: object) -> Any:  # noqa: ANN401
    """An annotation without the limits in ``Annotated``."""
    return get_args(wire)[0] if get_origin(wire) is Annotated else wire


def _is_int(wire: object) -> bool:
    """True if the values of ``wire`` are written as integers.

    A union can have only one such member.
    """
    bare = _bare(wire)
    if get_origin(bare) is Literal:
        return int in map(type, get_args(bare))
    if isinstance(bare, enum.EnumType):
        members: Any = bare.__members__
        return not any(isinstance(each.value, str) for each in members.values())
    return bare is int
