"""Lazy exports: a package imports a module only when a name from that module is first used."""

import sys
from collections.abc import Callable, Mapping, Sequence
from importlib import import_module


def lazily(
    package: str,
    names: Sequence[str],
    modules: Sequence[str],
    add_ons: Mapping[str, Sequence[str]] | None = None,
) -> Callable[[str], object]:
    """Return a ``__getattr__`` for ``package`` that takes each of ``names`` from the first of
    ``modules`` (relative to ``trex_paxos``) that has that name. ``add_ons`` maps modules of add-ons
    to names: such a module is loaded only when one of these names is used. Also adds all names to
    ``dir(package)``."""
    add_on_of = {name: module for module, own in (add_ons or {}).items() for name in own}
    inside = vars(sys.modules[package])
    inside["__dir__"] = lambda: sorted({*inside, *names, *add_on_of})

    def find(name: str) -> object:
        if name in add_on_of:
            from trex_paxos.add_ons import load_add_on  # this module imports the core

            inside[name] = getattr(load_add_on(add_on_of[name]), name)
            return inside[name]
        if name in names:
            for module in modules:
                found: object = getattr(import_module(f"trex_paxos.{module}"), name, None)
                if found is not None:
                    inside[name] = found
                    return found
        raise AttributeError(f"module {package!r} has no attribute {name!r}")

    return find
