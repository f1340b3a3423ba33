"""Deciding from the names in the current code whether that code would see a stored attribute.

A snapshot does not say which code wrote it. So each rule here must also let an unchanged class load
its own objects, whatever attributes they have.
"""

from __future__ import annotations

import dis
import inspect
import sys
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import suppress
from functools import cached_property, lru_cache
from itertools import pairwise
from types import CodeType, FunctionType
from typing import Any, Final

from trex_paxos.service.definition.class_info import ClassInfo, class_info_of
from trex_paxos.service.definition.service import Service

_DYNAMIC: Final = frozenset(("setattr", "__setattr__", "__dict__", "vars", "exec", "eval"))
"""Code that uses one of these names can set an attribute whose name is not in the code."""
_WRAPPED: Final = ("__func__", "__wrapped__", "fget", "fset", "func")
_ABSENT: Final = object()


class ClassCode:
    """What the methods of a class and the base classes do with ``self``. Use :func:`code_of`."""

    def __init__(self, cls: type) -> None:
        self._cls = cls
        self.used: Final[set[str]] = set()
        self.assigned: Final[set[str]] = set()
        members = (each for base in cls.__mro__ for each in vars(base).items())
        methods = (
            member
            for name, member in members
            if name != "__setstate__" and not isinstance(member, staticmethod | classmethod)
        )
        for function in _functions_in(methods):
            for action, name in _steps_on_self(function.__code__):
                self.used.add(name)
                if action == "set":
                    self.assigned.add(name)

    @cached_property
    def order(self) -> list[str]:
        """The attributes in the order in which ``__init__`` and its callees set them."""
        return list(dict.fromkeys(self._set_by("__init__", self._cls.__mro__, set())))

    def _set_by(self, method: str, bases: tuple[type, ...], met: set[object]) -> Iterator[str]:
        at = next((at for at, base in enumerate(bases) if method in vars(base)), None)
        member = None if at is None else vars(bases[at])[method]
        function = member.fset if isinstance(member, property) else member
        if at is None or not isinstance(function, FunctionType) or function in met:
            return
        met.add(function)
        for action, name in _steps_on_self(inspect.unwrap(function).__code__):
            is_property = isinstance(inspect.getattr_static(self._cls, name, None), property)
            if action == "inherited":
                yield from self._set_by(name, bases[at + 1 :], met)
            elif action == "set" and not is_property:
                yield name
            elif action == "set" or not is_property:
                yield from self._set_by(name, self._cls.__mro__, met)


code_of: Final[Callable[[type], ClassCode]] = lru_cache(maxsize=1024)(ClassCode)


def in_usual_order(cls: type, attributes: dict[str, Any]) -> dict[str, Any]:
    """``attributes`` in the order that a new object has.

    The order shows in a snapshot, and another replica may have created this object with the new
    code.
    """
    first = {name: attributes[name] for name in code_of(cls).order if name in attributes}
    return first | attributes


def why_hidden(info: ClassInfo, name: str) -> str:
    """Why an object of this class cannot have the attribute ``name``, or "" if it can."""
    title = info.cls.__name__
    if name in info.slots:
        return ""
    if not info.has_dict:
        return f"{title} has no slot for the stored attribute {name!r}"
    member = inspect.getattr_static(info.cls, name, None)
    if inspect.isdatadescriptor(member) and not _uses_entry(info, name):
        return f"the {type(member).__name__} {title}.{name} hides the stored attribute {name!r}"
    return ""


def taken_by_setstate(cls: type) -> tuple[str, ...]:
    """The strings and names in the code of the ``__setstate__`` of ``cls``.

    If that method ran, it is taken to have handled the stored attributes with these names.
    """
    code = getattr(getattr(cls, "__setstate__", None), "__code__", None)
    return (*_texts_in(code), *code.co_names) if code else ()


@lru_cache(maxsize=1024)
def keys_of_setstate(cls: type) -> frozenset[str]:
    """The strings in the ``__setstate__`` of ``cls``, and in the functions and tables named there.

    These are the keys of a state that the method knows. Merely setting an attribute of the same
    name does not count.
    """
    todo: list[Any] = [vars(base).get("__setstate__") for base in cls.__mro__]
    met: set[int] = set()
    for each in todo:  # the list grows meanwhile
        if id(each) in met:
            continue
        met.add(id(each))
        if isinstance(each, FunctionType):
            names = _names_within([each.__code__])
            todo += [each.__code__, vars(each).get("__wrapped__")]
            todo += map(each.__globals__.get, names)
            todo += [inspect.getattr_static(cls, name, None) for name in names]
        elif isinstance(each, staticmethod | classmethod):
            todo.append(each.__func__)
        elif isinstance(each, CodeType):
            todo += each.co_consts
        elif type(each) in (tuple, list, set, frozenset, dict):
            todo += each
    return frozenset(each for each in todo if type(each) is str)


def is_still_used(info: ClassInfo, name: str, *, has_new: bool = False) -> bool:
    """True if a class uses an attribute that ``__init__`` no longer sets.

    If the class has new attributes (``has_new``), the class must also set ``name`` somewhere: a
    line that only reads the attribute may be left over from a rename.
    """
    member = inspect.getattr_static(info.cls, name, _ABSENT)
    if member is _ABSENT or name in info.slots:
        code = code_of(info.cls)
        return name in (code.assigned if has_new else code.used)
    is_replaced = isinstance(member, FunctionType | classmethod | staticmethod | cached_property)
    return not is_replaced


def renamed_to(service: Service, cls: type, name: str, stored: Collection[str]) -> list[str]:
    """The possible new names of an attribute that was set outside ``__init__``.

    Empty unless no code can have set ``name``, and the class sets other attributes that are not
    among the ``stored``.
    """
    code = code_of(cls)
    if name in code.used or name in class_info_of(cls).fields or hasattr(cls, name):
        return []
    others = sorted(each for each in code.assigned if each not in stored)
    if not others:
        return []
    bases = (*cls.__mro__, *service.cls.__mro__)
    near = frozenset(base.__module__ for base in bases) - {"builtins", "typing", "abc"}
    return [] if _DYNAMIC & _names_in(service, near) or is_named(service, name) else others


def is_named(service: Service, name: str) -> bool:
    """True if any listed code mentions an attribute of this name."""
    listed = filter(service.object_rules.names.is_listed, list(sys.modules))
    return name in _names_in(service, frozenset(listed))


@lru_cache(maxsize=1024)
def _uses_entry(info: ClassInfo, name: str) -> bool:
    """True if a descriptor keeps the value in the ``__dict__``, under the descriptor's own name.

    The descriptor's code does not reliably show that, so the descriptor is tried on an object that
    belongs to no state.
    """
    member = inspect.getattr_static(info.cls, name)
    if not hasattr(type(member), "__get__"):
        return True
    getter = member.fget if isinstance(member, property) else type(member).__get__
    code = getattr(getter, "__code__", None)
    if code and name in _texts_in(code) and _DYNAMIC.intersection(code.co_names):
        return True
    probe = info.blank()
    vars(probe).update(dict.fromkeys(code_of(info.cls).assigned - {name}, 1))
    without = _outcome(probe, name)
    vars(probe)[name] = 7919
    if _outcome(probe, name) != without:
        return True
    vars(probe).pop(name, None)
    with suppress(Exception):
        member.__set__(probe, 1)
    return name in vars(probe)


def _outcome(probe: object, name: str) -> str:
    try:
        return repr(getattr(probe, name))
    except Exception as error:  # noqa: BLE001 - whatever a getter raises
        return repr(error)


def _steps_on_self(code: CodeType, this: str = "") -> Iterator[tuple[str, str]]:
    """Yield (action, name) for each attribute of ``self`` that ``code`` uses, in order.

    The action is "set" or "get", or "inherited" for a call of a base's method. ``this`` is the name
    of the variable ``self``, by default the first argument.
    """
    this = this or (code.co_varnames[0] if code.co_argcount else "")
    steps = (each for each in dis.get_instructions(code) if each.opname != "EXTENDED_ARG")
    is_after_super = False
    for load, step in pairwise(steps):
        is_after_super |= load.opname == "LOAD_GLOBAL" and load.argval == "super"
        if isinstance(step.argval, CodeType) and this in step.argval.co_freevars:
            yield from _steps_on_self(step.argval, this)
        if not step.opname.endswith(("_ATTR", "LOAD_METHOD")):
            continue
        loaded = load.argval[-1] if type(load.argval) is tuple and load.argval else load.argval
        is_variable = "LOAD_FAST" in load.opname or load.opname == "LOAD_DEREF"
        if is_after_super or step.argval == "__init__":
            is_after_super = False
            yield "inherited", step.argval
        elif loaded == this and is_variable:
            yield "set" if step.opname == "STORE_ATTR" else "get", step.argval
        elif load.opname == "COPY" and step.opname == "LOAD_ATTR":  # as in self.count += 1
            yield "get", step.argval


def _functions_in(members: Iterable[object]) -> Iterator[FunctionType]:
    """The functions among ``members``, and those that their decorators hold."""
    todo, met = list(members), set()
    for each in todo:  # the list grows meanwhile
        if id(each) in met:
            continue
        met.add(id(each))
        if isinstance(each, FunctionType):
            yield each
            todo += [vars(each).get("__wrapped__")]
            for cell in each.__closure__ or ():
                with suppress(ValueError):  # the cell is empty
                    todo.append(cell.cell_contents)
        elif hasattr(type(each), "__get__"):
            todo += [getattr(each, name, None) for name in _WRAPPED]


def _codes_of(modules: Iterable[str]) -> Iterator[CodeType]:
    for module in modules:
        members = list(getattr(sys.modules.get(module), "__dict__", {}).values())
        classes: list[type] = []
        for each in members:  # the list grows meanwhile
            if isinstance(each, type) and each.__module__ == module and each not in classes:
                classes.append(each)
                members += vars(each).values()
        functions = _functions_in(members)
        yield from (each.__code__ for each in functions if each.__module__ == module)


@lru_cache(maxsize=64)
def _names_in(_service: Service, modules: frozenset[str]) -> set[str]:
    """The names in the code of ``modules``.

    Cached per service, since a module may be loaded again with another service.
    """
    return _names_within(_codes_of(modules))


def _names_within(codes: Iterable[CodeType]) -> set[str]:
    todo = list(codes)
    for code in todo:  # the list grows meanwhile
        todo += [each for each in code.co_consts if isinstance(each, CodeType)]
    return {name for code in todo for name in code.co_names}


def _texts_in(code: CodeType) -> list[str]:
    return [each for each in code.co_consts if isinstance(each, str)]
