"""What the snapshot writer and reader need to know about a class to copy objects from memory."""

from __future__ import annotations

import copyreg
import dataclasses
import dis
import types
from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache
from itertools import pairwise
from typing import Any, Final

import msgspec

from trex_paxos.service.values.defaults import (
    Default,
    attrs_default,
    constant_default,
    field_default,
    model_default,
)
from trex_paxos.service.values.objects import blank_struct

LEAVES: Final = frozenset((type(None), bool, int, float, str, bytes))
"""The classes whose values a snapshot writes directly, and not as objects of their own."""
BASES: Final[dict[str, Any]] = {
    base.__name__: base
    for base in (OrderedDict, defaultdict, dict, list, tuple, deque, set, frozenset)
}
"""The containers whose items are read and filled without the methods of a subclass."""
OPTIONS: Final = {"defaultdict": "default_factory", "deque": "maxlen"}
"""The attribute that each of these containers has besides the items.

A snapshot stores the attribute's value before the container's first item.
"""
CACHED_HASH: Final = "_attrs_cached_hash"

_NOT_KEPT: Final = frozenset(("__dict__", "__weakref__", "__orig_class__", CACHED_HASH))
_HOOKS: Final = ("__reduce_ex__", "__reduce__", "__getstate__", "__setstate__")
_NEW_HOOKS: Final = ("__getnewargs_ex__", "__getnewargs__")
_STANDARD_HOOKS: Final = ("builtins", "collections", "types", "dataclasses", "attr", "msgspec")
_EMPTY_BASES: Final = ("object", "Generic", "SimpleNamespace", "Struct", "_StructMixin")
_ADDED_AT_ONCE: Final = 20_000
"""How many items are added to a container in one step.

The number must be even. Between two steps, other threads get their turn.
"""
_HEAP_TYPE, _IMMUTABLE_TYPE = 1 << 9, 1 << 8


class ClassInfo:
    """Where the objects of a class keep their data. Use :func:`class_info_of`."""

    def __init__(self, cls: type[Any]) -> None:
        self.cls: Final = cls
        self.base: Final = next((name for name, it in BASES.items() if issubclass(cls, it)), "")
        natives = [base for base in cls.__mro__ if _is_native(base)]
        self.is_opaque: Final = any(
            base not in BASES.values() and base.__name__ not in _EMPTY_BASES for base in natives
        )
        """True if native code holds some of the data of the class's objects."""
        self.hooks: Final = [name for name in _HOOKS if _is_own_hook(getattr(cls, name, None))]
        """The names of the copy hooks, such as ``__getstate__``, that the class defines."""
        self._has_new_arguments = isinstance(cls.__new__, types.FunctionType) and any(
            _is_own_hook(getattr(cls, name, None)) for name in _NEW_HOOKS
        )
        members = {name: it for base in cls.__mro__[::-1] for name, it in vars(base).items()}
        self.caches: Final = {
            name for name, it in members.items() if isinstance(it, cached_property)
        }
        self.slots: Final = {
            name: member
            for base in cls.__mro__[::-1]
            if base not in natives or issubclass(base, msgspec.Struct)
            for name, member in vars(base).items()
            if isinstance(member, types.MemberDescriptorType) and name not in _NOT_KEPT
            if members[name] is not None  # this is how pydantic's RootModel disables a slot
        }
        self.has_dict: Final = bool(cls.__dictoffset__)
        self.fields: Final = _fields_of(cls)
        """The default of each field, by name. Empty unless the class is a dataclass or similar."""
        self._caches_hash = CACHED_HASH in _names_in(cls.__hash__)

    @property
    def has_copy_hooks(self) -> bool:
        """True if objects of the class must be copied as ``pickle`` would, by ``__reduce_ex__``.

        That is so if the class customizes pickling, as with ``__getstate__``, or hides data in
        native code. The attributes of other objects are read directly.
        """
        return self.is_opaque or bool(self.hooks) or self.cls in copyreg.dispatch_table

    @property
    def is_copied_by_hooks(self) -> bool:
        """True if the objects are normally copied by ``__reduce_ex__``, and not from memory.

        That is so if the class has hooks such as ``__getstate__``, or if ``__new__`` needs
        arguments (as for interning).
        """
        return self.has_copy_hooks or self._has_new_arguments

    @cached_property
    def is_frozen(self) -> bool:
        """True if the objects of the class are immutable and are compared by their content."""
        cls: Any = self.cls
        if cls.__hash__ in (None, object.__hash__):
            return False
        options = getattr(cls, "__dataclass_params__", None) or getattr(cls, "__struct_config__", 0)
        return bool(
            self.base in ("tuple", "frozenset")
            or getattr(options, "frozen", False)
            or cls.__setattr__.__name__ == "_frozen_setattrs"
            or (hasattr(cls, "__pydantic_fields__") and _is_frozen_model(cls))
        )

    @cached_property
    def declared(self) -> tuple[str, ...]:
        """The attributes that the class promises: the fields, or else what ``__init__`` sets."""
        if self.fields:
            return tuple(self.fields)
        inits = (vars(base).get("__init__") for base in self.cls.__mro__)
        return tuple(sorted({name for init in inits for name in _set_on_self(init)}))

    def attributes(self, value: object) -> dict[str, Any]:
        """A new dict with the attributes of ``value``, from both the slots and the ``__dict__``."""
        if not self.slots:
            return {**vars(value)} if self.has_dict else {}
        found = {}
        for name, slot in self.slots.items():
            try:
                found[name] = slot.__get__(value)
            except AttributeError:
                pass
        if self.has_dict:
            found.update(vars(value))
        return found

    def kept(self, names: Iterable[str], *, keeps_caches: bool) -> list[str]:
        """The attributes among ``names`` that a snapshot stores, in the order of writing.

        The values of cached properties are among them only with ``keeps_caches``. A class with
        fields gets the order of the typed form, so that the bytes do not depend on the order in
        which the attributes were set.
        """
        dropped = _NOT_KEPT if keeps_caches else _NOT_KEPT | self.caches
        kept = [name for name in names if name not in dropped]
        if not self.fields:
            return kept
        slots = [name for name in self.slots if name in kept]
        fields = [name for name in self.fields if name in kept and name not in slots]
        return slots + fields + sorted({*kept} - {*slots, *fields})

    def blank(self) -> Any:  # noqa: ANN401
        """A new object without attributes and items. No code of the class runs."""
        if issubclass(self.cls, msgspec.Struct):
            return self._struct.__copy__()
        if issubclass(self.cls, types.SimpleNamespace):
            return types.SimpleNamespace.__new__(self.cls)
        new = BASES.get(self.base, object).__new__(self.cls)
        if self._caches_hash:
            self.store(new, {CACHED_HASH: None})
        return new

    @cached_property
    def _struct(self) -> Any:  # noqa: ANN401
        return blank_struct(self.cls)

    def store(self, value: object, attributes: dict[str, Any]) -> None:
        """Put ``attributes`` into the memory of ``value``. No code of the class runs."""
        if not self.slots and self.has_dict:
            # Updating from a dict would copy the dict's table of keys.
            vars(value).update(attributes.items())
            return
        for name, each in attributes.items():
            if name in self.slots:
                self.slots[name].__set__(value, each)
            elif self.has_dict:
                vars(value)[name] = each
            else:
                object.__setattr__(value, name, each)

    def erase(self, value: object, name: str) -> None:
        """Take an attribute out of the memory of ``value``."""
        if name in self.slots:
            self.slots[name].__delete__(value)
        else:
            del vars(value)[name]

    def transplant(self, new: Any, into: Any) -> None:  # noqa: ANN401
        """Replace the attributes and items of the object ``into`` with those of ``new``."""
        for name in self.attributes(into):
            self.erase(into, name)
        self.store(into, self.attributes(new))
        if not self.base:
            return
        BASES[self.base].clear(into)
        if self.base in OPTIONS:
            set_option(self.base, into, getattr(new, OPTIONS[self.base]))
        add_items(self.base, into, items_of(self.base, new))


class_info_of: Final[Callable[[type], ClassInfo]] = lru_cache(maxsize=4096)(ClassInfo)


def items_of(base: str, value: Any) -> list[Any]:  # noqa: ANN401
    """The items of a container. For a dict, keys and values alternate.

    ``base`` names the container's built-in class, as a key of BASES.
    """
    cls = BASES[base]
    if not issubclass(cls, dict):
        return list(cls.__iter__(value))
    keys = list(cls.__iter__(value))
    items = keys * 2
    items[::2] = keys
    if cls is OrderedDict:  # OrderedDict.values() would call the __getitem__ of a subclass
        items[1::2] = [dict.__getitem__(value, key) for key in keys]
    else:
        items[1::2] = dict.values(value)
    return items


def set_option(base: str, empty: Any, option: Any) -> None:  # noqa: ANN401
    """Set the attribute that OPTIONS names (``maxlen`` or ``default_factory``) on ``empty``."""
    if base == "deque":
        deque.__init__(empty, (), option)
    else:
        defaultdict.__init__(empty, option)


def add_items(base: str, value: Any, items: list[Any]) -> None:  # noqa: ANN401
    """Add ``items``, as :func:`items_of` lists them, to the mutable container ``value``."""
    cls = BASES[base]
    for at in range(0, len(items), _ADDED_AT_ONCE):
        some = items[at : at + _ADDED_AT_ONCE]
        if cls is OrderedDict:
            for key, each in zip(some[::2], some[1::2], strict=True):
                OrderedDict.__setitem__(value, key, each)
        elif issubclass(cls, dict):
            dict.update(value, zip(some[::2], some[1::2], strict=True))
        elif cls is set:
            set.update(value, some)
        else:
            cls.extend(value, some)


def _is_native(cls: type) -> bool:
    has_native_new = isinstance(vars(cls).get("__new__"), types.BuiltinFunctionType)
    return has_native_new or cls.__flags__ & (_HEAP_TYPE | _IMMUTABLE_TYPE) != _HEAP_TYPE


def _is_own_hook(hook: object) -> bool:
    """True if the method ``hook`` comes neither from Python nor from a dataclass library.

    ``hook`` is a copy hook, such as ``__getstate__``. The hooks of those libraries only repeat the
    attributes. Some would also lose the attributes of a subclass, or run the subclass's
    ``__init__`` again.
    """
    module = getattr(getattr(hook, "__objclass__", hook), "__module__", None) or ""
    return hook is not None and module.partition(".")[0] not in (*_STANDARD_HOOKS, "pydantic")


def _is_frozen_model(cls: Any) -> bool:  # noqa: ANN401
    is_frozen = getattr(cls, "model_config", {}).get("frozen", False)
    return is_frozen and not cls.__private_attributes__


def _names_in(function: object) -> tuple[str, ...]:
    return function.__code__.co_names if isinstance(function, types.FunctionType) else ()


def _set_on_self(init: object) -> Iterator[str]:
    """The attributes that a method sets by ``self.name = ...``."""
    if not isinstance(init, types.FunctionType) or not init.__code__.co_argcount:
        return
    this = init.__code__.co_varnames[0]
    steps = (each for each in dis.get_instructions(init) if each.opname != "EXTENDED_ARG")
    for load, store in pairwise(steps):
        loaded = load.argval[-1] if type(load.argval) is tuple and load.argval else load.argval
        is_variable = "LOAD_FAST" in load.opname or load.opname == "LOAD_DEREF"
        if store.opname == "STORE_ATTR" and is_variable and loaded == this:
            yield store.argval


def _fields_of(cls: Any) -> dict[str, Default]:  # noqa: ANN401
    if hasattr(cls, "__pydantic_fields__"):
        return {name: model_default(info) for name, info in cls.__pydantic_fields__.items()}
    if issubclass(cls, msgspec.Struct):
        with suppress(NameError):  # an annotation is only for the type checker
            fields = msgspec.structs.fields(cls)
            return {it.name: field_default(it, msgspec.NODEFAULT) for it in fields}
        return dict.fromkeys(cls.__struct_fields__)
    if dataclasses.is_dataclass(cls):
        return {it.name: field_default(it, dataclasses.MISSING) for it in dataclasses.fields(cls)}
    if hasattr(cls, "__attrs_attrs__"):
        return {it.name: attrs_default(it.default) for it in cls.__attrs_attrs__}
    if issubclass(cls, tuple) and hasattr(cls, "_field_defaults"):
        defaults = {name: constant_default(each) for name, each in cls._field_defaults.items()}
        return {name: defaults.get(name) for name in cls._fields}
    return {}
