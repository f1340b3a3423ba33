"""Resolves a service's ``lazy`` imports at startup, so that they count as plain imports.

A replica finds the constants and variables of the listed modules before the first command. It would
miss one that is imported only at its first use, and a snapshot would then hold a copy of it.
"""

from __future__ import annotations

import importlib
import sys
import types
from collections.abc import Callable, Iterable
from contextlib import suppress
from typing import Final

from trex_paxos.service.definition.inner_functions import source_of

_FAILURES: Final = (Exception, SystemExit)
"""A lazy import may fail, for example of an optional library. It then fails again at its use."""


def imported_in_full(names: Callable[[], Iterable[str]]) -> list[str]:
    """Resolve the lazy imports of and in the modules that ``names`` returns, until it returns no
    new names. Returns all those names, sorted."""
    done: set[str] = set()
    while todo := set(names()) - done:
        done |= todo
        for name in sorted(todo):
            if name in sys.lazy_modules:
                with suppress(*_FAILURES):
                    importlib.import_module(name)
            if isinstance(module := sys.modules.get(name), types.ModuleType):
                _resolve_in(module)
    return sorted(done)


def _resolve_in(module: types.ModuleType) -> None:
    _resolve(module, _lazy_names(module))
    # `marks.MISSING` may be a lazy import of `marks`. What the source does not mention stays lazy.
    source = source_of(module)
    for imported in [it for it in list(vars(module).values()) if type(it) is types.ModuleType]:
        _resolve(imported, [it for it in _lazy_names(imported) if f".{it}".encode() in source])


def _lazy_names(module: types.ModuleType) -> list[str]:
    return [name for name, it in list(vars(module).items()) if type(it) is types.LazyImportType]


def _resolve(module: types.ModuleType, names: list[str]) -> None:
    for name in names:
        with suppress(*_FAILURES):
            getattr(module, name)
