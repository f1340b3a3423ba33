"""The import names ``voters``, ``listeners``, ``dashboard`` and ``trex_core`` as aliases.

Each is the same module as in ``trex_paxos``, not a second copy, down to its submodules. A module or
package of that name that belongs to the user's own program is imported instead of the alias.
"""

import runpy
import sys
from collections.abc import Sequence
from importlib import import_module
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from importlib.util import find_spec, module_from_spec
from pathlib import Path
from types import ModuleType
from typing import Final

ALIASES: Final = {
    "trex_core": "trex_paxos.core",
    "voters": "trex_paxos.voters",
    "listeners": "trex_paxos.listeners",
    "dashboard": "trex_paxos.dashboard",
}


class _AliasLoader(SourceFileLoader):
    """Loads ``voters.client`` as the module ``trex_paxos.voters.client``. A file loader, because
    ``python -m voters.archive`` asks it for code."""

    def exec_module(self, module: ModuleType) -> None:
        sys.modules[module.__name__] = import_module(_real_name(module.__name__))


class _AliasFinder:
    """Finds the submodules of the aliases."""

    @staticmethod
    def find_spec(
        name: str, _path: Sequence[str] | None = None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        top, _, rest = name.partition(".")
        if not rest or top not in ALIASES or sys.modules.get(top) is not _package(top):
            return None
        found = find_spec(_real_name(name))
        if found is None or found.origin is None:
            return None
        spec = ModuleSpec(name, _AliasLoader(name, found.origin), origin=found.origin)
        spec.submodule_search_locations = found.submodule_search_locations  # for python -m
        return spec


def stand_for(alias: str) -> None:
    """Replace the module ``alias``, which is being imported, with its ``trex_paxos`` package."""
    if alias == "__main__":  # python -m voters
        spec = sys.modules[alias].__spec__
        assert spec is not None
        runpy.run_module(ALIASES[spec.name], run_name=alias, alter_sys=True)
        return
    users = _users_folder(alias)
    if users is not None:
        sys.modules[alias] = module_from_spec(users)
        return
    if _AliasFinder not in sys.meta_path:
        sys.meta_path.insert(0, _AliasFinder)
    sys.modules[alias] = import_module(ALIASES[alias])


def _users_folder(alias: str) -> ModuleSpec | None:
    """The user's own package ``alias`` if it has no ``__init__.py``: Python prefers any module to
    such a folder, even one that comes later on ``sys.path``."""
    ours = str(Path(str(sys.modules[alias].__file__)).parent)
    found = PathFinder.find_spec(alias, [each for each in sys.path if each != ours])
    if found is None or found.origin or not found.submodule_search_locations:
        return None
    has_code = any(next(Path(each).glob("*.py"), None) for each in found.submodule_search_locations)
    return found if has_code else None


def _package(alias: str) -> ModuleType | None:
    return sys.modules.get(ALIASES[alias])


def _real_name(name: str) -> str:
    top, dot, rest = name.partition(".")
    return ALIASES[top] + dot + rest
