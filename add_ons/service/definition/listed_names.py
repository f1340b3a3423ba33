"""The classes and functions that a state may name, and their names.

A replica calls the classes and functions that a snapshot names. So only three groups are allowed:
Python's usual value types, the definitions in the packages of the service and its base classes, and
the definitions in the packages that the class lists. The writer applies the same list as the
reader. An unlisted module is never imported.
"""

from __future__ import annotations

import builtins
import importlib
import inspect
import sys
import threading
import types
import weakref
from collections.abc import Collection
from functools import partial
from typing import Any, Final

from trex_paxos.moved import present_name, stored_name
from trex_paxos.service.definition.inner_functions import InnerFunctions, source_of

_ERRORS: Final = [
    name
    for name, each in vars(builtins).items()
    if isinstance(each, type) and issubclass(each, Exception)
]
_USUAL: Final = {
    "array": "array _array_reconstructor",
    "asyncio": "Lock",
    "builtins": "bool int float complex str bytes bytearray list tuple dict set frozenset range "
    f"slice object abs len max min sum {' '.join(_ERRORS)}",
    "collections": "ChainMap Counter OrderedDict UserDict UserList UserString defaultdict deque",
    "copyreg": "__newobj__ __newobj_ex__ _reconstructor",
    "datetime": "date datetime time timedelta timezone",
    "decimal": "Decimal",
    "fractions": "Fraction",
    "functools": "partial",
    "graphlib": "TopologicalSorter _NodeInfo",
    "io": "BytesIO StringIO",
    "ipaddress": "IPv4Address IPv4Interface IPv4Network IPv6Address IPv6Interface IPv6Network",
    "itertools": "count",
    "logging": "LoggerAdapter getLogger",
    "operator": "add attrgetter eq ge gt itemgetter le lt mul ne neg sub",
    "pathlib": "PosixPath PurePosixPath PureWindowsPath WindowsPath",
    "pydantic_core": "MultiHostUrl TzInfo Url",
    "queue": "LifoQueue PriorityQueue Queue",
    "random": "Random",
    "re": "_compile",
    "threading": "BoundedSemaphore Condition Event Lock RLock Semaphore",
    "types": "SimpleNamespace",
    "uuid": "UUID",
    "weakref": "ref",
    "zoneinfo": "ZoneInfo",
}
"""The names in each module that a state may hold.

``objects.rights`` says which of them a restore may call.
"""
USUAL: Final = frozenset(
    f"{module}:{name}" for module, names in _USUAL.items() for name in names.split()
)
_ALIASES: Final[dict[object, str]] = {threading.Lock: "threading:Lock", weakref.ref: "weakref:ref"}
"""The stored names of classes whose own module and name are different."""
_MOVED: Final = (
    ("trex_paxos.core.metadata.rings.ring", "trex_paxos.core.metadata.ring", ""),
    ("trex_paxos.core.metadata.rings.balanced", "trex_paxos.core.metadata.balanced", ""),
    ("trex_paxos.client.base", "trex_paxos.voters.client.api", "Rows"),
    ("trex_paxos.core.request_errors", "trex_paxos.voters.driver.errors", ""),
    ("trex_paxos.partitions.core.view", "trex_paxos.core.metadata.partitions.view", ""),
)
"""TRex's own values that a state may hold, and that snapshots name by another module.

Each entry has the defining module, the module that snapshots name, and the value's name ("" for the
whole module). So every release reads and writes the same names. Whole packages that were renamed
are in ``moved.py``.
"""
_ANNOTATE: Final = ".__annotate__"
"""``update_wrapper`` copies this function in place of the annotations."""
_AFTER_NEW_PYTHON: Final = (
    ". If only Python has changed, start TRex 0.13.0 on the old Python and run `trex snapshot`"
)


class UnlistedError(LookupError):
    """A class or function may not be named, or cannot be found. The message says what to do."""


class Names:
    """The names that the state of the service ``cls`` may use.

    ``packages`` are the packages that the class lists. The classes in ``known`` come from the
    annotations, and count as listed. A name is ``MODULE:QUALNAME``. The service's own module is
    left out of names, so that the module may be renamed.
    """

    def __init__(self, cls: type, packages: Collection[str], known: Collection[type]) -> None:
        self._cls = cls
        bases = {base.__module__.partition(".")[0] for base in cls.__mro__[1:]}
        own = cls.__module__.partition(".")[0]
        self._listed = tuple(packages)
        self._packages = {own, *packages, *(bases - sys.stdlib_module_names - {"trex_paxos"})}
        self._known = {self._name_in(it.__module__, it.__qualname__): it for it in (*known, cls)}
        self._names: dict[object, str] = {}
        self._functions: dict[str, InnerFunctions] = {}
        self._sources: dict[str, bytes] = {}

    def is_listed(self, module: str) -> bool:
        """True if a state may name the classes and functions of ``module``.

        The module must be in a package that the service lists, or in the package of the service or
        of a base class.
        """
        earlier = (stored for home, stored, _ in _MOVED if home == module)
        names = (module, stored_name(module), *earlier)
        return any(f"{name}.".startswith(f"{each}.") for name in names for each in self._packages)

    def name_of(self, thing: Any) -> str:  # noqa: ANN401
        """The name under which a snapshot stores a class or function.

        Raises :class:`UnlistedError` if a state may not name ``thing``.
        """
        if thing not in self._names:
            self._names[thing] = self._new_name(thing)
        return self._names[thing]

    def defines(self, function: object) -> bool:
        """True if a listed package defines ``function``, or the function behind a bound method."""
        if isinstance(function, types.MethodType):
            return self.defines(function.__func__)
        if not is_routine(function):
            return False
        owner = getattr(function, "__self__", None)
        if isinstance(function, types.BuiltinMethodType) and not _module_of(function):
            function = inspect.getattr_static(owner, function.__name__, None)
        module = getattr(function, "__globals__", {}).get("__name__", "")
        return self.is_listed(_module_of(function)) or self.is_listed(module)

    def modules_named(self) -> set[str]:
        """The modules of the classes that a state has held, and of their bases."""
        classes = [it for it in (*self._known.values(), *self._names) if isinstance(it, type)]
        return {base.__module__ for cls in classes for base in cls.__mro__}

    def find(self, name: str) -> Any:  # noqa: ANN401
        """The class or function that a snapshot stores under ``name``.

        Raises :class:`UnlistedError` if there is none, or if a state may not name it.
        """
        if name in self._known:
            return self._known[name]
        if name.endswith(_ANNOTATE):
            function = self.find(name.removesuffix(_ANNOTATE))
            if self.defines(function):
                return getattr(function, _ANNOTATE[1:], None)
        module, path = self._parts(name)
        is_usual = f"{module}:{path.partition('.')[0]}" in USUAL
        if not is_usual and not self.is_listed(module):
            raise self._unlisted(module, path)
        found = _within(self._imported(module), path)
        is_code = isinstance(found, type) or is_routine(found)
        # A module also has imported names, and a class has inherited names.
        is_at_home = is_usual or self.is_listed(_module_of(found))
        if not is_code or not is_at_home or ".__" in path.removesuffix(_private_end(path)):
            raise UnlistedError(f"{module} defines no class or function {path}")
        return found

    def constant_name(self, module: str, path: str) -> str:
        """The name under which a snapshot refers to a variable of a listed module.

        ``path`` is the variable's dotted name within ``module``, and may lead through classes.
        """
        return self._name_in(module, path)

    def find_constant(self, name: str) -> object:
        """The value of the variable that a :meth:`constant_name` names, or None if there is none.

        Raises :class:`UnlistedError` if the variable's module is not listed.
        """
        module, path = self._parts(name)
        if not self.is_listed(module):
            raise self._unlisted(module, path)
        first, _, rest = path.partition(".")
        home = self._imported(module)
        if type(imported := vars(home).get(first)) is types.ModuleType:
            return vars(imported).get(rest)
        return _within(home, path)

    def read_sources(self, modules: Collection[str]) -> None:
        """Read the sources of ``modules``.

        Call this at startup, because a deployment may replace the files later.
        """
        loaded = {name: sys.modules[name] for name in modules if sys.modules.get(name)}
        self._sources.update({name: source_of(module) for name, module in loaded.items()})

    def names_of_code(self, function: types.FunctionType) -> tuple[str, str]:
        """The name of a lambda or inner function, and the checksum of the function's source.

        Raises :class:`UnlistedError` if the function's module is not listed, or if the function
        cannot be found in that module.
        """
        module = function.__globals__.get("__name__", "")
        if not self.is_listed(module):
            raise self._unlisted(module, function.__qualname__)
        if (names := self._functions_in(module).names_of(function.__code__)) is None:
            raise UnlistedError(
                f"the function {function.__qualname__} cannot be found in {module}. Define it at "
                "the top level of that module"
            )
        return self._name_in(module, names[0]), names[1]

    def has_source(self, function: types.FunctionType, checksum: str) -> bool:
        """True if the stored ``checksum`` is that of the source of ``function``, as it is now."""
        functions = self._functions_in(function.__globals__["__name__"])
        return functions.has_source(function.__code__, checksum)

    def find_code(self, name: str, checksum: str) -> tuple[types.CodeType, dict[str, Any]]:
        """The code and the globals of the function that :meth:`names_of_code` has named.

        Raises :class:`UnlistedError` if the module is not listed, or no longer has such a function.
        """
        module, path = self._parts(name)
        if not self.is_listed(module):
            raise self._unlisted(module, path)
        if (code := self._functions_in(module).find(path, checksum)) is None:
            advice = "" if checksum else _AFTER_NEW_PYTHON
            raise UnlistedError(
                f"{module} has no function {path.partition(' #')[0]} any more that is like the "
                "stored one. Keep that unchanged until a command has replaced it in the "
                f"state{advice}"
            )
        return code, vars(sys.modules[module])

    def _name_in(self, module: str, path: str) -> str:
        for home, stored, moved in _MOVED:
            if module == home and moved in ("", path):
                return f"{stored}:{path}"
        return f"{'' if module == self._cls.__module__ else stored_name(module)}:{path}"

    def _parts(self, name: str) -> tuple[str, str]:
        module, _, path = name.partition(":")
        for home, stored, moved in _MOVED:
            if module == stored and moved in ("", path):
                return home, path
        return present_name(module) or self._cls.__module__, path

    def _new_name(self, thing: Any) -> str:  # noqa: ANN401
        if thing in _ALIASES:
            return _ALIASES[thing]
        module, path = _module_of(thing), thing.__qualname__
        if (usual := usual_name(thing)).partition(".")[0] in USUAL:
            module = usual.partition(":")[0]
        name = self._name_in(module, path)
        if "<locals>" in path and self._known.get(name) is not thing:
            raise UnlistedError(f"{path} is defined in a function. Move it to the top of {module}")
        if self.find(name) is not thing:
            raise UnlistedError(f"{module}.{path} is something else. Give each its own name")
        return name

    def _unlisted(self, module: str, path: str) -> UnlistedError:
        package = module.partition(".")[0]
        if package.lstrip("_") in sys.stdlib_module_names or package in sys.stdlib_module_names:
            return UnlistedError(f"{module}.{path} is not among the types that a state may hold")
        listed = (*self._listed, package)
        return UnlistedError(
            f"{module}.{path} is of a package that {self._cls.__name__} does not list. Write "
            f"`state_packages = {listed!r}` into the class"
        )

    def _imported(self, module: str) -> types.ModuleType:
        if module in sys.modules:
            return sys.modules[module]
        if module.endswith("__main__"):  # importing such a module would run a program
            raise UnlistedError(f"{module} is not imported")
        try:
            return importlib.import_module(module)
        except ImportError as error:
            raise UnlistedError(f"{module} cannot be imported: {error}") from error

    def _functions_in(self, name: str) -> InnerFunctions:
        if name not in self._functions:
            module = self._imported(name)
            source = self._sources.get(name) or source_of(module)
            self._functions[name] = InnerFunctions(module, source)
        return self._functions[name]


def is_pythons(cls: type | None) -> bool:
    """True if ``cls`` is in Python's standard library."""
    return cls is not None and str(cls.__module__).partition(".")[0] in sys.stdlib_module_names


def usual_name(thing: Any) -> str:  # noqa: ANN401
    """The name of a class or function as ``PACKAGE:QUALNAME``, for a lookup among Python's types.

    Submodules and leading underscores are dropped, because they differ between versions of Python.
    """
    return f"{_module_of(thing).partition('.')[0].lstrip('_')}:{thing.__qualname__}"


def is_routine(thing: object) -> bool:
    """True if ``thing`` is a function or method, native ones included.

    In newer Pythons, ``inspect.isroutine`` also accepts a ``partial``, which may hold anything.
    """
    return inspect.isroutine(thing) and not isinstance(thing, partial)


def _module_of(thing: object) -> str:
    return getattr(getattr(thing, "__objclass__", thing), "__module__", None) or ""


def _private_end(path: str) -> str:
    """The last step of ``path`` if that step is a private name such as ``__check``, else ""."""
    last = path.rpartition(".")[2]
    return f".{last}" if last.startswith("__") and not last.endswith("__") else ""


def _within(module: types.ModuleType, path: str) -> object:
    """Look ``path`` up in a module, through classes alone. No hook of those classes runs.

    Returns None if nothing is found.
    """
    first, *steps = path.split(".")
    found = vars(module).get(first)
    for step in steps:
        if not isinstance(found, type):
            return None
        private = f"_{found.__name__.lstrip('_')}{step}"
        found = vars(found).get(step) or vars(found).get(private)
        found = found.__func__ if isinstance(found, classmethod | staticmethod) else found
    return found
