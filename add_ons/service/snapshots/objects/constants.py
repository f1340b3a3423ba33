"""Objects that a module makes when it is imported, such as ``MISSING = object()``.

Code compares such constants with ``is``, so a copy would not do. A state refers to the constants by
name, for as long as no command has changed them.
"""

from __future__ import annotations

import enum
import sys
import types
from collections.abc import Callable, Collection, Iterator
from functools import cache
from itertools import islice
from typing import Any, Final
from weakref import WeakKeyDictionary
from zlib import crc32

from trex_paxos.service.definition.class_info import class_info_of
from trex_paxos.service.definition.listed_names import Names
from trex_paxos.service.definition.object_rules import Rules
from trex_paxos.service.definition.service import Service
from trex_paxos.service.snapshots.objects.writing import ObjectWriter, UnwritableError

_PIECES_MAX: Final = 2
"""A module's object whose encoding takes more pieces than this is data, and no constant.

A state holds a copy of such an object, and does not refer to it by name.
"""


def is_constant(value: object, names: Names) -> bool:
    """True if ``value`` counts as a constant when a module or class has it as a variable."""
    cls: Any = type(value)
    if cls is object:
        return True
    if not names.is_listed(cls.__module__) or cls.__hash__ is None or callable(value):
        return False
    info = class_info_of(cls)
    return not (issubclass(cls, enum.Enum) or info.is_frozen or info.has_copy_hooks)


class Constants:
    """The constants of ``modules``. Create this object before the first command."""

    def __init__(self, rules: Rules, modules: Collection[str]) -> None:
        self._rules = rules._replace(declared=(), ignored=())
        rules.names.read_sources(modules)
        found: dict[tuple[bool, str], object] = {}
        # A large program has hundreds of modules, which have the same imports and kinds of values.
        marks_in = cache(_marks_in)
        verdicts: dict[int, bool] = {}
        for module in modules:
            for path, value in _variables(module, marks_in):
                if id(type(value)) not in verdicts:
                    verdicts[id(type(value))] = is_constant(value, rules.names)
                if verdicts[id(type(value))]:
                    # Other modules may have imported the constant. The module of the constant's
                    # class is the best hint to where the constant was defined.
                    is_abroad = type(value).__module__ != module
                    found[is_abroad, rules.names.constant_name(module, path)] = value
        names = {id(found[key]): key for key in sorted(found, reverse=True)}  # the first stays
        self._contents = {key[1]: (found[key], self._content(found[key])) for key in names.values()}

    def unchanged(self) -> dict[str, object]:
        """The constants that still hold what they did at the start, by their names."""
        return {
            name: value
            for name, (value, content) in self._contents.items()
            if content is not None and self._content(value) == content
        }

    def checksums(self) -> dict[str, int]:
        """A checksum of what each constant held at the start, by the constant's name."""
        return {name: crc32(b"".join(it)) for name, (_, it) in self._contents.items() if it}

    def _content(self, value: object) -> list[bytes] | None:
        writer = ObjectWriter(self._rules, {}, keeps_caches=False)
        try:
            pieces = list(islice(writer.pieces(types.SimpleNamespace(it=value)), _PIECES_MAX + 1))
        except UnwritableError:
            return None
        return pieces if len(pieces) <= _PIECES_MAX else None


_by_service: Final[WeakKeyDictionary[Service, Constants]] = WeakKeyDictionary()


def constants_of(service: Service) -> Constants:
    """The constants that the state of ``service`` may refer to.

    Call this before the first command.
    """
    if service not in _by_service:
        _by_service[service] = Constants(service.object_rules, service.listed_modules)
    return _by_service[service]


def _marks_in(module: types.ModuleType) -> list[tuple[str, object]]:
    return [(name, each) for name, each in list(vars(module).items()) if type(each) is object]


def _variables(
    module: str, marks_in: Callable[[types.ModuleType], list[tuple[str, object]]]
) -> Iterator[tuple[str, object]]:
    for name, value in list(getattr(sys.modules.get(module), "__dict__", {}).items()):
        yield name, value
        if issubclass(type(value), type) and value.__module__ == module:
            yield from ((f"{name}.{inner}", each) for inner, each in list(vars(value).items()))
        elif type(value) is types.ModuleType:  # as in `import marks` and `marks.MISSING`
            yield from ((f"{name}.{inner}", each) for inner, each in marks_in(value))
