"""How the verifier reads the objects of each class.

A view takes many objects at once, and gives *columns*: all the values at one place of the objects,
such as the attribute ``cents`` of 2,000 payments. So the loops run in C.

Objects are read as they lie in memory, without their properties and descriptors. If a class has a
copy hook, such as ``__reduce__`` or ``__getstate__``, the hook is called instead. The module
``attributes`` finds what that hook hides.
"""

from __future__ import annotations

import asyncio
import copyreg
import datetime as dt
import inspect
import itertools
import sys
import threading
import types
import weakref
from abc import ABC, abstractmethod
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cached_property, lru_cache, partial
from itertools import chain, repeat
from operator import attrgetter
from typing import Any, Final, NamedTuple

from trex_paxos.service.snapshots.verify.leaves import (
    ABSENT,
    Factory,
    is_leaf,
    is_unbound,
    order_of,
)

LENGTH: Final = "<length>"
"""The path step that stands for the number of a container's items."""

_CONTAINERS: Final = (OrderedDict, defaultdict, dict, list, tuple, deque, set, frozenset)
_COPY_HOOKS: Final = ("__reduce_ex__", "__reduce__", "__getstate__", "__setstate__")
_FAITHFUL: Final = (
    "builtins",
    "collections",
    "types",
    "dataclasses",
    "attr",
    "msgspec",
    "pydantic",
)
"""The copy hooks of these packages say nothing that the attributes do not."""
_WITHOUT_DATA: Final = ("object", "Generic", "SimpleNamespace", "Struct", "_StructMixin")
"""Native classes that hold nothing beside attributes."""
_NO_STATE: Final = frozenset(("__dict__", "__weakref__", "__orig_class__", "_attrs_cached_hash"))
_OF_WAITERS: Final = frozenset(("_waiters", "_loop", "_locked"))
"""The attributes that say who holds or awaits a lock, which is not state."""
_STANDARD: Final = sys.stdlib_module_names
_IS_HEAP_TYPE, _IS_IMMUTABLE_TYPE = 1 << 9, 1 << 8
_ORDER_DEPTH: Final = 6


class ValueColumn(NamedTuple):
    """The ``values`` at the place ``step`` of some objects.

    Each object has one value, or as many as ``counts`` says. In the step, ``{}`` stands for a
    value's key in ``keys``, or for the value's index.
    """

    step: str
    values: list[Any]
    counts: list[int] | None = None
    keys: list[Any] | None = None
    is_derived: bool = False
    """True if one of two equal objects may have this column while the other does not."""
    is_followed: bool = True
    """True if the verifier reads the values too. Otherwise only their identity counts."""


class SurplusError(Exception):
    """The restored object at the index ``args[0]`` has the additional attribute ``args[1]``."""


class View(ABC):
    """A way to see what the objects of a class hold."""

    def plan(self, live: list[Any]) -> Any:  # noqa: ANN401, ARG002
        """Decide from the ``live`` objects what :meth:`columns` reads, such as which attributes.

        The same plan is used for their restored copies.
        """
        return None

    @abstractmethod
    def columns(self, objects: list[Any], plan: Any) -> Iterator[ValueColumn]:  # noqa: ANN401
        """The values in ``objects``, with one column for each place, such as an attribute."""


class _ByFunctions(View):
    """Reads objects by ``getters``: one function for each value that an object holds."""

    def __init__(self, getters: Mapping[str, Callable[[Any], object]]) -> None:
        self._getters = getters

    def columns(self, objects: list[Any], plan: None) -> Iterator[ValueColumn]:  # noqa: ARG002
        for step, getter in self._getters.items():
            yield ValueColumn(step, list(map(getter, objects)))


class _ByCopyProtocol(View):
    def columns(self, objects: list[Any], plan: None) -> Iterator[ValueColumn]:  # noqa: ARG002
        steps = ("", "<arguments>", "<state>", "<items>", "<entries>")
        rows = map(_reduced, objects)
        for step, values in zip(steps, zip(*rows, strict=True), strict=True):
            yield ValueColumn(step, list(values))


def _reduced(value: object) -> tuple[object, ...]:
    if type(value).__dictoffset__:
        vars(value)  # a native object gets a dict at first access, which the copy hook shows
    reducer = copyreg.dispatch_table.get(type(value))
    try:
        reduced: Any = reducer(value) if reducer else value.__reduce_ex__(4)
    except TypeError:  # such as a lock: only the class and the identity count
        return (None,) * 5
    if isinstance(reduced, str):
        return reduced, None, None, None, None
    make, arguments, state, items, entries = (*reduced, None, None, None)[:5]
    return make, arguments, state, items and list(items), entries and list(entries)


class _Plan(NamedTuple):
    names: list[str] | None
    """The attributes in ``__dict__``. None if they differ too much from object to object."""
    filled: dict[str, list[int]]
    """For each cached_property, the indexes of the objects that have a cached value."""
    has_shared_dicts: bool
    unbound: list[bool]
    """For each defaultdict, true if the factory is bound to no object."""


class _ByMemory(View):
    """A view of the attributes of objects, and of their items if they are containers."""

    def __init__(self, cls: type, views: Views, ignored: Collection[str] = ()) -> None:
        self._cls, self._views = cls, views
        self._ignored = _NO_STATE.union(ignored)
        if issubclass(cls, threading.Condition | asyncio.Lock):
            self._ignored |= _OF_WAITERS
        self._base: Any = next((it for it in _CONTAINERS if issubclass(cls, it)), None)
        members = {name: it for base in cls.__mro__[::-1] for name, it in vars(base).items()}
        self._members = members
        self._caches = {name for name, it in members.items() if isinstance(it, cached_property)}
        self._slots = [
            (name, member)
            for base in cls.__mro__
            if base.__module__ not in ("builtins", "collections")
            for name, member in vars(base).items()
            if isinstance(member, types.MemberDescriptorType)
            and name not in self._ignored
            and members[name] is not None
        ]

    def plan(self, live: list[Any]) -> _Plan:
        dicts = self._dicts(live)
        is_shared = _most_references(dicts) > _UNSHARED
        found = set().union(*dicts) - self._ignored
        filled = {
            name: [at for at, each in enumerate(dicts) if name in each]
            for name in sorted(found & self._caches)
        }
        names: list[str] | None = sorted(found - self._caches, key=str)
        if len(found) * len(dicts) > 4 * sum(map(len, dicts)) + 100_000:
            names = None
        factories = map(attrgetter("default_factory"), live if self._base is defaultdict else ())
        return _Plan(names, filled, is_shared, list(map(is_unbound, factories)))

    def columns(self, objects: list[Any], plan: _Plan) -> Iterator[ValueColumn]:
        if self._base is not None:
            yield from self._items(objects, plan)
        for name, slot in self._slots:
            yield ValueColumn(f".{name}", _in_slot(slot, objects))
        dicts = self._dicts(objects)
        if plan.names is None:
            yield ValueColumn(".__dict__", dicts)
            return
        if plan.has_shared_dicts:  # as after `self.__dict__ = self`
            yield ValueColumn(".__dict__", dicts, is_derived=True, is_followed=False)
        for name in plan.names:
            values = map(dict.get, dicts, repeat(name), repeat(self._default(name)))
            yield ValueColumn(f".{name}", list(values))
        self._check_no_surplus(dicts, plan.names)
        for name, indexes in plan.filled.items():  # a restored object computes the value now
            cached: list[object] = [None] * len(objects)
            for at in indexes:
                cached[at] = _cached(objects[at], name)
            yield ValueColumn(f".{name}", cached, is_derived=True)

    def attributes(self, value: object) -> dict[str, Any]:
        """The attributes of ``value``, without caches, slots of Python's classes, and class
        defaults.
        """
        found = dict(*self._dicts([value]))
        for name, slot in self._slots:
            if package_of(slot) not in _STANDARD:
                (found[name],) = _in_slot(slot, [value])
        return {
            str(name): each
            for name, each in found.items()
            if name not in self._caches and name not in self._ignored
            if each is not ABSENT and each is not self._members.get(name, ABSENT)
        }

    def _dicts(self, objects: list[Any]) -> list[dict[str, Any]]:
        return list(map(vars, objects)) if self._cls.__dictoffset__ else []

    def _default(self, name: str) -> object:
        """The value that an object without the attribute ``name`` inherits from the class.

        Returns ABSENT if the class has no such value, or has a descriptor of that name.
        """
        default = inspect.getattr_static(self._cls, str(name), ABSENT)
        return ABSENT if hasattr(type(default), "__get__") else default

    def _check_no_surplus(self, dicts: list[dict[str, Any]], names: list[str]) -> None:
        for name in set().union(*dicts).difference(names, self._caches, self._ignored):
            default = self._default(name)
            for at, each in enumerate(dicts):
                value = each.get(name, default)
                if value is not default and (type(value) is not type(default) or value != default):
                    raise SurplusError(at, name)

    def _items(self, objects: list[Any], plan: _Plan) -> Iterator[ValueColumn]:
        base = self._base
        if issubclass(base, dict):
            counts, keys, values = _entries(base, objects)
            yield ValueColumn(LENGTH, counts)
            yield ValueColumn("<key {}>", keys, counts)
            yield ValueColumn("[{}]", values, counts, keys)
        else:
            counts, rows = list(map(base.__len__, objects)), map(base.__iter__, objects)
            yield ValueColumn(LENGTH, counts)
            if base in (set, frozenset):
                members = self._views.in_order(list(map(tuple, rows)))
                yield ValueColumn("<member>", list(chain.from_iterable(members)), counts)
            else:
                yield ValueColumn("[{}]", list(chain.from_iterable(rows)), counts)
        if base is deque:
            yield ValueColumn(".maxlen", [each.maxlen for each in objects])
        if base is defaultdict:
            pairs = zip(map(attrgetter("default_factory"), objects), plan.unbound, strict=True)
            factories = [Factory(make) if unbound else make for make, unbound in pairs]
            yield ValueColumn(".default_factory", factories, is_derived=True)


def _cached(value: object, name: str) -> object:
    """The value of a cached_property.

    A property that has no value yet is computed twice. Else a module's counter, which begins afresh
    in the verifier's process, could give the live value by coincidence.
    """
    if name not in vars(value):
        getattr(value, name)
        del vars(value)[name]
    return getattr(value, name)


def _in_slot(slot: types.MemberDescriptorType, objects: list[Any]) -> list[Any]:
    try:
        return list(map(slot.__get__, objects))
    except AttributeError:
        values = []
        for each in objects:
            try:
                values.append(slot.__get__(each))
            except AttributeError:
                values.append(ABSENT)
        return values


def _entries(base: Any, objects: list[Any]) -> tuple[list[int], list[Any], list[Any]]:  # noqa: ANN401
    """The size of each dict in ``objects``, then all their keys, then all their values.

    ``base`` is the built-in class of the dicts.
    """
    if base is OrderedDict:  # OrderedDict.values() would call a subclass's __getitem__
        rows = list(map(tuple, map(OrderedDict.__iter__, objects)))
        pairs = zip(objects, rows, strict=True)
        values = [dict.__getitem__(each, key) for each, row in pairs for key in row]
        return list(map(len, rows)), list(chain.from_iterable(rows)), values
    keys = list(chain.from_iterable(map(dict.keys, objects)))
    values = list(chain.from_iterable(map(dict.values, objects)))
    return list(map(dict.__len__, objects)), keys, values


class _Probe:
    """Shows how many references a ``__dict__`` has that nothing else holds."""


def _most_references(dicts: list[dict[str, Any]]) -> int:
    return max(map(sys.getrefcount, dicts), default=0)


_PROBE: Final = _Probe()
_UNSHARED: Final = _most_references([vars(_PROBE)])


def _cell_contents(cell: types.CellType) -> object:
    try:
        return cell.cell_contents
    except ValueError:
        return ABSENT


def _function_parts(function: types.FunctionType) -> object:
    if "<" not in function.__qualname__:  # defined once, so the name identifies the function
        return function.__module__, function.__qualname__, function.__code__
    defaults = function.__defaults__, function.__kwdefaults__
    return function.__code__, function.__closure__, defaults, dict(vars(function))


_SPECIAL: Final[dict[type, Mapping[str, Callable[[Any], object]]]] = {
    types.FunctionType: {"<function>": _function_parts},
    types.CellType: {"<variable>": _cell_contents},
    types.MethodType: {name: attrgetter(name[1:]) for name in (".__self__", ".__func__")},
    types.BuiltinMethodType: {name: attrgetter(name[1:]) for name in (".__self__", ".__name__")},
    weakref.ref: {"()": weakref.ref.__call__},
}
"""The getters for classes that the copy protocol does not show, at least in some Pythons."""


class Views:
    """The view for each class, for one side of a verification.

    ``plain`` are classes whose copy hooks are not called. ``ranks`` has a number for some objects,
    by id. Corresponding objects should have equal ranks, so that sets can be put into the same
    order on both sides. A wrong rank can only make the verification fail.
    """

    def __init__(self, plain: Collection[type], ranks: Mapping[int, int]) -> None:
        self._plain, self._ranks = plain, ranks
        self._views: dict[type, View] = {}
        self._by_memory: dict[type, _ByMemory] = {}

    def of_service(self, cls: type, ignored: Collection[str]) -> View:
        """The view of a service's instance, without the ``ignored`` attributes, which are not
        state.
        """
        return _ByMemory(cls, self, ignored)

    def of(self, cls: Any) -> View:  # noqa: ANN401 - any class
        """The view of the objects of ``cls``, for any class but the service's."""
        if cls not in self._views:
            if cls in _SPECIAL:
                self._views[cls] = _ByFunctions(_SPECIAL[cls])
            elif issubclass(cls, itertools.count):
                self._views[cls] = _ByFunctions({"": itertools.count.__repr__})
            elif _has_hidden_data(cls) or (_has_copy_hooks(cls) and cls not in self._plain):
                self._views[cls] = _ByCopyProtocol()
            else:
                self._views[cls] = _ByMemory(cls, self)
        return self._views[cls]

    def may_hide(self, cls: type) -> bool:
        """True if ``cls`` is read through copy hooks, and is not one of Python's own classes."""
        return package_of(cls) not in _STANDARD and not isinstance(self.of(cls), _ByMemory)

    def attributes(self, value: object) -> dict[str, Any]:
        """The real attributes of ``value``, whatever the copy hooks say."""
        cls = type(value)
        if cls not in self._by_memory:
            self._by_memory[cls] = _ByMemory(cls, self)
        return self._by_memory[cls].attributes(value)

    def parts(self, value: object) -> list[Any]:
        """All values that the verifier reads directly within the object ``value``."""
        view = self.of(type(value))
        columns = view.columns([value], view.plan([value]))
        return [part for column in columns if not column.is_derived for part in column.values]

    def in_order(self, sets: list[tuple[Any, ...]]) -> list[list[Any]]:
        """The members of each set, in an order that does not depend on hashes."""
        is_simple = set(map(type, chain.from_iterable(sets))) == {str}
        key = None if is_simple else self._order_of
        return list(map(partial(sorted, key=key), sets))

    def _order_of(self, value: object, depth: int = _ORDER_DEPTH) -> tuple[str, Any]:
        cls = type(value)
        if is_leaf(cls):
            return order_of(value)
        if id(value) in self._ranks:
            return "a ranked object", self._ranks[id(value)]
        if depth <= 0:
            return f"a deep {cls.__name__}", 0
        # Tuples and frozen objects hold no cycle, so they are followed to their end.
        depth -= 0 if is_value(cls) else 2
        parts = self.parts(value)
        return f"the parts of {cls.__name__}", [self._order_of(part, depth) for part in parts]


def is_value(cls: Any) -> bool:  # noqa: ANN401 - any class
    """True if the objects of ``cls`` are immutable, so that equal objects are interchangeable."""
    if cls is types.FunctionType or issubclass(cls, dt.tzinfo):
        return True
    if cls.__hash__ is None or cls.__hash__ is object.__hash__:
        return False
    is_closed = cls.__setattr__ is not object.__setattr__ or _has_hidden_data(cls)
    return is_closed or issubclass(cls, tuple | frozenset) or package_of(cls) in _STANDARD


def package_of(thing: object) -> str:
    """The top package that defines a class, a function or a slot."""
    module = getattr(getattr(thing, "__objclass__", thing), "__module__", None) or ""
    return module.partition(".")[0]


def _has_copy_hooks(cls: type) -> bool:
    hooks = (getattr(cls, name) for name in _COPY_HOOKS if hasattr(cls, name))
    return cls in copyreg.dispatch_table or any(package_of(it) not in _FAITHFUL for it in hooks)


def has_unseen_data(cls: type) -> bool:
    """True if ``cls`` holds native data of a library, which only the class's copy hook can show.

    The values of Python itself do not count: their hooks are known to show everything.
    """
    return _has_hidden_data(cls, but_of=_STANDARD)


@lru_cache(maxsize=4096)
def _has_hidden_data(cls: Any, but_of: frozenset[str] = frozenset()) -> bool:  # noqa: ANN401
    """True if a base of ``cls`` is native code, and holds more than items and attributes.

    The bases from the packages ``but_of`` do not count.
    """
    for base in cls.__mro__:
        is_native = (
            not base.__flags__ & _IS_HEAP_TYPE
            or base.__flags__ & _IS_IMMUTABLE_TYPE
            or isinstance(vars(base).get("__new__"), types.BuiltinFunctionType)
        )
        has_data = base not in _CONTAINERS and base.__name__ not in _WITHOUT_DATA
        if is_native and has_data and package_of(base) not in but_of:
            return True
    return False
