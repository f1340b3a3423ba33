"""Building one object from its row in a snapshot's table, using only names that are allowed."""

from __future__ import annotations

import datetime as dt
import enum
import functools
import inspect
import types
from collections.abc import Mapping
from typing import Any, Final

from trex_paxos.service.definition.listed_names import UnlistedError, is_pythons
from trex_paxos.service.definition.object_rules import Rules
from trex_paxos.service.snapshots.objects import rights, standard
from trex_paxos.service.snapshots.objects.class_changes import MisreadError
from trex_paxos.service.snapshots.objects.constants import is_constant
from trex_paxos.service.snapshots.objects.rows import TEXTS
from trex_paxos.service.snapshots.objects.table import ObjectTable, Shape

_SPECIAL_METHODS: Final = ("__contains__", "__getitem__", "__len__", "__next__")
_NATIVE: Final = (
    types.MethodDescriptorType,
    types.ClassMethodDescriptorType,
    types.WrapperDescriptorType,
)
_BY_TEXT: Final = ("text", "time", "name", "given", "function")
"""The ways of storing an object (see ``table.Recipe``) whose first stored value is a text."""


class Recipes:
    """Builds objects from rows.

    ``given`` has the objects that the state may refer to, by the writer's names.
    """

    def __init__(self, rules: Rules, given: Mapping[str, object]) -> None:
        self._rules, self._given = rules, given
        self._found: dict[str, Any] = {}

    def find(self, name: str) -> Any:  # noqa: ANN401
        """The class or function with this name.

        Raises ``UnlistedError`` if there is none, or if a state may not name it.
        """
        if name not in self._found:
            self._found[name] = self._rules.names.find(name)
        return self._found[name]

    def translate(self, table: ObjectTable) -> None:
        """Adapt the rows of Python's own classes to this version of Python.

        Call this before reading any row.
        """
        for number, shape in enumerate(list(table.shapes)):
            if shape.recipe == "memory" and isinstance(cls := self._if_found(shape.name), type):
                rights.check_attributes(cls, shape.attributes)
                standard.translate(table, number, cls)

    def _if_found(self, name: str) -> object:
        try:
            return self.find(name) if name else None
        except UnlistedError:  # the reader reports this, unless a migration takes the rows
            return None

    def called(self, make: Any, arguments: list[Any]) -> object:  # noqa: ANN401
        """Build an object by ``make(*arguments)``. Raises unless a snapshot may make that call."""
        rights.check_call(make, arguments, self._rules.names)
        return make(*arguments)

    def built(self, shape: Shape, parts: list[Any]) -> object:
        """Build an object that takes one step and no copy hook, such as a time or an enum's member.

        ``shape`` says how the object is stored, and ``parts`` are the stored values.
        """
        if shape.recipe in _BY_TEXT:
            rights.check_types((parts[0], str))
        match shape.recipe:
            case "text":
                return TEXTS[self.find(shape.name)][1](*parts)
            case "time":
                text, fold, zone = parts
                cls = dt.datetime if shape.name == "datetime:datetime" else dt.time
                local = cls.fromisoformat(text)
                return local.replace(tzinfo=zone, fold=fold) if zone or fold else local
            case "member":
                return _member(self.find(shape.name), *parts)
            case "name":
                return self.find(*parts)
            case "given":
                return self._given_object(*parts)
            case "method":
                return _method(*parts)
            case "function":
                return self._function(shape.name, *parts)
            case _:
                raise MisreadError(f"a row of the recipe {shape.recipe!r} stands within another")

    def _given_object(self, name: str) -> object:
        if name in self._given:
            return self._given[name]
        if name.startswith("."):
            raise MisreadError(f"the state refers to the attribute {name[1:]!r}, which is gone")
        found = self._rules.names.find_constant(name)
        if not is_constant(found, self._rules.names):
            raise UnlistedError(f"the state refers to the constant {name.lstrip(':')}. Keep it")
        return found

    def _function(
        self,
        checksum: str,
        name: str,
        cells: tuple[types.CellType, ...] | None,
        defaults: tuple[object, ...] | None,
        named_defaults: dict[str, object],
        attributes: dict[str, object],
    ) -> types.FunctionType:
        code, variables = self._rules.names.find_code(name, checksum)
        rights.check_types((named_defaults, dict), (attributes, dict))
        function = types.FunctionType(code, variables, None, defaults, cells)
        function.__kwdefaults__ = dict(named_defaults) or None
        vars(function).update(attributes)
        return function


def _member(cls: Any, name: Any) -> enum.Enum:  # noqa: ANN401
    if not isinstance(cls, enum.EnumType):
        raise MisreadError(f"{cls.__name__} is no enum any more")
    rights.check_plain(name)
    members: Any = cls
    if type(name) is str and name not in members.__members__:
        raise MisreadError(f"{cls.__name__} has no member {name} any more. Keep it as an alias")
    member: enum.Enum = members[name] if type(name) is str else members(name)
    return member


def _method(owner: object, function: Any) -> object:  # noqa: ANN401
    """Rebuild a method that is bound to ``owner``. ``function`` is a function, or a name.

    Only a native method is stored by name. A method written in Python, such as a method of a path,
    must be a function that the state may name. Raises ``UnlistedError`` for a name that is not that
    of a permitted native method.
    """
    if type(function) is not str:
        return types.MethodType(function, owner)
    found = inspect.getattr_static(owner, function, None)
    is_special = function.startswith("__") and function not in _SPECIAL_METHODS
    if is_special or not isinstance(found, _NATIVE):
        raise UnlistedError(f"{type(owner).__name__}.{function} is no method that a state may hold")
    return getattr(owner, function)


def complete(new: Any, parts: list[Any]) -> None:  # noqa: ANN401
    """Apply the items, entries and state in ``parts`` to ``new``, as the copy protocol says.

    ``parts`` are the state, the number of items, the items, and then alternating keys and values.
    """
    state, count, *rest = parts
    if state is not None or rest:
        rights.check_changeable(new)
    if items := rest[:count]:
        append = rights.method_of(new, "append")
        for item in items:
            append(new, item)
    if entries := rest[count:]:
        set_item = rights.method_of(new, "__setitem__")
        for key, value in zip(entries[::2], entries[1::2], strict=True):
            set_item(new, key, value)
    if state is not None:
        _set_state(new, state)
        _share_annotations(new)


def _share_annotations(new: object) -> None:
    """Let a restored ``partial`` share the annotations of the function that it wraps.

    ``functools.update_wrapper`` gives each wrapper the function's very own dict. With a copy, a
    replica that has restarted would write other bytes than a replica that has not.
    """
    if not isinstance(new, functools.partial):
        return
    reduced: Any = functools.partial.__reduce__(new)
    attributes = reduced[2][3] or {}  # vars() would create a dict that the live object lacks
    wrapped = attributes.get("__wrapped__")
    stored = attributes.get("__annotations__")
    if type(wrapped) is not types.FunctionType or type(stored) is not dict:
        return
    if stored == wrapped.__annotations__:
        attributes["__annotations__"] = wrapped.__annotations__


def _set_state(new: Any, state: Any) -> None:  # noqa: ANN401
    cls = type(new)
    if (owner := standard.owner_of(cls, "__setstate__")) is None:
        for attributes in state if type(state) is tuple else (state,):
            _set_attributes(new, attributes)
    elif is_pythons(owner):
        state, attributes = standard.without_attributes(new, state)
        rights.check_state(new, state)
        cls.__setstate__(new, state)
        _set_attributes(new, attributes)
    else:
        cls.__setstate__(new, state)


def _set_attributes(new: object, attributes: Any) -> None:  # noqa: ANN401
    if attributes is not None:
        rights.check_dict(attributes)
        rights.check_attributes(type(new), attributes)
        standard.set_attributes(new, attributes)
