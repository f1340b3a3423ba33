"""Describing one object as a row of the table: a shape, and the objects that are the parts."""

from __future__ import annotations

import datetime as dt
import enum
import logging
import types
import weakref
from collections.abc import Callable, Collection
from decimal import Decimal
from functools import partial
from itertools import chain
from typing import Any, Final, NamedTuple, TypeAlias
from uuid import UUID

from msgspec.structs import astuple, replace

from trex_paxos.core.levels import OBJECTS_LEVEL
from trex_paxos.service.definition.class_info import OPTIONS, ClassInfo, class_info_of, items_of
from trex_paxos.service.definition.object_rules import Rules
from trex_paxos.service.snapshots.objects import standard
from trex_paxos.service.snapshots.objects.table import Place, Shape

Described: TypeAlias = tuple[Shape, list[Any]]
_Layout: TypeAlias = tuple[Shape, dict[str, Any] | None]
"""For objects with a certain list of attributes: their shape, and the class's defaults for the
fields. The defaults are None if the shape has exactly those attributes, in that order.
"""

TEXTS: Final[dict[type, tuple[Callable[[Any], str], Callable[[str], object]]]] = {
    Decimal: (str, Decimal),
    UUID: (str, UUID),
    complex: (repr, complex),
    dt.date: (dt.date.isoformat, dt.date.fromisoformat),
}
"""The classes whose objects are stored as one text, each with the functions to and from text."""

_NAMED: Final = (type, types.MethodDescriptorType, types.WrapperDescriptorType)
_CONSTANT_MODULES: Final = ("datetime", "fractions", "ipaddress", "pathlib", "re", "zoneinfo")
"""The modules whose classes have immutable objects."""


class Form(NamedTuple):
    """How the objects of one class are written."""

    place: Place
    describe: Callable[[Any], Described]


class _ValueState(dict[Any, Any]):
    """The state that ``__getstate__`` has returned for a value.

    The dict is new each time, so it must be written as a value too. Else the bytes would show which
    values were shared.
    """


class Forms(dict[type, Form]):
    """The form for each class, created at the first lookup.

    A lookup and ``Form.describe`` raise ``UnlistedError``, or whatever the user's hooks raise.
    """

    def __init__(self, rules: Rules, *, keeps_caches: bool, level: int) -> None:
        self._keeps_all = level > OBJECTS_LEVEL
        self._rules, self._names, self._keeps_caches = rules, rules.names, keeps_caches
        self._shapes: dict[tuple[object, ...], Shape] = {}
        self._layouts: dict[type, dict[tuple[str, ...], _Layout]] = {}
        """The layouts of the classes whose objects have nothing but a ``__dict__``."""
        self.has_met_caches = False
        """True if an object had a cached_property with a value."""
        self.given: Final = self._shape(Shape("given", "inline"))

    def __missing__(self, cls: type) -> Form:
        self[cls] = form = self._special(cls) or self._ordinary(cls)
        return form

    def of_service(self, instance: object) -> Described:
        """The snapshot's entry for the service's own object: a shape, and the attributes' values.

        The copy hooks are not called, since a restore creates the instance by ``__init__``.
        """
        info = class_info_of(type(instance))
        found = _class_defaults(info.cls, self._rules.declared) | info.attributes(instance)
        names = sorted(set(self._kept(info, found)).difference(self._rules.ignored))
        shape = Shape("memory", "object", "", info.base, tuple(names), self._rules.declared)
        return self._shape(shape), [*(found[name] for name in names), *_items(info, instance)]

    def of_alike(self, objects: list[Any]) -> tuple[Shape, list[Any]] | None:
        """Describe ``objects`` at once: their common ``Shape``, and one list of all their values.

        None unless the objects have one class and the same attributes, in the order in which these
        are stored. This makes no Python call per object.
        """
        cls = type(objects[0])
        if cls not in self._layouts or len(set(map(type, objects))) > 1:
            return None
        dicts: list[Any] = list(map(vars, objects))
        names = tuple(dicts[0])
        shape, defaults = self._layouts[cls].get(names, (None, {}))
        if shape is None or defaults is not None:
            return None
        if list(chain.from_iterable(dicts)) != list(names) * len(dicts):
            return None
        return shape, list(chain.from_iterable(map(dict.values, dicts)))

    def _shape(self, shape: Shape) -> Shape:
        return self._shapes.setdefault(astuple(shape), shape)

    def _form(self, shape: Shape, parts_of: Callable[[Any], list[Any]]) -> Form:
        shape = self._shape(shape)
        return Form(shape.place, lambda value: (shape, parts_of(value)))

    def _special(self, cls: type[Any]) -> Form | None:
        """How to write the objects of a class that the copy protocol does not show, or not well.

        Examples are times, enums and functions. None for any other class.
        """
        name_of = self._names.name_of
        if cls in TEXTS:
            text_of = TEXTS[cls][0]
            return self._form(Shape("text", "inline", name_of(cls)), lambda it: [text_of(it)])
        if cls in (dt.datetime, dt.time):
            return self._form(Shape("time", "inline", name_of(cls)), _time_parts)
        if issubclass(cls, enum.Enum):
            return self._form(Shape("member", "inline", name_of(cls)), _member_parts)
        if issubclass(cls, _NAMED) or cls.__name__ == "cython_function_or_method":
            return self._form(Shape("name", "inline"), lambda it: [name_of(it)])
        if cls in (types.FunctionType, types.BuiltinFunctionType, types.MethodType):
            return Form("value", self._routine)
        if cls is types.CellType:
            return self._form(Shape("cell", "object"), _cell_parts)
        if cls is _ValueState:
            shape = Shape("memory", "value", "builtins:dict", "dict")
            return self._form(shape, partial(items_of, "dict"))
        return None

    def _routine(self, routine: Any) -> Described:  # noqa: ANN401
        owner = getattr(routine, "__self__", None)
        if isinstance(routine, types.MethodType):
            return self._shape(Shape("method", "value")), [owner, routine.__func__]
        if owner is not None and not isinstance(owner, types.ModuleType):
            return self._shape(Shape("method", "value")), [owner, routine.__name__]
        if "<" not in routine.__qualname__:
            return self._shape(Shape("name", "value")), [self._names.name_of(routine)]
        name, checksum = self._names.names_of_code(routine)
        return self._shape(Shape("function", "value", checksum)), [
            name,
            routine.__closure__,
            routine.__defaults__,
            _ValueState(routine.__kwdefaults__ or ()),
            _ValueState(vars(routine)),
        ]

    def _ordinary(self, cls: type[Any]) -> Form:
        info = class_info_of(cls)
        if standard.is_constructed(cls):
            shape = Shape("call", "object", self._names.name_of(cls))
            return self._form(shape, partial(self._call_parts, "object"))
        is_plain = cls in self._rules.plain and not info.is_opaque
        if info.is_copied_by_hooks and not is_plain:
            place: Place = "value" if _is_constant(info) else "object"
            shape = Shape("call", place, cls.__name__, info.base, declared=info.declared)
            return self._form(shape, partial(self._call_parts, place))
        place = "value" if info.is_frozen else "object"
        has_hooks = bool(info.hooks)
        name = self._names.name_of(cls)
        bare = Shape("memory", place, name, info.base, (), info.declared, has_hooks)
        if cls in (list, tuple, set, frozenset):
            return self._form(bare, list)
        if not info.slots and not info.has_dict:
            return self._form(bare, partial(_items, info))
        layouts = {} if info.slots or info.base else self._layouts.setdefault(cls, {})
        return Form(place, partial(self._from_memory, info, bare, layouts))

    def _call_parts(self, place: Place, value: Any) -> list[Any]:  # noqa: ANN401
        """What a snapshot stores for an object that is rebuilt by a call, as with ``__reduce__``.

        That is a function, the number of arguments, the arguments, a state, the number of items,
        the items, and the alternating keys and values of entries. Raises ``TypeError`` if
        ``__reduce__`` returns a sixth part, a setter for the state.
        """
        given = standard.reduced(value, keeps_all=self._keeps_all)
        reduced: tuple[Any, ...] = (*given, None, None, None, None)
        make, arguments, state, items, entries, setter = reduced[:6]
        if setter is not None:
            raise TypeError("its __reduce__ has a sixth part")
        if place == "value" and type(state) is dict:
            state = _ValueState(state)
        items, entries = list(items or ()), chain.from_iterable(entries or ())
        return [make, len(arguments), *arguments, state, len(items), *items, *entries]

    def _from_memory(
        self, info: ClassInfo, bare: Shape, layouts: dict[tuple[str, ...], _Layout], value: object
    ) -> Described:
        """The ``Shape`` of ``value``, and the values of its attributes followed by its items.

        ``bare`` is the class's shape without attributes. ``layouts`` caches a layout for each list
        of attributes that an object of this class has had.
        """
        found = info.attributes(value)
        if (known := layouts.get(names := tuple(found))) is None:
            known = layouts[names] = self._layout(info, bare, names)
        shape, defaults = known
        if defaults is None:
            parts = list(found.values())
        else:
            parts = list(map((defaults | found).__getitem__, shape.attributes))
        if info.base:
            parts += _items(info, value)
        return shape, parts

    def _layout(self, info: ClassInfo, bare: Shape, names: tuple[str, ...]) -> _Layout:
        defaults = {} if info.base else _class_defaults(info.cls, info.fields)
        kept = tuple(self._kept(info, dict.fromkeys((*names, *defaults))))
        return self._shape(replace(bare, attributes=kept)), None if kept == names else defaults

    def _kept(self, info: ClassInfo, names: Collection[str]) -> list[str]:
        if not all(type(name) is str for name in names):
            raise TypeError("the name of one of its attributes is no str")
        self.has_met_caches |= not info.caches.isdisjoint(names)
        return info.kept(names, keeps_caches=self._keeps_caches)


def _class_defaults(cls: type, names: Collection[str]) -> dict[str, Any]:
    """The values that an object inherits from ``cls`` for any of ``names`` that the object lacks.

    A restore from the typed form sets these on the object itself, and the bytes must not show the
    difference.
    """
    members = {name: it for base in cls.__mro__[::-1] for name, it in vars(base).items()}
    found = {name: members[name] for name in names if name in members}
    return {name: each for name, each in found.items() if not hasattr(type(each), "__get__")}


def _items(info: ClassInfo, value: object) -> list[Any]:
    if not info.base:
        return []
    items = items_of(info.base, value)
    return [getattr(value, OPTIONS[info.base]), *items] if info.base in OPTIONS else items


def _time_parts(value: dt.datetime | dt.time) -> list[Any]:
    zone = value.tzinfo
    return [(value if zone is None else value.replace(tzinfo=None)).isoformat(), value.fold, zone]


def _member_parts(member: enum.Enum) -> list[Any]:
    is_named = type(member).__members__.get(member.name) is member
    return [member.name if is_named else member.value]


def _cell_parts(cell: types.CellType) -> list[Any]:
    try:
        return [cell.cell_contents]
    except ValueError:
        return []


def _is_constant(info: ClassInfo) -> bool:
    """True if the objects of a class that is written by copy hooks are immutable."""
    cls: Any = info.cls
    if info.is_frozen or issubclass(cls, dt.tzinfo | logging.Logger | weakref.ref):
        return True
    if cls.__hash__ in (None, object.__hash__):
        return False
    is_standard = cls.__module__.partition(".")[0] in _CONSTANT_MODULES
    return is_standard or (info.is_opaque and not info.has_dict and not info.slots)
