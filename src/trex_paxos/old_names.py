"""Makes ``voters``, ``listeners``, ``dashboard`` and ``trex_core`` importable as top-level names.

Each name is an alias for the corresponding package in ``trex_paxos``. It gives the same module
objects, including submodules, and never a second copy. If the user's program has its own module or
package with one of these names, that is imported instead of the alias.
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
    """Loads ``voters.client`` as the module ``trex_paxos.voters.client``. This is a file loader,
    because ``python -m voters.archive`` asks the loader for code."""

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
        if not sys.modules[name.rpartition(".")[0]].__name__.startswith(ALIASES[top]):
            return None  # the parent package is the user's
        found = find_spec(_real_name(name))
        if found is None or found.origin is None or found.name != _real_name(name):
            return None
        spec = ModuleSpec(name, _AliasLoader(name, found.origin), origin=found.origin)
        spec.submodule_search_locations = found.submodule_search_locations  # for python -m
        return spec


class _UsersFinder:
    """Finds a submodule that TRex lacks in the user's directories that are named like an alias and
    have no ``__init__.py``. Such a directory does not replace the alias unless it directly contains
    Python files, because it may hold unrelated files, such as ``node_modules``."""

    @staticmethod
    def find_spec(
        name: str, _path: Sequence[str] | None = None, _target: ModuleType | None = None
    ) -> ModuleSpec | None:
        parent, _, child = name.rpartition(".")
        for alias, real in ALIASES.items():
            package = sys.modules.get(alias)
            # `from dashboard import pages` asks for `trex_paxos.dashboard.pages`.
            is_below = parent in (alias, real) and package and package is _package(alias)
            if is_below and child not in getattr(package, "__all__", ()):
                folders = [str(Path(each, alias).absolute()) for each in sys.path]
                folders = [each for each in folders if not Path(each, "__init__.py").exists()]
                return PathFinder.find_spec(f"{alias}.{child}", folders)
        return None


def stand_for(alias: str) -> None:
    """Replace the module ``alias``, which is being imported, with the matching ``trex_paxos``
    package. If the user has a module of that name, that module is loaded instead. Under
    ``python -m``, the package is run as the program."""
    if alias == "__main__":  # python -m voters
        spec = sys.modules[alias].__spec__
        assert spec is not None
        _run(spec.name)
        return
    users = _users_own(alias)
    if users is not None:
        sys.modules[alias] = module = module_from_spec(users)
        if users.loader is not None:
            users.loader.exec_module(module)
        return
    if _AliasFinder not in sys.meta_path:
        sys.meta_path.insert(0, _AliasFinder)
        sys.meta_path.append(_UsersFinder)
    sys.modules[alias] = import_module(ALIASES[alias])


def _run(alias: str) -> None:
    """Run ``python -m alias``: the user's program of that name if there is one, or else TRex's."""
    users = _users_own(alias)
    folders = users and users.submodule_search_locations
    if users and users.origin and folders is None:
        runpy.run_path(users.origin, run_name="__main__")
    elif folders and PathFinder.find_spec("__main__", list(folders)):
        import_module(alias)
        runpy.run_module(alias, run_name="__main__", alter_sys=True)
    else:
        runpy.run_module(ALIASES[alias], run_name="__main__", alter_sys=True)


def _users_own(alias: str) -> ModuleSpec | None:
    """The user's own module or package ``alias``, which Python has passed over: an editable install
    comes later on ``sys.path`` or ``sys.meta_path``, and a folder may lack ``__init__.py``. None if
    the user has no such module."""
    path = [each for each in sys.path if not _is_ours(PathFinder.find_spec(alias, [each]))]
    for finder in sys.meta_path:
        found = finder.find_spec(alias, path if finder is PathFinder else None)
        if found is None or _is_ours(found):
            continue
        folders = found.submodule_search_locations or ()
        if found.origin or any(next(Path(each).glob("*.py"), None) for each in folders):
            return found
    return None


def _is_ours(found: ModuleSpec | None) -> bool:
    """True if ``found`` is an alias too, in a checkout or in any installation of TRex."""
    file = Path(found.origin or "") if found else Path()
    return file.is_file() and f"from {__name__} import".encode() in file.read_bytes()


def _package(alias: str) -> ModuleType | None:
    return sys.modules.get(ALIASES[alias])


def _real_name(name: str) -> str:
    top, dot, rest = name.partition(".")
    return ALIASES[top] + dot + rest
