"""The variables of classes and modules that the user's methods use.

No snapshot has these variables. If a command changes such a variable, as ``Ticket.last += 1`` does,
a restart would silently undo the change.
"""

from __future__ import annotations

import enum
import gc
import itertools
import sys
import types
from collections import deque
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final, NamedTuple

from trex_paxos.service.definition.class_info import LEAVES
from trex_paxos.service.definition.listed_names import Names

_CONTAINERS: Final = (dict, list, set, deque)
_HOLDERS: Final = (
    *(*_CONTAINERS, tuple, frozenset, types.MappingProxyType),
    *(classmethod, staticmethod, property, types.CellType, types.MethodType),
)
_ITEMS_MAX: Final = 200
"""In a larger container, only the length and this many items are checked for a change."""
_DEPTH_MAX: Final = 2
_CACHE_WORDS: Final = ("cache", "memo")


class Variable(NamedTuple):
    """The attribute ``name`` of a class or module."""

    owner: Any
    name: str
    is_own: bool
    """True if the service's own code defines the variable.

    For a library's variable, only the library's author knows for sure whether the variable is
    state.
    """

    @property
    def value(self) -> object:
        """The current value of the variable."""
        return vars(self.owner).get(self.name)

    @property
    def module(self) -> str:
        """The name of the module that defines the variable."""
        return str(self.owner.__module__ if isinstance(self.owner, type) else self.owner.__name__)

    @property
    def title(self) -> str:
        """The variable's name as in the source, such as ``Ticket.last``."""
        return f"{self.owner.__name__}.{self.name}"


class SharedVariables:
    """The variables of the service's own ``modules`` and of the other ``listed`` modules.

    A variable is left out if ``not_state`` has its name or title. Create this object before the
    first command.
    """

    def __init__(
        self,
        modules: Collection[str],
        not_state: Collection[str],
        listed: Collection[str] = (),
        names: Names | None = None,
    ) -> None:
        self._names = names
        self._own = own = set(modules)
        of_libraries = _variables_in(set(listed) - own, is_own=False)
        self._outlines = {
            each: _outline(each.value)
            for each in (*_variables_in(own, is_own=True), *filter(_may_be_state, of_libraries))
            if each.name not in not_state and each.title not in not_state
        }

    def changed(self) -> list[Variable]:
        """The variables that have changed since the start.

        Any thread may call this. A library's module counts only once the state has held a class of
        that module: the other modules hold the library's own bookkeeping.
        """
        held = self._names.modules_named() if self._names else ()
        return [
            each
            for each, outline in self._outlines.items()
            if (each.is_own or each.module in held) and _outline(each.value) != outline
        ]

    def used_by(self, classes: Iterable[type]) -> set[str]:
        """The names that ``classes`` mention, directly or through other code in the own modules.

        The rest of a program often shares those modules, and its variables are not state.
        """
        spaces = [vars(sys.modules[name]) for name in self._own if sys.modules.get(name)]
        names: set[str] = set()
        todo: list[Any] = list(classes)
        met = set(map(id, todo))
        for each in todo:  # the list grows meanwhile
            inner = _held_by(each, self._own)
            if type(each) is types.FunctionType and each.__globals__.get("__name__") in self._own:
                new = set(names_in(each.__code__)) - names
                names |= new
                inner += (space[name] for space in spaces for name in new if name in space)
            for value in inner:
                if id(value) not in met:
                    met.add(id(value))
                    todo.append(value)
        return names


def _held_by(value: Any, modules: set[str]) -> list[Any]:  # noqa: ANN401
    """The objects through which ``value`` may lead to code in ``modules``."""
    cls = type(value)
    if issubclass(cls, type):
        return [*vars(value).values(), *value.__bases__] if value.__module__ in modules else []
    if cls is types.FunctionType:
        return [value.__closure__, value.__defaults__, value.__kwdefaults__, vars(value)]
    is_holder = issubclass(cls, _HOLDERS) or cls.__module__ in (*modules, "functools")
    return gc.get_referents(value) if is_holder else []


def _variables_in(modules: set[str], *, is_own: bool) -> Iterator[Variable]:
    loaded = [sys.modules[name] for name in sorted(modules) if sys.modules.get(name)]
    classes = [cls for module in loaded for cls in _classes_of(module)]
    used = {name for cls in classes for name in _names_used_by(cls)}
    for owner in (*classes, *loaded):
        for name, value in list(vars(owner).items()):
            if name in used and not _is_pythons(owner, name) and _is_data(value, modules):
                yield Variable(owner, name, is_own)


def _may_be_state(variable: Variable) -> bool:
    """True if a library's variable is a counter, or a container in a class (such as a registry).

    Other variables are ignored, because libraries fill caches and set flags at their first use.
    """
    if any(word in variable.name.lower() for word in _CACHE_WORDS):
        return False
    is_registry = isinstance(variable.owner, type) and isinstance(variable.value, _CONTAINERS)
    return is_registry or type(variable.value) in (int, itertools.count)


def _classes_of(module: types.ModuleType) -> list[type]:
    values = list(vars(module).values())
    classes = [each for each in values if issubclass(type(each), type)]
    return [cls for cls in classes if cls.__module__ == module.__name__]


def _names_used_by(cls: type) -> Iterator[str]:
    """The names in the methods of ``cls``, and in the module's functions that they call."""
    todo: list[object] = list(vars(cls).values())
    met = set(map(id, todo))
    for each in todo:  # the list grows meanwhile
        inner: list[Any] = []
        if isinstance(each, classmethod | staticmethod | property):
            inner = gc.get_referents(each)
        elif isinstance(each, types.FunctionType):
            names = list(names_in(each.__code__))
            yield from names
            inner = [*map(each.__globals__.get, names), getattr(each, "__wrapped__", None)]
        for function in inner:
            is_own = isinstance(function, types.FunctionType)
            if is_own and function.__module__ == cls.__module__ and id(function) not in met:
                met.add(id(function))
                todo.append(function)


def names_in(code: types.CodeType) -> Iterator[str]:
    """The global variables and attributes that ``code`` and its inner functions mention."""
    yield from code.co_names
    for each in code.co_consts:
        if isinstance(each, types.CodeType):
            yield from names_in(each)


def _is_pythons(owner: object, name: str) -> bool:
    """True if Python itself maintains the variable, such as an enum's cache of combined flags."""
    is_of_enum = isinstance(owner, enum.EnumType) and name[0] == name[-1] == "_"
    return name.startswith("__") or is_of_enum


def _is_data(value: object, modules: set[str]) -> bool:
    cls = type(value)
    if cls in LEAVES or issubclass(cls, (*_CONTAINERS, itertools.count)):
        return True
    is_own_object = cls.__module__ in modules and bool(cls.__dictoffset__)  # such as a singleton
    return is_own_object and not callable(value) and not issubclass(cls, enum.Enum)


def _outline(value: Any, depth: int = _DEPTH_MAX) -> object:  # noqa: ANN401
    cls = type(value)
    if cls in (float, itertools.count):
        return repr(value)
    if cls in LEAVES:
        return value
    base: Any = next((each for each in _CONTAINERS if issubclass(cls, each)), None)
    if base is None:
        is_looked_into = depth == _DEPTH_MAX and hasattr(value, "__dict__")
        return _outline(vars(value)) if is_looked_into else id(value)
    items = dict.values(value) if base is dict else base.__iter__(value)
    sample = list(itertools.islice(items, _ITEMS_MAX if depth else 0))
    return base.__len__(value), [_outline(each, depth - 1) for each in sample]
