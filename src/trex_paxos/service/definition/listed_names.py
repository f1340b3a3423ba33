"""The classes and functions that a state may name, and their names.

A snapshot makes a replica call what it names. So only three groups are allowed: Python's usual
value types, what the packages of the service and its bases define, and what those define that its
class lists. The writer applies the same list as the reader. An unlisted module is never imported.
"""

from __future__ import annotations

import builtins
import dis
import gc
import importlib
import inspect
import sys
import threading
import types
import weakref
from collections.abc import Collection, Iterator
from functools import partial
from typing import Any, Final
from zlib import crc32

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
"""The names in each module. None of them reaches a file, a process or an arbitrary attribute."""
USUAL: Final = frozenset(
    f"{module}:{name}" for module, names in _USUAL.items() for name in names.split()
)
_ALIASES: Final[dict[object, str]] = {threading.Lock: "threading:Lock", weakref.ref: "weakref:ref"}
"""These call themselves by other names."""
_ONLY: Final = " only"
"""Ends the name of an inner function that has no other of its qualified name beside it."""
_CONSTANT_STEPS: Final = ("LOAD_CONST", "LOAD_SMALL_INT", "RETURN_CONST")
_TABLE_MAX: Final = 1000
"""A larger dict in a module is data, and is not searched for functions."""
_WRAPPED: Final = ("__func__", "__wrapped__", "fget", "fset", "func", "default_factory")
"""The attributes in which decorators and fields keep a function."""


class UnlistedError(LookupError):
    """A class or function may not be named, or cannot be found. The message says what to do."""


class Names:
    """The names for the service ``cls``, which lists ``packages``. The classes ``known`` from its
    annotations count as listed. A name is ``MODULE:QUALNAME``; the service's own module is left
    out, so that it may be renamed."""

    def __init__(self, cls: type, packages: Collection[str], known: Collection[type]) -> None:
        self._cls = cls
        bases = {base.__module__.partition(".")[0] for base in cls.__mro__[1:]}
        own = cls.__module__.partition(".")[0]
        self._listed = tuple(packages)
        self._packages = {own, *packages, *(bases - sys.stdlib_module_names - {"trex_paxos"})}
        self._known = {self._name_in(it.__module__, it.__qualname__): it for it in (*known, cls)}
        self._names: dict[object, str] = {}
        self._codes: dict[str, dict[str, types.CodeType]] = {}

    def is_listed(self, module: str) -> bool:
        """Whether ``module`` is in a package of the service or its bases, or in a listed one."""
        return any(f"{module}.".startswith(f"{package}.") for package in self._packages)

    def name_of(self, thing: Any) -> str:  # noqa: ANN401
        """The name of a class or function. Raises :class:`UnlistedError`."""
        if thing not in self._names:
            self._names[thing] = self._new_name(thing)
        return self._names[thing]

    def modules_named(self) -> set[str]:
        """The modules of the classes that a state has held, and of their bases."""
        classes = [it for it in (*self._known.values(), *self._names) if isinstance(it, type)]
        return {base.__module__ for cls in classes for base in cls.__mro__}

    def find(self, name: str) -> Any:  # noqa: ANN401
        """The class or function with this name. Raises :class:`UnlistedError`."""
        if name in self._known:
            return self._known[name]
        module, path = self._parts(name)
        is_usual = f"{module}:{path.partition('.')[0]}" in USUAL
        if not is_usual and not self.is_listed(module):
            raise self._unlisted(module, path)
        found = _within(self._imported(module), path)
        is_code = isinstance(found, type) or is_routine(found)
        # A module also has the names that it has imported, and a class those that it inherits.
        is_at_home = is_usual or self.is_listed(_module_of(found))
        if not is_code or not is_at_home or ".__" in path.removesuffix(_private_end(path)):
            raise UnlistedError(f"{module} defines no class or function {path}")
        return found

    def constant_name(self, module: str, path: str) -> str:
        """The name for a variable of a listed module, or of a class in it."""
        return self._name_in(module, path)

    def find_constant(self, name: str) -> object:
        """The value of such a variable, or None. Raises :class:`UnlistedError`."""
        module, path = self._parts(name)
        if not self.is_listed(module):
            raise self._unlisted(module, path)
        first, _, rest = path.partition(".")
        home = self._imported(module)
        if type(imported := vars(home).get(first)) is types.ModuleType:
            return vars(imported).get(rest)
        return _within(home, path)

    def name_of_code(self, function: types.FunctionType) -> str:
        """The name of a lambda or inner function. Raises :class:`UnlistedError`."""
        module = function.__globals__.get("__name__", "")
        if not self.is_listed(module):
            raise self._unlisted(module, function.__qualname__)
        for path, code in self._codes_in(module).items():
            if code is function.__code__:
                return self._name_in(module, path)
        raise UnlistedError(
            f"the function {function.__qualname__} cannot be found in {module}. Define it at the "
            "top level of that module"
        )

    def find_code(self, name: str) -> tuple[types.CodeType, dict[str, Any]]:
        """The code and the globals for :meth:`name_of_code`. Raises :class:`UnlistedError`."""
        module, path = self._parts(name)
        if not self.is_listed(module):
            raise self._unlisted(module, path)
        if (code := _successor(path, self._codes_in(module))) is None:
            raise UnlistedError(
                f"{module} has no function {path.partition(' #')[0]} any more that is like the "
                "stored one. Keep that unchanged until a command has replaced it in the state"
            )
        return code, vars(sys.modules[module])

    def _name_in(self, module: str, path: str) -> str:
        return f"{'' if module == self._cls.__module__ else module}:{path}"

    def _parts(self, name: str) -> tuple[str, str]:
        module, _, path = name.partition(":")
        return module or self._cls.__module__, path

    def _new_name(self, thing: Any) -> str:  # noqa: ANN401
        if thing in _ALIASES:
            return _ALIASES[thing]
        module, path = _module_of(thing), thing.__qualname__
        # The module that defines a usual type differs between versions of Python.
        public = module.partition(".")[0].lstrip("_")
        if f"{public}:{path.partition('.')[0]}" in USUAL:
            module = public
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
        if module.endswith("__main__"):  # importing it would run a program
            raise UnlistedError(f"{module} is not imported")
        try:
            return importlib.import_module(module)
        except ImportError as error:
            raise UnlistedError(f"{module} cannot be imported: {error}") from error

    def _codes_in(self, module: str) -> dict[str, types.CodeType]:
        if module not in self._codes:
            self._codes[module] = _by_name(_inner_codes(self._imported(module)))
        return self._codes[module]


def is_routine(thing: object) -> bool:
    """Whether ``thing`` is a function or method, also a native one. Newer Pythons let
    ``inspect.isroutine`` take a ``partial`` too, which may hold anything."""
    return inspect.isroutine(thing) and not isinstance(thing, partial)


def _module_of(thing: object) -> str:
    return getattr(getattr(thing, "__objclass__", thing), "__module__", None) or ""


def _private_end(path: str) -> str:
    """The last step of ``path``, if it is the name of a private method such as ``__check``."""
    last = path.rpartition(".")[2]
    return f".{last}" if last.startswith("__") and not last.endswith("__") else ""


def _within(module: types.ModuleType, path: str) -> object:
    """What ``path`` names in a module, through classes alone. No hook of theirs runs."""
    first, *steps = path.split(".")
    found = vars(module).get(first)
    for step in steps:
        if not isinstance(found, type):
            return None
        private = f"_{found.__name__.lstrip('_')}{step}"
        found = vars(found).get(step) or vars(found).get(private)
        found = found.__func__ if isinstance(found, classmethod | staticmethod) else found
    return found


def _inner_codes(module: types.ModuleType) -> Iterator[types.CodeType]:
    """The code of each function that ``module`` defines, at any depth."""
    todo: list[Any] = list(vars(module).values())
    met: set[int] = set()
    for each in todo:  # the list grows meanwhile
        if id(each) in met:
            continue
        met.add(id(each))
        if isinstance(each, types.CodeType):
            yield each
            todo += [inner for inner in each.co_consts if isinstance(inner, types.CodeType)]
        elif isinstance(each, types.FunctionType):
            todo += [each.__code__] if each.__globals__ is vars(module) else []
            todo += [*(each.__defaults__ or ()), *gc.get_referents(*(each.__closure__ or ()))]
        elif isinstance(each, type):
            todo += vars(each).values() if each.__module__ == module.__name__ else ()
        elif type(each) is dict and len(each) <= _TABLE_MAX:  # such as the fields of a dataclass
            todo += each.values()
        else:
            todo += _functions_in(each)


def _functions_in(holder: object) -> list[object]:
    names = [name for name in _WRAPPED if inspect.getattr_static(holder, name, None) is not None]
    return [each for name in names if callable(each := getattr(holder, name, None))]


def _by_name(codes: Iterator[types.CodeType]) -> dict[str, types.CodeType]:
    """A name for each code: its qualified name, and a checksum of what it does. The lambdas of one
    function have the same qualified name, and their order would let an edit swap them."""
    alike: dict[str, list[types.CodeType]] = {}
    for code in sorted(codes, key=_position):
        alike.setdefault(f"{code.co_qualname}({', '.join(code.co_freevars)})", []).append(code)
    named: dict[str, types.CodeType] = {}
    for path, group in alike.items():
        for code in group:
            name = f"{path} #{_checksum(code):08x}"
            while name in named:
                name += "+"
            named[name + _ONLY * (len(group) == 1)] = code
    return named


def _successor(path: str, codes: dict[str, types.CodeType]) -> types.CodeType | None:
    """The code that does the same as the one that was named ``path``. Or, if that was the only one
    of its qualified name, the one that has taken its place: an edit counts, as for a method."""
    exact = path.removesuffix(_ONLY)
    if same := codes.get(exact) or codes.get(exact + _ONLY):
        return same
    start = exact.rpartition("#")[0]
    edited = [code for name, code in codes.items() if name.startswith(start)]
    return edited[0] if path.endswith(_ONLY) and len(edited) == 1 else None


def _position(code: types.CodeType) -> tuple[int, int]:
    columns = (column or 0 for _, _, column, _ in code.co_positions())
    return code.co_firstlineno, max(columns, default=0)


def _checksum(code: types.CodeType) -> int:
    """Of its names, constants and operators, which each version of Python has alike."""
    found: list[object] = [code.co_varnames, code.co_names]
    for step in dis.get_instructions(code):
        is_constant = step.opname in _CONSTANT_STEPS and type(step.argval) in (int, float, str)
        if isinstance(step.argval, types.CodeType):
            found.append(_checksum(step.argval))
        elif is_constant or step.opname in ("COMPARE_OP", "IS_OP", "CONTAINS_OP"):
            found.append(step.argval)
        elif step.opname == "BINARY_OP" and step.argrepr != "[]":
            found.append(step.argrepr)
        elif step.opname.startswith("UNARY_"):
            found.append(step.opname)
    return crc32(repr(found).encode())
