"""Lazy exports: a package imports a module only when one of its names is first used."""

import sys
from collections.abc import Callable, Sequence
from importlib import import_module


def lazily(package: str, names: Sequence[str], modules: Sequence[str]) -> Callable[[str], object]:
    """Return a ``__getattr__`` for ``package`` that takes each of ``names`` from the first of
    ``modules`` (relative to ``trex_paxos``) that has it. Also adds the names to
    ``dir(package)``."""
    inside = vars(sys.modules[package])
    inside["__dir__"] = lambda: sorted({*inside, *names})

    def find(name: str) -> object:
        if name in names:
            for module in modules:
                found: object = getattr(import_module(f"trex_paxos.{module}"), name, None)
                if found is not None:
                    setattr(sys.modules[package], name, found)
                    return found
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return find
